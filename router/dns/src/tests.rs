mod edns;
mod members;

use std::collections::BTreeSet;
use std::net::IpAddr;

use domain::base::iana::Rcode;
use domain::base::{Message, MessageBuilder, Name, Rtype};
use domain::rdata::AllRecordData;
use proptest::prelude::*;

use crate::{Decision, Domain, Named, Names, Port, Query, given_name};

fn host(names: &[&str], addresses: &[&str]) -> Named {
    Named {
        names: names.iter().map(|&name| name.to_owned()).collect(),
        addresses: addresses.iter().map(|address| address.parse().unwrap()).collect(),
        ports: vec![Port { name: "http".into(), protocol: "tcp", number: 80 }],
        member: None,
    }
}

/// Returns two Pods with the name `web` and one node.
fn names() -> Names<u16> {
    let ranges = ["10.32.0.0/12", "fd00::/64"].map(|range| range.parse().unwrap());
    let mut names = Names::new("Weft.internal.".parse().unwrap(), ranges.into());
    names.set(&1, Some(host(&["w1.default.pod", "web"], &["10.32.0.1", "fd00::1"])));
    names.set(&2, Some(host(&["w2.default.pod", "web"], &["10.40.0.2"])));
    names.set(&3, Some(host(&["h1.node", "a1b2.node"], &["192.0.2.1"])));
    names
}

fn query(name: &str, kind: Rtype, edns: Option<u16>) -> Vec<u8> {
    let mut query = MessageBuilder::new_vec().question();
    query.header_mut().set_id(7);
    query.push((name.parse::<Name<Vec<u8>>>().unwrap(), kind)).unwrap();
    let mut query = query.additional();
    if let Some(length) = edns {
        let set = query.opt(|opt| {
            opt.set_udp_payload_size(length);
            Ok(())
        });
        set.unwrap();
    }
    query.finish()
}

/// Returns a query from outside the mesh over UDP.
fn from(message: &[u8]) -> Query<'_> {
    Query {
        message,
        client: [192, 0, 2, 1].into(),
        namespace: None,
        is_host: false,
        udp: true,
        seed: 0,
    }
}

/// An answer: its code, its records as text, and whether it was truncated.
type Answer = (Rcode, Vec<String>, bool);

fn read(decision: Decision) -> Answer {
    let Decision::Answer(bytes) = decision else { panic!("{decision:?}") };
    let answer = Message::from_octets(bytes).unwrap();
    assert!(answer.header().qr() && answer.header().id() == 7);
    let records = answer.answer().unwrap().limit_to::<AllRecordData<_, _>>();
    let records = records
        .map(|record| record.unwrap().data().to_string().trim_end_matches('.').to_owned())
        .collect();
    (answer.header().rcode(), records, answer.header().tc())
}

fn ask(names: &Names<u16>, name: &str, kind: Rtype) -> (Rcode, Vec<String>) {
    let (rcode, mut records, _) = read(names.decide(from(&query(name, kind, None)), |_| true));
    records.sort();
    (rcode, records)
}

#[test]
fn names_above_existing_ones_are_not_denied() {
    for name in ["_tcp.web.weft.internal", "default.pod.weft.internal", "0.32.10.in-addr.arpa"] {
        assert_eq!(ask(&names(), name, Rtype::A), (Rcode::NOERROR, Vec::new()), "{name}");
    }
    assert_eq!(ask(&names(), "_udp.web.weft.internal", Rtype::A).0, Rcode::NXDOMAIN);
}

#[test]
fn names_resolve_in_any_case() {
    let names = names();
    let ok = |records: &[&str]| (Rcode::NOERROR, records.iter().map(|&it| it.to_owned()).collect());
    assert_eq!(ask(&names, "web.weft.internal", Rtype::A), ok(&["10.32.0.1", "10.40.0.2"]));
    assert_eq!(ask(&names, "WEB.weft.Internal", Rtype::AAAA), ok(&["fd00::1"]));
    assert_eq!(ask(&names, "w2.default.pod.weft.internal", Rtype::A), ok(&["10.40.0.2"]));
    assert_eq!(ask(&names, "h1.node.weft.internal", Rtype::A), ok(&["192.0.2.1"]));
    assert_eq!(
        ask(&names, "_http._tcp.web.weft.internal", Rtype::SRV),
        ok(&["0 0 80 w1.default.pod.weft.internal", "0 0 80 w2.default.pod.weft.internal"])
    );
    let reverse = |address: &str| {
        let name = Name::<Vec<u8>>::reverse_from_addr(address.parse().unwrap()).unwrap();
        ask(&names, &name.to_string(), Rtype::PTR)
    };
    assert_eq!(reverse("10.40.0.2"), ok(&["w2.default.pod.weft.internal"]));
    assert_eq!(reverse("fd00::1"), ok(&["w1.default.pod.weft.internal"]));
    assert_eq!(reverse("10.40.0.3"), (Rcode::NXDOMAIN, vec![]));
}

#[test]
fn missing_names_differ_from_missing_records() {
    let names = names();
    let nothing = |rcode| (rcode, Vec::<String>::new());
    for name in ["web.weft.internal", "w2.default.pod.weft.internal"] {
        assert_eq!(ask(&names, name, Rtype::MX), nothing(Rcode::NOERROR));
    }
    // Resolvers take NXDOMAIN for a statement about all names below.
    for name in ["weft.internal", "pod.weft.internal", "default.pod.weft.internal"] {
        assert_eq!(ask(&names, name, Rtype::A), nothing(Rcode::NOERROR), "{name}");
    }
    for name in [
        "we.weft.internal",
        "a.web.weft.internal",
        "efault.pod.weft.internal",
        "a\\.b.weft.internal",
    ] {
        assert_eq!(ask(&names, name, Rtype::A), nothing(Rcode::NXDOMAIN), "{name}");
    }
    for name in ["internal", "a.internal", "xweft.internal", "example.com", "1.0.0.11.in-addr.arpa"]
    {
        let decision = names.decide(from(&query(name, Rtype::A, None)), |_| true);
        assert_eq!(decision, Decision::Forward, "{name}");
    }
}

#[test]
fn refusals_follow_edns_as_well() {
    let rcode = |query: &[u8]| read(names().decide(from(query), |_| true)).0;
    let query = query("weft.internal", Rtype::AXFR, Some(1232));
    assert_eq!(rcode(&query), Rcode::REFUSED);
    let mut notify = query.clone();
    notify[2] = 4 << 3;
    assert_eq!(rcode(&notify), Rcode::NOTIMP);
    for refused in [true, false] {
        let answer = Message::from_octets(crate::failure(&query, refused).unwrap()).unwrap();
        assert!(answer.opt().is_some());
    }
}

#[test]
fn replaced_host_loses_its_old_names() {
    let mut names = names();
    names.set(&2, Some(host(&["w2.default.pod", "db"], &["10.40.0.9"])));
    assert_eq!(ask(&names, "web.weft.internal", Rtype::A).1, ["10.32.0.1"]);
    assert_eq!(ask(&names, "db.weft.internal", Rtype::A).1, ["10.40.0.9"]);
    names.set(&2, None);
    assert_eq!(ask(&names, "db.weft.internal", Rtype::A).0, Rcode::NXDOMAIN);
    assert_eq!(ask(&names, "2.0.40.10.in-addr.arpa", Rtype::PTR).0, Rcode::NXDOMAIN);
    assert_eq!(names.list().len(), 6);
}

#[test]
fn unreachable_addresses_are_left_out() {
    let names = names();
    let near = |address: IpAddr| address.to_string().starts_with("10.32.");
    let answer = |name| read(names.decide(from(&query(name, Rtype::ANY, None)), near)).1;
    assert_eq!(answer("web.weft.internal"), ["10.32.0.1"]);
    assert_eq!(answer("_http._tcp.web.weft.internal").len(), 1);
}

#[test]
fn many_replicas_come_in_any_order_and_completely_over_tcp() {
    let mut names = names();
    for n in 10..210 {
        names.set(&n, Some(host(&["many"], &[&format!("10.32.1.{}", n - 10)])));
    }
    let ask = |udp, edns, seed| {
        let query = query("many.weft.internal", Rtype::A, edns);
        let decision = names.decide(Query { udp, seed, ..from(&query) }, |_| true);
        let Decision::Answer(bytes) = &decision else { panic!("{decision:?}") };
        let length = bytes.len();
        (length, read(decision))
    };
    for (edns, limit) in [(None, 512), (Some(100), 512), (Some(1000), 1000), (Some(9000), 1232)] {
        let (length, (_, records, truncated)) = ask(true, edns, 0);
        assert!(truncated && length <= limit && length + 16 > limit, "{edns:?}: {length}");
        assert!(records.len() > 20);
    }
    let (_, (_, records, truncated)) = ask(false, None, 0);
    assert!(!truncated && records.len() == 200);
    let firsts: BTreeSet<_> = (0..1000).map(|seed| ask(false, None, seed).1.1[0].clone()).collect();
    assert!(firsts.len() > 180, "{}", firsts.len());
}

/// Sorts addresses as glibc does for a client.
fn sort_like_glibc(client: &str, addresses: &mut [String]) {
    let bits = |text: &str| text.parse::<std::net::Ipv4Addr>().unwrap().to_bits();
    addresses.sort_by_key(|address| 32 - (bits(address) ^ bits(client)).leading_zeros());
}

#[test]
fn replicas_are_tried_first_equally_often_though_clients_sort_them() {
    let mut names = names();
    let all = ["10.32.0.5", "10.32.0.6", "10.47.255.1", "10.40.0.1"];
    for (id, address) in (10..).zip(all) {
        names.set(&id, Some(host(&["db"], &[address])));
    }
    let query = query("db.weft.internal", Rtype::A, None);
    for client in ["10.32.0.4", "10.47.254.1", "10.32.0.5"] {
        let mut firsts = std::collections::BTreeMap::new();
        for seed in 0..4000 {
            let query = Query { client: client.parse().unwrap(), seed, ..from(&query) };
            let mut addresses = read(names.decide(query, |_| true)).1;
            sort_like_glibc(client, &mut addresses);
            *firsts.entry(addresses[0].clone()).or_insert(0) += 1;
        }
        assert_eq!(firsts.len(), all.len(), "{client}");
        assert!(firsts.values().all(|count| (850..1150).contains(count)), "{client}: {firsts:?}");
    }
}

#[test]
fn only_valid_names_are_accepted() {
    for good in ["web", "Web-1", "a.b", "_x"] {
        assert!(given_name(good).is_ok(), "{good}");
    }
    for bad in ["", ".", "a..b", "a b", "x.pod", "node", "ä", &"a".repeat(64)] {
        assert!(given_name(bad).is_err(), "{bad}");
        assert!(format!("{bad} ").parse::<Domain>().is_err());
    }
    // A Pod's name may fill a label, and may be too long for a name.
    let mut names = names();
    let (long, longer) = ("a".repeat(63), "b".repeat(64));
    names.set(
        &4,
        Some(host(&[&long, &longer, &format!("{long}.{long}.{long}.{long}")], &["10.32.0.9"])),
    );
    assert_eq!(ask(&names, &format!("{long}.weft.internal"), Rtype::A).1, ["10.32.0.9"]);
    assert_eq!(names.list().iter().filter(|(name, _)| name.contains("aaa")).count(), 1);
}

#[test]
fn cached_answer_grows_older() {
    let query = query("_http._tcp.web.weft.internal", Rtype::SRV, Some(1232));
    let Decision::Answer(fresh) = names().decide(from(&query), |_| true) else { panic!() };
    assert_eq!(crate::lifetime(&fresh), Some(1));
    let mut old = fresh.clone();
    crate::grow_older(&mut old, 5);
    assert_eq!(crate::lifetime(&old), None);
    let differing = fresh.iter().zip(&old).filter(|(fresh, old)| fresh != old).count();
    assert_eq!(differing, 2, "one byte of each TTL");
    assert_eq!(crate::lifetime(&crate::failure(&query, false).unwrap()), None);
}

proptest! {
    #[test]
    fn no_message_causes_a_panic_or_a_long_answer(
        start in prop::sample::select(vec![12, 20, 40]),
        noise in prop::collection::vec(any::<u8>(), 0..80),
        at in 0..60_usize,
    ) {
        let mut bytes = query("_http._tcp.web.weft.internal", Rtype::SRV, Some(600));
        bytes.truncate(start + at);
        bytes.extend(&noise);
        if let Decision::Answer(answer) = names().decide(from(&bytes), |_| true) {
            prop_assert!(answer.len() <= 1232);
        }
        let _ = crate::failure(&bytes, true);
        bytes[..12].copy_from_slice(&[0, 7, 0x80, 0, 0, 1, 0, 3, 0, 1, 0, 1]);
        let _ = crate::lifetime(&bytes);
        crate::grow_older(&mut bytes, 1);
    }
}

#[test]
fn name_without_a_dot_is_looked_up_in_the_namespace_of_the_client() {
    let mut names = names();
    names.set(&4, Some(host(&["db.shop"], &["10.40.0.4"])));
    names.set(&5, Some(host(&["db.wiki"], &["10.32.0.5"])));
    names.set(&6, Some(host(&["db"], &["10.40.0.6"])));
    let find = |names: &Names<u16>, name, namespace| {
        let query = query(name, Rtype::A, None);
        match names.decide(Query { namespace, ..from(&query) }, |_| true) {
            Decision::Forward => "forwarded".to_owned(),
            answer => read(answer).1.concat(),
        }
    };
    for (name, namespace, expected) in [
        ("DB", Some("shop"), "10.40.0.4"),
        ("db", Some("wiki"), "10.32.0.5"),
        ("db", Some("other"), "10.40.0.6"),
        ("w2", Some("default"), "10.40.0.2"),
        ("w2", Some("shop"), "forwarded"),
        ("db", None, "forwarded"),
        ("db.shop", Some("shop"), "forwarded"),
    ] {
        assert_eq!(find(&names, name, namespace), expected, "{name} in {namespace:?}");
    }
    names.set(&4, None);
    assert_eq!(find(&names, "db", Some("shop")), "", "no other database stands in");
    assert_eq!(ask(&names, "db.dns.podman", Rtype::A).0, Rcode::REFUSED);
    assert_eq!(
        names.domain().search("Shop"),
        ["shop.weft.internal", "weft.internal", "shop.pod.weft.internal"]
    );
}

#[test]
fn resolv_conf_is_read_as_the_c_library_does() {
    let text = "# comment\nsearch a\nsearch b.c d # e\n nameserver\t192.0.2.1 # x\nnameserver bad\nlookup file\n\
                nameserver fe80::1%eth0\noptions ndots:2 timeout:99 attempts:0 use-vc\nnameserver ::1\nnameserver 192.0.2.4";
    let conf = crate::ResolvConf::parse(text);
    let servers: Vec<_> = conf
        .servers
        .iter()
        .map(|(address, interface)| format!("{address} {interface:?}"))
        .collect();
    assert_eq!(servers, ["192.0.2.1 None", "fe80::1 Some(\"eth0\")", "::1 None"]);
    assert_eq!(
        (conf.search.join(" "), conf.timeout.as_secs(), conf.attempts, conf.uses_tcp),
        ("b.c d".into(), 30, 1, true)
    );
    assert_eq!(crate::ResolvConf::parse("").servers, [([127, 0, 0, 1].into(), None)]);
}
