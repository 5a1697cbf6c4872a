//! Plays histories with fixed seeds, tests a crash at every write of some short ones, and shows that the simulator can fail.
//! To play more: `scripts/test --long`, or `cargo run -p weft-sim -- --seeds 1000 --seed 5000`.

use std::sync::Mutex;

use weft_sim::{CrashPoint, Options, play_all, run};

/// Plays histories with consecutive seeds, beginning with that of `options`. Returns the failures as text.
fn play(count: u64, options: &Options) -> Vec<String> {
    let failures = Mutex::new(Vec::new());
    let sum = play_all(options, count, |failure| {
        failures.lock().expect("no worker panics").push(failure.to_string());
    });
    println!("{sum}");
    failures.into_inner().expect("no worker panics")
}

#[test]
fn first_histories_keep_all_invariants() {
    let failures = play(15, &Options::default());
    assert!(failures.is_empty(), "{} failed\n{}", failures.len(), failures.join("\n"));
}

#[test]
#[ignore = "run by scripts/test --long"]
fn two_hundred_histories_keep_all_invariants() {
    let failures = play(200, &Options::default());
    assert!(failures.is_empty(), "{} failed\n{}", failures.len(), failures.join("\n"));
}

/// - 3100460: all nodes lose the certificate of a node that never owned addresses in their ring, but keep its permanent record.
/// - 3100710: an operator orders a merge on the last node with addresses. The other ring has removed that node, and has no living one.
#[test]
fn rare_histories_with_two_rings_keep_all_invariants() {
    for seed in [3_100_460, 3_100_710] {
        assert_eq!(play(1, &Options { seed, ..Options::default() }), [""; 0]);
    }
}

/// The last free addresses are a ward's, and another node gets the one that it has passed to its trustee.
#[test]
fn rare_history_with_a_full_pool_serves_every_node() {
    assert_eq!(play(1, &Options { seed: 507_124_462, ..Options::default() }), [""; 0]);
}

/// - 4000725, 4001017, 4003139: nodes keep late transfers, or records from another ring, after their origin's certificate is gone.
/// - 4002186: a ring is merged into one whose nodes have just died, and new nodes arrive.
#[test]
fn rare_histories_of_three_nodes_end_in_agreement() {
    for seed in [4_000_725, 4_001_017, 4_003_139, 4_002_186] {
        assert_eq!(play(1, &Options { seed, nodes: Some(3), ..Options::default() }), [""; 0]);
    }
}

/// A node restarts while it holds back a policy that an operator has signed.
#[test]
fn restart_applies_no_part_of_the_missed_changes() {
    for seed in [2_683_830_417, 2_683_831_000] {
        assert_eq!(play(1, &Options { seed, operators: true, ..Options::default() }), [""; 0]);
    }
}

/// After a lock, a neighbour refuses grants to a node that was left out, and lowers the watermark of their origin.
#[test]
fn missed_changes_do_not_wait_for_a_watermark_that_was_lowered() {
    for seed in [2_683_831_150, 2_683_833_305] {
        assert_eq!(play(1, &Options { seed, operators: true, ..Options::default() }), [""; 0]);
    }
}

#[test]
fn operators_change_no_verdict_and_revoked_nodes_stay_out() {
    let options = Options { operators: true, ..Options::default() };
    let sum = play_all(&options, 200, |failure| println!("{failure}"));
    let total = &sum.total;
    assert_eq!(sum.failed, 0, "{sum}");
    let counts =
        [total.locks, total.revocations, total.secret_changes, total.removals, total.forged];
    assert!(counts.iter().all(|count| *count > 50), "{sum}");
}

#[test]
fn member_stays_if_one_of_two_revocations_of_its_sponsor_lists_it() {
    let options = Options { operators: true, seed: 3_117_214_268, ..Options::default() };
    run(&options).map_err(|failure| failure.to_string()).unwrap();
}

/// Crashes a host before, at and after each write in turn, in histories with and without removals.
#[test]
fn crash_at_every_write_is_survived() {
    for (seed, removals) in [(1, false), (2, true)] {
        let short = Options {
            seed,
            nodes: Some(3),
            steps: Some(12),
            removals: Some(removals),
            ..Options::default()
        };
        let writes = run(&short).map_err(|failure| failure.to_string()).unwrap().writes;
        assert!(writes > 10, "{writes} writes");
        for write in 0..writes {
            for point in CrashPoint::ALL {
                let crash = Options { crash_at: Some((write, point)), ..short.clone() };
                if let Err(failure) = run(&crash) {
                    panic!("{failure}");
                }
            }
        }
    }
}

/// Mixed releases are part of the usual histories. This shows that those cover what they are meant to.
#[test]
fn histories_with_mixed_releases_upgrade_roll_back_and_raise_levels() {
    let options = Options { releases: Some(true), nodes: Some(4), ..Options::default() };
    let total = play_all(&options, 12, |failure| panic!("{failure}")).total;
    assert!(total.upgrades > 0 && total.rollbacks > 0 && total.raised > 0, "{total:?}");
}

#[test]
fn same_seed_replays_the_same_history() {
    let options = Options { seed: 17, ..Options::default() };
    let first = run(&options).map_err(|failure| failure.to_string()).unwrap();
    assert_eq!(run(&options).map_err(|failure| failure.to_string()).unwrap(), first);
    let other = Options { seed: 18, ..options };
    assert_ne!(run(&other).map_err(|failure| failure.to_string()).unwrap().trace, first.trace);
}

/// If disks confirm writes too early, crashes break promises. The simulator must detect this, otherwise its checks
/// would be worthless.
#[test]
fn disks_that_confirm_too_early_are_detected() {
    let failures = play(8, &Options { lying_disk: true, ..Options::default() });
    assert!(!failures.is_empty());
    let named = |failure: &String| {
        failure.contains("replay: cargo run -p weft-sim -- --verbose --seed ")
            && failure.contains("--lying-disk")
    };
    assert!(failures.iter().all(named), "{failures:?}");
}
