//! Nodes behind NATs. The tests check which of them find a direct path, and what happens when the address of a NAT
//! changes.

use crate::harness::{Lab, PATIENCE, eventually};
use crate::paths::{assert_answered, await_path, connection, pings};

/// The path between two nodes behind NATs of these kinds, if both can reach a third node. `docs/howto/nat.md`
/// contains the same table.
const TABLE: [(&str, &str, &str); 6] = [
    ("cone", "cone", "direct"),
    ("cone", "restricted", "direct"),
    ("cone", "symmetric", "direct"),
    ("restricted", "restricted", "direct"),
    ("restricted", "symmetric", "relay"),
    ("symmetric", "symmetric", "relay"),
];

/// The NATs of the hosts 2 to 7, two of each kind.
const KINDS: [&str; 6] = ["cone", "cone", "restricted", "restricted", "symmetric", "symmetric"];

fn expected(one: &str, other: &str) -> &'static str {
    let row = TABLE.iter().find(|(a, b, _)| (*a, *b) == (one, other) || (*b, *a) == (one, other));
    row.expect("each pair of kinds is in the table").2
}

#[test]
fn each_pair_of_nats_gets_the_documented_path() {
    let lab = Lab::up("natpairs", 7);
    lab.launch(1, &["--ipalloc-init", "founder"]);
    for (host, kind) in (2..).zip(KINDS) {
        lab.ok(["nat", &host.to_string(), kind]);
        lab.launch(host, &["h1"]);
    }
    lab.await_mesh(3 * PATIENCE);
    for host in 1..=7 {
        lab.pod(host, "a");
    }
    let pairs = (2..=7_usize).flat_map(|one| (one + 1..=7).map(move |other| (one, other)));
    for (one, other) in pairs.clone() {
        let [near, far] = [KINDS[one - 2], KINDS[other - 2]];
        println!("{near} and {far}: h{one} and h{other}");
        await_path(&lab, [one, other], expected(near, far));
    }
    // The nodes keep the direct paths that they found, and find no further ones.
    for (one, other) in pairs {
        let row = connection(&lab, one, other).expect("a connection");
        assert_eq!(row["path"], expected(KINDS[one - 2], KINDS[other - 2]), "{row}");
    }
    lab.await_pings(42);
    // Each node knows the address at which the others see it.
    let status = lab.status(6).expect("the daemon answers");
    let seen = status["router"]["observed_addresses"].as_array().expect("a list").clone();
    assert!(
        seen.iter()
            .any(|row| row["address"].as_str().is_some_and(|a| a.starts_with("203.0.113.6:"))),
        "{seen:?}"
    );
    assert!(lab.weft(6, &["status"]).stdout.contains("seen at 203.0.113.6:"));
}

#[test]
fn sessions_survive_a_change_of_the_public_address() {
    let lab = Lab::up("natmove", 3);
    lab.ok(["shape", "two-sites-nat"]);
    lab.launch(1, &["--ipalloc-init", "founder"]);
    lab.launch(2, &["h1"]);
    lab.launch(3, &["h1"]);
    lab.await_mesh(2 * PATIENCE);
    let pairs = [[1, 2], [1, 3], [2, 3]];
    pairs.into_iter().for_each(|pair| await_path(&lab, pair, "direct"));
    lab.pod(2, "a");
    let three = lab.pod(3, "a");
    lab.await_ping(2, "a", &three);
    let pings = pings(&lab, 2, "a", &three);
    for expected in ["203.0.113.102", "203.0.113.2"] {
        assert_eq!(lab.ok(["renumber", "2"]), expected);
        for host in [1, 3] {
            eventually(&format!("h2 at {expected}, as h{host} sees it"), 2 * PATIENCE, || {
                let row = connection(&lab, host, 2)?;
                let address = row["address"].as_str().unwrap_or_default();
                let moved = address.starts_with(&format!("{expected}:"))
                    && row["path"] == "direct"
                    && row["state"] == "established";
                if moved { Ok(()) } else { Err(row.to_string()) }
            });
        }
        await_path(&lab, [2, 3], "direct");
        lab.await_ping(2, "a", &three);
    }
    // If the changes were fast, the background ping has sent only a few packets so far.
    let ping = lab.podexec(2, "a", &["ping", "-n", "-c", "20", "-i", "0.1", &three]);
    assert_eq!(ping.code, 0, "{}", ping.stdout);
    assert_answered(pings);
    pairs.into_iter().for_each(|pair| lab.assert_stayed_connected(pair));
}

#[test]
fn lab_script_rejects_invalid_nat_commands() {
    let lab = Lab::up("natbad", 2);
    for (command, error) in [
        (&["nat", "2", "conical"][..], "unknown kind of NAT 'conical'"),
        (&["shape", "two-sites-nat"], "three hosts"),
        (&["renumber", "2"], "is not behind a NAT"),
    ] {
        let refused = lab.lab(command);
        assert!(refused.code != 0 && refused.stderr.contains(error), "{}", refused.stderr);
    }
}
