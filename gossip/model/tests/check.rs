//! Checks all orders of events in several scenarios, and that broken rules are detected.
//!
//! `cargo test -p weft-model` visits the states of each scenario up to a limit. With `WEFT_MODEL_LONG=1` in the
//! environment, the limit is forty times as high, which gives over a million states in total and takes many minutes (`--
//! --nocapture` prints the numbers).
//!
//! The test of each mutation names the property that detects it.

use std::hash::{BuildHasher as _, RandomState};

use weft_model::{Mutation, Outcome, Scenario};

/// The maximum number of steps for each scenario by default. Several steps can lead to the same state.
const SHORT: usize = 15_000;

/// The maximum number of steps within which a broken rule must be detected.
const DETECTION: usize = 180_000;

/// The maximum number of steps for each scenario in the long run.
const LONG: usize = 600_000;

/// A dead node is removed on two nodes at once, while its last records are still in flight.
const DEAD: Scenario = Scenario {
    title: "dead node removed on two nodes at once",
    voters: 0,
    hosts: 3,
    ephemeral: &[],
    range: "10.32.0.0/29",
    founders: 1,
    first_group: &[0, 1, 2],
    second_group: &[],
    pod_hosts: &[0, 1],
    allocations: 1,
    specific: 0,
    subnets: 0,
    merges: &[],
    merge_count: 0,
    may_leave: &[],
    leaves: 0,
    releases: 0,
    removals: &[(0, 2), (1, 2)],
    removal_count: 2,
    force: false,
    may_crash: &[0, 1],
    crashes: 1,
    may_die: &[2],
    deaths: 1,
    disconnections: 0,
    old_records: false,
    ticks: 0,
    may_lie: &[],
    lies: 0,
    sync_all_records: true,
    separate_acks: false,
    end_check_interval: 2,
    max_steps: SHORT,
    mutation: None,
};

/// A node requests a specific address of another one, which grants it and dies.
const GRANTED: Scenario = Scenario {
    title: "removal after a grant",
    pod_hosts: &[1],
    allocations: 0,
    specific: 1,
    removals: &[(0, 2)],
    removal_count: 1,
    may_crash: &[1],
    sync_all_records: false,
    ..DEAD
};

/// A node requests a specific address of a ward, and is cut off while the ward is removed.
const WARD: Scenario = Scenario {
    title: "removal of a ward while a node is absent",
    ephemeral: &[2],
    may_crash: &[2],
    deaths: 0,
    disconnections: 1,
    sync_all_records: true,
    ..GRANTED
};

/// Wards give addresses to each other, are removed, and any node leaves. For random walks.
const WARDS: Scenario = Scenario {
    title: "wards and their trustee",
    voters: 0,
    hosts: 5,
    range: "10.32.0.0/28",
    first_group: &[0, 1, 2, 3],
    ephemeral: &[2, 3, 4],
    pod_hosts: &[1, 2, 3, 4],
    allocations: 8,
    removals: &[(0, 2), (1, 2), (0, 3), (1, 3), (1, 4)],
    may_die: &[2, 3],
    disconnections: 4,
    old_records: false,
    ..ALL
};

/// Three living nodes remove each other.
const WAR: Scenario = Scenario {
    title: "living nodes remove each other",
    removals: &[(0, 1), (1, 0), (1, 2), (2, 0)],
    pod_hosts: &[0, 1, 2],
    removal_count: 3,
    crashes: 0,
    ..DEAD
};

/// The removed node continues to run and grants a range to a new node. Both meet the others at any moment.
const NEWCOMER: Scenario = Scenario {
    title: "new node known only to the removed node",
    hosts: 4,
    pod_hosts: &[0, 3],
    allocations: 2,
    removals: &[(0, 2)],
    removal_count: 1,
    crashes: 0,
    deaths: 0,
    ..DEAD
};

/// Two nodes are removed one after the other, while a new node joins.
const TWICE: Scenario = Scenario {
    title: "two removals in a row",
    hosts: 5,
    first_group: &[0, 1, 2, 3],
    range: "10.32.0.0/28",
    pod_hosts: &[1, 4],
    allocations: 1,
    removals: &[(0, 2), (1, 3)],
    removal_count: 2,
    crashes: 0,
    deaths: 0,
    ..DEAD
};

/// Ownership records and acknowledgements travel separately.
const APART: Scenario = Scenario {
    title: "records delivered one by one",
    sync_all_records: false,
    separate_acks: true,
    pod_hosts: &[1],
    removals: &[(0, 2)],
    removal_count: 1,
    crashes: 0,
    ..DEAD
};

/// A removal by force while another node does not reply.
const FORCE: Scenario = Scenario {
    title: "forced removal",
    hosts: 4,
    first_group: &[0, 1, 2, 3],
    range: "10.32.0.0/28",
    pod_hosts: &[1],
    removals: &[(0, 3), (1, 3)],
    force: true,
    crashes: 1,
    deaths: 0,
    ..DEAD
};

/// Nobody is removed. Nodes request, grant and accept ranges, with crashes and passing time.
const GRANTS: Scenario = Scenario {
    title: "grants to owners and a new node",
    hosts: 4,
    pod_hosts: &[1, 2, 3],
    allocations: 2,
    releases: 1,
    removals: &[],
    removal_count: 0,
    may_crash: &[0, 1, 3],
    ticks: 1,
    ..DEAD
};

/// Three nodes without a ring vote on the founders.
const VOTE: Scenario = Scenario {
    title: "ring founded by vote",
    voters: 3,
    first_group: &[],
    pod_hosts: &[0, 2],
    removals: &[(0, 2)],
    removal_count: 1,
    may_crash: &[0, 1, 2],
    ticks: 2,
    ..DEAD
};

/// Earlier records of a dead node arrive at any time.
const LATE: Scenario = Scenario {
    title: "late messages of a removed node",
    old_records: true,
    pod_hosts: &[1, 2],
    crashes: 0,
    ..DEAD
};

/// Nobody is removed. One node is disconnected, knows it, and continues to run.
const CUT: Scenario = Scenario {
    title: "disconnected node",
    hosts: 4,
    pod_hosts: &[0, 3],
    allocations: 2,
    removals: &[],
    removal_count: 0,
    may_crash: &[0, 3],
    deaths: 0,
    disconnections: 1,
    ticks: 1,
    ..DEAD
};

/// One node leaves while others remove a dead one. Its records on both arrive in any order.
const LEAVE: Scenario = Scenario {
    title: "leaving during a removal",
    hosts: 4,
    first_group: &[0, 1, 2, 3],
    range: "10.32.0.0/28",
    pod_hosts: &[1],
    may_leave: &[2],
    leaves: 1,
    removals: &[(0, 3), (1, 3)],
    removal_count: 2,
    may_crash: &[1, 2],
    may_die: &[3],
    sync_all_records: false,
    separate_acks: true,
    ..DEAD
};

/// A specific address is requested, on its owner or elsewhere, while ranges are transferred.
const SPECIFIC_ADDRESS: Scenario = Scenario {
    title: "request for a specific address",
    hosts: 4,
    pod_hosts: &[0, 1, 3],
    allocations: 1,
    specific: 2,
    releases: 1,
    removals: &[],
    removal_count: 0,
    may_crash: &[0, 1, 3],
    deaths: 0,
    ticks: 1,
    ..DEAD
};

/// An address from a subnet is requested, whoever owns that subnet.
const SUBNET: Scenario = Scenario {
    title: "request for an address of a subnet",
    subnets: 2,
    specific: 0,
    ..SPECIFIC_ADDRESS
};

/// Two rings that were founded separately meet. Operators merge them on nodes of both.
const RINGS: Scenario = Scenario {
    title: "merge of two rings",
    founders: 2,
    hosts: 4,
    first_group: &[0, 2],
    second_group: &[1, 3],
    pod_hosts: &[0, 1, 3],
    allocations: 1,
    releases: 1,
    merges: &[(0, 1), (1, 0), (3, 2)],
    merge_count: 2,
    removals: &[],
    removal_count: 0,
    may_crash: &[0, 1, 2, 3],
    deaths: 0,
    ticks: 1,
    ..DEAD
};

/// Two rings are merged while a dead or living node of one of them is removed.
const RINGS_REMOVE: Scenario = Scenario {
    title: "merge during a removal",
    hosts: 5,
    first_group: &[0, 2],
    second_group: &[1, 3, 4],
    range: "10.32.0.0/28",
    pod_hosts: &[2, 4],
    releases: 0,
    merge_count: 1,
    removals: &[(1, 3), (4, 3), (0, 2)],
    removal_count: 1,
    may_crash: &[1, 4],
    may_die: &[3],
    deaths: 1,
    ticks: 0,
    ..RINGS
};

/// One of the voters leaves at any moment.
const VOTE_LEAVE: Scenario = Scenario {
    title: "leaving during the vote",
    may_leave: &[0, 1, 2],
    leaves: 1,
    removal_count: 0,
    removals: &[],
    deaths: 0,
    ..VOTE
};

/// Three nodes vote on the founders, a fourth joins them, and all kinds of events occur. For random walks.
const ALL: Scenario = Scenario {
    title: "all events",
    voters: 3,
    hosts: 4,
    first_group: &[],
    pod_hosts: &[0, 1, 2, 3],
    allocations: 4,
    specific: 2,
    subnets: 1,
    may_leave: &[0, 1, 2, 3],
    leaves: 1,
    releases: 3,
    removals: &[(0, 2), (1, 2), (1, 0), (0, 3), (3, 2)],
    removal_count: 3,
    may_crash: &[0, 1, 2, 3],
    crashes: 3,
    disconnections: 2,
    old_records: true,
    ticks: 6,
    end_check_interval: 8,
    ..DEAD
};

/// The same without removals.
const ALL_STAY: Scenario = Scenario {
    title: "all events except removals",
    removals: &[],
    removal_count: 0,
    deaths: 0,
    ..ALL
};

/// A captured node signs false transfers, while others remove it and a dead node.
const LIAR: Scenario = Scenario {
    title: "captured node",
    hosts: 4,
    first_group: &[0, 1, 2, 3],
    range: "10.32.0.0/28",
    pod_hosts: &[0, 1],
    may_lie: &[2],
    lies: 2,
    removals: &[(0, 2), (1, 3)],
    removal_count: 2,
    may_crash: &[1],
    may_die: &[3],
    ..DEAD
};

/// Visits the states and prints their number.
fn visit(scenario: &Scenario) -> Outcome {
    let outcome = scenario.check();
    let rest = if outcome.complete { "all" } else { "of more" };
    println!("{}: {} states, {rest}", scenario.title, outcome.states);
    outcome
}

fn holds(scenario: Scenario) {
    let long = std::env::var_os("WEFT_MODEL_LONG").is_some();
    let scenario = if long {
        Scenario { max_steps: LONG, end_check_interval: 8, ..scenario }
    } else {
        scenario
    };
    let outcome = visit(&scenario);
    assert!(outcome.failures.is_empty(), "{}", outcome.failures.join("\n"));
}

#[test]
fn captured_node_takes_no_address_from_others() {
    holds(LIAR);
}

#[test]
fn dead_node_removed_on_two_nodes_at_once() {
    holds(DEAD);
}

#[test]
fn removal_after_a_grant() {
    holds(GRANTED);
}

#[test]
fn living_nodes_removing_each_other() {
    holds(WAR);
}

#[test]
fn new_node_known_only_to_the_removed_node() {
    holds(NEWCOMER);
}

#[test]
fn two_removals_in_a_row() {
    holds(TWICE);
}

#[test]
fn records_delivered_one_by_one() {
    holds(APART);
}

#[test]
fn forced_removal() {
    holds(FORCE);
}

#[test]
fn grants_to_owners_and_a_new_node() {
    holds(GRANTS);
}

#[test]
fn ring_founded_by_vote() {
    holds(VOTE);
}

#[test]
fn late_messages_of_a_removed_node() {
    holds(LATE);
}

#[test]
fn disconnected_node() {
    holds(CUT);
}

#[test]
fn leaving_during_a_removal() {
    holds(LEAVE);
}

#[test]
fn request_for_a_specific_address() {
    holds(SPECIFIC_ADDRESS);
}

#[test]
fn request_for_an_address_of_a_subnet() {
    holds(SUBNET);
}

#[test]
fn merge_of_two_rings() {
    holds(RINGS);
}

#[test]
fn merge_during_a_removal() {
    holds(RINGS_REMOVE);
}

#[test]
fn leaving_during_the_vote() {
    holds(VOTE_LEAVE);
}

/// Takes random walks, with random seeds in the long run.
fn walks(scenario: &Scenario) {
    let long = std::env::var_os("WEFT_MODEL_LONG").is_some();
    let fresh = || RandomState::new().hash_one(0);
    let allocation_count = std::env::var("WEFT_MODEL_SEED").ok().and_then(|text| text.parse().ok());
    let seed = allocation_count.unwrap_or_else(|| if long { fresh() } else { 1 });
    let max_steps = if long { LONG } else { SHORT };
    let outcome = Scenario { max_steps, ..scenario.clone() }.walk(seed);
    println!(
        "{}: {} states on walks; WEFT_MODEL_SEED={seed} takes the same again",
        scenario.title, outcome.states
    );
    assert!(outcome.failures.is_empty(), "{}", outcome.failures.join("\n"));
}

#[test]
fn random_walks_with_all_events() {
    walks(&ALL);
}

#[test]
fn random_walks_without_removals() {
    walks(&ALL_STAY);
}

/// Checks that a property detects a broken rule in a scenario.
fn detects(property: &'static str, scenario: Scenario, mutation: Mutation) {
    let broken = Scenario { mutation: Some(mutation), max_steps: DETECTION, ..scenario };
    let found = broken.find(property).failures.join("\n");
    assert!(found.contains(property), "{found}");
}

/// Detected because a node loses addresses that only the removed node knew to be granted to it.
#[test]
fn removal_without_acknowledgements_is_detected() {
    detects("removals spare the others", GRANTED, Mutation::NoAcks);
}

/// Detected because a node relies on a grant that it did not count when it acknowledged the removal.
#[test]
fn lost_acknowledgement_is_detected() {
    let scenario = Scenario { specific: 2, deaths: 0, sync_all_records: true, ..GRANTED };
    detects("removals spare the others", scenario, Mutation::ForgetsAck);
}

/// Detected without any removal: a granter that forgets a grant owns the range a second time.
#[test]
fn lost_write_is_detected() {
    detects("single owners", GRANTS, Mutation::LosesWrite);
}

#[test]
fn removal_of_a_ward_while_a_node_is_absent() {
    holds(WARD);
    holds(Scenario { sync_all_records: false, separate_acks: true, crashes: 0, ..WARD });
}

#[test]
fn random_walks_with_wards() {
    walks(&WARDS);
}

/// In this walk, a ward passes its last address on to the trustee for another node's subnet, and then requests new ones.
#[test]
fn subnet_of_a_ward_does_not_circle_between_it_and_its_trustee() {
    let outcome = Scenario { max_steps: 1000, ..WARDS }.walk(6_439_337_207_478_087_236);
    assert!(outcome.states > 0 && outcome.failures.is_empty(), "{}", outcome.failures.join("\n"));
}

/// Detected because the absent node loses an address that it got from the ward.
#[test]
fn lost_trustee_is_detected() {
    detects("removals spare the others", WARD, Mutation::ForgetsTrustee);
}
