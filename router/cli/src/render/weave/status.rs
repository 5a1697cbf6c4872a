//! The overview of `weft status`.

use std::cmp::Reverse;
use std::fmt::Display;

use itertools::Itertools;
use weft_api::status::{ConnectionCounts, Kubernetes, KubernetesState, ObservedAddress, Status};

use super::super::removals::sentence;
use super::super::{clean, name};

/// The column of the colon, as in Weave Net.
const KEY_WIDTH: usize = 15;

/// Renders `weft status`: a block for each service, then the warnings.
pub(crate) fn status(status: &Status) -> String {
    let (router, ipam) = (&status.router, &status.ipam);
    let mut blocks = vec![
        vec![
            line("Version", clean(&status.version)),
            line("Ready", if status.ready { "yes" } else { "no" }),
        ],
        vec![
            line("Service", "router"),
            line("Protocol", "weft/1"),
            line("Name", name(&router.name, &router.nickname)),
            line("Port", router.port),
            line("Encryption", encryption(&router.cipher)),
            line("PeerDiscovery", if router.discovery { "enabled" } else { "disabled" }),
            line("Targets", router.targets.len()),
            line("Connections", connections(&router.connections)),
            line("Peers", peers(router.peers, router.mesh_established)),
            line("MTU", known(&router.mtu)),
            line("Seen at", observed(&router.observed_addresses)),
            line("Offload", known(&router.offload)),
            line("Scheduling", known(&router.scheduling)),
            line("Workers", known(&router.workers)),
        ],
        vec![
            line("Service", "ipam"),
            line("Status", clean(&ipam.state)),
            line("Range", clean(&ipam.ranges.join(", "))),
            line("Owned", ipam.owned),
            line("Active", ipam.active),
        ],
    ];
    // Completed removals are only shown if the node was not named by an operator.
    let removals = ipam.removals.iter().filter(|removal| !removal.complete || removal.forced);
    let removals = removals.map(|removal| line("Removal", sentence(removal)));
    if let Some(block) = blocks.last_mut() {
        block.extend(removals);
    }
    blocks.extend(status.kubernetes.as_ref().map(kubernetes));
    if !status.warnings.is_empty() {
        blocks.push(status.warnings.iter().map(|text| line("Warning", clean(text))).collect());
    }
    blocks.iter().map(|block| block.concat()).join("\n")
}

fn kubernetes(kubernetes: &Kubernetes) -> Vec<String> {
    let state = match kubernetes.state {
        KubernetesState::Watching => "watching",
        KubernetesState::Away => "unreachable",
        KubernetesState::Failing => "failing",
        KubernetesState::Unknown => "unknown",
    };
    let mut block = vec![
        line("Service", "kubernetes"),
        line("Node", clean(&kubernetes.node)),
        line("Status", format!("{state} since {}", clean(&kubernetes.since))),
    ];
    block.extend(kubernetes.detail.as_ref().map(|detail| line("Detail", clean(detail))));
    block
}

fn line(key: &str, value: impl Display) -> String {
    format!("{key:>KEY_WIDTH$}: {value}\n")
}

/// Returns the addresses at which other nodes see this one, most frequent first.
fn observed(addresses: &[ObservedAddress]) -> String {
    let addresses = addresses.iter().sorted_by_key(|it| (Reverse(it.peers), &it.address));
    match addresses.as_slice() {
        [] => "unknown".to_owned(),
        [first] => clean(&first.address),
        all => all.iter().map(|it| format!("{} (by {})", clean(&it.address), it.peers)).join(", "),
    }
}

/// Returns the cipher suite. Encryption is always enabled, but the suite may not be known yet.
fn encryption(cipher: &str) -> String {
    if cipher.is_empty() { "enabled".to_owned() } else { clean(cipher) }
}

/// Returns a value, unless it is 0 or empty because the daemon does not report it.
fn known<T: Default + PartialEq + Display>(value: &T) -> String {
    if *value == T::default() { "unknown".to_owned() } else { clean(&value.to_string()) }
}

fn connections(counts: &ConnectionCounts) -> String {
    let states = [
        (counts.established, "established"),
        (counts.pending, "pending"),
        (counts.retrying, "retrying"),
        (counts.failed, "failed"),
        (counts.connecting, "connecting"),
    ];
    let total: usize = states.iter().map(|(count, _)| count).sum();
    let present = states.iter().filter(|(count, _)| *count > 0);
    let parts = present.map(|(count, state)| format!("{count} {state}")).join(", ");
    if total == 0 { total.to_string() } else { format!("{total} ({parts})") }
}

fn peers(peers: usize, established: usize) -> String {
    match established {
        0 => peers.to_string(),
        count => format!("{peers} (with {count} established connections)"),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::super::super::example::H1;
    use super::*;
    use weft_api::status::{Ipam, Policy, Router};

    /// Returns a node in a mesh of three, with one failed connection.
    pub(in crate::render) fn example() -> Status {
        Status {
            networks: None,
            version: "0.1.0".into(),
            ready: true,
            why_not_ready: None,
            router: Router {
                outside_addresses: Vec::new(),
                is_listener_named: Default::default(),
                locked: false,
                listeners: Default::default(),
                name: H1.into(),
                nickname: "h1".into(),
                port: 6783,
                discovery: true,
                targets: vec!["10.99.0.2".into(), "10.99.0.4".into()],
                peers: 3,
                connections: ConnectionCounts { established: 2, failed: 1, ..Default::default() },
                mesh_established: 6,
                cipher: "chacha20-poly1305".into(),
                mtu: 1404,
                observed_addresses: vec![
                    ObservedAddress { address: "10.99.0.1:6783".into(), peers: 1 },
                    ObservedAddress { address: "198.51.100.7:40001".into(), peers: 2 },
                ],
                offload: "tap +csum +tso +uso, udp +gso +gro".into(),
                scheduling: "real-time".into(),
                workers: 2,
                uplink: None,
            },
            ipam: Ipam {
                state: "ready".into(),
                ranges: vec!["10.32.0.0/12".into(), "fd00:77::/48".into()],
                owned: 349_526,
                active: 2,
                removals: Vec::new(),
            },
            policy: Policy::default(),
            kubernetes: None,
            upgrade: None,
            warnings: Vec::new(),
            problems: Vec::new(),
            notes: Vec::new(),
        }
    }

    pub(in crate::render) const EXAMPLE: &str = "        Version: 0.1.0
          Ready: yes

        Service: router
       Protocol: weft/1
           Name: a1b2c3d4e5(h1)
           Port: 6783
     Encryption: chacha20-poly1305
  PeerDiscovery: enabled
        Targets: 2
    Connections: 3 (2 established, 1 failed)
          Peers: 3 (with 6 established connections)
            MTU: 1404
        Seen at: 198.51.100.7:40001 (by 2), 10.99.0.1:6783 (by 1)
        Offload: tap +csum +tso +uso, udp +gso +gro
     Scheduling: real-time
        Workers: 2

        Service: ipam
         Status: ready
          Range: 10.32.0.0/12, fd00:77::/48
          Owned: 349526
         Active: 2
";

    #[test]
    fn ready_node_is_described() {
        assert_eq!(status(&example()), EXAMPLE);
        assert!(EXAMPLE.lines().all(|line| line.is_empty() || line.find(':') == Some(15)));
    }

    #[test]
    fn isolated_node_shows_unknown_values_and_warnings() {
        let mut data = example();
        data.ready = false;
        data.router.discovery = false;
        data.router.targets.clear();
        data.router.connections = ConnectionCounts::default();
        data.router.peers = 1;
        data.router.mesh_established = 0;
        data.router.cipher.clear();
        data.router.mtu = 0;
        data.router.observed_addresses.clear();
        data.router.offload.clear();
        data.router.scheduling.clear();
        data.router.workers = 0;
        data.ipam = Ipam {
            state: "awaiting consensus (quorum: 2, known: 1)".into(),
            ranges: vec!["10.32.0.0/12".into()],
            owned: 0,
            active: 0,
            removals: vec![super::super::super::removals::tests::pending()],
        };
        data.warnings = vec!["10.99.0.7:6783: wrong secret".into(), "clock\nskew".into()];
        let expected = "        Version: 0.1.0
          Ready: no

        Service: router
       Protocol: weft/1
           Name: a1b2c3d4e5(h1)
           Port: 6783
     Encryption: enabled
  PeerDiscovery: disabled
        Targets: 0
    Connections: 0
          Peers: 1
            MTU: unknown
        Seen at: unknown
        Offload: unknown
     Scheduling: unknown
        Workers: unknown

        Service: ipam
         Status: awaiting consensus (quorum: 2, known: 1)
          Range: 10.32.0.0/12
          Owned: 0
         Active: 0
        Removal: c1b2c3d4e5(h3) is being removed, requested on a1b2c3d4e5(h1) at 2026-08-06 18:55:38 UTC, waiting for acknowledgements from b1b2c3d4e5(h2)

        Warning: 10.99.0.7:6783: wrong secret
        Warning: clock\\nskew
";
        assert_eq!(status(&data), expected);
    }

    #[test]
    fn unreachable_kubernetes_api_is_shown() {
        let mut data = example();
        data.kubernetes = Some(Kubernetes {
            serves_pods: true,
            node: "n1".into(),
            state: KubernetesState::Away,
            since: "2026-08-06 18:55:38 UTC".into(),
            detail: Some("nodes, pods: no\nanswer".into()),
        });
        let block = "
        Service: kubernetes
           Node: n1
         Status: unreachable since 2026-08-06 18:55:38 UTC
         Detail: nodes, pods: no\\nanswer
";
        assert_eq!(status(&data), format!("{EXAMPLE}{block}"));
    }

    #[test]
    fn connections_are_counted_in_weave_nets_order() {
        let all =
            ConnectionCounts { established: 1, pending: 2, retrying: 3, failed: 4, connecting: 5 };
        assert_eq!(
            connections(&all),
            "15 (1 established, 2 pending, 3 retrying, 4 failed, 5 connecting)"
        );
    }
}
