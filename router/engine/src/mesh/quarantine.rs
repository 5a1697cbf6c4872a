//! Counts protocol violations of members, and ignores the gossip of members that repeat them.
//!
//! Anybody with the secret is a member, and a member may be faulty or captured. All of its messages are checked anyway,
//! so the quarantine is not needed for safety. It saves the work of the checks, and it tells the operator about the
//! member.
//!
//! A quarantined member keeps its link and its data path. Other nodes still pass on its records, which are signed and
//! checked as usual. Honest nodes check records before they pass them on, so an invalid record is always the sender's
//! fault.

use std::collections::BTreeMap;
use std::time::Duration;

use tracing::{info, warn};
use weft_api::diagnosis::Diagnosis;
use weft_crypto::PeerName;
use weft_gossip::{MessageError, Time};

use super::Mesh;
use crate::link::LinkId;
use crate::output::Output;

/// The number of faults that a member may commit at once, and the time after which one of them is forgiven. A member is
/// not quarantined for rare accidents.
const TOLERATED_FAULTS: u32 = 8;
const FORGIVE_INTERVAL: Duration = Duration::from_secs(10);

/// The length of a member's first quarantine. It doubles each time, up to about an hour, and starts over after the time
/// in `RESET_AFTER` without a fault.
const FIRST_QUARANTINE: Duration = Duration::from_secs(60);
const MAX_DOUBLINGS: u32 = 6;
const RESET_AFTER: Duration = Duration::from_secs(3600);

/// The maximum number of members whose faults are remembered. There are fewer links, but anybody with the secret can
/// create new names.
const MAX_PEERS: usize = 1024;

/// A kind of protocol violation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// A frame with a forbidden length or type. It ends the connection.
    Frame,
    /// A message that is too long.
    TooLong,
    /// A message that cannot be decoded.
    Malformed,
    /// A message that violates the protocol.
    Protocol,
    /// A record that is malformed, too long, or not signed by its origin.
    Record,
    /// An invalid message about new session keys.
    Rekey,
}

impl Fault {
    /// All kinds, in order.
    pub const ALL: [Self; 6] =
        [Self::Frame, Self::TooLong, Self::Malformed, Self::Protocol, Self::Record, Self::Rekey];

    /// Returns the name for status and metrics. These names must not change.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Frame => "frame",
            Self::TooLong => "too_long",
            Self::Malformed => "malformed",
            Self::Protocol => "protocol",
            Self::Record => "record",
            Self::Rekey => "rekey",
        }
    }

    /// Returns the kind of fault for a refused message. Returns `None` if the sender may be honest.
    fn from_error(error: &MessageError) -> Option<Self> {
        match error {
            MessageError::TooLong(_) => Some(Self::TooLong),
            MessageError::Malformed(_) => Some(Self::Malformed),
            MessageError::ProtocolViolation(_) => Some(Self::Protocol),
            MessageError::Record(_) => Some(Self::Record),
            MessageError::NotConnected(_)
            | MessageError::NoRoom(..)
            | MessageError::Newer(_)
            | MessageError::Level(_)
            | MessageError::NotMember(..) => None,
        }
    }
}

/// The faults of one member.
#[derive(Debug)]
struct PeerFaults {
    counts: BTreeMap<Fault, u64>,
    /// The description of the last fault.
    last: String,
    /// The number of faults that were not forgiven yet at the time `at`.
    level: u32,
    at: Time,
    /// The end of the current quarantine.
    quarantined_until: Option<Time>,
    /// Whether the member has sent an invalid frame since its last quarantine ended.
    broke_frames: bool,
    quarantines: u32,
}

/// The faults of all members, and the current quarantines.
#[derive(Debug, Default)]
pub struct Quarantine(BTreeMap<PeerName, PeerFaults>);

impl Quarantine {
    /// Records a fault. Returns the length of the quarantine if this fault starts one.
    fn record(&mut self, peer: PeerName, fault: Fault, why: &str, now: Time) -> Option<Duration> {
        if !self.0.contains_key(&peer) && self.0.len() >= MAX_PEERS {
            // Quarantined members must stay in the table, so that their quarantines end.
            let others = self.0.iter().filter(|(_, faults)| faults.quarantined_until.is_none());
            let oldest = others.min_by_key(|(_, faults)| faults.at).map(|(name, _)| *name);
            self.0.remove(&oldest?);
        }
        let faults = self.0.entry(peer).or_insert_with(|| PeerFaults {
            counts: BTreeMap::new(),
            last: String::new(),
            level: 0,
            at: now,
            quarantined_until: None,
            broke_frames: false,
            quarantines: 0,
        });
        let quiet = now.since(faults.at);
        if quiet >= RESET_AFTER {
            faults.quarantines = 0;
        }
        let forgiven = quiet.as_secs() / FORGIVE_INTERVAL.as_secs();
        faults.level = faults.level.saturating_sub(u32::try_from(forgiven).unwrap_or(u32::MAX)) + 1;
        faults.at = now;
        *faults.counts.entry(fault).or_default() += 1;
        faults.last = why.to_owned();
        faults.broke_frames |= fault == Fault::Frame;
        if faults.level <= TOLERATED_FAULTS || faults.quarantined_until.is_some() {
            return None;
        }
        let time = FIRST_QUARANTINE * 2_u32.saturating_pow(faults.quarantines.min(MAX_DOUBLINGS));
        faults.quarantined_until = Some(now + time);
        faults.quarantines = faults.quarantines.saturating_add(1);
        faults.level = 0;
        Some(time)
    }

    /// Returns the time at which the next quarantine ends.
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.0.values().filter_map(|faults| faults.quarantined_until).min()
    }

    /// Ends the quarantines that have expired, and returns their members.
    fn take_expired(&mut self, now: Time) -> Vec<PeerName> {
        let mut expired = Vec::new();
        for (peer, faults) in &mut self.0 {
            if faults.quarantined_until.is_some_and(|until| until <= now) {
                faults.quarantined_until = None;
                faults.at = now;
                faults.broke_frames = false;
                faults.level = 0;
                expired.push(*peer);
            }
        }
        expired
    }

    /// Returns whether a member is quarantined.
    pub(super) fn is_quarantined(&self, peer: PeerName) -> bool {
        self.0.get(&peer).is_some_and(|faults| faults.quarantined_until.is_some())
    }

    /// Returns whether connections from a member are refused, because it would only break them again.
    pub(super) fn refuses_connections(&self, peer: PeerName) -> bool {
        self.is_quarantined(peer) && self.0.get(&peer).is_some_and(|faults| faults.broke_frames)
    }

    /// Returns a member's faults by kind, and the remaining seconds of its quarantine.
    pub(super) fn summary(
        &self,
        peer: PeerName,
        now: Time,
    ) -> (BTreeMap<String, u64>, Option<u64>) {
        let Some(faults) = self.0.get(&peer) else { return Default::default() };
        let counts = faults.counts.iter().map(|(fault, count)| (fault.as_str().to_owned(), *count));
        (counts.collect(), faults.quarantined_until.map(|until| until.since(now).as_secs()))
    }

    /// Returns the number of quarantined members.
    pub fn quarantined(&self) -> usize {
        self.0.values().filter(|faults| faults.quarantined_until.is_some()).count()
    }

    /// Returns the faults of all members by kind.
    pub fn totals(&self) -> impl Iterator<Item = (&'static str, u64)> {
        Fault::ALL.into_iter().map(|fault| {
            let count = self.0.values().filter_map(|faults| faults.counts.get(&fault)).sum();
            (fault.as_str(), count)
        })
    }
}

impl Mesh {
    /// Handles a gossip message that was invalid, in whole or in part.
    pub(super) fn record_invalid_message(
        &mut self,
        peer: PeerName,
        error: &MessageError,
        now: Time,
    ) {
        tracing::debug!(peer = peer.short(), %error, "invalid gossip message");
        if let Some(fault) = Fault::from_error(error) {
            self.record_fault(peer, fault, &error.to_string(), now);
        }
    }

    /// Handles a protocol violation on a link.
    pub fn handle_fault(&mut self, link: LinkId, fault: Fault, why: &str, now: Time) {
        if let Some(peer) = self.peers.peer_of_link(link) {
            self.record_fault(peer, fault, why, now);
        }
    }

    fn record_fault(&mut self, peer: PeerName, fault: Fault, why: &str, now: Time) {
        let known = self.quarantine.0.contains_key(&peer);
        let quarantine = self.quarantine.record(peer, fault, why, now);
        let label = self.label(peer);
        if let Some(time) = quarantine {
            warn!(
                peer = label,
                seconds = time.as_secs(),
                why,
                "peer quarantined after repeated protocol violations"
            );
            self.read_gossip(peer, false);
        } else if !known {
            warn!(peer = label, why, "protocol violation by a peer, further ones are only counted");
        }
    }

    /// Ends expired quarantines, and reads the gossip of their members again.
    pub(super) fn end_quarantines(&mut self, now: Time) {
        for peer in self.quarantine.take_expired(now) {
            info!(peer = self.label(peer), "quarantine of a peer ended");
            self.read_gossip(peer, true);
        }
    }

    pub(super) fn read_gossip(&mut self, peer: PeerName, enabled: bool) {
        if let Some(link) = self.peers.link_to(peer) {
            self.outputs.push_back(Output::ReadGossip { link: link.id, enabled });
        }
    }

    /// Returns a warning for each quarantined member.
    pub(super) fn quarantine_warnings(&self, now: Time) -> impl Iterator<Item = Diagnosis> {
        self.quarantine.0.iter().filter_map(move |(peer, faults)| {
            let seconds = faults.quarantined_until?.since(now).as_secs();
            let counts: Vec<_> = faults
                .counts
                .iter()
                .map(|(fault, count)| format!("{} {count}", fault.as_str()))
                .collect();
            let cause = format!(
                "{} violated the protocol ({}; last: {}): ignoring its gossip for another \
                 {seconds} s, while its packets still pass",
                self.label(*peer),
                counts.join(", "),
                faults.last,
            );
            let expel = self.node.expulsion(*peer).only_if("it was compromised");
            Some(Diagnosis::new(cause).advise("check that node").fix(expel))
        })
    }

    /// Returns the faults of all members, and the current quarantines.
    pub fn quarantine(&self) -> &Quarantine {
        &self.quarantine
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Time {
        Time::from_start(Duration::from_secs(seconds))
    }

    fn peer(n: u16) -> PeerName {
        let mut bytes = [0; 32];
        bytes[..2].copy_from_slice(&n.to_le_bytes());
        PeerName::from_bytes(bytes)
    }

    /// Records faults until a quarantine starts. Returns its length.
    fn provoke(quarantine: &mut Quarantine, now: Time) -> Duration {
        (0..=TOLERATED_FAULTS)
            .find_map(|_| quarantine.record(peer(1), Fault::Record, "why", now))
            .expect("a quarantine starts")
    }

    #[test]
    fn rare_faults_are_forgiven_and_repeated_faults_cause_quarantine() {
        let mut quarantine = Quarantine::default();
        for n in 0..100 {
            let now = at(n * FORGIVE_INTERVAL.as_secs());
            assert_eq!(quarantine.record(peer(1), Fault::Malformed, "why", now), None);
        }
        assert_eq!(quarantine.poll_timeout(), None);
        let time = provoke(&mut quarantine, at(1_001));
        assert_eq!(time, FIRST_QUARANTINE);
        assert!(quarantine.is_quarantined(peer(1)) && !quarantine.is_quarantined(peer(2)));
        // Faults during a quarantine are counted, but do not extend it.
        assert_eq!(quarantine.record(peer(1), Fault::Rekey, "why", at(1_002)), None);
        let (counts, left) = quarantine.summary(peer(1), at(1_011));
        assert_eq!((counts["malformed"], counts["rekey"], left), (100, 1, Some(50)));
        assert_eq!(quarantine.poll_timeout(), Some(at(1_061)));
        assert_eq!(quarantine.take_expired(at(1_060)), []);
        assert_eq!(quarantine.take_expired(at(1_061)), [peer(1)]);
        assert!(!quarantine.is_quarantined(peer(1)));
    }

    #[test]
    fn repeated_quarantines_double_until_a_long_time_without_faults() {
        let mut quarantine = Quarantine::default();
        let mut now = at(0);
        for n in 0..10 {
            let time = provoke(&mut quarantine, now);
            assert_eq!(time, FIRST_QUARANTINE * 2_u32.pow(n.min(MAX_DOUBLINGS)));
            now += time;
            quarantine.take_expired(now);
        }
        now += RESET_AFTER;
        assert_eq!(provoke(&mut quarantine, now), FIRST_QUARANTINE);
    }

    #[test]
    fn quarantined_peer_may_connect_unless_it_sent_invalid_frames() {
        let mut quarantine = Quarantine::default();
        provoke(&mut quarantine, at(0));
        assert!(!quarantine.refuses_connections(peer(1)));
        quarantine.record(peer(1), Fault::Frame, "why", at(1));
        assert!(quarantine.refuses_connections(peer(1)));
        quarantine.take_expired(at(60));
        assert!(!quarantine.refuses_connections(peer(1)));
    }

    #[test]
    fn memory_for_faults_is_bounded_and_keeps_quarantined_peers() {
        let mut quarantine = Quarantine::default();
        for n in 0..3000 {
            quarantine.record(peer(n), Fault::Frame, "why", at(n.into()));
        }
        assert_eq!(quarantine.0.len(), MAX_PEERS);
        assert!(quarantine.0.contains_key(&peer(2999)));
        // A quarantined member is not forgotten.
        provoke(&mut quarantine, at(3_000));
        for n in 3000..6000 {
            quarantine.record(peer(n), Fault::Frame, "why", at(3_001));
        }
        assert_eq!(quarantine.take_expired(at(3_060)), [peer(1)]);
    }
}
