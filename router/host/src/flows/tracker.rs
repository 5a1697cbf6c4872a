//! Finds out the outcome of each new connection, and adds it to the record.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use weft_api::flows::{Outcome, Port, Protocol};
use weft_flows::{Omission, Party, Record, Side, Sighting, Time, port_of};
use weft_layout::DNS_PORT;
use weft_policy::nft::{LOG_BURST, Payload, TOTAL_LOG_BURST};

use super::names::{Ends, Names};
use super::vacated::Vacated;
use crate::netfilter::conntrack::events::{self, Scope};
use crate::netfilter::conntrack::{FIRST_CLIENT_PORT, Flow};
use crate::netfilter::netlink::Netfilter;
use crate::trace::is_probe;

/// The time for which a connection waits for a reply, and for the record of a new Pod. It covers two repeated SYNs.
const PATIENCE: Duration = Duration::from_secs(4);

/// The maximum number of messages in one round, and of one source's flows that are looked up in it.
const MAX_MESSAGES: usize = 32_768;
const MAX_LOOKUPS: usize = 4096;

/// The maximum number of waiting connections. A source gets at most a fifth of the room that the others leave.
const MAX_WAITING: usize = 4096;

/// The time for which the kernel tracks a flow after its end.
const LINGERING: Time = 120;

/// The maximum number of denied connections in one generation of [`Tracker::denied`].
const MAX_DENIED: usize = 2048;

/// The time in which the limit of the kernel's log allows a burst again.
const LOG_PERIOD: Time = 5;

/// The waiting connections about which a round asks the kernel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Asking {
    Due,
    All,
    /// They only get their names.
    None,
}

/// The knowledge about the outcome of a connection.
#[derive(Debug)]
enum Fate {
    Open(Box<Flow>),
    Known(Outcome, Option<String>),
}

#[derive(Debug)]
struct Connection {
    ends: Ends,
    seen: [Option<Sighting>; 2],
    fate: Fate,
    /// Whether it counts. Otherwise it may have been counted before.
    is_new: bool,
    /// Whether it was listed after its end.
    has_ended: bool,
    /// Whether it was listed while [`Tracker::is_resuming`] held.
    is_inherited: bool,
    time: Time,
    /// The moments of the first look at it, and of the next.
    began: Instant,
    due: Instant,
}

/// The owner of a share of the work: a Pod as a source, or as the destination of all that are no Pods.
type Payer = (IpAddr, Side);

impl Connection {
    fn payer(&self) -> Payer {
        match &self.seen {
            [None, Some(Sighting { other: Party::Outside(_), .. })] => {
                (self.ends.destination, Side::Ingress)
            }
            _ => (self.ends.source, Side::Egress),
        }
    }
}

#[derive(Debug)]
pub(super) struct Tracker {
    pub(super) record: Record,
    /// `None` until the daemon knows its Pods.
    pub(super) names: Option<Names>,
    /// The listing that can find the connections that were missed, if any were.
    pub(super) missed: Option<Scope>,
    /// A moment, and its time on the record's clock.
    origin: (Instant, Time),
    netlink: Netfilter,
    /// The connections whose outcome or other end is not known yet, and their number.
    waiting: BTreeMap<Payer, Vec<Connection>>,
    waiting_count: usize,
    vacated: Vacated,
    /// Whether the record is that of an earlier daemon, and no listing is complete. [`Self::vacated`] lacks the Pods that ended before.
    is_resuming: bool,
    /// Two generations of denied connections, whose repeated packets do not count, and the birth of the younger one.
    denied: ([BTreeSet<Ends>; 2], Time),
    /// The number of each source's logged packets in the present [`LOG_PERIOD`], and the start of that.
    logged: (BTreeMap<IpAddr, u32>, Time),
}

impl Tracker {
    pub(super) fn new(record: Record, now: Time, is_resuming: bool) -> Self {
        Self {
            record,
            names: None,
            missed: Some(Scope::All),
            origin: (Instant::now(), now),
            netlink: Netfilter::default(),
            waiting: BTreeMap::new(),
            waiting_count: 0,
            vacated: Vacated::default(),
            is_resuming,
            denied: Default::default(),
            logged: Default::default(),
        }
    }

    pub(super) fn now(&self) -> Time {
        self.origin
            .1
            .saturating_add(self.origin.0.elapsed().as_secs().try_into().unwrap_or(Time::MAX))
    }

    /// Takes the names of a new state. `vacated` are the addresses of other nodes' Pods that have ended.
    pub(super) fn rename(&mut self, names: Names, vacated: BTreeSet<IpAddr>) {
        let now = self.now();
        vacated.into_iter().for_each(|address| self.vacated.add(address, now));
        self.names = Some(names);
    }

    /// Notes that connections are missing.
    pub(super) fn miss(&mut self, why: Omission, seen: Option<&Sighting>) {
        self.record.omit(why, seen, self.now());
        self.missed = self.missed.max(match why {
            Omission::Unlogged => None,
            // The unanswered ones would lack the room to wait once more.
            Omission::Unjudged => Some(Scope::Answered),
            _ => Some(Scope::All),
        });
    }

    /// Handles the new flows, and the waiting ones.
    pub(super) fn round(&mut self, events: &Netfilter, asking: Asking) {
        if self.names.is_none() {
            return;
        }
        let (now, mut waiting) = (Instant::now(), std::mem::take(&mut self.waiting));
        waiting.retain(|_, all| {
            all.retain_mut(|connection| {
                asking == Asking::Due && connection.due > now
                    || !self.settle(connection, now, asking != Asking::None)
            });
            !all.is_empty()
        });
        (self.waiting_count, self.waiting) = (waiting.values().map(Vec::len).sum(), waiting);
        let mut lookups = BTreeMap::<_, usize>::new();
        for _ in 0..MAX_MESSAGES {
            match events::next(events).map(|flow| self.connection_of(flow?)) {
                Ok(Some(connection)) => {
                    let count = lookups.entry(connection.payer()).or_default();
                    *count += 1;
                    if *count <= MAX_LOOKUPS {
                        self.follow(connection, true)
                    } else {
                        self.give_up(&connection)
                    }
                }
                Ok(None) => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(_) => self.miss(Omission::Unreported, None),
            }
        }
    }

    /// Handles a flow of a listing. This keeps old connections in the record, and finds those that were missed.
    pub(super) fn note_listed(&mut self, flow: Flow, is_open: bool) {
        if let Some(connection) = self.connection_of(flow) {
            for address in [connection.ends.source, connection.ends.destination] {
                self.vacated.note_listed(address, connection.time);
            }
            // The listing has just told whether it has a reply.
            let (has_ended, is_inherited) = (!is_open, self.is_resuming);
            self.follow(Connection { is_new: false, has_ended, is_inherited, ..connection }, false);
        }
    }

    /// Handles the end of a complete listing, which has begun at `start`.
    pub(super) fn end_listing(&mut self, start: Time) {
        self.is_resuming = false;
        // The connections of an earlier listing may still wait.
        self.vacated.forget_before(start.saturating_sub(LINGERING));
    }

    /// Handles a connection that a program has relayed, or else the denied packet of one.
    pub(super) fn note_judged(&mut self, ends: Ends, denial: Option<String>) {
        let is_denied = denial.is_some();
        let fate = Fate::Known(if is_denied { Outcome::Denied } else { Outcome::Answered }, denial);
        let Some(connection) = self.connection(ends, || fate) else { return };
        let is_new = is_denied && self.is_first_denial(&connection);
        self.follow(Connection { is_new, ..connection }, false);
    }

    fn is_first_denial(&mut self, Connection { ends, seen, time, .. }: &Connection) -> bool {
        if time.saturating_sub(self.logged.1) > LOG_PERIOD || self.logged.0.len() >= MAX_DENIED {
            self.logged = (BTreeMap::new(), *time);
        }
        let count = self.logged.0.entry(ends.source).or_default();
        *count += 1;
        if *count == LOG_BURST {
            self.miss(Omission::Unlogged, seen.iter().flatten().next());
        }
        if self.logged.0.values().sum::<u32>() == TOTAL_LOG_BURST {
            self.miss(Omission::Unlogged, None);
        }
        let ([young, old], birth) = &mut self.denied;
        if time.saturating_sub(*birth) > LINGERING || young.len() >= MAX_DENIED {
            (*old, *birth) = (std::mem::take(young), *time);
        }
        young.insert(*ends) && !old.contains(ends)
    }

    /// Returns the connection of a flow, if it has an end among this node's Pods.
    fn connection_of(&self, flow: Flow) -> Option<Connection> {
        let Flow { source, source_port, destination, lacks_start, .. } = flow;
        let portless = |protocol| Port { protocol, port: None };
        let port = match flow.payload {
            Payload::Port(protocol, DNS_PORT) if flow.asked_port == Some(53) => {
                port_of(protocol, 53)
            }
            Payload::Port(protocol, number) => port_of(protocol, number),
            Payload::Icmp(_) => portless(Protocol::Icmp),
            Payload::Other => portless(Protocol::Other),
            _ => return None,
        };
        // If the kernel has missed the start of a flow, it takes the first end that sends for the client.
        let reverse = Ends {
            source: destination,
            source_port: port.port,
            destination: source,
            port: Port { port: source_port, ..port },
            host_port: None,
            is_masqueraded: false,
        };
        let is_known = |names: &Names| {
            names
                .sightings(&reverse)
                .iter()
                .flatten()
                .any(|seen| self.record.knows(seen, Outcome::Answered))
        };
        let is_reversed = port.port >= Some(FIRST_CLIENT_PORT)
            && source_port < Some(FIRST_CLIENT_PORT)
            && (lacks_start
                || port.protocol == Protocol::Udp && self.names.as_ref().is_some_and(is_known));
        let host_port = flow.asked_port.filter(|_| flow.asked != destination);
        let ends = if is_reversed {
            reverse
        } else {
            Ends {
                source,
                source_port,
                destination,
                port,
                host_port,
                is_masqueraded: flow.answered != source,
            }
        };
        let fate = || {
            if flow.is_answered() || is_reversed && !lacks_start {
                Fate::Known(Outcome::Answered, None)
            } else {
                Fate::Open(flow.into())
            }
        };
        Some(Connection { is_new: !lacks_start && !is_reversed, ..self.connection(ends, fate)? })
    }

    fn connection(&self, ends: Ends, fate: impl FnOnce() -> Fate) -> Option<Connection> {
        let seen = Some(self.names.as_ref()?.sightings(&ends))
            .filter(|seen| seen.iter().any(Option::is_some))?;
        let now = Instant::now();
        Some(Connection {
            ends,
            seen,
            fate: fate(),
            is_new: true,
            has_ended: false,
            is_inherited: false,
            time: self.now(),
            began: now,
            due: now,
        })
    }

    /// Records a connection, or lets it wait.
    fn follow(&mut self, mut connection: Connection, asks: bool) {
        let (payer, now) = (connection.payer(), connection.began);
        if let Some(rule) = self.names.as_ref().and_then(|names| names.dns_denial(&connection.ends))
        {
            // A listed query may be older than the policy.
            if !connection.is_new {
                return;
            }
            connection.fate = Fate::Known(Outcome::Denied, Some(rule));
        }
        if self.settle(&mut connection, now, asks) {
            return;
        }
        let used = self.waiting.get(&payer).map_or(0, Vec::len);
        // Listed flows leave most of the room to new ones.
        if used * if connection.is_new { 4 } else { 64 } < MAX_WAITING - self.waiting_count {
            self.waiting.entry(payer).or_default().push(connection);
            self.waiting_count += 1;
        } else if matches!(connection.fate, Fate::Known(..)) {
            self.settle(&mut connection, now + PATIENCE, false);
        } else {
            self.give_up(&connection);
        }
    }

    fn give_up(&mut self, connection: &Connection) {
        if connection.is_new {
            self.miss(Omission::Unjudged, connection.seen.iter().flatten().next());
        }
    }

    /// Records a connection if all about it is known, or its time is over. Returns whether it has done so.
    /// With `asks`, the kernel is first asked for a missing reply.
    fn settle(&mut self, connection: &mut Connection, now: Instant, asks: bool) -> bool {
        let Connection { ends, seen, fate, is_new, has_ended, is_inherited, time, began, due } =
            connection;
        let is_late = now >= *began + PATIENCE;
        if asks {
            *due = (now + now.saturating_duration_since(*began)).min(*began + PATIENCE);
        }
        if asks && let Fate::Open(flow) = fate {
            match flow.has_reply(&mut self.netlink) {
                Some(true) => *fate = Fate::Known(Outcome::Answered, None),
                Some(false) if !is_late => {}
                // A stray segment is no attempt to connect.
                _ if !*is_new && ends.port.protocol == Protocol::Tcp => return true,
                _ => *fate = Fate::Known(Outcome::Unanswered, None),
            }
        }
        let mut is_named = true;
        for seen in seen.iter_mut().flatten() {
            if let (&Party::Inside(address), Some(names)) = (&seen.other, &self.names)
                && !names.is_host(address)
            {
                seen.other = names.party(address);
                let has_owner = matches!(seen.other, Party::Pod(_));
                is_named &= has_owner;
                // Its Pod may have ended before this daemon started.
                if !has_owner && !*is_new && names.is_current() {
                    self.vacated.add_unowned(address, *time);
                }
            }
        }
        let (Fate::Known(outcome, rule), true) = (fate, is_named || is_late) else { return false };
        if ends.source_port.is_some_and(|port| is_probe((ends.source, port).into())) {
            return true;
        }
        // The earlier daemon has recorded its flows, so one that is missing may be that of an earlier owner.
        if let [Some(seen), None] | [None, Some(seen)] = seen
            && *is_inherited
            && !*has_ended
            && matches!(seen.other, Party::Pod(_))
            && !self.record.knows(seen, *outcome)
        {
            self.vacated.add(seen.side.order(ends.source, ends.destination).1, *time);
        }
        // The flows of another node's Pod outlast it here, and its address may have a new owner. That node knows better.
        let may_be_stale = !*is_new
            && seen.iter().any(Option::is_none)
            && (*has_ended
                || self.vacated.contains(ends.source)
                || self.vacated.contains(ends.destination));
        for seen in seen.iter().flatten() {
            let is_known = !*is_new && self.record.knows(seen, *outcome);
            if is_known || rule.is_some() || !(may_be_stale && matches!(seen.other, Party::Pod(_)))
            {
                let time = time.saturating_sub(if is_known && *has_ended { LINGERING } else { 0 });
                self.record.add(seen, *outcome, rule.as_deref(), *is_new, time);
            }
        }
        true
    }

    /// Records the connections that only wait for the name of an address for which `is_final` holds.
    pub(super) fn stop_waiting(&mut self, is_final: impl Fn(IpAddr) -> bool) {
        let (end, mut waiting) = (Instant::now() + PATIENCE, std::mem::take(&mut self.waiting));
        for all in waiting.values_mut() {
            all.retain_mut(|connection| {
                let is_done = matches!(connection.fate, Fate::Known(..))
                    && (is_final(connection.ends.source) || is_final(connection.ends.destination));
                !(is_done && self.settle(connection, end, false))
            });
        }
        self.waiting = waiting;
    }
}
