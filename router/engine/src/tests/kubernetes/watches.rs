//! Tests of the watches and their effect on readiness.

use weft_api::status::KubernetesState;

use super::*;

fn start() -> Engine {
    let mut engine = founder_in_api_mode(Restored::default());
    let mut disk = BTreeMap::new();
    collect(&mut engine, &mut disk, at(0));
    handle_lists(&mut engine, Vec::new(), Vec::new());
    handle(&mut engine, Event::Nodes(vec![node(1, Some(1))]), at(1));
    collect(&mut engine, &mut disk, at(1));
    engine
}

fn view(engine: &Engine) -> (KubernetesState, String, Option<String>) {
    let view = engine.status(at(0)).kubernetes.unwrap();
    assert_eq!(view.node, OWN);
    (view.state, view.since, view.detail)
}

#[test]
fn status_shows_failures_and_their_start() {
    let mut engine = start();
    let began = "2026-08-06 18:55:38 UTC".to_owned();
    assert_eq!(view(&engine), (KubernetesState::Watching, began, None));
    engine.set_clock(1_786_042_600_000, at(62));
    handle(&mut engine, unreachable(Resource::Pods), at(62));
    engine.set_clock(1_786_042_700_000, at(162));
    handle(&mut engine, unreachable(Resource::Nodes), at(162));
    let detail = Some("nodes, pods: no route to 10.0.0.9".to_owned());
    let since = "2026-08-06 18:56:40 UTC".to_owned();
    assert_eq!(view(&engine), (KubernetesState::Away, since.clone(), detail));
    let words = format!(
        "the Kubernetes API has been unreachable since {since}: nodes, pods: no route to 10.0.0.9; the last"
    );
    warning(&engine, &words, at(162));
    // An error from the API server takes precedence over an unreachable one. Another error text does not reset the time
    // of the failure.
    handle(&mut engine, forbidden(Resource::Pods), at(163));
    engine.set_clock(1_786_042_800_000, at(262));
    handle(&mut engine, forbidden(Resource::Pods), at(262));
    let detail = Some("pods: the service account may not list pods".to_owned());
    assert_eq!(view(&engine), (KubernetesState::Failing, since, detail));
    for resource in [Resource::Pods, Resource::Nodes] {
        handle(&mut engine, Event::Watching(resource), at(262));
    }
    let now = "2026-08-06 19:00:00 UTC".to_owned();
    assert_eq!(view(&engine), (KubernetesState::Watching, now, None));
    assert_eq!(warnings(&engine, at(262)), Vec::<String>::new());
}

#[test]
fn long_failures_end_readiness_but_not_service() {
    for (event, patience) in [(forbidden as fn(Resource) -> Event, 30), (unreachable, 120)] {
        for resource in Resource::ALL {
            let mut engine = start();
            let mut disk = BTreeMap::new();
            let web = pod("web", 1, json!({}), "Running");
            handle(&mut engine, Event::Applied(Resource::Pods, web), at(2));
            handle(&mut engine, event(resource), at(10));
            assert!(engine.ready(at(10 + patience - 1)), "{resource:?}");
            assert!(!engine.ready(at(10 + patience)), "{resource:?}");
            let attached = attach(&mut engine, attach_request("c1", "web", Some("web-1")), at(200));
            let served = collect(&mut engine, &mut disk, at(200));
            assert!(attached.reply().is_ok());
            let down =
                |update: &StatusUpdate| matches!(update, StatusUpdate::Node { up: false, .. });
            assert!(!served.updates.iter().any(down), "the node still serves Pods");
            handle(&mut engine, Event::Watching(resource), at(201));
            assert!(engine.ready(at(400)), "{resource:?}");
        }
    }
}

#[test]
fn metrics_contain_each_watch() {
    let mut engine = start();
    for _ in 0..2 {
        handle(&mut engine, forbidden(Resource::Pods), at(2));
    }
    handle(&mut engine, Event::Watching(Resource::Pods), at(3));
    handle(&mut engine, unreachable(Resource::Pods), at(4));
    let figures = engine.kubernetes.as_ref().unwrap().metrics();
    assert_eq!(
        figures.watches,
        [
            ("nodes", true, 0),
            ("namespaces", true, 0),
            ("networkpolicies", true, 0),
            ("clusternetworkpolicies", true, 0),
            ("pods", false, 2)
        ]
    );
}

#[test]
fn publish_error_is_a_warning_until_it_is_resolved() {
    let mut engine = start();
    handle(&mut engine, Event::PublishError(Some("may not patch nodes: grant it".into())), at(2));
    warning(&engine, "may not patch nodes: grant it", at(2));
    handle(&mut engine, Event::PublishError(None), at(3));
    assert_eq!(warnings(&engine, at(3)), Vec::<String>::new());
}

#[test]
fn range_that_contains_nodes_or_services_causes_a_warning() {
    let mut engine = start();
    let mut inside = node(2, None);
    inside.addresses = vec!["10.33.0.7".parse().unwrap()];
    handle(&mut engine, Event::Nodes(vec![node(1, Some(1)), inside]), at(2));
    warning(
        &engine,
        "the range 10.32.0.0/12 contains addresses of the cluster's nodes, which Pods may not reach (n2 (10.33.0.7)):",
        at(2),
    );
    let engine = engine_with(1, Init::Founder, Restored::default(), |settings| {
        let service = Some("10.40.0.1".parse().unwrap());
        settings.kubernetes =
            Some(KubernetesSettings { node: OWN.into(), service, ..Default::default() });
    });
    warning(
        &engine,
        "the range 10.32.0.0/12 overlaps the cluster's Services (the API server's is 10.40.0.1)",
        at(0),
    );
}
