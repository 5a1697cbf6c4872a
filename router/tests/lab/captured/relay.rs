//! The captured node relays packets for others. It answers probes, and drops what it wants.

use std::process::{Child, Stdio};

use super::{MAX_LOST, lost_in_a_row, replies};
use crate::harness::{Lab, Promise};
use crate::members::{Locked, await_peers};
use crate::mesh::address_of;
use crate::paths::{await_path, connection, name};

/// The lengths of probes with their UDP headers: to a neighbour, and through one, two or three relays.
const PROBES: &str = "49, 105, 113, 121";

/// The lengths of pings through one, two or three relays.
const PINGS: &str = "180, 188, 196";

/// Creates a locked mesh of five nodes with a Pod each. Nodes 1 and 2 reach each other only through a relay.
fn relayed_mesh(tag: &str) -> (Locked, [String; 5]) {
    let mesh = Locked::new(tag, 5);
    let lab = &mesh.lab;
    for host in 3..=5 {
        lab.launch(host, &["--join", &mesh.token()]);
        await_peers(lab, host, host);
        lab.pod(host, "a");
        if host == 3 {
            // There is only one relay at first, so both nodes choose it.
            await_peers(lab, 2, 3);
            lab.ok(["cut", "1", "2"]);
            await_path(lab, [1, 2], "relay");
        }
    }
    await_path(lab, [2, 4], "direct");
    await_path(lab, [2, 5], "direct");
    let pods = [1, 2, 3, 4, 5].map(|host| address_of(lab, host, "a"));
    lab.await_ping(1, "a", &pods[1]);
    (mesh, pods)
}

/// Returns the host that relays the packets from host 1 to host 2.
fn relay(lab: &Lab) -> usize {
    let via = connection(lab, 1, 2).expect("a connection")["via"].clone();
    (3..=5).find(|host| via == name(lab, *host).as_str()).expect("one of the others is the relay")
}

/// Drops sealed packets that a host sends, if they match this condition. QUIC passes.
fn drop_packets(lab: &Lab, host: usize, condition: &str) {
    let rules = format!(
        "table inet attacker {{
            chain output {{
                type filter hook output priority 0
                udp sport 6783 @th,64,8 & 0x40 == 0 {condition} counter drop
            }}
        }}"
    );
    lab.ok(["exec", &host.to_string(), "nft", &rules]);
}

/// Ends [`drop_packets`], and returns whether it has had an effect.
fn drop_nothing(lab: &Lab, host: usize) -> bool {
    let host = host.to_string();
    let rules = lab.ok(["exec", &host, "nft", "list", "table", "inet", "attacker"]);
    lab.ok(["exec", &host, "nft", "delete", "table", "inet", "attacker"]);
    rules.contains("counter packets") && !rules.contains("packets 0 ")
}

/// Starts to send `count` pings, ten in a second.
fn start_pings(lab: &Lab, host: usize, to: &str, count: usize) -> Child {
    let count = count.to_string();
    let arguments = ["-n", "-i", "0.1", "-W", "1", "-c", &count, to];
    let mut command = lab.pod_command(host, "a", "ping", &arguments).expect("the Pod exists");
    command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().expect("ping starts")
}

/// Waits until all pings are sent, and returns what `ping` printed.
fn printed(pings: Child) -> String {
    let output = pings.wait_with_output().expect("ping ends");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
fn relay_that_answers_probes_cannot_stop_traffic() {
    let (mesh, pods) = relayed_mesh("badrelay");
    let lab = &mesh.lab;
    for (what, condition, count) in [
        // Without its control connection, a session ends after ten seconds.
        ("the control connection", format!("udp length != {{ {PROBES}, {PINGS} }}"), 150),
        ("everything but probes", format!("udp length != {{ {PROBES} }}"), 80),
        // On a busy machine, a route through two relays can be the fastest. Then the first one does not send to host 2 itself.
        ("pings to host 2", format!("ip daddr != {} udp length {{ {PINGS} }}", lab.address(1)), 80),
    ] {
        let attack = || {
            let captured = relay(lab);
            let pings =
                [start_pings(lab, 1, &pods[1], count), start_pings(lab, 2, &pods[0], count)];
            drop_packets(lab, captured, &condition);
            for pings in pings {
                let printed = printed(pings);
                let lost = lost_in_a_row(&printed, count);
                println!("h{captured} dropped {what}: {lost} pings in a row were lost");
                assert!(lost <= MAX_LOST, "{what}: {printed}");
            }
            drop_nothing(lab, captured)
        };
        // The route can return to the relay of the last attack, ten seconds after that, before this attack has begun.
        assert!(attack() || attack(), "no relay has dropped {what}");
    }
    lab.assert_stayed_connected([1, 2]);
}

#[test]
fn revoked_relay_is_cut_off_at_once_and_others_go_on() {
    let (mesh, pods) = relayed_mesh("revokedrelay");
    let lab = &mesh.lab;
    let captured = relay(lab);
    let others: Vec<usize> = (1..=5).filter(|host| *host != captured).collect();
    for host in &others {
        lab.await_ping(captured, "a", &pods[host - 1]);
    }
    let relayed = start_pings(lab, 1, &pods[1], 100);
    let revoked = mesh.signed(&["revoke", &format!("h{captured}")]);
    assert_eq!(revoked.code, 0, "{}", revoked.stderr);
    let pings = others.iter().map(|host| start_pings(lab, captured, &pods[host - 1], 80));
    for pings in pings.collect::<Vec<_>>() {
        let printed = printed(pings);
        let last = replies(&printed).into_iter().max().unwrap_or(0);
        println!("ping {last} was the last one with a reply");
        Promise::Isolation.check(|| {
            assert!(last <= 50, "the captured node still reaches others: {printed}");
        });
    }
    let printed = printed(relayed);
    let lost = lost_in_a_row(&printed, 100);
    println!("{lost} relayed pings in a row were lost");
    assert!(lost <= MAX_LOST, "{printed}");
    for host in others {
        await_peers(lab, host, 4);
    }
}
