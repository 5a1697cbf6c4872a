//! Collects the values of all metrics from the components of the daemon. `docs/reference/metrics.md` explains the
//! metrics to operators.

use std::sync::atomic::{AtomicU64, Ordering};

use weft_api::nodes::NodeState;
use weft_api::problem::Code;
use weft_api::status::ConnectionState;
use weft_dataplane::Dataplane;
use weft_engine::{ApiMode, Engine};
use weft_gossip::Time;
use weft_host::policy::Denials;
use weft_server_limits::{CONTROL, DNS, Limits, STATUS};

use super::Snapshot;
use crate::daemon::components::Components;
use crate::daemon::links::Counters;

/// Collects the current values of all metrics.
pub(in crate::daemon) fn collect(node: &Components, denials: &[Denials]) -> Snapshot {
    let (engine, now) = (&node.engine, node.clock.now());
    let mut out = Snapshot::default();
    control(&mut out, engine, node.links.counters(), now);
    out.gauge("multicast_groups", "Multicast groups that this node's Pods joined")
        .set(engine.pods.group_count());
    gossip(&mut out, engine);
    ipam(&mut out, engine, now);
    out.counter("policy_denied_packets", "Packets that policies have denied on this node")
        .by("reason", denials.iter().map(|denied| (denied.reason, denied.packets)));
    kubernetes(&mut out, engine);
    if let Some(dns) = &node.dns {
        out.counter("dns_queries", "DNS queries of Pods by result")
            .by("result", dns.query_counts());
    }
    listeners(&mut out);
    data(&mut out, &node.dataplane);
    out
}

fn get(counter: &AtomicU64) -> u64 {
    counter.load(Ordering::Relaxed)
}

fn listeners(out: &mut Snapshot) {
    let all = [&STATUS, &DNS, &CONTROL, &weft_server_limits::STREAMS];
    out.counter("listener_evictions", "Connections of clients closed to make room for new ones")
        .by("listener", all.map(Limits::evictions));
    out.counter(
        "listener_timeouts",
        "Connections of clients closed because they were idle or slow",
    )
    .by("listener", all.map(Limits::timeouts));
    let weft_stream::Counters { no_tls, strangers, bad_messages, failed_dials, late } =
        &weft_stream::COUNTERS;
    let failures = [
        ("no_tls", no_tls),
        ("stranger", strangers),
        ("bad_message", bad_messages),
        ("dial", failed_dials),
    ];
    let failures = failures.map(|(reason, count)| (reason, get(count)));
    out.counter("tcp_failures", "Connections over TCP that were refused or have failed")
        .by("reason", failures);
    out.counter(
        "tcp_late_packets",
        "Packets of Pods dropped because their connection over TCP was too slow",
    )
    .set(get(late));
}

fn control(out: &mut Snapshot, engine: &Engine, links: &Counters, now: Time) {
    let states = engine.mesh.connections(&|_| None, now);
    let count = |state| states.iter().filter(|c| c.state == state).count();
    out.gauge("connections", "This node's connections by state").by(
        "state",
        [
            ("established", count(ConnectionState::Established)),
            ("pending", count(ConnectionState::Pending)),
            ("retrying", count(ConnectionState::Retrying)),
            ("failed", count(ConnectionState::Failed)),
            ("connecting", count(ConnectionState::Connecting)),
        ],
    );
    out.counter("gossip_messages", "Gossip messages on control connections")
        .by("direction", [("in", get(&links.messages_in)), ("out", get(&links.messages_out))]);
    out.counter("gossip_bytes", "Bytes of gossip messages on control connections")
        .by("direction", [("in", get(&links.bytes_in)), ("out", get(&links.bytes_out))]);
    out.counter("gossip_queue_drops", "Gossip messages dropped because the peer read too slowly")
        .set(get(&links.queue_drops));
    out.counter("control_unknown_frames", "Ignored frames of unknown types on control connections")
        .set(get(&links.unknown_frames));
    out.counter("peer_faults", "Protocol violations by members")
        .by("kind", engine.mesh.quarantine().totals());
    out.gauge(
        "peers_quarantined",
        "Members whose gossip is ignored for a time because of protocol violations",
    )
    .set(engine.mesh.quarantine().quarantined());
    out.counter("gossip_ignored", "Ignored gossip messages from quarantined members")
        .set(get(&links.messages_ignored));
    out.counter(
        "admission_failures",
        "Handshakes that failed because the nodes have different secrets",
    )
    .set(get(&links.admission_failures));
    out.counter(
        "handshakes_refused",
        "Incoming connections refused because of too many concurrent handshakes",
    )
    .by(
        "reason",
        [
            ("all", get(&links.refused_all)),
            ("host", get(&links.refused_host)),
            ("strangers", get(&links.refused_strangers)),
        ],
    );
    let over_limit = engine.mesh.over_limit();
    out.counter("connections_over_limit", "New connections that exceeded --conn-limit")
        .by("outcome", [("refused", over_limit.refused), ("replaced", over_limit.replaced)]);
    out.counter(
        "handshakes_validated",
        "Incoming connections that had to prove their address first (QUIC Retry)",
    )
    .set(get(&links.handshakes_validated));
    out.counter(
        "handshakes_failed",
        "Incoming connections that failed for reasons other than the secret",
    )
    .set(get(&links.handshakes_failed));
    out.counter("rekeys", "Changes of session keys, counted at both ends").set(get(&links.rekeys));
    out.counter("rekeys_refused", "Rejected messages about new session keys")
        .set(get(&links.rekeys_refused));
    out.counter(
        "sessions_expired",
        "Connections closed because their session keys were too old and could not be changed",
    )
    .set(get(&links.sessions_expired));
}

fn gossip(out: &mut Snapshot, engine: &Engine) {
    let stats = engine.mesh.gossip_stats();
    out.counter("gossip_records", "Signed records from peers by result").by(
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
    out.counter(
        "gossip_nodes_dropped",
        "Nodes whose records were dropped because the shared state was full",
    )
    .set(stats.origins_dropped);
    out.counter(
        "gossip_replies_shortened",
        "Replies that were shortened because a peer requested too many records",
    )
    .set(stats.replies_shortened);
    out.counter("gossip_messages_bad", "Rejected gossip messages, and those of unknown types")
        .by("reason", [("refused", stats.messages_refused), ("unknown", stats.messages_unknown)]);
    out.counter("gossip_rounds", "Gossip synchronisation rounds by result")
        .by("outcome", [("equal", stats.rounds_equal), ("different", stats.rounds_different)]);
    out.counter(
        "gossip_repairs",
        "Full synchronisations with an origin because a record was suppressed",
    )
    .set(stats.repairs);
    out.counter("gossip_rollbacks", "Times that this node's disk had lost writes")
        .set(stats.rollbacks);
}

fn ipam(out: &mut Snapshot, engine: &Engine, now: Time) {
    let status = engine.status(now);
    out.gauge("peers", "Known nodes, including this one").set(status.router.peers);
    let nodes = engine.node_list(&|_| None, now);
    let count = |wanted: &[NodeState]| nodes.iter().filter(|it| wanted.contains(&it.state)).count();
    out.gauge("nodes", "Nodes by state").by(
        "state",
        [
            ("reachable", count(&[NodeState::Own, NodeState::Reachable])),
            ("unreachable", count(&[NodeState::Unreachable])),
            ("not_connected", count(&[NodeState::Failing])),
        ],
    );
    out.gauge("ipam_owned", "Addresses that this node owns").set(status.ipam.owned);
    out.gauge("ipam_active", "Addresses in use on this node").set(status.ipam.active);
    out.gauge("ipam_fenced", "Disconnected Pods whose addresses were revoked")
        .set(engine.pods.disconnected().count());
    let policy = &status.policy;
    out.gauge("policies", "Known policies").set(policy.policies);
    out.gauge("policy_isolated_pods", "Pods on this node that a policy isolates")
        .set(policy.isolated_pods);
    out.gauge("policy_enforcing", "1 if policies are in force").set(policy.enforcing);
    out.gauge("ready", "1 if this node can serve Pods").set(status.ready);
    out.gauge("warnings", "Warnings in `weft status`").set(status.warnings.len());
    let count = |code| status.problems.iter().filter(|problem| problem.is(code)).count();
    let counts = Code::ALL.iter().map(|&code| (code.as_str(), count(code)));
    out.gauge("problems", "Warnings in `weft status` by code").by("code", counts);
}

fn kubernetes(out: &mut Snapshot, engine: &Engine) {
    let Some(figures) = engine.kubernetes.as_ref().map(ApiMode::metrics) else { return };
    out.gauge("kubernetes_watching", "1 if the watch of the Kubernetes API works")
        .by("resource", figures.watches.iter().map(|(resource, works, _)| (*resource, *works)));
    out.counter("kubernetes_watch_failures", "Failures of the watch of the Kubernetes API").by(
        "resource",
        figures.watches.iter().map(|(resource, _, failures)| (*resource, *failures)),
    );
    out.gauge(
        "kubernetes_waiting_pods",
        "Requests for addresses that wait for data from the Kubernetes API",
    )
    .set(figures.waiting);
    out.counter(
        "kubernetes_unknown_pods",
        "Requests served without data about the Pod, because the Kubernetes API was unreachable",
    )
    .set(figures.unknown_pods);
}

fn data(out: &mut Snapshot, dataplane: &Dataplane) {
    let counters = dataplane.counters();
    out.counter("dataplane_packets", "Data packets to and from peers")
        .by("direction", [("out", counters.sent.packets), ("in", counters.received.packets)]);
    out.counter("dataplane_bytes", "Bytes of data packets to and from peers")
        .by("direction", [("out", counters.sent.bytes), ("in", counters.received.bytes)]);
    out.counter("dataplane_relayed_packets", "Packets relayed for other nodes")
        .set(counters.relayed.packets);
    out.counter("dataplane_relayed_bytes", "Bytes of packets relayed for other nodes")
        .set(counters.relayed.bytes);
    out.counter(
        "dataplane_flooded",
        "Broadcast and multicast frames sent to other nodes, each counted once",
    )
    .set(counters.flooded);
    out.counter("dataplane_arp_answered", "ARP requests for remote Pods answered by this node")
        .set(counters.arp_answered);
    out.counter(
        "dataplane_nd_answered",
        "Neighbour solicitations for remote Pods answered by this node",
    )
    .set(counters.nd_answered);
    out.counter(
        "dataplane_too_big_told",
        "ICMP messages to Pods whose packets exceeded the path MTU",
    )
    .set(counters.too_big_told);
    out.counter("dataplane_drops", "Dropped packets and frames by reason")
        .by("reason", counters.drops.iter().map(|(reason, n)| (reason.as_str(), n)));
}
