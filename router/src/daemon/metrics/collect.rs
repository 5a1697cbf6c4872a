//! Collects the values of all metrics from the components of the daemon. `docs/reference/metrics.md` explains the
//! metrics to operators.

use std::sync::atomic::Ordering;

use weft_api::nodes::NodeState;
use weft_api::problem::Code;
use weft_api::status::ConnectionState;
use weft_dataplane::Dataplane;
use weft_engine::{ApiMode, Engine};
use weft_gossip::Time;
use weft_server_limits::{CONTROL, DNS, Limits, STATUS};

use super::Snapshot;
use crate::daemon::components::Components;
use crate::daemon::links::Counters;

/// Collects the current values of all metrics.
pub(in crate::daemon) fn collect(node: &Components) -> Snapshot {
    let (engine, now) = (&node.engine, node.clock.now());
    let mut snapshot = Snapshot::default();
    control(&mut snapshot, engine, &node.links.counters(), now);
    snapshot.gauge(
        "multicast_groups",
        "Multicast groups that this node's Pods joined",
        as_u64(engine.pods.group_count()),
    );
    gossip(&mut snapshot, engine);
    ipam(&mut snapshot, engine, now);
    kubernetes(&mut snapshot, engine);
    if let Some(dns) = &node.dns {
        let help = "DNS queries of Pods by result";
        snapshot.counters("dns_queries", help, "result", dns.query_counts());
    }
    listeners(&mut snapshot);
    data(&mut snapshot, &node.dataplane);
    snapshot
}

fn listeners(snapshot: &mut Snapshot) {
    let all = [&STATUS, &DNS, &CONTROL, &weft_server_limits::STREAMS];
    let help = "Connections of clients closed to make room for new ones";
    snapshot.counters("listener_evictions", help, "listener", all.map(Limits::evictions));
    let help = "Connections of clients closed because they were idle or slow";
    snapshot.counters("listener_timeouts", help, "listener", all.map(Limits::timeouts));
    let weft_stream::Counters { no_tls, strangers, bad_messages, failed_dials, late } =
        &weft_stream::COUNTERS;
    let failures = [
        ("no_tls", no_tls),
        ("stranger", strangers),
        ("bad_message", bad_messages),
        ("dial", failed_dials),
    ];
    let failures = failures.map(|(reason, count)| (reason, count.load(Ordering::Relaxed)));
    snapshot.counters(
        "tcp_failures",
        "Connections over TCP that were refused or have failed",
        "reason",
        failures,
    );
    let help = "Packets of Pods dropped because their connection over TCP was too slow";
    snapshot.counter("tcp_late_packets", help, late.load(Ordering::Relaxed));
}

fn control(snapshot: &mut Snapshot, engine: &Engine, links: &Counters, now: Time) {
    let states = engine.mesh.connections(&|_| None, now);
    let count = |state| {
        u64::try_from(states.iter().filter(|c| c.state == state).count()).unwrap_or(u64::MAX)
    };
    snapshot.gauges(
        "connections",
        "This node's connections by state",
        "state",
        [
            ("established", count(ConnectionState::Established)),
            ("pending", count(ConnectionState::Pending)),
            ("retrying", count(ConnectionState::Retrying)),
            ("failed", count(ConnectionState::Failed)),
            ("connecting", count(ConnectionState::Connecting)),
        ],
    );
    let get = |counter: &std::sync::atomic::AtomicU64| counter.load(Ordering::Relaxed);
    snapshot.counters(
        "gossip_messages",
        "Gossip messages on control connections",
        "direction",
        [("in", get(&links.messages_in)), ("out", get(&links.messages_out))],
    );
    snapshot.counters(
        "gossip_bytes",
        "Bytes of gossip messages on control connections",
        "direction",
        [("in", get(&links.bytes_in)), ("out", get(&links.bytes_out))],
    );
    snapshot.counter(
        "gossip_queue_drops",
        "Gossip messages dropped because the peer read too slowly",
        get(&links.queue_drops),
    );
    snapshot.counter(
        "control_unknown_frames",
        "Ignored frames of unknown types on control connections",
        get(&links.unknown_frames),
    );
    snapshot.counters(
        "peer_faults",
        "Protocol violations by members",
        "kind",
        engine.mesh.quarantine().totals(),
    );
    snapshot.gauge(
        "peers_quarantined",
        "Members whose gossip is ignored for a time because of protocol violations",
        as_u64(engine.mesh.quarantine().quarantined()),
    );
    snapshot.counter(
        "gossip_ignored",
        "Ignored gossip messages from quarantined members",
        get(&links.messages_ignored),
    );
    snapshot.counter(
        "admission_failures",
        "Handshakes that failed because the nodes have different secrets",
        get(&links.admission_failures),
    );
    snapshot.counters(
        "handshakes_refused",
        "Incoming connections refused because of too many concurrent handshakes",
        "reason",
        [
            ("all", get(&links.refused_all)),
            ("host", get(&links.refused_host)),
            ("strangers", get(&links.refused_strangers)),
        ],
    );
    let over_limit = engine.mesh.over_limit();
    snapshot.counters(
        "connections_over_limit",
        "New connections that exceeded --conn-limit",
        "outcome",
        [("refused", over_limit.refused), ("replaced", over_limit.replaced)],
    );
    snapshot.counter(
        "handshakes_validated",
        "Incoming connections that had to prove their address first (QUIC Retry)",
        get(&links.handshakes_validated),
    );
    snapshot.counter(
        "handshakes_failed",
        "Incoming connections that failed for reasons other than the secret",
        get(&links.handshakes_failed),
    );
    snapshot.counter("rekeys", "Changes of session keys, counted at both ends", get(&links.rekeys));
    snapshot.counter(
        "rekeys_refused",
        "Rejected messages about new session keys",
        get(&links.rekeys_refused),
    );
    snapshot.counter(
        "sessions_expired",
        "Connections closed because their session keys were too old and could not be changed",
        get(&links.sessions_expired),
    );
}

fn gossip(snapshot: &mut Snapshot, engine: &Engine) {
    let stats = engine.mesh.gossip_stats();
    snapshot.counters(
        "gossip_records",
        "Signed records from peers by result",
        "outcome",
        [
            ("merged", stats.records_merged),
            ("stale", stats.records_stale),
            ("refused", stats.records_refused),
            ("no_room", stats.records_no_room),
            ("too_fast", stats.records_too_fast),
            ("quarantined", stats.records_quarantined),
            ("unknown_kind", stats.records_unknown_kind),
        ],
    );
    snapshot.counter(
        "gossip_nodes_dropped",
        "Nodes whose records were dropped because the shared state was full",
        stats.origins_dropped,
    );
    snapshot.counter(
        "gossip_replies_shortened",
        "Replies that were shortened because a peer requested too many records",
        stats.replies_shortened,
    );
    snapshot.counters(
        "gossip_messages_bad",
        "Rejected gossip messages, and those of unknown types",
        "reason",
        [("refused", stats.messages_refused), ("unknown", stats.messages_unknown)],
    );
    snapshot.counters(
        "gossip_rounds",
        "Gossip synchronisation rounds by result",
        "outcome",
        [("equal", stats.rounds_equal), ("different", stats.rounds_different)],
    );
    snapshot.counter(
        "gossip_repairs",
        "Full synchronisations with an origin because a record was suppressed",
        stats.repairs,
    );
    snapshot.counter(
        "gossip_rollbacks",
        "Times that this node's disk had lost writes",
        stats.rollbacks,
    );
}

fn ipam(snapshot: &mut Snapshot, engine: &Engine, now: Time) {
    let status = engine.status(now);
    snapshot.gauge("peers", "Known nodes, including this one", as_u64(status.router.peers));
    let nodes = engine.mesh.node_list(&|_| None, now);
    let count = |wanted: &[NodeState]| {
        as_u64(nodes.iter().filter(|node| wanted.contains(&node.state)).count())
    };
    snapshot.gauges(
        "nodes",
        "Nodes by state",
        "state",
        [
            ("reachable", count(&[NodeState::Own, NodeState::Reachable])),
            ("unreachable", count(&[NodeState::Unreachable])),
            ("not_connected", count(&[NodeState::Failing])),
        ],
    );
    snapshot.gauge("ipam_owned", "Addresses that this node owns", status.ipam.owned);
    snapshot.gauge("ipam_active", "Addresses in use on this node", status.ipam.active);
    let fenced = as_u64(engine.pods.disconnected().count());
    snapshot.gauge("ipam_fenced", "Disconnected Pods whose addresses were revoked", fenced);
    let policy = &status.policy;
    snapshot.gauge("policies", "Known policies", as_u64(policy.policies));
    snapshot.gauge(
        "policy_isolated_pods",
        "Pods on this node that a policy isolates",
        as_u64(policy.isolated_pods),
    );
    snapshot.gauge("policy_enforcing", "1 if policies are in force", u64::from(policy.enforcing));
    snapshot.gauge("ready", "1 if this node can serve Pods", u64::from(status.ready));
    snapshot.gauge("warnings", "Warnings in `weft status`", as_u64(status.warnings.len()));
    let count = |code| as_u64(status.problems.iter().filter(|problem| problem.is(code)).count());
    let counts = Code::ALL.iter().map(|&code| (code.as_str(), count(code)));
    snapshot.gauges("problems", "Warnings in `weft status` by code", "code", counts);
}

fn kubernetes(snapshot: &mut Snapshot, engine: &Engine) {
    let Some(figures) = engine.kubernetes.as_ref().map(ApiMode::metrics) else { return };
    snapshot.gauges(
        "kubernetes_watching",
        "1 if the watch of the Kubernetes API works",
        "resource",
        figures.watches.iter().map(|(resource, works, _)| (*resource, u64::from(*works))),
    );
    snapshot.counters(
        "kubernetes_watch_failures",
        "Failures of the watch of the Kubernetes API",
        "resource",
        figures.watches.iter().map(|(resource, _, failures)| (*resource, *failures)),
    );
    snapshot.gauge(
        "kubernetes_waiting_pods",
        "Requests for addresses that wait for data from the Kubernetes API",
        figures.waiting,
    );
    snapshot.counter(
        "kubernetes_unknown_pods",
        "Requests served without data about the Pod, because the Kubernetes API was unreachable",
        figures.unknown_pods,
    );
}

fn data(snapshot: &mut Snapshot, dataplane: &Dataplane) {
    let counters = dataplane.counters();
    snapshot.counters(
        "dataplane_packets",
        "Data packets to and from peers",
        "direction",
        [("out", counters.sent.packets), ("in", counters.received.packets)],
    );
    snapshot.counters(
        "dataplane_bytes",
        "Bytes of data packets to and from peers",
        "direction",
        [("out", counters.sent.bytes), ("in", counters.received.bytes)],
    );
    snapshot.counter(
        "dataplane_relayed_packets",
        "Packets relayed for other nodes",
        counters.relayed.packets,
    );
    snapshot.counter(
        "dataplane_relayed_bytes",
        "Bytes of packets relayed for other nodes",
        counters.relayed.bytes,
    );
    snapshot.counter(
        "dataplane_flooded",
        "Broadcast and multicast frames sent to other nodes, each counted once",
        counters.flooded,
    );
    snapshot.counter(
        "dataplane_arp_answered",
        "ARP requests for remote Pods answered by this node",
        counters.arp_answered,
    );
    snapshot.counter(
        "dataplane_nd_answered",
        "Neighbour solicitations for remote Pods answered by this node",
        counters.nd_answered,
    );
    snapshot.counter(
        "dataplane_too_big_told",
        "ICMP messages to Pods whose packets exceeded the path MTU",
        counters.too_big_told,
    );
    snapshot.counters(
        "dataplane_drops",
        "Dropped packets and frames by reason",
        "reason",
        counters.drops.iter().map(|(reason, n)| (reason.as_str(), n)),
    );
}

fn as_u64(value: usize) -> u64 {
    u64::try_from(value).unwrap_or(u64::MAX)
}
