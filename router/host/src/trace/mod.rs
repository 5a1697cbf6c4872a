//! Follows a real packet through this kernel, and holds it where it would leave. Decision 54 has the reasons.
//!
//! | module | content |
//! |---|---|
//! | `probe` | the packets |
//! | `place`, `inject` | the places at which they enter the kernel, and the means |
//! | `table` | the rules that trace and hold them |
//! | `events` | the kernel's reports about them |

mod events;
mod inject;
mod place;
pub(crate) mod probe;
mod table;

use std::collections::{BTreeMap, BTreeSet, VecDeque, btree_map};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use weft_api::publish::PortProtocol;
use weft_api::trace::{LegEnd, Tuple};
use weft_layout::ROUTE_END;
use weft_layout::rules::TableFamily;

use crate::netfilter::flow;
use crate::netfilter::netlink::Netfilter;
use crate::netfilter::objects::table_names;
use crate::netfilter::transaction::{self, Deferred};
pub use events::Sighting;
use events::{Event, FAMILIES};
use inject::Injector;
pub(crate) use inject::is_injector;
pub use place::{Entry, is_bridge_port, macs, neighbour_mac, own_address};
pub use probe::Probe;
pub(crate) use table::PREFIX;
use table::{Hold, Tables};

/// The source ports of test packets. Linux assigns only lower ones.
pub(crate) const PORTS: Range<u16> = 61_000..65_000;
/// The time for which the kernel keeps a packet while it resolves a neighbour, with a margin.
const RESOLUTION_TIME: Duration = Duration::from_secs(4);
/// The time that a packet may take within one kernel.
pub(crate) const LOCAL_TIME: Duration = Duration::from_millis(200);
/// The maximum number of events of one packet.
const MAX_EVENTS: usize = 8192;

/// The names of the tables that traces of this process use. Each counts while its [`Watch`] exists.
static IN_USE: Mutex<Vec<Weak<str>>> = Mutex::new(Vec::new());

fn in_use() -> MutexGuard<'static, Vec<Weak<str>>> {
    let mut names = IN_USE.lock().unwrap_or_else(PoisonError::into_inner);
    names.retain(|name| name.strong_count() > 0);
    names
}

/// The sources of the last probes, which the record of flows leaves out, each with its time.
static PROBES: Mutex<VecDeque<(SocketAddr, Instant)>> = Mutex::new(VecDeque::new());
const MAX_PROBES: usize = 256;
const PROBE_TIME: Duration = Duration::from_secs(60);

/// Returns whether a flow from this source belongs to a recent trace.
pub(crate) fn is_probe(source: SocketAddr) -> bool {
    let all = PROBES.lock().unwrap_or_else(PoisonError::into_inner);
    all.iter().any(|(known, time)| *known == source && time.elapsed() < PROBE_TIME)
}

/// Returns a random token for a trace.
pub fn new_token() -> u32 {
    let [a, b, c, d, ..] = RandomState::new().hash_one(()).to_ne_bytes();
    u32::from_ne_bytes([a, b, c, d]) & !1
}

/// Returns whether a name can be part of a script for `nft`.
pub(crate) fn is_plain(name: &str) -> bool {
    name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_./".contains(&byte))
}

fn run(script: &str) -> io::Result<()> {
    transaction::run(script).map_err(io::Error::other)
}

/// The rules of one trace on this host. They are removed when the value is dropped, or when its process dies. All
/// methods block.
#[derive(Debug)]
pub struct Watch {
    tables: Tables,
    events: Netfilter,
    netlink: Netfilter,
    unread: VecDeque<Event>,
    /// The kernel's number for the probe of the last event.
    current: Option<u32>,
    injectors: BTreeMap<u32, Injector>,
    /// The flows that probes may have opened.
    flows: BTreeSet<Tuple>,
    /// The time until which a probe may be waiting for a neighbour.
    waiting_until: Option<Instant>,
    _deletion: Deferred,
    name: Arc<str>,
}

impl Watch {
    /// Starts to follow and hold the packets of a trace.
    ///
    /// # Errors
    /// The kernel or `nft` cannot trace packets. No rule stays.
    pub fn begin(bridge: &str, token: u32, protocol: PortProtocol) -> io::Result<Self> {
        let with = |hold| Self::install(bridge, Tables { token: token & !1, protocol, hold });
        // The first attempt also fails if an interface is deleted meanwhile.
        with(Hold::Late).or_else(|_| with(Hold::Late)).or_else(|_| with(Hold::Early))
    }

    /// Starts to follow UDP test packets that other rules of Weft end.
    pub(crate) fn passive(bridge: &str, token: u32) -> io::Result<Self> {
        Self::install(bridge, Tables { token, protocol: PortProtocol::Udp, hold: Hold::Nowhere })
    }

    /// Follows one packet through this kernel alone.
    pub(crate) fn once(bridge: &str, tuple: Tuple, entry: &Entry) -> io::Result<Option<Sighting>> {
        let tables = Tables { token: new_token(), protocol: tuple.protocol, hold: Hold::Early };
        let mut watch = Self::install(bridge, tables)?;
        let probe = watch.prepare(tuple)?;
        watch.send(probe, entry)?;
        watch.read(LOCAL_TIME)
    }

    fn install(bridge: &str, tables: Tables) -> io::Result<Self> {
        let events = Netfilter::subscribed(events::GROUP)?;
        events.enlarge();
        let all = nix::net::if_::if_nameindex()?;
        let names = all.iter().filter_map(|interface| interface.name().to_str().ok());
        let is_inner = |name| [bridge, "lo", ROUTE_END].contains(&name) || is_injector(name);
        let names = names.filter(|name| is_plain(name) && !is_inner(name));
        let name = Arc::from(tables.name());
        in_use().push(Arc::downgrade(&name));
        let deletion = Deferred::new(&tables.deletion())?;
        run(&tables.creation(bridge, &Vec::from_iter(names.map(str::to_owned))))?;
        Ok(Self {
            tables,
            events,
            netlink: Netfilter::default(),
            unread: VecDeque::new(),
            current: None,
            injectors: BTreeMap::new(),
            flows: BTreeSet::new(),
            waiting_until: None,
            _deletion: deletion,
            name,
        })
    }

    /// Returns whether connection tracking stores the flows of held packets, which a reply needs.
    pub fn can_reply(&self) -> bool {
        self.tables.hold == Hold::Late
    }

    /// Returns the first packet of a connection between these ends. It gets another source port if that is 0, or if
    /// the kernel tracks such a flow.
    ///
    /// # Errors
    /// No port is free, or the rules cannot be changed.
    pub fn prepare(&mut self, mut tuple: Tuple) -> io::Result<Probe> {
        let number = self.tables.token;
        let others = PORTS.cycle().skip(number as usize / 2 % PORTS.len()).take(PORTS.len());
        for port in Some(tuple.source.port()).filter(|port| *port != 0).into_iter().chain(others) {
            tuple.source.set_port(port);
            if !flow::exists(&mut self.netlink, tuple)? {
                run(&self.tables.confinement(tuple))?;
                self.note_flow(tuple);
                return Ok(Probe { tuple, number });
            }
        }
        Err(io::Error::other("all source ports are in use"))
    }

    fn note_flow(&mut self, tuple: Tuple) {
        if self.flows.insert(tuple) && self.can_reply() {
            let mut all = PROBES.lock().unwrap_or_else(PoisonError::into_inner);
            all.push_front((tuple.source, Instant::now()));
            all.truncate(MAX_PROBES);
        }
    }

    /// Sends a probe.
    ///
    /// # Errors
    /// The kernel lacks a part, the interface is gone, or the host has no route.
    pub fn send(&mut self, probe: Probe, entry: &Entry) -> io::Result<()> {
        let Entry::Interface { name, from, to } = entry else {
            run(&self.tables.conversion(probe))?;
            return inject::send_from_host(probe, self.tables.priority());
        };
        let injector = match self.injectors.entry(probe.number) {
            btree_map::Entry::Occupied(known) => known.into_mut(),
            btree_map::Entry::Vacant(new) => new.insert(Injector::open(probe.number, name, *to)?),
        };
        // Without its rules, nothing would hold the probe.
        if !table_names(&mut self.netlink, TableFamily::Inet as u8).contains(&self.name.to_string())
        {
            return Err(io::Error::other("other software has removed the rules of the trace"));
        }
        injector.send(&probe.frame(*from, *to).ok_or(io::ErrorKind::InvalidInput)?)
    }

    /// Lets a probe leave by an interface from now on.
    ///
    /// # Errors
    /// The rules cannot be changed.
    pub fn release(&self, probe: Probe, interface: &str) -> io::Result<()> {
        match is_plain(interface) {
            true => run(&self.tables.release(probe, interface)),
            false => Err(io::Error::other(format!("nft cannot name the interface {interface}"))),
        }
    }

    /// Returns the way of the next probe, or `None` if none arrives within `patience`.
    ///
    /// # Errors
    /// Events were lost.
    pub fn read(&mut self, patience: Duration) -> io::Result<Option<Sighting>> {
        let (deadline, mut seen) = (Instant::now() + patience, Vec::new());
        while !seen.last().is_some_and(Event::is_end) || events::is_at_foreign_port(&seen) {
            match self.unread.pop_front() {
                Some(event) if seen.is_empty() && !event.is_entry() => {}
                Some(event) if seen.len() < MAX_EVENTS => seen.push(event),
                Some(_) => return Err(io::Error::other("the packet matches too many rules")),
                None if self.receive(deadline)? => {}
                None => break,
            }
        }
        let Some(sighting) = events::conclude(&seen) else { return Ok(None) };
        self.note_flow(sighting.leg.first);
        if self.can_reply() && matches!(sighting.leg.end, LegEnd::Lost { .. }) {
            self.waiting_until = Some(deadline + RESOLUTION_TIME);
        }
        Ok(Some(sighting))
    }

    /// Reads events of this trace. Returns `false` if there are none before the deadline.
    fn receive(&mut self, deadline: Instant) -> io::Result<bool> {
        // Events that are already queued count even if this thread is late, but other traced packets may never end.
        if Instant::now() > deadline + RESOLUTION_TIME {
            return Err(io::Error::other("another program traces too many packets"));
        }
        self.events.receive_until(deadline, |family, message| {
            let Some(mut event) = Event::read(family, message) else { return };
            event.probe.take_if(|probe| probe.number & !1 != self.tables.token);
            self.current = event.probe.map(|_| event.id).or(self.current);
            if self.current == Some(event.id) {
                self.unread.push_back(event);
            }
        })
    }

    /// Returns the time for which the rules must stay, because the kernel may still send a probe.
    pub fn lingering(&self) -> Duration {
        self.waiting_until
            .map_or(Duration::ZERO, |end| end.saturating_duration_since(Instant::now()))
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.flows.iter().for_each(|tuple| flow::delete(&mut self.netlink, *tuple));
    }
}

/// Removes the tables of earlier traces: those from a saved ruleset, or of a process that was killed with its children.
pub(crate) fn remove_leftovers(netlink: &mut Netfilter) {
    for (code, family) in FAMILIES {
        let names = table_names(netlink, code);
        let is_used =
            |name: &str| in_use().iter().any(|used| used.upgrade().as_deref() == Some(name));
        for name in
            names.iter().filter(|name| name.starts_with(PREFIX) && is_plain(name) && !is_used(name))
        {
            if let Err(error) = run(&table::deletion(family, name)) {
                tracing::warn!(%error, table = name, "cannot delete the table of an earlier trace");
            }
        }
    }
}
