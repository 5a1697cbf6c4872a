//! The tables of `weft status`.

use itertools::Itertools;
use weft_api::enforcement::PolicyStatus;
use weft_api::status::{Connection, IpamOwner, Peer, PeerConnection, Removal, Target};
use weft_gossip::FULL_MESH;

use super::table::{grouped, millis, table};
use super::{address_key, clean, name, removals};

/// Renders `weft status connections`, sorted by address.
pub(crate) fn connections(connections: &[Connection]) -> String {
    let sorted = connections
        .iter()
        .sorted_by_key(|row| (address_key(&row.address), row.direction, row.state));
    let optional = |text: &Option<String>| text.as_deref().map(clean).unwrap_or_default();
    let path = |row: &Connection| match &row.via {
        Some(via) => format!("via {}", name(via, "")),
        None => row.path.map(|it| it.to_string()).unwrap_or_default(),
    };
    let nickname = |row: &Connection| row.nickname.clone().unwrap_or_default();
    let peer = |row: &Connection| row.peer.as_ref().map(|peer| name(peer, &nickname(row)));
    let cells = |row: &Connection| {
        [
            clean(&row.address),
            row.direction.to_string(),
            row.state.to_string(),
            peer(row).unwrap_or_default(),
            path(row),
            row.transport.map(|it| it.to_string()).unwrap_or_default(),
            row.rtt_us.map(millis).unwrap_or_default(),
            row.loss_percent.map(|loss| format!("{loss} %")).unwrap_or_default(),
            row.mtu.map(|mtu| mtu.to_string()).unwrap_or_default(),
            optional(&row.cipher),
            optional(&row.detail),
        ]
    };
    let headings = [
        "ADDRESS", "DIALLED", "STATE", "NODE", "PATH", "OVER", ">RTT", ">LOSS", ">MTU", "CIPHER",
        "DETAIL",
    ];
    table(headings, sorted.map(cells))
}

/// Renders `weft status topology`: a line for each node, this one first.
pub(crate) fn peers(own: &str, peers: &[Peer]) -> String {
    let sorted = peers.iter().sorted_by_key(|peer| (peer.peer != own, &peer.nickname, &peer.peer));
    let cells = |peer: &Peer| {
        let (node, version) = (name(&peer.peer, &peer.nickname), clean(&peer.version));
        if !peer.reachable && peer.peer != own {
            // Its last report is out of date.
            return [node, "unreachable".to_owned(), version, String::new(), String::new()];
        }
        let is_connected = |other: &&Peer| {
            let connects = |it: &PeerConnection| it.established && it.peer == other.peer;
            other.peer == peer.peer || peer.connections.iter().any(connects)
        };
        // In a large mesh, nodes are connected to a few others only.
        let is_full = peers.len() <= FULL_MESH;
        let missing: Vec<&Peer> =
            peers.iter().filter(|other| is_full && !is_connected(other)).collect();
        let mut names: Vec<String> =
            missing.iter().take(3).map(|peer| name(&peer.peer, &peer.nickname)).collect();
        names.extend((missing.len() > 3).then(|| format!("{} more", missing.len() - 3)));
        let established = peer.connections.iter().filter(|it| it.established).count();
        [node, "ok".to_owned(), version, established.to_string(), names.join(", ")]
    };
    let headings = ["NODE", "STATE", "VERSION", ">CONNECTIONS", "NOT CONNECTED TO"];
    table(headings, sorted.map(cells))
}

/// Renders `weft status targets`.
pub(crate) fn targets(targets: &[Target]) -> String {
    let sorted = targets.iter().sorted_by_key(|target| address_key(&target.target));
    let cells = |target: &Target| {
        let peer = target.peer.as_ref().map(|peer| name(peer, ""));
        [clean(&target.target), target.state.to_string(), peer.unwrap_or_default()]
    };
    table(["TARGET", "STATE", "NODE"], sorted.map(cells))
}

/// Renders `weft status ipam`: this node first, then the others by nickname, then the removals.
pub(crate) fn ipam(own: &str, owners: &[IpamOwner], removed: &[Removal]) -> String {
    let sorted =
        owners.iter().sorted_by_key(|owner| (owner.peer != own, &owner.nickname, &owner.peer));
    let share = |owner: &IpamOwner| match owner.share * 100.0 {
        percent if percent > 0.0 && percent < 0.1 => "< 0.1 %".to_owned(),
        percent => format!("{percent:.1} %"),
    };
    let cells = |owner: &IpamOwner| {
        let state = match (owner.reachable || owner.peer == own, &owner.removal) {
            (_, Some(_)) => "being removed",
            (true, None) => "ok",
            (false, None) => "unreachable",
        };
        [
            name(&owner.peer, &owner.nickname),
            grouped(owner.addresses),
            share(owner),
            grouped(owner.active),
            state.to_owned(),
        ]
    };
    let headings = ["NODE", ">OWNS", ">SHARE", ">IN USE", "STATE"];
    let mut text = table(headings, sorted.map(cells));
    if !removed.is_empty() {
        text.push_str(&format!("\n{}", removals(removed)));
    }
    text
}

/// Renders `weft status policy`, in the order of evaluation, and NetworkPolicies by namespace and name.
pub(crate) fn policies(policies: &[PolicyStatus]) -> String {
    let sorted = policies.iter().sorted_by_key(|it| {
        (
            it.tier.as_deref() != Some("Admin"),
            it.tier.is_some(),
            it.priority,
            &it.namespace,
            &it.name,
        )
    });
    let cells = |policy: &PolicyStatus| {
        [
            clean(&match policy.tier.as_ref().zip(policy.priority) {
                Some((tier, priority)) => format!("{} ({tier} {priority})", policy.name),
                None => format!("{}/{}", policy.namespace, policy.name),
            }),
            policy.directions.join("+"),
            grouped(policy.pods as u64),
            grouped(policy.local_pods as u64),
            grouped(policy.allowed_packets),
            grouped(policy.denied_packets),
        ]
    };
    let headings = ["POLICY", "DIRECTIONS", ">PODS", ">HERE", ">ALLOWED", ">DENIED"];
    table(headings, sorted.map(cells))
}

#[cfg(test)]
mod tests {
    use super::super::example::H2;
    use super::super::weave::examples;
    use super::*;

    #[test]
    fn connections_have_headings() {
        let expected = "\
ADDRESS           DIALLED  STATE        NODE            PATH            OVER       RTT   MTU  CIPHER             DETAIL
10.99.0.2:33866   in       established  b1b2c3d4e5(h2)  direct          udp    0.41 ms  1404  chacha20-poly1305
10.99.0.3:6783    out      established  c1b2c3d4e5(h3)  via b1b2c3d4e5  udp   12.34 ms  1404  chacha20-poly1305
10.99.0.12:40112  in       pending      a1b2c3d4e5      direct          udp                   chacha20-poly1305
10.99.0.14:6783   out      retrying                                                                              no route to host
10.99.0.15:6783   out      failed                                                                                connection refused, retry: 2026-08-06 18:55:38 UTC
h9                out      connecting
";
        assert_eq!(connections(&examples::connections()), expected);
        assert_eq!(connections(&[]), "none\n");
    }

    #[test]
    fn peers_take_one_line_each() {
        assert_eq!(
            peers(H2, &examples::peers()),
            "\
NODE            STATE        VERSION  CONNECTIONS  NOT CONNECTED TO
b1b2c3d4e5(h2)  ok           0.1.0              1  c1b2c3d4e5(h3)
a1b2c3d4e5(h1)  ok           0.1.0              1  c1b2c3d4e5(h3)
c1b2c3d4e5(h3)  unreachable  0.1.0
"
        );
    }

    #[test]
    fn owners_show_their_share() {
        assert_eq!(
            ipam(H2, &examples::ipam(), &[]),
            "\
NODE                 OWNS    SHARE  IN USE  STATE
b1b2c3d4e5(h2)        512  < 0.1 %       2  ok
a1b2c3d4e5(h1)  1,047,808   99.9 %      12  ok
c1b2c3d4e5(h3)        256  < 0.1 %       0  unreachable
"
        );
    }

    #[test]
    fn targets_show_their_state() {
        assert_eq!(
            targets(&examples::targets()),
            "\
TARGET     STATE
10.99.0.2  connecting
h9:7000    connecting
"
        );
    }

    #[test]
    fn policies_are_sorted_and_show_their_counters() {
        let row = |name: &str, allowed_packets| PolicyStatus {
            tier: None,
            priority: None,
            namespace: "x".into(),
            name: name.into(),
            directions: vec!["ingress".into(), "egress".into()],
            local_pods: 1,
            pods: 12,
            allowed_packets,
            denied_packets: 7,
        };
        assert_eq!(
            policies(&[row("b", 0), row("a", 5000)]),
            "\
POLICY  DIRECTIONS      PODS  HERE  ALLOWED  DENIED
x/a     ingress+egress    12     1    5,000       7
x/b     ingress+egress    12     1        0       7
"
        );
    }
}
