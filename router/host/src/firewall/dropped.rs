//! Notices real connections that the policies allow and the host then drops. Decision 54 has the reasons.
//!
//! Rules log a sample of the packets that open a connection. The kernel stores a flow only after its first packet has
//! passed all rules. So if the flows of several samples are missing, a probe like them finds out why.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use tracing::info;
use weft_api::diagnosis::{Diagnosis, Fix};
use weft_api::problem::{Code, Problem};
use weft_api::publish::PortProtocol;
use weft_api::trace::Tuple;
use weft_desired::host::HostState;
use weft_layout::Mac;
use weft_layout::rules::FamilyWords;
use weft_policy::nft::{BASE, LOG_GROUP, Ruleset, Stage, Table};

use super::advice::Culprit;
use crate::netfilter::flow;
use crate::netfilter::netlink::Netfilter;
use crate::trace::probe::SIGNATURE;
use crate::trace::{Entry, Watch};

/// The name of the chain and the set for samples, and their prefix in the log.
pub(crate) const SAMPLE: &str = "sample";

/// The number of samples in a row whose flow must be missing. A reset from the server removes a flow too.
const MISSES: u32 = 2;
/// The time for which a note outlasts the last dropped connection.
const REMEMBERED: Duration = Duration::from_secs(60);
/// The least time between two probes, and between two for the same connections.
const PAUSE: Duration = Duration::from_secs(2);
const VALIDITY: Duration = Duration::from_secs(60);
/// The maximum number of suspects, and of notes.
const MAX_SUSPECTS: usize = 256;
const MAX_NOTES: usize = 5;

/// The first packet of a connection.
#[derive(Debug)]
pub(crate) struct Sample {
    pub(crate) tuple: Tuple,
    /// The interface on which it has arrived, unless the host has sent it.
    pub(crate) interface: Option<String>,
    /// The source and the destination of its frame, if that is a port of Weft's bridge.
    pub(crate) macs: Option<[Mac; 2]>,
    /// Whether it is for Pods only if its port is published.
    pub(crate) is_from_outside_to_host: bool,
}

fn add_chain(table: &mut Table) {
    let kind = "type inet_service; size 65536; flags dynamic,timeout; timeout 10s; gc-interval 1m";
    table.add_set(SAMPLE, kind, []);
    // With a limit for each port, a busy server does not hide the others.
    let limits = format!(
        "update @{SAMPLE} {{ th dport limit rate 2/second }} limit rate 20/second burst 50 packets"
    );
    let log =
        format!("meta l4proto {{ 6, 17 }} {limits} log prefix \"{SAMPLE}\" group {LOG_GROUP}");
    table.append(SAMPLE, [format!("@th,112,16 {SIGNATURE:#x} return"), log]);
}

/// Samples the connections to Pods and into the mesh, after the policies. Established ones never get that far.
pub(crate) fn sample_forwarded(mut table: Ruleset, bridge: &str) -> Ruleset {
    /// The status bits `IPS_CONFIRMED` and `IPS_DST_NAT`.
    const STORED_OR_TRANSLATED: u32 = 0x28;
    add_chain(&mut table);
    let rule =
        format!("ct status & {STORED_OR_TRANSLATED:#x} == 0 oifname \"{bridge}\" jump {SAMPLE}");
    table.add(BASE, Stage::Admitted, [rule]);
    table
}

/// Samples the other connections before any translation, in chains that only see first packets.
pub(crate) fn sample_routed(mut table: Table, bridge: &str, host: &HostState) -> Table {
    add_chain(&mut table);
    // If the kubelet's probes are dropped, no Pod becomes ready.
    for own in host.addresses.iter().filter(|_| host.has_services) {
        let ip = FamilyWords::of(own.addr()).ip;
        table.append("own_to_server", [format!("{ip} daddr {} jump {SAMPLE}", own.trunc())]);
    }
    let rules = host.addresses.iter().flat_map(|own| {
        let ip = FamilyWords::of(own.addr()).ip;
        [format!("!= {}", own.trunc()), own.addr().to_string()].map(|to| {
            format!("iifname \"{bridge}\" meta pkttype host {ip} daddr {to} jump {SAMPLE}")
        })
    });
    table.add("to_server", Stage::Log, rules);
    let from_outside = format!("iifname != \"{bridge}\" jump {SAMPLE}");
    table.add("published", Stage::Log, host.published.as_ref().map(|_| from_outside));
    table
}

/// The connections from one address to one port whose flows were missing.
#[derive(Debug)]
struct Suspect {
    sample: Sample,
    misses: u32,
    seen: Instant,
    probed: Option<Instant>,
    /// The place at which the host has dropped the probe.
    place: Option<String>,
}

/// The connections that the host seems to drop.
#[derive(Debug, Default)]
pub(crate) struct Dropped {
    suspects: BTreeMap<(IpAddr, SocketAddr, PortProtocol), Suspect>,
    probed: Option<Instant>,
}

impl Dropped {
    /// Handles a sample. `is_tracked` is whether the kernel has its flow.
    fn note(&mut self, sample: Sample, is_tracked: bool, now: Instant) {
        let key = (sample.tuple.source.ip(), sample.tuple.destination, sample.tuple.protocol);
        if is_tracked {
            self.suspects.remove(&key);
            return;
        }
        let new = Suspect { sample, misses: 0, seen: now, probed: None, place: None };
        let suspect = self.suspects.entry(key).or_insert(new);
        (suspect.misses, suspect.seen) = (suspect.misses.saturating_add(1), now);
        if self.suspects.len() > MAX_SUSPECTS
            && let Some((&oldest, _)) = self.suspects.iter().min_by_key(|(_, suspect)| suspect.seen)
        {
            self.suspects.remove(&oldest);
        }
    }

    /// Looks for the flow of a sample.
    pub(crate) fn handle(&mut self, netlink: &mut Netfilter, sample: Sample) {
        let is_tracked = flow::exists(netlink, sample.tuple).unwrap_or(true);
        self.note(sample, is_tracked, Instant::now());
    }

    /// Forgets the results of probes that may no longer hold, because other software has changed its rules.
    pub(crate) fn invalidate(&mut self) {
        for suspect in self.suspects.values_mut() {
            suspect.probed = None;
            // If the rule is gone, there may be no further sample that ends the note.
            if suspect.place.is_some() {
                suspect.misses = suspect.misses.max(MISSES);
            }
        }
    }

    /// Sends a probe if one is due, and returns the notes.
    pub(crate) fn check(&mut self, netlink: &mut Netfilter, bridge: &str) -> Vec<Problem> {
        self.check_with(Instant::now(), |sample| {
            let mut tuple = super::exists(netlink).then_some(sample.tuple)?;
            tuple.source.set_port(0);
            let entry = match (sample.interface.clone(), sample.macs) {
                (Some(name), Some([from, to])) => Entry::Interface { name, from, to },
                (Some(name), None) => Entry::from_link(&name, tuple.source.ip()),
                (None, _) => Entry::Host,
            };
            Some(Culprit::of(Watch::once(bridge, tuple, &entry).ok()??)?.to_string())
        })
    }

    fn check_with(
        &mut self,
        now: Instant,
        probe: impl FnOnce(&Sample) -> Option<String>,
    ) -> Vec<Problem> {
        self.suspects.retain(|_, suspect| now < suspect.seen + REMEMBERED);
        let is_over = |time: Option<Instant>, span| time.is_none_or(|time| time + span <= now);
        let due = self
            .suspects
            .values_mut()
            .filter(|suspect| suspect.misses >= MISSES && is_over(suspect.probed, VALIDITY));
        // The count starts over with each probe, so every suspect gets its turn.
        if let Some(suspect) =
            due.max_by_key(|suspect| suspect.misses).filter(|_| is_over(self.probed, PAUSE))
        {
            let place = probe(&suspect.sample);
            if let Some(place) = place.as_ref().filter(|_| place != suspect.place) {
                let Tuple { source, destination, .. } = suspect.sample.tuple;
                info!(from = %source.ip(), to = %destination, place, "the host drops new connections");
            }
            (suspect.place, suspect.misses) = (place, 0);
            (suspect.probed, self.probed) = (Some(now), Some(now));
        }
        let mut places = BTreeMap::<_, (&Sample, usize)>::new();
        for Suspect { sample, place, .. } in self.suspects.values() {
            if let Some(place) = place {
                places.entry(place).or_insert((sample, 0)).1 += 1;
            }
        }
        let note = |(place, (Sample { tuple, .. }, count)): (_, (&Sample, _))| {
            let (from, to) = (tuple.source.ip(), tuple.destination.ip());
            let port = format!("{}/{}", tuple.destination.port(), tuple.protocol);
            let others = if count > 1 { ", and others" } else { "" };
            let cause = format!(
                "this host drops new connections from {from} to {to} at {port}{others} ({place})"
            );
            let fix = Fix::manual("let them pass there").only_if("that is not intended");
            Code::ConnectionsDropped.with(Diagnosis::new(cause).fix(fix))
        };
        places.into_iter().take(MAX_NOTES).map(note).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(port: u16) -> Sample {
        let (source, destination) = (([10, 0, 0, 1], 1).into(), ([10, 0, 0, 2], port).into());
        let tuple = Tuple { protocol: PortProtocol::Tcp, source, destination };
        Sample { tuple, interface: None, macs: None, is_from_outside_to_host: false }
    }

    #[test]
    fn drops_by_one_rule_are_one_note_that_ends_with_them() {
        let (mut dropped, start) = (Dropped::default(), Instant::now());
        let (rule, never) = (|_: &Sample| Some("rule".to_owned()), |_: &Sample| panic!("a probe"));
        dropped.note(sample(1), false, start);
        assert_eq!(dropped.check_with(start, never), []);
        [1, 2, 2].into_iter().for_each(|port| dropped.note(sample(port), false, start));
        assert_eq!(dropped.check_with(start, rule).len(), 1);
        assert_eq!(dropped.check_with(start + PAUSE / 2, never).len(), 1);
        let notes = dropped.check_with(start + PAUSE, rule);
        assert!(
            matches!(&notes[..], [one] if one.to_string().contains("1/tcp, and others (rule)"))
        );
        assert_eq!(dropped.check_with(start + REMEMBERED, never), []);
    }

    #[test]
    fn note_ends_with_its_rule() {
        let (mut dropped, start) = (Dropped::default(), Instant::now());
        [1, 1].into_iter().for_each(|port| dropped.note(sample(port), false, start));
        assert_eq!(dropped.check_with(start, |_| Some("rule".to_owned())).len(), 1);
        dropped.invalidate();
        assert_eq!(dropped.check_with(start + PAUSE, |_| None), []);
    }

    #[test]
    fn port_scan_takes_bounded_memory() {
        let (mut dropped, now) = (Dropped::default(), Instant::now());
        (1..1000).for_each(|port| dropped.note(sample(port), false, now));
        assert_eq!(dropped.suspects.len(), MAX_SUSPECTS);
    }
}
