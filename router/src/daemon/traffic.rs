//! The traffic of this node: that with each peer, that of each Pod, and the last hour.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering;
use std::time::Duration;

use weft_api::attach::{Attachment, EXPOSED};
use weft_api::enforcement::DropCount;
use weft_api::traffic::{PeerTraffic, PodTraffic, Sample, Traffic};
use weft_dataplane::{Dataplane, DropReason, Upkeep};
use weft_engine::{DropCounter, Engine, KernelTraffic, LinkId, LinkTraffic, TrafficCounters};
use weft_gossip::Time;
use weft_host::is_kernel_port;
use weft_host::policy::{Denials, read_denials};
use weft_layout::host_ifname;

use super::clock::Clock;
use super::links::{ControlLinks, Link};

/// The time between two samples.
const INTERVAL: Duration = Duration::from_secs(10);

/// The number of samples that are kept: those of an hour.
const SAMPLES: usize = 360;

/// The kernel's counters of all network interfaces in the daemon's namespace (proc_net_dev(5)).
const INTERFACES: &str = "/proc/net/dev";

/// The samples of the last hour.
#[derive(Debug, Default)]
pub(super) struct History {
    samples: VecDeque<Sample>,
    due: Option<Time>,
    /// The number of the present day, and the bytes that Weft had used for itself before it.
    day: Option<(u64, u64)>,
}

impl History {
    /// Handles the time, in seconds since the Unix epoch.
    pub(super) fn note_day(&mut self, time: u64, upkeep: &Upkeep) {
        let today = time / (24 * 3600);
        if self.day.get_or_insert((today, 0)).0 != today {
            self.day = Some((today, upkeep.sent() + upkeep.received()));
        }
    }

    /// Returns the bytes that Weft has used for itself since midnight (UTC).
    pub(super) fn own_bytes_today(&self, upkeep: &Upkeep) -> u64 {
        upkeep.sent() + upkeep.received() - self.day.map_or(0, |(_, before)| before)
    }

    /// Returns the samples, oldest first.
    pub(super) fn samples(&self) -> impl Iterator<Item = &Sample> {
        self.samples.iter()
    }

    /// Returns whether the next sample is due.
    pub(super) fn is_due(&self, now: Time) -> bool {
        self.due.is_none_or(|due| due <= now)
    }

    /// Adds a sample. Replaces the oldest one if an hour is over.
    pub(super) fn add(&mut self, sample: Sample, now: Time) {
        self.due = Some(now + INTERVAL);
        if self.samples.len() >= SAMPLES {
            self.samples.pop_front();
        }
        self.samples.push_back(sample);
    }
}

/// Returns the traffic so far for the history.
pub(super) fn sample(dataplane: &Dataplane) -> Sample {
    let counters = dataplane.counters();
    Sample {
        time: Clock::unix_seconds(),
        sent: counters.sent.bytes,
        received: counters.received.bytes,
    }
}

/// The sources of the counters that the engine checks.
pub(super) struct CounterSources<'a> {
    pub(super) links: &'a ControlLinks,
    pub(super) dataplane: &'a Dataplane,
    pub(super) has_kernel_paths: bool,
}

impl TrafficCounters for CounterSources<'_> {
    fn link(&self, link: LinkId) -> Option<LinkTraffic> {
        let link = self.links.get(link)?;
        Some(LinkTraffic {
            sent: link.epochs.used(),
            has_sent_long: link.size_used.swap(false, Ordering::Relaxed),
            received: link.traffic.received(),
        })
    }

    fn acks(&self, link: LinkId) -> Option<u64> {
        self.links.get(link).map(Link::acks)
    }

    fn drops(&self) -> Vec<DropCounter> {
        let drops = self.dataplane.counters().drops;
        let counter = |(reason, packets): (DropReason, u64)| {
            // Probes also try the paths that do not work.
            let probes =
                if reason == DropReason::SendFailed { self.dataplane.refused_probes() } else { 0 };
            DropCounter {
                reason: reason.as_str(),
                meaning: reason.meaning(),
                is_fault: reason.is_fault(),
                packets: packets.saturating_sub(probes),
            }
        };
        drops
            .iter()
            .filter(|(reason, packets)| *packets > 0 && reason.is_notable())
            .map(counter)
            .collect()
    }

    fn kernel(&self) -> Option<KernelTraffic> {
        self.has_kernel_paths.then(|| {
            let listing = std::fs::read_to_string(INTERFACES).unwrap_or_default();
            let devices = parse(&listing, SENT_PACKETS);
            let ports = devices.iter().filter(|(name, _)| is_kernel_port(name));
            let sent = ports.map(|(_, [sent])| sent).sum();
            KernelTraffic { sent, probes: self.dataplane.kernel_probes() }
        })
    }
}

/// The numbers of received and sent bytes of each network interface.
type Interfaces = BTreeMap<String, [u64; 2]>;

/// Returns the counters of all network interfaces. Interfaces that cannot be read have none.
pub(super) fn read_interfaces() -> Interfaces {
    parse(&std::fs::read_to_string(INTERFACES).unwrap_or_default(), BYTES)
}

/// The columns with received and sent bytes, and that with sent packets. The first eight are about received packets.
const BYTES: [usize; 2] = [0, 8];
const SENT_PACKETS: [usize; 1] = [9];

/// Returns these columns for each interface. Lines without them are left out.
fn parse<const N: usize>(listing: &str, columns: [usize; N]) -> BTreeMap<String, [u64; N]> {
    let interface = |line: &str| {
        let (name, counters) = line.split_once(':')?;
        let number = |column| counters.split_whitespace().nth(column)?.parse().ok();
        let numbers: Vec<u64> = columns.into_iter().map_while(number).collect();
        Some((name.trim().to_owned(), numbers.try_into().ok()?))
    };
    listing.lines().filter_map(interface).collect()
}

/// Returns the traffic so far.
pub(super) fn traffic(
    engine: &Engine,
    links: &ControlLinks,
    dataplane: &Dataplane,
    interfaces: &Interfaces,
    denials: &[Denials],
    now: Time,
) -> Traffic {
    let peers = engine.mesh.links().filter_map(|(peer, link)| {
        let traffic = &links.get(link.id)?.traffic;
        Some(PeerTraffic {
            peer: peer.to_string(),
            sent: traffic.sent(),
            received: traffic.received(),
        })
    });
    let pods = engine.pods.iter().filter(|attachment| attachment.container != EXPOSED);
    let pods = pods.filter_map(|attachment| {
        // What the host's end of the interface receives, the Pod has sent.
        let port = host_ifname(&attachment.container, &attachment.ifname);
        let [sent, received] = *interfaces.get(&port)?;
        let address = attachment.ips.first().map(|ip| ip.addr().to_string());
        let address = address.unwrap_or_default();
        Some(PodTraffic { pod: pod_name(attachment), address, sent, received })
    });
    let denied = denials.iter().filter(|denied| denied.packets > 0).map(|denied| DropCount {
        reason: format!("denied_{}", denied.reason),
        packets: denied.packets,
        meaning: denied.meaning.to_owned(),
        normal: false,
    });
    Traffic {
        time_ms: u64::try_from(now.since_start().as_millis()).unwrap_or(u64::MAX),
        peers: peers.collect(),
        pods: pods.collect(),
        drops: drop_counts(dataplane).into_iter().chain(denied).collect(),
    }
}

/// Returns the packets that policies have denied. The event loop must not wait for the kernel's answer.
pub(super) async fn denials() -> Vec<Denials> {
    tokio::task::spawn_blocking(read_denials).await.unwrap_or_default()
}

/// Returns the data plane's drops, one entry for each reason that occurred.
pub(in crate::daemon) fn drop_counts(dataplane: &Dataplane) -> Vec<DropCount> {
    let drops = dataplane.counters().drops;
    let counts = drops.iter().filter(|(_, packets)| *packets > 0);
    counts
        .map(|(reason, packets)| DropCount {
            reason: reason.as_str().to_owned(),
            packets,
            meaning: reason.meaning(),
            normal: reason.is_normal(),
        })
        .collect()
}

fn pod_name(attachment: &Attachment) -> String {
    if attachment.pod.is_some() { attachment.full_name() } else { attachment.container.clone() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_of_interfaces_are_read() {
        let listing = "\
Inter-|   Receive                                                |  Transmit
 face |bytes    packets errs drop fifo frame compressed multicast|bytes    packets errs drop fifo colls carrier compressed
    lo:     100       1    0    0    0     0          0         0      200       2    0    0    0     0       0          0
vethweft0:12345      67    0    0    0     0          0         0     6789      10    0    0    0     0       0          0
";
        let expected = [("lo", [100, 200]), ("vethweft0", [12_345, 6_789])];
        let expected = expected.map(|(name, row)| (name.to_owned(), row)).into();
        assert_eq!(parse(listing, BYTES), expected);
        assert_eq!(parse(listing, SENT_PACKETS)["vethweft0"], [10]);
    }

    #[test]
    fn own_bytes_count_from_midnight() {
        let (mut history, upkeep) = (History::default(), Upkeep::default());
        for (time, today) in [(86_000, 30), (86_399, 60), (86_400, 0), (86_410, 30)] {
            upkeep.add_sent(10);
            upkeep.add_received(20);
            history.note_day(time, &upkeep);
            assert_eq!(history.own_bytes_today(&upkeep), today);
        }
    }

    #[test]
    fn history_covers_the_last_hour() {
        let mut history = History::default();
        let mut now = Time::START;
        for time in 0..500 {
            assert!(history.is_due(now));
            let sample = Sample { time, sent: 0, received: 0 };
            history.add(sample, now);
            assert!(!history.is_due(now));
            now += INTERVAL;
        }
        let times: Vec<u64> = history.samples().map(|sample| sample.time).collect();
        assert_eq!(times, (140..500).collect::<Vec<_>>());
    }
}
