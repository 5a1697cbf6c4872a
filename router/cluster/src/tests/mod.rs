//! Runs the plans against a model, with an interruption at every point.

mod world;

use serde_json::json;

use crate::plan::{Goal, Migration, plan};
use crate::ranges::parse;
use crate::state::{Cluster, Name, Node, Owner, Phase};
use world::{OLD, World};

const NEW: &str = "10.64.0.0/12";

fn forth() -> Goal {
    Goal::Migrate(Migration::default())
}

fn back() -> Goal {
    Goal::Migrate(Migration { undo: true, ..Migration::default() })
}

fn halfway() -> World {
    World::new().after(&Goal::Migrate(Migration {
        nodes: vec!["n0".into(), "n2".into()],
        ..Migration::default()
    }))
}

fn phase(world: &World) -> Phase {
    world.cluster.moving.as_ref().unwrap().phase
}

/// Checks that a command reaches the same end after each interruption, also if the daemons restart meanwhile. Returns that end.
fn always_ends_alike(start: &World, goal: &Goal) -> World {
    let (end, all) = (start.after(goal), start.interruptions(goal));
    assert!(all.len() > 5);
    for mut world in all {
        assert_eq!(world.after(goal), end);
        world.restart();
        assert_eq!(world.after(goal), end);
    }
    end
}

#[track_caller]
fn assert_moved(world: &World) {
    world.check_workloads();
    assert_eq!(json!(world.running), json!({"ipalloc-range": NEW, "port": "6793"}));
    assert_eq!(world.cluster.pods_in(&parse(NEW)).len(), 12);
    assert_eq!(plan(&world.cluster, &forth()).unwrap().steps, []);
}

#[test]
fn move_continues_after_each_interruption() {
    assert_moved(&always_ends_alike(&World::new(), &forth()));
}

#[test]
fn move_can_be_undone_until_the_removal() {
    assert_eq!(always_ends_alike(&halfway(), &back()), World::new());
    for world in World::new().interruptions(&forth()) {
        match phase(&world) {
            Phase::Beside => assert_eq!(world.after(&back()), World::new()),
            _ => assert!(plan(&world.cluster, &back()).is_err()),
        }
    }
}

#[test]
fn return_can_be_given_up_until_nodes_are_wiped() {
    for world in halfway().interruptions(&back()) {
        match phase(&world) {
            Phase::Beside => assert_moved(&world.after(&forth())),
            _ => assert!(plan(&world.cluster, &forth()).is_err()),
        }
    }
}

#[test]
fn range_changes_after_each_interruption_and_only_once() {
    let (range, start) = (parse("10.128.0.0/16"), World::new().after(&forth()));
    let end = always_ends_alike(&start, &Goal::ChangeRange(range.clone()));
    end.check_workloads();
    assert_eq!(end.cluster.pods_in(&range).len(), 12);
    assert!(!plan(&end.cluster, &Goal::ChangeRange(range)).unwrap().needs_consent);
}

#[test]
fn uninstall_continues_after_each_interruption_and_spares_other_networks() {
    let end = always_ends_alike(&World::new().after(&forth()), &Goal::Uninstall);
    assert!(end.is_deleted && end.saved.is_empty() && end.cluster.pods_in(&parse(NEW)).is_empty());
    always_ends_alike(&World::new(), &Goal::Uninstall).check_workloads();
}

#[test]
fn move_of_release_0_4_0_is_finished_or_undone() {
    let mut world = halfway();
    let saved = json!({
        "network": "flannel", "old": OLD, "range": NEW, "port": "6793", "status": "127.0.0.1:6792",
        "proxy_range": OLD, "former_range": "", "former_port": "", "former_status": "",
    });
    world.cluster.moving = serde_json::from_value(saved).unwrap();
    // That release has put its settings into the values.
    world.cluster.declared = world.running.clone().unwrap();
    assert_eq!(always_ends_alike(&world, &back()).running, None);
    let mut end = always_ends_alike(&world, &forth());
    assert_moved(&end);
    end.cluster.declared.clear();
    end.restart();
    assert_moved(&end);
}

#[test]
fn flannel_of_k3s_is_removed_only_after_it_is_turned_off() {
    let mut world = World::new();
    world.cluster.nodes.values_mut().for_each(|node| node.facts.is_embedded = true);
    for name in ["n0", "n1", "n2"] {
        assert!(world.run(&forth(), usize::MAX).unwrap_err().cause.contains(name));
        world.cluster.nodes.get_mut(name).unwrap().facts = Default::default();
    }
    assert!(plan(&world.cluster, &back()).is_err());
    assert_moved(&always_ends_alike(&world, &forth()));
}

#[test]
fn range_is_next_to_the_old_one_if_a_flag_must_cover_both() {
    let mut cluster = World::new().cluster;
    (cluster.proxy, node(&mut cluster).facts.proxy) = (None, Some(parse(OLD)));
    let text = plan(&cluster, &forth()).unwrap().text.concat();
    assert!(text.contains("range 10.40.0.0/15") && text.contains("=10.40.0.0/14 on: n1"), "{text}");
}

#[test]
fn jobs_are_evicted_only_by_force() {
    let mut world = World::new();
    (world.cluster.pods[0].owner, world.cluster.pods[0].group) = (Owner::Job, "job".into());
    assert_eq!(world.run(&forth(), usize::MAX), Err("stuck".into()));
    assert_moved(&world.after(&Goal::Migrate(Migration { force: true, ..Migration::default() })));
}

#[test]
fn dual_stack_gets_a_range_of_each_family() {
    let goal = Goal::Migrate(Migration {
        old_range: parse("10.42.0.0/16,fd42::/56"),
        ..Migration::default()
    });
    assert!(
        plan(&World::new().cluster, &goal).unwrap().text[1]
            .contains("10.64.0.0/12,fd12:3456:789a::/48")
    );
}

fn node(cluster: &mut Cluster) -> &mut Node {
    cluster.nodes.get_mut("n1").unwrap()
}

#[test]
fn obstacles_are_found_before_the_first_step() {
    let refused = |world: &World, goal: &Goal, words: &str, spoil: fn(&mut Cluster)| {
        let mut cluster = world.cluster.clone();
        spoil(&mut cluster);
        let why = plan(&cluster, goal).unwrap_err();
        assert!(why.cause.contains(words) && !why.fixes.is_empty(), "{words}: {why}");
    };
    let no_move = |words, spoil| refused(&World::new(), &forth(), words, spoil);
    no_move("do not answer (n1)", |cluster| node(cluster).is_silent = true);
    no_move("no range", |cluster| node(cluster).facts.routes = parse("10.0.0.0/8"));
    no_move("neither", |cluster| node(cluster).facts.other = Some(("calico".into(), None)));
    no_move("does not have its configuration", |cluster| {
        cluster.nodes.values_mut().for_each(|node| node.facts.other = None)
    });
    no_move("earlier release", |cluster| cluster.weft.reads_overrides = false);
    no_move("all nodes", |cluster| cluster.weft.desired = 2);
    no_move("no controller", |cluster| cluster.pods[0].owner = Owner::Nobody);
    no_move("static", |cluster| cluster.pods[0].owner = Owner::Kubelet);
    no_move("budget", |cluster| cluster.pods[0].is_protected = true);
    no_move("no address in", |cluster| cluster.pods[0].addresses = parse("10.9.0.1/32"));
    no_move("ipBlock", |cluster| cluster.policies.push((Name::default(), parse(OLD))));
    no_move("would hide", |cluster| {
        cluster.policies.push(Default::default());
        (cluster.proxy, node(cluster).facts.proxy) = (None, Some(parse(OLD)));
    });
    let (moved, to) = (World::new().after(&forth()), |range| Goal::ChangeRange(parse(range)));
    refused(&moved, &to("10.32.0.0/12"), "of the Services", |_| ());
    refused(&moved, &to("fd00::/48"), "could not reach the Services", |_| ());
    refused(&moved, &to("10.9.0.0/16"), "10.9.0.1 of n1", |cluster| {
        node(cluster).addresses = parse("10.9.0.1/32")
    });
    refused(&moved, &to("10.9.0.0/16"), "routes of n1", |cluster| {
        node(cluster).facts.routes = parse("10.9.1.0/24")
    });
    refused(&moved, &Goal::Uninstall, "do not answer", |cluster| node(cluster).is_silent = true);
    refused(&World::new(), &to(NEW), "another network", |_| ());
    refused(&halfway(), &Goal::Uninstall, "is moving", |_| ());
}
