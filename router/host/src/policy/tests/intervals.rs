//! Changes of tables that have sets of intervals.

use std::net::{IpAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};

use weft_policy::nft::{Key, POLICIES, Table, Value};

use super::{alone, nft, shell};
use crate::netfilter::netlink::Netfilter;
use crate::netfilter::staging;

const ADDRESSES: &str = "type ipv4_addr; flags interval";

fn prefixes(all: &[&str]) -> Vec<Key> {
    all.iter().map(|it| Key::Prefix(it.parse().unwrap())).collect()
}

fn execute(table: &Table, known: Option<&Table>) -> u32 {
    staging::execute(&mut Netfilter::default(), &[table.transaction_from(known)]).unwrap()
}

/// Returns a table that denies the loopback network with a set of this name. Its other chains prolong the kernel's commit.
fn denying(set: &str) -> Table {
    let mut table = Table::new(&POLICIES);
    table.add_set(set, ADDRESSES, prefixes(&["127.0.0.0/8"]));
    table.append("input", [format!("ip daddr @{set} drop")]);
    (0..100).for_each(|number| table.append(&format!("{set}_{number}"), ["counter".to_owned()]));
    table
}

#[test]
#[ignore = "needs root"]
fn denied_packets_never_arrive_while_their_rule_gets_another_set() {
    alone(|| {
        shell("ip link set lo up");
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        socket.connect(socket.local_addr().unwrap()).unwrap();
        let (one, other, is_done) = (denying("one"), denying("other"), AtomicBool::new(false));
        execute(&one, None);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while !is_done.load(Ordering::Relaxed) {
                    socket.send(b"denied").unwrap();
                }
            });
            let changes = [(&one, None), (&other, None), (&one, Some(&other))];
            let play =
                || (0..15).for_each(|_| changes.iter().for_each(|it| _ = execute(it.0, it.1)));
            let outcome = std::panic::catch_unwind(play);
            is_done.store(true, Ordering::Relaxed);
            outcome.unwrap();
        });
        nft("flush ruleset").unwrap();
        socket.send(b"allowed").unwrap();
        let mut first = [0; 8];
        let length = socket.recv(&mut first).unwrap();
        assert_eq!(String::from_utf8_lossy(&first[..length]), "allowed");
    });
}

/// Returns a table with sets and maps of each kind. Some elements depend on the number.
fn mixed(number: u8) -> Table {
    let address = |last| IpAddr::from([10, 32, 0, last]);
    let mut table = Table::new(&POLICIES);
    let changing = format!("10.{number}.0.0/{}", 16 + number);
    table.add_set(
        "four",
        ADDRESSES,
        prefixes(&["0.0.0.0/8", &changing, "11.0.0.0/8", "240.0.0.0/4"]),
    );
    table.add_set("six", "type ipv6_addr; flags interval", prefixes(&["::/0"]));
    table.add_set(&format!("only{number}"), ADDRESSES, prefixes(&[&changing]));
    table.add_set("macs", "type ipv4_addr : ether_addr; flags interval", []);
    table.add_set("raw", "typeof @th,336,32 : meta priority; flags interval", []);
    for (first, value) in [(0, 1), (8, number)] {
        let (first, last) = (address(first), address(first + 7));
        table.insert("macs", Key::Range(first, last), Some(Value::Mac([2, 0, 0, 0, 0, value])));
        table.insert("raw", Key::RawRange(first, last), Some(Value::Pod(value.into())));
    }
    table.add_set("jumps", "type ipv4_addr : verdict", []);
    table.insert("jumps", Key::Address(address(1)), Some(Value::Jump(format!("class{number}"))));
    table.append(
        "forward",
        ["ip daddr vmap @jumps", "tcp dport { 1, 3 } ip daddr @four drop"].map(str::to_owned),
    );
    table.append(&format!("class{number}"), [format!("ip saddr @only{number} drop")]);
    table
}

/// Returns the lines of the ruleset, whose sets may have been created in any order.
fn listing() -> Vec<String> {
    let mut lines: Vec<_> = shell("nft list ruleset").lines().map(str::to_owned).collect();
    lines.sort_unstable();
    lines
}

#[test]
#[ignore = "needs root"]
fn replaced_table_has_the_wanted_content_in_its_former_sets() {
    alone(|| {
        let handle = || shell("nft -a list ruleset | grep 'set four'");
        assert_eq!(execute(&mixed(2), None), 1);
        let expected = listing();
        nft("flush ruleset").unwrap();
        execute(&mixed(1), None);
        nft("add chain inet weft_policy foreign; add element inet weft_policy four { 12.0.0.1 }")
            .unwrap();
        let before = handle();
        assert_eq!(execute(&mixed(2), None), 2);
        assert_eq!((listing(), handle()), (expected.clone(), before.clone()));
        assert_eq!(execute(&mixed(2), None), 1);
        assert_eq!((listing(), handle()), (expected.clone(), before));

        let other_type = "set four { type ipv6_addr; flags interval; }";
        for damage in [other_type, "set four { type ipv4_addr; }", "flags dormant"] {
            nft("flush ruleset").unwrap();
            nft(&format!("table inet weft_policy {{ {damage}; chain forward {{ }}; }}")).unwrap();
            execute(&mixed(2), None);
            assert_eq!(listing(), expected, "{damage}");
        }
    });
}
