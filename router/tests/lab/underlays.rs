//! Underlays on which the automatic choices are hard, and the settings that overrule them.

use weft_lab::Nat;

use crate::harness::{Lab, PATIENCE, eventually};
use crate::paths::{await_path, connection};

#[test]
fn transfer_completes_although_the_card_loses_batches() {
    let lab = Lab::pair("batches", &[]);
    let [hub, _] = [1, 2].map(|host| lab.pod(host, "a"));
    lab.await_ping(2, "a", &hub);
    // Between virtual interfaces, a batch travels in one piece.
    let rule =
        "type filter hook prerouting priority -400; udp dport 6783 meta length > 1500 counter drop";
    let lose_batches = format!(
        "nft 'table ip card; delete table ip card; table ip card {{ chain c {{ {rule}; }}; }}'"
    );
    lab.shell(1, &lose_batches);
    lab.upload(2, &hub, 3 << 20);
    lab.await_warning(2, "without UDP segmentation offload");

    lab.ok(["kill", "2"]);
    lab.shell(1, &lose_batches);
    lab.launch(2, &["h1", "--offload", "off"]);
    lab.upload(2, &hub, 1 << 20);
    assert!(lab.shell(1, "nft list table ip card").contains("packets 0 "));
}

/// h1 and h2 are in a cloud, and know each other by their private addresses.
#[test]
fn site_reaches_the_machines_behind_a_one_to_one_nat() {
    let lab = Lab::up("cloud", 3);
    for (host, kind) in [(1, Nat::Cone), (2, Nat::Cone), (3, Nat::Restricted)] {
        lab.nat(host, kind).expect("the NAT is set up");
    }
    connect_privately(&lab);
    // Only the site's own packets can show it the way to h2.
    lab.shell(2, "nft 'table ip group { chain c { type filter hook output priority 0; oifname eth0 ct state new drop; }; }'");
    lab.launch(1, &["--ipalloc-init", "founder", "--announce", "203.0.113.77"]);
    lab.launch(2, &["172.31.0.1", "--announce", "203.0.113.2"]);
    lab.launch(3, &["203.0.113.1"]);
    lab.await_address(3, 2, "203.0.113.2:");
    lab.await_warning(
        1,
        "the setting announce names 203.0.113.77, but other nodes see this one at 203.0.113.1",
    );
    assert_eq!(addresses_in_token(&lab)[..2], ["203.0.113.77:6783", "203.0.113.1:6783"]);

    lab.ok(["kill", "1"]);
    lab.launch(1, &["h3", "--announce", "203.0.113.1:7000"]);
    eventually("a token with both ports", PATIENCE, || {
        let peers = addresses_in_token(&lab);
        let has_both =
            peers.starts_with(&["203.0.113.1:7000", "203.0.113.1:6783"].map(String::from));
        has_both.then_some(()).ok_or(format!("{peers:?}"))
    });
}

fn addresses_in_token(lab: &Lab) -> Vec<String> {
    let line = lab.weft_ok(1, &["token", "new"], "");
    let token = weft_crypto::JoinToken::parse(line.split_whitespace().last().expect("a token"));
    token.expect("it is valid").peers
}

/// Connects h1 and h2 by a second interface, `private`.
fn connect_privately(lab: &Lab) {
    lab.shell(
        1,
        &format!("ip link add private type veth peer name private netns {}", lab.namespace(2)),
    );
    for host in [1, 2] {
        lab.shell(
            host,
            &format!("ip link set private up; ip address add 172.31.0.{host}/24 dev private"),
        );
    }
}

#[test]
fn avoided_interface_or_network_is_used_only_while_nothing_else_works() {
    for avoided in ["private", "172.31.0.0/24"] {
        let lab = Lab::up("avoid", 2);
        connect_privately(&lab);
        (1..=2).for_each(|host| _ = lab.shell(host, "ip -6 address flush dev eth0"));
        lab.launch(1, &["--ipalloc-init", "founder", "--avoid", avoided]);
        lab.launch(2, &["172.31.0.1"]);
        let await_network =
            |start| [(1, 2), (2, 1)].map(|(host, to)| lab.await_address(host, to, start));
        await_network("203.0.113.");
        let [address, _] = [1, 2].map(|host| lab.pod(host, "a"));
        let _pings = crate::paths::pings(&lab, 2, "a", &address);
        lab.ok(["cut", "1", "2"]);
        lab.await_warning(1, "take a path that the setting avoid excludes");
        lab.await_ping(2, "a", &address);
        lab.ok(["heal"]);
        await_network("203.0.113.");
    }
}

#[test]
fn node_with_tcp_only_uses_udp_until_there_is_a_listener() {
    let lab = Lab::up("tcponly", 3);
    lab.launch(1, &["--ipalloc-init", "founder"]);
    lab.launch(2, &["h1", "--tunnel", "tcp"]);
    let [address, _] = [1, 2].map(|host| lab.pod(host, "a"));
    lab.await_ping(2, "a", &address);
    lab.await_warning(2, "set tcp-listen on a node");
    lab.launch(3, &["h1", "--tcp-listen", "443"]);
    await_path(&lab, [1, 2], "relay");
    for (host, to) in [(2, 1), (2, 3), (3, 2)] {
        eventually("a path over TCP", PATIENCE, || {
            let row = connection(&lab, host, to)?;
            if row["transport"] == "tcp" { Ok(()) } else { Err(row.to_string()) }
        });
    }
    lab.await_ping(2, "a", &address);
    lab.await_status(2, "no problems", |status| status["problems"] == serde_json::json!([]));
}

#[test]
fn node_with_tcp_only_reaches_a_neighbour_in_its_lan_directly() {
    let lab = Lab::up("tcplan", 3);
    connect_privately(&lab);
    lab.launch(3, &["--ipalloc-init", "founder", "--tcp-listen", "443"]);
    lab.launch(1, &["h3"]);
    lab.launch(2, &["https://203.0.113.3", "--tunnel", "tcp"]);
    let [address, _] = [1, 2].map(|host| lab.pod(host, "a"));
    let _pings = crate::paths::pings(&lab, 2, "a", &address);
    eventually("UDP in the LAN, and TCP beyond it", PATIENCE, || {
        let [near, back, far] =
            [connection(&lab, 2, 1)?, connection(&lab, 1, 2)?, connection(&lab, 2, 3)?];
        let is_local = [&near, &back]
            .iter()
            .all(|row| row["path"] == "direct" && row["address"].to_string().contains("172.31.0."));
        (is_local && far["transport"] == "tcp").then_some(()).ok_or(format!("{near} {back} {far}"))
    });
}
