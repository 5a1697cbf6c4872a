use super::*;
use crate::{Member, Network};

/// Returns a container's interface at `10.32.1.NUMBER`. Its own network comes first, and one named `weft` is open.
fn member(number: u16, networks: &[&str], aliases: &[&str]) -> Named {
    let network = |name: &&str| Network {
        name: (*name).into(),
        is_open: *name == "weft",
        is_own: *name == networks[0],
    };
    let mut networks: Vec<_> = networks.iter().map(network).collect();
    networks.sort_by(|one, other| one.name.cmp(&other.name));
    let (name, aliases) =
        (format!("c{number}"), aliases.iter().map(|it| (*it).to_owned()).collect());
    let member = Some(Member { networks, name, aliases, is_unhealthy: false }.into());
    Named { member, ..host(&[&format!("c{number}.shop.pod")], &[&format!("10.32.1.{number}")]) }
}

/// Returns the sorted records that a client gets over TCP, or `None` if its query is passed on.
fn ask_as(names: &Names<u16>, client: &str, name: &str, kind: Rtype) -> Option<Vec<String>> {
    let (message, client) = (query(name, kind, None), client.parse().unwrap());
    let query = Query { client, namespace: Some("shop"), udp: false, ..from(&message) };
    let decision = Some(names.decide(query, |_| true)).filter(|it| *it != Decision::Forward)?;
    assert!(names.is_asked_for(client, &message) || decision.is_empty(), "{name}");
    Some(BTreeSet::from_iter(read(decision).1).into_iter().collect())
}

#[test]
fn container_learns_only_of_the_members_of_its_networks() {
    let mut names = names();
    for (number, networks, aliases) in [
        (11, &["front"][..], &["proxy", "db"][..]),
        (12, &["front", "back"], &["api"]),
        (13, &["back", "front"], &["api"]),
        (14, &["back"], &["db", "sql.example"]),
        (15, &["weft"], &["open"]),
    ] {
        names.set(&number, Some(member(number, networks, aliases)));
    }
    for (client, name, expected) in [
        ("10.32.1.11", "api", Some("10.32.1.12")),
        ("10.32.1.14", "API", Some("10.32.1.13")),
        ("10.32.1.12", "db", Some("10.32.1.14")),
        ("10.32.1.12", "db.front", Some("10.32.1.11")),
        ("10.32.1.12", "sql.example.back", Some("10.32.1.14")),
        ("10.32.1.11", "sql.example", None),
        ("10.32.1.11", "db.back", None),
        ("10.32.1.11", "c14", None),
        ("10.32.1.11", "c14.shop.pod.weft.internal", Some("")),
        ("10.32.1.12", "c14.shop.pod.weft.internal", Some("10.32.1.14")),
        ("10.32.1.11", "web", None),
        ("10.32.1.11", "h1.node.weft.internal", Some("192.0.2.1")),
        ("10.32.1.15", "w2.default.pod.weft.internal", Some("10.40.0.2")),
        ("10.32.1.15", "open.weft", Some("10.32.1.15")),
        ("10.32.0.1", "c15", Some("10.32.1.15")),
        ("10.32.0.1", "c14.shop.pod.weft.internal", Some("")),
    ] {
        let found = ask_as(&names, client, name, Rtype::A).map(|it| it.join(" "));
        assert_eq!(found.as_deref(), expected, "{client} asks for {name}");
    }
    assert_eq!(ask_as(&names, "10.32.1.12", "sql.example", Rtype::TXT), None);
    let reverse =
        |client| ask_as(&names, client, "14.1.32.10.in-addr.arpa", Rtype::PTR).unwrap().join(" ");
    assert_eq!(["10.32.1.12", "10.32.1.11", "10.32.0.1"].map(reverse), ["c14.back", "", ""]);
}

#[test]
fn alias_stands_for_all_replicas_that_are_healthy() {
    let mut names = names();
    for number in 10..250 {
        let mut replica = member(number, &["back"], &["worker", &format!("c{number}")]);
        replica.member.as_mut().unwrap().is_unhealthy = number < 50;
        names.set(&number, Some(replica));
    }
    names.set(&250, Some(member(250, &["back"], &[])));
    let count = |client, name| ask_as(&names, client, name, Rtype::A).unwrap().len();
    assert_eq!(["worker", "c10"].map(|name| count("10.32.1.250", name)), [200, 1]);
    assert_eq!(["10.32.1.10", "10.32.1.99"].map(|peer| count(peer, "worker")), [240, 240]);
}
