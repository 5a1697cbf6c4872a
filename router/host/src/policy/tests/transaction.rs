//! Changes of elements by netlink.

use std::io;
use std::net::IpAddr;

use weft_policy::Protocol;
use weft_policy::nft::{Command, Elements, Key, POLICIES, Set, Table, Transaction, Value};

use super::{alone, nft, shell};
use crate::netfilter::netlink::{Netfilter, Request};
use crate::netfilter::transaction::{batch, has_element};

const ADDRESS: Key = Key::Address(IpAddr::V4(std::net::Ipv4Addr::new(10, 32, 0, 1)));

/// Returns the messages for a command, if it fits a batch.
fn messages(command: Command) -> Option<Vec<Vec<u8>>> {
    let batch = batch(&[Transaction { table: &POLICIES, commands: vec![command] }])?;
    Some(batch.iter().map(Request::bytes).collect())
}

#[test]
fn element_is_sent_as_a_batch_of_three_messages() {
    let command = Command::DeleteElements("s".to_owned(), vec![(ADDRESS, None)]);
    let messages = messages(command).unwrap();
    let [begin, change, end] = &messages[..] else { panic!("three: {messages:?}") };
    assert_eq!(begin[..6], [20, 0, 0, 0, 16, 0]);
    assert_eq!(begin[16..], [0, 0, 0, 10], "for nftables");
    assert_eq!(end[..6], [20, 0, 0, 0, 17, 0]);
    assert_eq!(change[..8], [64, 0, 0, 0, 14, 10, 5, 0], "asks to be confirmed");
    assert_eq!(change[16..20], [1, 0, 0, 0], "for the family inet");
    assert_eq!(change[20..36], *b"\x10\0\x01\0weft_policy\0");
    assert_eq!(change[36..44], *b"\x06\0\x02\0s\0\0\0");
    // The list, its element, the key, its value.
    let list = [20, 0, 3, 128, 16, 0, 1, 128, 12, 0, 1, 128];
    assert_eq!(change[44..], [&list[..], &[8, 0, 1, 0, 10, 32, 0, 1]].concat()[..]);
}

#[test]
fn transactions_with_other_changes_are_left_to_nft() {
    let add = |keys: Vec<Key>| {
        let elements = keys.into_iter().map(|key| (key, None)).collect();
        messages(Command::AddElements("s".to_owned(), elements))
    };
    assert_eq!(add(vec![Key::Prefix("10.0.0.0/8".parse().unwrap())]), None);
    assert_eq!(messages(Command::FlushChain("c".to_owned())), None);
    assert_eq!(batch(&[]).map(|messages| messages.len()), Some(0));
    assert!(add((0..1024).map(Key::Port).collect()).is_some());
    assert_eq!(add((0..1025).map(Key::Port).collect()), None);
}

/// Returns a table of the policies' family with these elements in one set of each type.
fn table(sets: &[(&str, &str, Elements)]) -> Table {
    let set = |(name, kind, elements): &(&str, &str, Elements)| {
        let elements = elements.iter().cloned().collect();
        ((*name).to_owned(), Set { kind: format!("type {kind}"), elements })
    };
    let chains = ["c", "d"].map(|name| (name.to_owned(), Vec::new()));
    Table { id: &POLICIES, sets: sets.iter().map(set).collect(), chains: chains.into() }
}

#[test]
#[ignore = "needs root"]
fn batch_has_the_same_effect_as_nft() {
    let pod4 = || ADDRESS;
    let pod6 = || Key::Address("fd00::1".parse().unwrap());
    let number = || Key::Pod(0x0a20_0001);
    let addresses = |last: std::ops::RangeInclusive<u8>| {
        last.map(|last| (Key::Address([10, 33, 0, last].into()), None)).collect()
    };
    let ports = |pod: &dyn Fn() -> Key, base| {
        let all = Protocol::ALL.into_iter().zip(base..);
        let port = |(protocol, port)| vec![pod(), Key::Protocol(protocol), Key::Port(port)];
        all.map(|all| (Key::All(port(all)), None)).collect::<Vec<_>>()
    };
    let jump = |pod: Key, chain: &str| vec![(pod, Some(Value::Jump(chain.to_owned())))];
    let before = table(&[
        ("a4", "ipv4_addr", addresses(0..=255)),
        ("a6", "ipv6_addr", vec![]),
        ("p4", "ipv4_addr . inet_proto . inet_service", vec![]),
        ("p6", "ipv6_addr . inet_proto . inet_service", ports(&pod6, 8080)),
        ("pr", "classid . inet_proto . inet_service", vec![]),
        ("mr", "classid : verdict", vec![]),
        ("m4", "ipv4_addr : verdict", jump(pod4(), "c")),
        ("m6", "ipv6_addr : verdict", jump(pod6(), "c")),
    ]);
    let after = table(&[
        ("a4", "ipv4_addr", addresses(200..=255)),
        ("a6", "ipv6_addr", vec![(pod6(), None)]),
        ("p4", "ipv4_addr . inet_proto . inet_service", ports(&pod4, 80)),
        ("p6", "ipv6_addr . inet_proto . inet_service", ports(&pod6, 8081)),
        ("pr", "classid . inet_proto . inet_service", ports(&number, 80)),
        ("mr", "classid : verdict", jump(number(), "c")),
        ("m4", "ipv4_addr : verdict", jump(pod4(), "d")),
        ("m6", "ipv6_addr : verdict", vec![]),
    ]);
    let change = after.transaction_from(Some(&before));
    alone(move || {
        let mut netlink = Netfilter::default();
        nft(&after.transaction_from(None).to_string()).unwrap();
        let expected = show();
        assert!(expected.contains("fd00::1 . sctp . 8083"), "{expected}");
        assert!(expected.contains("a20:1 . sctp . 82") && expected.contains("a20:1 : jump c"));
        nft(&before.transaction_from(None).to_string()).unwrap();
        nft(&change.to_string()).unwrap();
        assert_eq!(show(), expected, "by nft");
        nft(&before.transaction_from(None).to_string()).unwrap();
        netlink.commit(&batch(&[change]).unwrap()).unwrap();
        assert_eq!(show(), expected, "by a batch");

        let mut has = |set, key| has_element(&mut netlink, &POLICIES, set, &key).unwrap();
        assert!(has("m4", pod4()) && !has("m6", pod6()));
        // All or nothing, whichever change cannot be made.
        let add = |set: &str, key| Command::AddElements(set.to_owned(), vec![(key, None)]);
        for [first, second] in [["a4", "none"], ["none", "a4"]] {
            let commands = vec![add(first, pod4()), add(second, pod4())];
            let bad = batch(&[Transaction { table: &POLICIES, commands }]).unwrap();
            let refused = netlink.commit(&bad).unwrap_err();
            assert_eq!(refused.kind(), io::ErrorKind::NotFound);
        }
        assert_eq!(show(), expected);
    });
}

/// Returns the listing of the table, with sorted elements.
fn show() -> String {
    let text = shell("nft list table inet weft_policy");
    let mut words: Vec<_> = text.split([',', '\n']).map(str::trim).collect();
    words.sort_unstable();
    words.join("\n")
}
