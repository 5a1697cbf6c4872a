//! The regular check of the traffic with each peer. It finds busy paths, idle sessions and silent links.

use std::collections::BTreeMap;
use std::time::Duration;

use weft_crypto::PeerName;
use weft_desired::kernel_paths::KERNEL_USE_INTERVAL;
use weft_gossip::Time;

use crate::drops::DropCounter;
use crate::link::{CloseCode, LinkId};
use crate::mesh::Mesh;
use crate::mesh::paths::TRAFFIC_INTERVAL;
use crate::output::Output;

/// The interval between pings while probes get no replies, and the silence after which the connection then ends.
const PING_INTERVAL: Duration = Duration::from_millis(2500);
const MAX_SILENCE: Duration = Duration::from_secs(8);

/// The counters that a check reads.
pub trait TrafficCounters {
    /// Returns the counters of a link, unless it has ended.
    fn link(&self, link: LinkId) -> Option<LinkTraffic>;

    /// Returns the number of acknowledgements that a link's connection has received, unless it has ended. They are read only
    /// while the peer does not reply to probes, so that idle nodes wake up less often.
    fn acks(&self, link: LinkId) -> Option<u64>;

    /// Returns the counters of the kernel paths, if the node has any.
    fn kernel(&self) -> Option<KernelTraffic>;

    /// Returns the drops of the data plane that a healthy mesh does not have for long.
    fn drops(&self) -> Vec<DropCounter>;
}

/// The traffic with the peer of a link.
#[derive(Debug, Clone, Copy, Default)]
pub struct LinkTraffic {
    /// The number of packets sent so far, without probes and replies.
    pub sent: u64,
    /// Whether a long datagram was sent since the last check.
    pub has_sent_long: bool,
    /// The bytes received so far, including those that the peer has relayed.
    pub received: u64,
}

/// The traffic on all kernel paths.
#[derive(Debug, Clone, Copy, Default)]
pub struct KernelTraffic {
    /// The number of packets sent so far.
    pub sent: u64,
    /// The number of probes and replies among them.
    pub probes: u64,
}

/// The state of a link whose peer does not reply to probes.
#[derive(Debug)]
struct Silence {
    /// The number of acknowledgements, and the time at which that number last changed.
    acks: u64,
    since: Time,
    ping_at: Time,
}

/// The state between two checks.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    due: Time,
    silences: BTreeMap<LinkId, Silence>,
    kernel: KernelTraffic,
    /// The time at which the kernel is next asked to which peers it has sent packets.
    kernel_use_due: Time,
}

impl Traffic {
    /// Returns the time of the next check.
    pub(crate) fn due(&self) -> Time {
        self.due
    }

    /// Reads the counters, and passes them to the mesh.
    pub(crate) fn check(&mut self, mesh: &mut Mesh, counters: &dyn TrafficCounters, now: Time) {
        self.due = now + TRAFFIC_INTERVAL;
        self.close_silent_links(mesh, counters, now);
        let links: Vec<(PeerName, LinkTraffic)> =
            mesh.links().filter_map(|(peer, link)| Some((peer, counters.link(link.id)?))).collect();
        let by_kernel = counters.kernel().map_or(0, |kernel| self.check_kernel(mesh, kernel, now));
        let sent = links.iter().map(|(peer, link)| (*peer, link.sent, link.has_sent_long));
        mesh.handle_traffic(sent, by_kernel, now);
        let usage = links.iter().map(|(peer, link)| (*peer, link.sent.wrapping_add(link.received)));
        mesh.handle_usage(usage, now);
    }

    /// Tests the connections to peers that do not reply to probes, and closes those on which nothing is acknowledged.
    fn close_silent_links(&mut self, mesh: &mut Mesh, counters: &dyn TrafficCounters, now: Time) {
        let mut before = std::mem::take(&mut self.silences);
        let without_path = mesh.links().filter(|(peer, _)| !mesh.paths().is_established(*peer));
        for link in without_path.map(|(_, link)| link.id).collect::<Vec<_>>() {
            let Some(acks) = counters.acks(link) else { continue };
            let mut silence =
                before.remove(&link).unwrap_or(Silence { acks, since: now, ping_at: now });
            if silence.acks != acks {
                (silence.acks, silence.since) = (acks, now);
            }
            if silence.ping_at <= now {
                silence.ping_at = now + PING_INTERVAL;
                mesh.push_output(Output::Ping { link });
            }
            if now.since(silence.since) >= MAX_SILENCE + 2 * mesh.paths().queue_time() {
                mesh.push_output(Output::Close { link, code: CloseCode::Silent });
                mesh.handle_closed(link, "connection lost: the peer does not reply", now);
            } else {
                self.silences.insert(link, silence);
            }
        }
    }

    /// Returns the number of packets that the kernel paths have sent since the last check, without probes.
    fn check_kernel(&mut self, mesh: &mut Mesh, kernel: KernelTraffic, now: Time) -> u64 {
        if self.kernel_use_due <= now {
            self.kernel_use_due = now + KERNEL_USE_INTERVAL;
            if mesh.has_kernel_sessions() {
                mesh.push_output(Output::CheckKernelUse);
            }
        }
        let before = std::mem::replace(&mut self.kernel, kernel);
        let probes = kernel.probes.saturating_sub(before.probes);
        kernel.sent.saturating_sub(before.sent).saturating_sub(probes)
    }
}
