//! The limits of all listeners, so that no client can use up the file descriptors of the process, or lock out other
//! clients.
//!
//! A connection is *busy* from the end of a request until its response is ready, for as long as that takes. At all other
//! times it is *idle*: it waits for its client to read a response and to send a complete request. Single bytes do not
//! extend that time, so one timeout covers silent, slow and non-reading clients.
//!
//! `http` serves HTTP within these limits.

pub mod http;
#[cfg(test)]
mod tests;

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tracing::debug;

/// The status port. Its clients are a few probes and scrapers, but every local user can connect.
pub static STATUS: Limits = Limits::new("status", 64, 10, Eviction::AtOnce);

/// DNS over TCP, for each address of the host, and for all containers of Docker. The timeout is that of RFC 7766, section 6.2.3.
pub static DNS: Limits = Limits::new("dns", 128, 10, Eviction::AtOnce);

/// `weft ui`. A browser opens six connections, possibly through a slow tunnel.
pub static UI: Limits = Limits::new("ui", 64, 30, Eviction::AtOnce);

/// The control socket. It has room for a call for each Pod of a large node, from plugins that get little CPU time.
pub static CONTROL: Limits =
    Limits::new("control", 512, 30, Eviction::IdleFor(Duration::from_secs(5)));

/// The setting `tcp-listen`, until a caller has proved to be a member. Anybody on the Internet may connect.
pub static STREAMS: Limits = Limits::new("tcp", 256, 10, Eviction::AtOnce);

/// The limit of open files that the daemon asks for. The listeners and the forwarded DNS queries need 4,400 at most, and each
/// container of Docker nine.
pub const OPEN_FILES: u64 = 16_384;

/// The time between two attempts to accept a connection, or to find one to evict.
const RETRY: Duration = Duration::from_millis(100);

/// The limits of a kind of listener, and how often they were reached.
#[derive(Debug)]
pub struct Limits {
    name: &'static str,
    connections: usize,
    /// The time for which a connection may be idle.
    timeout: Duration,
    eviction: Eviction,
    evictions: AtomicU64,
    timeouts: AtomicU64,
}

/// The way in which a full listener makes room for a new connection.
#[derive(Debug, Clone, Copy)]
enum Eviction {
    /// For untrusted clients: one of the older half of the connections is closed, a busy one if none is idle. So neither
    /// idle nor busy clients can keep a new one out, or displace it before it has sent its request.
    AtOnce,
    /// For trusted clients: new connections wait until another one ends, or has been idle for this time.
    IdleFor(Duration),
}

impl Limits {
    const fn new(name: &'static str, connections: usize, seconds: u64, eviction: Eviction) -> Self {
        let (evictions, timeouts) = (AtomicU64::new(0), AtomicU64::new(0));
        let timeout = Duration::from_secs(seconds);
        Self { name, connections, timeout, eviction, evictions, timeouts }
    }

    /// Returns the listener's name, and the number of connections that were closed to make room for new ones.
    pub fn evictions(&self) -> (&'static str, u64) {
        (self.name, self.evictions.load(Ordering::Relaxed))
    }

    /// Returns the listener's name, and the number of connections that were idle for too long.
    pub fn timeouts(&self) -> (&'static str, u64) {
        (self.name, self.timeouts.load(Ordering::Relaxed))
    }
}

/// Repeats `accept` until it returns a connection. It fails if the process has no free file descriptor.
pub async fn accept<T, F: Future<Output = io::Result<T>>>(accept: impl Fn() -> F) -> T {
    loop {
        match accept().await {
            Ok(connection) => return connection,
            Err(error) => debug!(%error, "cannot accept a connection"),
        }
        sleep(RETRY).await;
    }
}

/// The connections of one listener.
#[derive(Debug)]
pub struct Slots {
    limits: &'static Limits,
    free: Arc<Semaphore>,
    /// The open connections, oldest first.
    open: Vec<Weak<watch::Sender<State>>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    IdleSince(Instant),
    Busy,
    Evicted,
}

impl Slots {
    /// Creates the slots of a listener without connections.
    pub fn new(limits: &'static Limits) -> Self {
        Self { limits, free: Arc::new(Semaphore::new(limits.connections)), open: Vec::new() }
    }

    /// Returns a slot for a new connection. If there is none, it evicts another connection and waits until that is closed.
    pub async fn take(&mut self) -> Slot {
        let permit = loop {
            self.open.retain(|state| state.strong_count() > 0);
            if self.free.available_permits() == 0 {
                self.evict();
            }
            if let Ok(Ok(permit)) = timeout(RETRY, self.free.clone().acquire_owned()).await {
                break permit;
            }
        };
        let state = Arc::new(watch::Sender::new(State::IdleSince(Instant::now())));
        self.open.push(Arc::downgrade(&state));
        Slot { limits: self.limits, activity: Activity(state), _permit: permit }
    }

    fn evict(&self) {
        let open = || self.open.iter().filter_map(Weak::upgrade);
        let longest_idle = |among: usize| {
            let idle = open().take(among).filter_map(|state| {
                let State::IdleSince(since) = *state.borrow() else { return None };
                Some((since, state))
            });
            idle.min_by_key(|(since, _)| *since)
        };
        let evicted = match self.limits.eviction {
            Eviction::AtOnce => {
                let idle = longest_idle(self.open.len().div_ceil(2));
                idle.map(|(_, state)| state).or_else(|| open().next())
            }
            Eviction::IdleFor(least) => longest_idle(self.open.len())
                .and_then(|(since, state)| (since.elapsed() >= least).then_some(state)),
        };
        if let Some(state) = evicted {
            state.send_replace(State::Evicted);
        }
    }
}

/// The right of one connection to be open.
#[derive(Debug)]
pub struct Slot {
    limits: &'static Limits,
    activity: Activity,
    _permit: OwnedSemaphorePermit,
}

impl Slot {
    /// Returns the handle with which the server marks the connection as busy or idle.
    pub fn activity(&self) -> Activity {
        self.activity.clone()
    }

    /// Runs the future that owns the connection. Drops it early after a timeout or an eviction.
    pub async fn run(self, connection: impl Future) {
        tokio::select! {
            biased;
            counter = self.expiry() => { counter.fetch_add(1, Ordering::Relaxed); }
            _ = connection => {}
        }
    }

    /// Waits until the connection must be closed. Returns the counter of the reason.
    async fn expiry(&self) -> &AtomicU64 {
        let mut changes = self.activity.0.subscribe();
        loop {
            let state = *changes.borrow_and_update();
            match state {
                State::Evicted => return &self.limits.evictions,
                State::Busy => drop(changes.changed().await),
                State::IdleSince(since) => tokio::select! {
                    biased;
                    _ = changes.changed() => {}
                    () = sleep_until(since + self.limits.timeout) => return &self.limits.timeouts,
                },
            }
        }
    }
}

/// Marks a connection as busy or idle.
#[derive(Debug, Clone)]
pub struct Activity(Arc<watch::Sender<State>>);

impl Activity {
    /// Stops the timeout, because a request is complete.
    pub fn busy(&self) {
        self.set(State::Busy);
    }

    /// Restarts the timeout, because a response is ready.
    pub fn idle(&self) {
        self.set(State::IdleSince(Instant::now()));
    }

    fn set(&self, new: State) {
        self.0.send_modify(|state| {
            if *state != State::Evicted {
                *state = new;
            }
        });
    }
}
