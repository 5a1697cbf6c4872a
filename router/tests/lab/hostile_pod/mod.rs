//! Attacks by a hostile Pod, whose processes are root in the Pod and can send any frame.
//!
//! [`attacks`] is a table with the targets of each attack, and the protections that stop it. The test sends every attack
//! to every target, in every [`frames::Wrapping`], and none may arrive. Then it removes the protections of each attack,
//! which must arrive now. This shows that the test can detect it, and that the protections are necessary.
//!
//! To add an attack, add a row to the table. `docs/dev/threat-model.md` describes the result for operators.

mod attacks;
mod attempt;
mod endpoint;
mod frames;
mod protections;
mod testbed;

use std::time::Instant;

use attacks::{
    Attack, EGRESS_BYPASSES, FLOODS, FORGED, INGRESS_BYPASSES, LOCAL_SERVICES, Protection, Target,
};
use frames::Wrapping;
use protections::Protections;
use testbed::{Attacker, Sent, Testbed};

use crate::harness::{Lab, PATIENCE, Promise, eventually};

/// The parts of the table, and the Pod that sends each of them.
const TABLE: [(Attacker, &[Attack]); 4] = [
    (Attacker::Unrestricted, FORGED),
    (Attacker::Unrestricted, INGRESS_BYPASSES),
    (Attacker::EgressDenied, EGRESS_BYPASSES),
    (Attacker::Unrestricted, LOCAL_SERVICES),
];

/// The maximum number of attempts for an attack that must arrive.
const ATTEMPTS: usize = 5;

#[test]
fn hostile_pod_is_stopped_in_a_dual_stack_mesh() {
    run_attacks("hostile6", "10.32.0.0/12,fd00:77::/48");
}

#[test]
fn hostile_pod_is_stopped_in_an_ipv4_mesh() {
    run_attacks("hostile4", "10.32.0.0/12");
}

/// Runs all attacks in a mesh with these address ranges.
fn run_attacks(name: &str, ranges: &str) {
    // With one worker, packets stay in order. So the arrival of a later packet shows that the earlier ones were dropped.
    let lab = Lab::on_lan(name, 2).with_pair(&["--ipalloc-range", ranges, "--workers", "1"]);
    let mut testbed = Testbed::new(&lab);
    let mut protections = Protections::new(lab.namespace(1));
    no_attack_arrives(&mut testbed, &protections);
    prevent_repairs(&lab);
    attacks_arrive_without_protections(&mut testbed, &mut protections);
    floods_are_limited(&mut testbed, &mut protections);
    node_ignores_false_router(&mut testbed, &mut protections);
}

/// Gives the attacker's node an `nft` that fails, so that it cannot restore the rules which the test removes.
fn prevent_repairs(lab: &Lab) {
    let programs = lab.host_dir(1).join("bin");
    std::fs::create_dir(&programs).expect("the lab's directory is writable");
    std::os::unix::fs::symlink("/bin/false", programs.join("nft")).expect("it is new");
}

fn no_attack_arrives(testbed: &mut Testbed, protections: &Protections) {
    let mut sent = Vec::new();
    for (attacker, rows) in TABLE {
        sent.extend(testbed.send(attacker, combinations(rows)));
    }
    let count = sent.len();
    let arrived = list(sent.into_iter().filter(|sent| sent.arrived));
    Promise::Isolation.check(|| {
        assert!(arrived.is_empty(), "of {count} attacks, these arrived:\n{}", arrived.join("\n"));
    });
    // Otherwise the limits may have hidden a missing protection.
    let limit = protections.run("nft list chain bridge weft_ports drop_rate");
    assert!(limit.contains("counter packets 0 "), "{limit}");
}

fn attacks_arrive_without_protections(testbed: &mut Testbed, protections: &mut Protections) {
    let mut groups: Vec<(Vec<Protection>, Vec<_>)> = Vec::new();
    for (attack, wrapping, mut target) in TABLE.iter().flat_map(|(_, rows)| combinations(rows)) {
        if attack.is_always_stopped(wrapping, target) {
            continue;
        }
        let protections = attack.protections(wrapping);
        if protections.contains(&Protection::Policy) {
            target = target.without_policy();
        }
        match groups.iter_mut().find(|(known, _)| *known == protections) {
            Some((_, attacks)) => attacks.push((attack, wrapping, target)),
            None => groups.push((protections, vec![(attack, wrapping, target)])),
        }
    }
    let mut stopped = Vec::new();
    // Linux 7.3 refuses packets that are cut in their options, like all whose first fragment lacks a header. Then none of
    // them arrives. Linux 6 still accepts them.
    let mut accepts_cut = false;
    let is_cut = |sent: &Sent| sent.wrapping == Wrapping::CutInOptions;
    for (removed, mut attacks) in groups {
        let mut missing = Vec::new();
        // On a busy machine, the kernel drops some frames.
        for _ in 0..ATTEMPTS {
            protections.remove(&removed);
            missing = testbed.send(Attacker::Unrestricted, attacks);
            accepts_cut |= missing
                .iter()
                .any(|sent| sent.arrived && is_cut(sent) && sent.target == Target::Near);
            missing.retain(|sent| !sent.arrived);
            attacks = missing.iter().map(|it| (it.attack, it.wrapping, it.target)).collect();
            if attacks.is_empty() {
                break;
            }
        }
        stopped.extend(missing);
    }
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").expect("Linux has it");
    let major: u32 = release.split('.').next().and_then(|it| it.parse().ok()).expect(&release);
    stopped.retain(|sent| accepts_cut || major < 7 || !is_cut(sent));
    let stopped = list(stopped.into_iter());
    assert!(stopped.is_empty(), "without protections, these were stopped:\n{}", stopped.join("\n"));
}

fn floods_are_limited(testbed: &mut Testbed, protections: &mut Protections) {
    /// The packets that a Pod may send at once, and each second after that.
    const BURST: usize = 1000;
    const RATE: f64 = 200.0;
    const TIMES: usize = 3 * BURST;
    for attack in FLOODS {
        protections.remove(&[]);
        // If the machine is so slow that the Pod keeps to its limit, the attempt shows nothing.
        eventually("a flood that exceeds the limit", PATIENCE, || {
            let start = Instant::now();
            let arrived = testbed.flood(attack, TIMES);
            let allowed = BURST as f64 + RATE * start.elapsed().as_secs_f64();
            let result = format!("{}: {arrived} arrived, {allowed:.0} allowed", attack.name);
            Promise::Isolation.check(|| assert!(arrived as f64 <= allowed.ceil(), "{result}"));
            if arrived < TIMES * 3 / 4 { Ok(()) } else { Err(result) }
        });
        protections.remove(&attack.protections(Wrapping::Plain));
        let arrived = testbed.flood(attack, TIMES);
        assert!(arrived > TIMES * 3 / 4, "{} without limit: {arrived} of {TIMES}", attack.name);
    }
}

/// Checks that a router advertisement does not change the routes of the node even if it arrives.
fn node_ignores_false_router(testbed: &mut Testbed, protections: &mut Protections) {
    let attack = FORGED.iter().find(|row| row.name == "router advertisement to all");
    let attack = attack.expect("it is in the table");
    protections.remove(&attack.protections(Wrapping::Plain));
    let mut routes = |accept_ra| {
        protections.set("net.ipv6.conf.weft.accept_ra", accept_ra);
        let attacks = vec![(attack, Wrapping::Plain, Target::Node)];
        let sent = testbed.send(Attacker::Unrestricted, attacks);
        let routes = protections.run("ip -6 route show dev weft proto ra");
        if sent[0].arrived { Ok(routes) } else { Err("it did not arrive".to_owned()) }
    };
    let learnt = routes(0).expect("the advertisement arrives");
    Promise::Isolation.check(|| assert_eq!(learnt, ""));
    eventually("a route to the false router, with accept_ra", PATIENCE, || {
        let routes = routes(2)?;
        if routes.contains("default") { Ok(()) } else { Err(routes) }
    });
}

/// Combines each attack with each of its targets and each wrapping.
fn combinations(rows: &'static [Attack]) -> Vec<(&'static Attack, Wrapping, Target)> {
    let mut all = Vec::new();
    for row in rows {
        for &target in row.targets {
            all.extend(Wrapping::ALL.map(|wrapping| (row, wrapping, target)));
        }
    }
    all
}

/// Describes attacks for a failure message.
fn list(sent: impl Iterator<Item = Sent>) -> Vec<String> {
    sent.map(|Sent { attack, wrapping, target, .. }| {
        format!("{} ({wrapping:?}) to {target:?}", attack.name)
    })
    .collect()
}
