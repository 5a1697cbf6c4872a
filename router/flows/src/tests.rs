use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use itertools::{Itertools, iproduct};
use proptest::prelude::*;
use weft_api::flows::FlowList;
use weft_api::flows::Outcome::{self, Answered, Denied, Unanswered};
use weft_policy::{Cluster, Connection, Endpoint, Family, Pod, Protocol, Traffic};

use super::*;

/// Returns the Pod `NAMESPACE/NAME KEY=VALUE..`.
fn pod(text: &str) -> Pod {
    let mut words = text.split(' ');
    let (namespace, name) = words.next().unwrap().split_once('/').unwrap();
    let labels = words
        .filter_map(|word| word.split_once('='))
        .map(|(key, value)| (key.into(), value.into()));
    Pod {
        namespace: namespace.into(),
        name: name.into(),
        labels: Arc::new(labels.collect()),
        ..Pod::default()
    }
}

const WEB: &str = "shop/web app=web";
const DB: &str = "shop/db app=db";
const H1: &str = "192.0.2.201";
const SCANNER: &str = "lab/scanner app=scanner";

fn sighting(side: Side, from: &str, to: &str, port: u16) -> Sighting {
    let (own, other) = side.order(from, to);
    let other =
        other.parse().map_or_else(|_| Party::Pod(Workload::of(&pod(other)).into()), Party::Outside);
    Sighting {
        side,
        own: Workload::of(&pod(own)).into(),
        other,
        port: port_of(Protocol::Tcp, port),
        host_port: None,
        is_masqueraded: false,
        is_ipv6: false,
    }
}

/// The nodes of all sources and of all destinations.
struct Mesh {
    records: [Record; 2],
    pods: BTreeSet<String>,
    now: Time,
}

impl Mesh {
    fn new() -> Self {
        Self { records: [(); 2].map(|()| Record::open(None, 0).0), pods: BTreeSet::new(), now: DAY }
    }

    fn connect(&mut self, from: &str, to: &str, port: u16, outcome: Outcome) {
        let at_source = if outcome == Denied { Unanswered } else { outcome };
        for (record, (side, own, outcome)) in self
            .records
            .iter_mut()
            .zip([(Side::Egress, from, at_source), (Side::Ingress, to, outcome)])
        {
            if own.contains('/') {
                self.pods.insert(own.into());
                record.add(
                    &sighting(side, from, to, port),
                    outcome,
                    (outcome == Denied).then_some("rule"),
                    true,
                    self.now,
                );
            }
        }
    }

    fn cluster(&self, policies: &str) -> Cluster {
        let mut cluster = Cluster {
            pods: self.pods.iter().map(|text| pod(text).into()).collect(),
            ..Cluster::default()
        };
        let parsed = weft_policy::parse("test", policies).unwrap();
        assert_eq!(parsed.faults, [], "{policies}");
        cluster.add(parsed.objects).unwrap();
        cluster
    }

    fn ask(
        &mut self,
        seconds: Option<u32>,
        asker: &Namespaces,
        reporters: [Namespaces; 2],
    ) -> Survey {
        let mut survey =
            Survey::new(self.cluster(""), vec!["10.32.0.0/12".parse().unwrap()], asker.clone());
        for ((record, node), rights) in self.records.iter_mut().zip(["h1", "h2"]).zip(reporters) {
            let places =
                Places { nodes: [(H1.parse().unwrap(), "h1".into())].into(), ..Places::default() };
            let sent =
                serde_json::to_vec(&record.report(seconds, asker, &places, self.now)).unwrap();
            assert!(sent.len() < 4 << 20);
            survey.add(node, node, &rights, serde_json::from_slice(&sent).unwrap());
        }
        survey
    }

    fn survey(&mut self) -> Survey {
        self.ask(None, &None, [None, None])
    }
}

fn lines(list: &FlowList) -> Vec<String> {
    list.flows
        .iter()
        .map(|flow| {
            format!("{} {} {} {} {}", flow.from, flow.to, flow.port, flow.outcome, flow.connections)
        })
        .collect()
}

fn allows(cluster: &Cluster, from: &str, to: &str, port: u16) -> bool {
    let ends = [from, to].map(|text| text.parse::<IpAddr>().map_err(|_| Box::new(pod(text))));
    let [from, to] = ends.each_ref().map(|end| {
        end.as_ref().map_or_else(|pod| Endpoint::Pod(pod), |address| Endpoint::Address(*address))
    });
    cluster
        .evaluate(&Connection::new(from, to, Family::V4, Traffic::Port(Protocol::Tcp, port)))
        .is_allowed()
}

fn only(namespace: &str) -> Namespaces {
    Some([namespace.to_owned()].into())
}

#[test]
fn each_connection_counts_once() {
    let mut mesh = Mesh::new();
    for outcome in [Answered, Answered, Answered, Denied, Denied, Unanswered] {
        mesh.connect(WEB, DB, 80, outcome);
    }
    mesh.connect(WEB, DB, 81, Denied);
    let expected =
        ["80/tcp answered 3", "80/tcp denied 2", "80/tcp unanswered 1", "81/tcp denied 1"];
    assert_eq!(lines(&mesh.survey().list()), expected.map(|end| format!("shop/web shop/db {end}")));
}

#[test]
fn node_stands_for_a_pod_only_where_it_has_masqueraded() {
    for (is_masqueraded, pause, expected) in [(true, 0, 1), (false, 0, 2), (true, 60, 2)] {
        let mut mesh = Mesh::new();
        let sent = Sighting { is_masqueraded, ..sighting(Side::Egress, WEB, DB, 80) };
        mesh.records[0].add(&sent, Answered, None, true, mesh.now);
        (mesh.records[1], mesh.now) = Record::open(Some(mesh.records[1].save(mesh.now, 0)), pause);
        mesh.connect(H1, DB, 80, Answered);
        let all = ["shop/web", "node h1 (192.0.2.201)"]
            .map(|from| format!("{from} shop/db 80/tcp answered 1"));
        assert_eq!(lines(&mesh.survey().list()), all[..expected]);
    }
}

#[test]
fn connections_to_a_node_without_rows_hide_none_of_the_host() {
    let mut mesh = Mesh::new();
    // This one went to a replica on h3.
    let sent = Sighting { is_masqueraded: true, ..sighting(Side::Egress, WEB, DB, 80) };
    mesh.records[0].add(&sent, Answered, None, true, mesh.now);
    mesh.connect(H1, DB, 80, Answered);
    let [mut silent, mut off] = [mesh.survey(), mesh.survey()];
    silent.add_silent("h3", "unreachable");
    off.add("h3", "h3", &None, Report::without_record("record-flows is off"));
    let all = ["shop/web", "node h1 (192.0.2.201)"]
        .map(|from| format!("{from} shop/db 80/tcp answered 1"));
    assert_eq!(lines(&silent.list()), all);
    assert_eq!(lines(&off.list()), all);
}

#[test]
fn record_covers_one_day_across_restarts() {
    let mut mesh = Mesh::new();
    mesh.connect(WEB, DB, 22, Answered);
    for minute in 0..3 * 1440 {
        mesh.now += 60;
        mesh.connect(WEB, DB, 80, Answered);
        if minute % 1000 == 0 {
            assert_eq!(mesh.records[0].has_news(), minute == 0);
            assert_eq!(mesh.survey().list().flows.len(), if minute < 1440 { 2 } else { 1 });
            let saved = mesh
                .records
                .each_mut()
                .map(|record| serde_json::to_vec(&record.save(mesh.now, 7)).unwrap());
            mesh.records =
                saved.map(|bytes| Record::open(serde_json::from_slice(&bytes).unwrap(), 9).0);
        }
    }
    for (seconds, counts) in
        [(Some(590), 10..=11), (Some(DAY / 2), 718..=723), (None, 1440..=1440 + 180)]
    {
        let list = mesh.ask(seconds, &None, [None, None]).list();
        assert!(
            counts.contains(&list.flows[0].connections) && list.coverage.gaps.is_empty(),
            "{list:?}"
        );
        assert_eq!(list.coverage.covers_s, seconds.unwrap_or(DAY));
    }
    (mesh.records[0], mesh.now) = Record::open(Some(mesh.records[0].save(mesh.now, 0)), 7200);
    assert_eq!(mesh.survey().coverage().gaps, ["h1: has no record of 120 min before a restart"]);
}

#[test]
fn scans_displace_nothing_and_are_named() {
    let mut mesh = Mesh::new();
    mesh.connect(WEB, DB, 1, Unanswered);
    mesh.connect(SCANNER, DB, 1, Answered);
    for (port, outcome) in iproduct!(2..5000, [Answered, Denied]) {
        mesh.connect(SCANNER, DB, port, outcome);
    }
    mesh.connect(WEB, DB, 2, Answered);
    let survey = mesh.survey();
    let all = lines(&survey.list());
    for kept in [
        "shop/web shop/db 1/tcp unanswered 1",
        "shop/web shop/db 2/tcp answered 1",
        "lab/scanner shop/db 1/tcp answered 1",
    ] {
        assert!(all.iter().any(|line| line == kept), "{kept}");
    }
    let gaps = survey.suggest("shop").unwrap().coverage.gaps;
    assert!(
        gaps.len() == 2 && gaps[0].contains("3975 answered connections from lab/scanner"),
        "{gaps:?}"
    );
}

#[test]
fn record_is_bounded_with_any_number_of_workloads() {
    let mut mesh = Mesh::new();
    for (number, port) in iproduct!(0..3000, 1..6) {
        mesh.connect(&format!("shop/job{number} app=job"), DB, port, Answered);
    }
    let (list, record) = (mesh.survey().list(), &mesh.records[1]);
    assert!(
        list.flows.len() <= record::MAX_ROWS
            && record.workloads.len() <= 2048
            && !list.coverage.gaps.is_empty()
    );
}

#[test]
fn many_clients_become_the_internet_and_nothing_private() {
    let mut mesh = Mesh::new();
    (1..=250).for_each(|last| mesh.connect(&format!("198.51.100.{last}"), WEB, 80, Answered));
    mesh.connect(WEB, "192.168.1.9", 25, Answered);
    let survey = mesh.survey();
    assert!(lines(&survey.list()).contains(&"Internet shop/web 80/tcp answered 234".to_owned()));
    let yaml = survey.suggest("shop").unwrap().yaml;
    assert_eq!(yaml.matches("ipBlock").count(), 2, "{yaml}");
    let (open, closed) = (mesh.cluster(""), mesh.cluster(&yaml));
    assert_eq!(
        ["203.0.113.1", "10.32.0.9", "192.168.1.9"].map(|from| allows(&closed, from, WEB, 80)),
        [true, false, false]
    );
    assert_eq!(
        ["192.168.1.9", "192.168.1.10"].map(|to| allows(&closed, WEB, to, 25)),
        [true, false]
    );
    assert_eq!(survey.denied_by(&open, &closed).flows, []);
    let narrower = mesh.cluster(&yaml.replace("except: [", "except: [198.51.100.128/25, "));
    assert_eq!(
        lines(&survey.denied_by(&open, &narrower)),
        ["Internet shop/web 80/tcp answered 234"]
    );
}

#[test]
fn limited_member_sees_and_reports_only_its_namespaces() {
    let mut mesh = Mesh::new();
    mesh.connect(WEB, DB, 80, Answered);
    mesh.connect(SCANNER, WEB, 81, Answered);
    let survey = mesh.ask(None, &only("lab"), [None, None]);
    assert_eq!(lines(&survey.list()), ["lab/scanner shop/web 81/tcp answered 1"]);
    assert!(survey.suggest("shop").is_err());
    for side in [Side::Egress, Side::Ingress] {
        mesh.records[0].add(&sighting(side, SCANNER, DB, 22), Answered, None, true, DAY);
    }
    let yaml = mesh.ask(None, &None, [only("lab"), None]).suggest("shop").unwrap().yaml;
    assert!(yaml.contains("port: 81") && !yaml.contains("port: 22"), "{yaml}");
}

#[test]
fn namespace_without_answered_connections_gets_advice_instead_of_policies() {
    let mut mesh = Mesh::new();
    mesh.connect(WEB, DB, 80, Unanswered);
    let mut advice = |namespace| mesh.survey().suggest(namespace).unwrap_err().to_string();
    assert!(advice("shop").contains("use the application first"));
    assert!(advice("shpo").contains("name one that has Pods: shop"));
}

#[test]
fn suggestion_names_what_it_cannot_express_and_quotes_labels() {
    let mut mesh = Mesh::new();
    for from in [
        "shop/bare",
        "shop/bad app=x}}\n---",
        "shop/one app=no",
        "shop/two app=no",
        "shop/default-deny n=1",
    ] {
        mesh.connect(from, DB, 80, Answered);
    }
    mesh.connect(WEB, DB, 8125, Unanswered);
    let suggestion = mesh.survey().suggest("shop").unwrap();
    let ends = suggestion.notes.iter().filter_map(|note| note.rsplit(": ").next()).collect_vec();
    assert_eq!(
        ends,
        ["web", "shop/bad, shop/bare", "shop/web to shop/db 8125/tcp", "shop/one and two"]
    );
    assert!(suggestion.yaml.contains(r#"{app: "no"}"#));
    let closed = mesh.cluster(&suggestion.yaml);
    assert_eq!(
        ["shop/bare", "shop/new n=1"].map(|from| allows(&closed, from, DB, 80)),
        [false, true]
    );
}

/// Returns a replica of a service, with the names and labels that its kind of controller gives to it.
fn replica(service: usize, kind: u8, number: usize) -> String {
    let (namespace, name) =
        (if service % 4 == 3 { "other" } else { "shop" }, format!("s{service}"));
    let rest = match kind {
        0 => format!(
            "shop-{name}-{number} com.docker.compose.project=shop com.docker.compose.service={name} dns.weft.internal/shop-{name}-{number}.shop="
        ),
        1 => format!(
            "{name}-f{number}-x7k2p app={name} pod-template-hash=f{number} version=v{number}"
        ),
        2 => format!(
            "{name}-{number} app.kubernetes.io/name=chart app.kubernetes.io/component={name} controller-revision-hash=r{number} statefulset.kubernetes.io/pod-name={name}-{number}"
        ),
        3 => format!(
            "{name}-2900000{number}-q app=s0 task={name} job-name={name}-2900000{number} controller-uid=u{number}"
        ),
        _ => format!("{name} dns.weft.internal/{name}="),
    };
    format!("{namespace}/{rest}")
}

proptest! {
    #[test]
    fn suggestion_allows_exactly_what_was_answered(
        kinds in prop::collection::vec(0..5_u8, 8),
        made in prop::collection::vec((0..10_usize, 0..10_usize, 80..84_u16, prop::sample::select(vec![Answered, Answered, Denied, Unanswered])), 0..40),
    ) {
        let end = |service: usize, number| kinds.get(service).map_or(format!("192.0.2.{service}"), |kind| replica(service, *kind, number));
        let (mut mesh, made) = (Mesh::new(), [made, vec![(0, 1, 80, Answered)]].concat());
        mesh.pods.extend((0..8).map(|service| end(service, 0)));
        for (step, &(from, to, port, outcome)) in made.iter().enumerate() {
            mesh.connect(&end(from, step % 2), &end(to, 0), port, outcome);
        }
        // Jobs end.
        mesh.pods.retain(|text| !text.contains("job-name") || !made.iter().any(|(from, ..)| (0..2).any(|number| end(*from, number) == *text)));
        let survey = mesh.survey();
        let yaml = survey.suggest("shop").unwrap().yaml;
        let closed = mesh.cluster(&yaml);
        let mut answered = 0;
        for (from, to, port) in iproduct!(0..10, 0..10, 79..85) {
            // These Pods belong to the next release.
            let (source, destination) = (end(from, 5), end(to, 6));
            if source.starts_with("shop") || destination.starts_with("shop") {
                let was_answered = made.contains(&(from, to, port, Answered));
                answered += usize::from(was_answered);
                prop_assert_eq!(allows(&closed, &source, &destination, port), was_answered, "{} to {} {}\n{}", source, destination, port, yaml);
            }
        }
        let cut = |after| survey.denied_by(&mesh.cluster(""), after).flows.iter().filter(|flow| flow.outcome == Answered).count();
        let default_deny = mesh.cluster(yaml.rsplit("---").next().unwrap());
        prop_assert_eq!((cut(&closed), cut(&default_deny)), (0, answered));
    }
}
