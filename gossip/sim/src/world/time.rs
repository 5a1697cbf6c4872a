//! Advances the time and runs everything that is due.

use rand_core::Rng;
use weft_gossip::Time;

use super::{ScheduledEvent, World};

/// The number of events at the same moment above which the simulation is considered to be in a livelock.
const LIVELOCK: u32 = 20_000;

impl World {
    /// Advances the time, and runs everything that is due until then.
    pub(super) fn pass(&mut self, until: Time) -> Result<(), String> {
        let mut in_a_row = 0;
        loop {
            let queued = self.queue.first_key_value().map(|((at, _), _)| *at);
            let timer = self.timeouts.iter().flatten().copied().min();
            let Some(next) = [queued, timer].into_iter().flatten().min().filter(|at| *at <= until)
            else {
                self.now = until;
                return Ok(());
            };
            in_a_row = if next > self.now { 0 } else { in_a_row + 1 };
            if in_a_row > LIVELOCK {
                return Err("livelock".into());
            }
            self.now = self.now.max(next);
            if queued == Some(next) {
                if let Some((_, event)) = self.queue.pop_first() {
                    self.run_event(event)?;
                }
            } else {
                for host in 0..self.hosts.len() {
                    if self.timeouts.get(host).copied().flatten().is_some_and(|at| at <= self.now) {
                        self.wake(host)?;
                    }
                }
            }
            self.check()?;
        }
    }

    fn wake(&mut self, host: usize) -> Result<(), String> {
        let now = self.now;
        if let Some(daemon) = self.hosts.get_mut(host).and_then(|host| host.daemon.as_mut()) {
            let time = daemon.time(now);
            daemon.node.handle_timeout(time);
        }
        self.drain(host)
    }

    fn run_event(&mut self, event: ScheduledEvent) -> Result<(), String> {
        match event {
            ScheduledEvent::Start { host } => self.start(host),
            ScheduledEvent::DiskWrite { host, incarnation, token } => {
                self.written(host, incarnation, token);
                self.drain(host)
            }
            ScheduledEvent::Deliver { from, to, generation, bytes } => {
                self.deliver(from, to, generation, &bytes)
            }
            ScheduledEvent::Dialled { host, incarnation, endpoint } => {
                self.dialled(host, incarnation, &endpoint)
            }
            ScheduledEvent::Noticed { host, peer, generation } => {
                self.noticed(host, peer, generation)
            }
        }
    }

    fn start(&mut self, host: usize) -> Result<(), String> {
        let mut seed = [0; 32];
        self.rng.fill_bytes(&mut seed);
        let now = self.now;
        let Some(machine) = self.hosts.get_mut(host) else { return Ok(()) };
        if machine.dead || machine.daemon.is_some() {
            return Ok(());
        }
        machine.start(host, seed, now).map_err(|error| format!("h{host}: {error}"))?;
        // The disk may still contain Pods that were stopped, so stop them again.
        if let Some(daemon) = machine.daemon.as_mut() {
            let time = daemon.time(now);
            for key in &machine.stopped {
                daemon.node.release(key, time);
            }
        }
        self.start_release(host);
        self.changed.insert(host);
        self.note(|| format!("h{host}: start"));
        self.drain(host)
    }
}
