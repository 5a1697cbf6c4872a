//! Records the connections of this node's Pods, from connection tracking and from the log of denied packets. It changes nothing.

mod names;
#[cfg(test)]
mod tests;
mod tracker;
mod vacated;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::os::fd::BorrowedFd;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use ipnet::IpNet;
use weft_desired::policy::PolicyState;
use weft_flows::{Namespaces, Omission, Places, Record, Report, Saved};

use crate::netfilter::conntrack::Witness;
use crate::netfilter::conntrack::events::{self, Scope};
use crate::netfilter::listener::Listener;
use crate::netfilter::netlink::Netfilter;
pub use names::Ends;
use names::Names;
use tracker::{Asking, Tracker};

/// The time for which new flows gather. Most have their reply by then, so one look at each is enough.
const GATHERING: Duration = Duration::from_millis(25);

/// The time between two rounds without new flows, in milliseconds.
const IDLE: u16 = 1000;

/// The time between two listings of all flows without a cause, and the least one, as a multiple of a listing's duration.
const LISTING_INTERVAL: Duration = Duration::from_secs(600);
const LISTING_REST: u32 = 50;

/// The least time before new rows are saved for the first time, and again.
const FIRST_SAVING: Duration = Duration::from_secs(30);
const SAVING_INTERVAL: Duration = Duration::from_secs(3600);

/// The record of this node, and its sources.
#[derive(Debug)]
pub struct Recorder {
    tracker: Mutex<Tracker>,
    events: Netfilter,
    ranges: Arc<[IpNet]>,
    serves_dns: bool,
    /// The socket for listings, and the earliest time of the next one in each scope.
    listing: Mutex<(Netfilter, BTreeMap<Scope, Instant>)>,
}

/// The handle of the thread that feeds a [`Recorder`]. Dropping it ends the thread.
#[derive(Debug)]
pub struct Recording {
    _thread: Listener,
}

fn unix_time() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

impl Recorder {
    /// Continues a saved record, or begins one. `save` gets it at once, and then at long intervals if it has new rows.
    ///
    /// # Errors
    /// The kernel refuses the socket or the thread.
    pub fn start(
        saved: Option<Saved>,
        ranges: &[IpNet],
        serves_dns: bool,
        save: impl Fn(Saved) + Send + 'static,
    ) -> io::Result<(Arc<Self>, Recording)> {
        let is_resuming = saved.is_some();
        let (record, now) = Record::open(saved, unix_time());
        let recorder = Arc::new(Self {
            tracker: Tracker::new(record, now, is_resuming).into(),
            events: events::subscribe()?,
            ranges: ranges.into(),
            serves_dns,
            listing: Mutex::default(),
        });
        let shared = recorder.clone();
        Ok((
            recorder,
            Recording { _thread: Listener::run("weft-flows", move |stop| shared.run(stop, save))? },
        ))
    }

    fn tracker(&self) -> MutexGuard<'_, Tracker> {
        self.tracker.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn run(&self, stop: BorrowedFd<'_>, save: impl Fn(Saved)) {
        let save = || {
            let mut saved = self.saved();
            saved.is_interim = true;
            save(saved);
            weft_netio::heap::trim();
        };
        // From here on, a crash shows as a gap.
        save();
        let (mut listed, mut saving) = (Instant::now(), Instant::now() + FIRST_SAVING);
        while let Some(has_flows) = self.events.wait(stop, IDLE) {
            if has_flows {
                std::thread::sleep(GATHERING);
            }
            let mut tracker = self.tracker();
            tracker.round(&self.events, Asking::Due);
            let (missed, has_news) = (tracker.missed, tracker.record.has_news());
            drop(tracker);
            let scope = missed.max((listed.elapsed() >= LISTING_INTERVAL).then_some(Scope::All));
            if scope.is_some_and(|scope| self.list(scope) && scope == Scope::All) {
                listed = Instant::now();
            }
            if has_news && Instant::now() >= saving {
                saving = Instant::now() + SAVING_INTERVAL;
                save();
            }
        }
    }

    /// Goes through the tracked flows, unless that has just been done. Returns whether it has.
    fn list(&self, scope: Scope) -> bool {
        let Ok(mut listing) = self.listing.try_lock() else { return false };
        let ((netlink, earliest), start) = (&mut *listing, Instant::now());
        let mut tracker = self.tracker();
        if earliest.get(&scope).is_some_and(|it| start < *it)
            || tracker.names.as_ref().is_none_or(Names::lacks_pods)
        {
            return false;
        }
        let now = tracker.now();
        tracker.record.expire(now);
        tracker.missed.take_if(|missed| *missed <= scope);
        drop(tracker);
        let mut last_round = start;
        let result = events::list(netlink, scope, |flow, is_open| {
            let mut tracker = self.tracker();
            tracker.note_listed(flow, is_open);
            if last_round.elapsed() >= GATHERING {
                tracker.round(&self.events, Asking::Due);
                last_round = Instant::now();
            }
        });
        if result.is_ok() && scope == Scope::All {
            self.tracker().end_listing(now);
        }
        if result.is_err() || !events::are_reported() {
            self.tracker().miss(Omission::Unreported, None);
        }
        earliest.insert(scope, Instant::now() + start.elapsed() * LISTING_REST);
        true
    }

    /// Takes the names from a new state. Earlier flows keep the names that they had.
    pub(crate) fn set_state(&self, state: Arc<PolicyState>, vacated: BTreeSet<IpAddr>) {
        let mut tracker = self.tracker();
        tracker.round(&self.events, Asking::None);
        tracker.rename(Names::new(state, self.ranges.clone(), self.serves_dns), vacated);
    }

    /// Notes a connection that connection tracking does not show: a denied one with its rule, or a relayed one.
    pub fn note(&self, ends: Ends, denial: Option<String>) {
        self.tracker().note_judged(ends, denial);
    }

    /// Notes that denied packets are missing from the kernel's log.
    pub(crate) fn note_unlogged(&self) {
        self.tracker().miss(Omission::Unlogged, None);
    }

    /// Returns the flows of the last seconds that have an end in one of these namespaces. It blocks.
    pub fn report(&self, seconds: Option<u32>, namespaces: &Namespaces, places: &Places) -> Report {
        self.list(Scope::All);
        let mut tracker = self.tracker();
        tracker.round(&self.events, Asking::All);
        tracker.stop_waiting(|address| places.nodes.contains_key(&address));
        let now = tracker.now();
        tracker.record.report(seconds, namespaces, places, now)
    }

    /// Returns the record for the disk.
    pub fn saved(&self) -> Saved {
        let mut tracker = self.tracker();
        tracker.round(&self.events, Asking::All);
        let now = tracker.now();
        tracker.record.save(now, unix_time())
    }
}

impl Witness for Recorder {
    fn take_last_look(&self) {
        self.tracker().round(&self.events, Asking::All);
    }
}
