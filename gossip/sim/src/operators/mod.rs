//! Histories of membership: operators write policies, lock the mesh, admit, limit, revoke and remove nodes, and change the
//! secret, while hosts restart and the network is partitioned. An attacker abuses the permits of a captured sponsor.
//!
//! **After each event**, the simulator checks that:
//!
//! - no operation changes a verdict of a policy. A command about membership and a restart leave a node's policies exactly
//!   as they are, and a message can only bring a later write of an operator;
//! - no node is connected to one that it knows to be revoked, and no certificate that was signed without the one-time key
//!   makes a member.
//!
//! **In the end**, all members have the policies that were in force where an operator revoked or locked, or later ones.
//! Neighbours accept the same secret, and say so if their policies differ. Whom a revoked sponsor admitted in good standing is a member, whom it admitted
//! afterwards is none, and all nodes report a token that was used twice.

mod check;
mod commands;
mod host;
mod tokens;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use weft_crypto::{MeshSecret, PeerName};
use weft_gossip::{Credentials, Event, RecordPool, Time, ipam::OrderId, rehearsal};

use self::{check::Writes, host::MemberHost, tokens::Token};
use crate::{Failure, Options, Report};

/// The time after the faults in which the nodes must agree, or report that they do not.
const SETTLE_TIME: Duration = Duration::from_secs(25);

/// A message on its way, or the end of a handshake.
enum Delivery {
    Message(usize, usize, Vec<u8>),
    /// Each side has checked the other's certificates, with this result.
    Handshake([(usize, Credentials); 2]),
}

struct Mesh {
    rng: ChaCha8Rng,
    now: Time,
    hosts: Vec<MemberHost>,
    queue: VecDeque<Delivery>,
    pool: RecordPool,
    /// The secrets so far. Operators use the last one.
    secrets: Vec<MeshSecret>,
    is_locked: bool,
    /// The IDs of the statements that operators signed with the last secret.
    signed: BTreeSet<OrderId>,
    writes: Writes,
    tokens: Vec<Token>,
    /// Whether these nodes must be members in the end, according to the revocations of their sponsors.
    expected: BTreeMap<PeerName, bool>,
    report: Report,
    trace: Vec<String>,
}

/// Plays one history.
pub(crate) fn run(options: &Options) -> Result<Report, Box<Failure>> {
    let mut mesh = Mesh {
        rng: ChaCha8Rng::seed_from_u64(options.seed),
        now: Time::START,
        hosts: Vec::new(),
        queue: VecDeque::new(),
        pool: RecordPool::default(),
        secrets: vec![MeshSecret::from_entropy([0; 32])],
        is_locked: false,
        signed: BTreeSet::new(),
        writes: Writes::default(),
        tokens: Vec::new(),
        expected: BTreeMap::new(),
        report: Report::default(),
        trace: Vec::new(),
    };
    let nodes = options.nodes.unwrap_or(3 + mesh.pick(3));
    match mesh.play(nodes, options.steps.unwrap_or(60)) {
        Ok(()) => Ok(mesh.report),
        Err(reason) => Err(Box::new(Failure {
            options: options.clone(),
            setting: format!("{nodes} nodes and their operators"),
            at: mesh.now.since_start().as_secs_f64(),
            reason,
            trace: mesh.trace,
        })),
    }
}

impl Mesh {
    fn play(&mut self, nodes: usize, steps: usize) -> Result<(), String> {
        for _ in 0..nodes {
            let mut host = MemberHost::new(self.hosts.len(), self.rng.next_u64());
            host.set_secrets(&self.secrets);
            self.add(host)?;
        }
        self.pass(Duration::from_secs(3))?;
        for _ in 0..steps {
            self.step()?;
            // Commands also meet messages and handshakes that are under way.
            self.dial();
            for _ in 0..self.pick(40) {
                self.deliver()?;
            }
            let pause = [0, 0, 300, 2500][self.pick(4)];
            if pause > 0 {
                self.pass(Duration::from_millis(pause))?;
            }
        }
        self.note("all faults end".to_owned());
        self.hosts.iter_mut().for_each(|host| host.side = 0);
        while !self.is_locked && self.is_changing_secret() {
            self.change_secret()?;
        }
        self.pass(SETTLE_TIME)?;
        self.check_end()
    }

    fn step(&mut self) -> Result<(), String> {
        let on = self.pick(self.hosts.len());
        let other = self.pick(self.hosts.len());
        if self.hosts[on].node.is_none() {
            return Ok(());
        }
        match self.pick(20) {
            0..=4 => self.write(on),
            5 | 6 => self.partition(),
            7 => self.restart(on),
            8 => self.crash(on),
            9 => self.remove(on, other),
            10 => self.lock(on),
            11..=13 if !self.is_locked && !self.is_changing_secret() => self.lock(on),
            _ if !self.is_locked && self.secrets.len() > 1 && !self.is_changing_secret() => {
                self.lock(on)
            }
            _ if !self.is_locked => self.change_secret(),
            11 | 12 => self.revoke(on, other),
            13 => self.set_right(on, other),
            14..=16 => self.join(on),
            _ => self.abuse_permit(),
        }
    }

    fn add(&mut self, host: MemberHost) -> Result<(), String> {
        self.hosts.push(host);
        self.start(self.hosts.len() - 1)
    }

    fn start(&mut self, on: usize) -> Result<(), String> {
        self.hosts[on].start(&self.pool, self.now)?;
        self.drain(on)
    }

    fn stop(&mut self, on: usize) -> Result<(), String> {
        self.hosts[on].node = None;
        (0..self.hosts.len()).try_for_each(|other| self.cut(on, other))
    }

    fn restart(&mut self, on: usize) -> Result<(), String> {
        self.note(format!("h{on}: restart"));
        let is_compacted = self.pick(2) == 0;
        self.hosts[on].save_peer_records(is_compacted);
        self.unchanged(on, |mesh| mesh.stop(on).and_then(|()| mesh.start(on)))
    }

    /// Restarts a host that has not saved the latest records of the others, and so may start with older policies.
    fn crash(&mut self, on: usize) -> Result<(), String> {
        self.note(format!("h{on}: crash"));
        self.report.crashes += 1;
        self.stop(on)?;
        self.hosts[on].seen.clear();
        self.start(on)
    }

    fn partition(&mut self) -> Result<(), String> {
        let sides = 1 + self.pick(2);
        for on in 0..self.hosts.len() {
            self.hosts[on].side = self.pick(sides);
        }
        self.report.partitions += u64::from(sides > 1);
        self.note(format!("sides {:?}", self.hosts.iter().map(|it| it.side).collect::<Vec<_>>()));
        for (a, b) in self.pairs() {
            if self.hosts[a].side != self.hosts[b].side {
                self.cut(a, b)?;
            }
        }
        Ok(())
    }

    fn pairs(&self) -> Vec<(usize, usize)> {
        (0..self.hosts.len()).flat_map(|a| (0..a).map(move |b| (a, b))).collect()
    }

    fn can_connect(&self, a: usize, b: usize) -> bool {
        let (a, b) = (&self.hosts[a], &self.hosts[b]);
        a.side == b.side && a.node.is_some() && b.node.is_some() && !a.links.contains_key(&b.index)
    }

    /// Begins a handshake between all hosts that are not connected.
    fn dial(&mut self) {
        for (a, b) in
            self.pairs().into_iter().filter(|(a, b)| self.can_connect(*a, *b)).collect::<Vec<_>>()
        {
            let (one, other) = (&self.hosts[a], &self.hosts[b]);
            if let Some(of_b) = one.admit(other)
                && let Some(of_a) = other.admit(one)
            {
                self.queue.push_back(Delivery::Handshake([(a, of_a), (b, of_b)]));
            }
        }
    }

    fn cut(&mut self, a: usize, b: usize) -> Result<(), String> {
        if !self.hosts[a].links.contains_key(&b) {
            return Ok(());
        }
        self.queue.retain(|it| {
            !matches!(it, Delivery::Message(from, to, _) if [(a, b), (b, a)].contains(&(*from, *to)))
        });
        for (on, peer) in [(a, b), (b, a)] {
            let name = self.hosts[peer].name();
            self.hosts[on].links.remove(&peer);
            if let Some(node) = &mut self.hosts[on].node {
                node.handle_disconnected(name, self.now);
            }
        }
        self.drain(a).and_then(|()| self.drain(b))
    }

    /// Carries out the next delivery. Returns whether there was one.
    fn deliver(&mut self) -> Result<bool, String> {
        match self.queue.pop_front() {
            None => return Ok(false),
            Some(Delivery::Message(from, to, bytes)) => {
                self.report.delivered += 1;
                let sender = self.hosts[from].name();
                if let Some(node) = &mut self.hosts[to].node {
                    let handled = node.handle_message(sender, &bytes, self.now);
                    handled.map_err(|error| format!("h{to} blames h{from}: {error}"))?;
                }
                self.drain(to)?;
            }
            Some(Delivery::Handshake([(a, of_a), (b, of_b)])) => {
                let ends = [(a, b, of_b), (b, a, of_a)];
                let accepts = |(on, peer, shown): &(usize, usize, Credentials)| {
                    self.hosts[*on].accepts(self.hosts[*peer].name(), shown)
                };
                if self.can_connect(a, b) && ends.iter().all(accepts) {
                    for (on, peer, shown) in ends {
                        let name = self.hosts[peer].name();
                        self.hosts[on].connect(peer, name, shown, self.now);
                    }
                    self.drain(a).and_then(|()| self.drain(b))?;
                }
            }
        }
        Ok(true)
    }

    fn pass(&mut self, time: Duration) -> Result<(), String> {
        let until = self.now + time;
        let mut next_dial = self.now;
        loop {
            if next_dial <= self.now {
                next_dial = self.now + Duration::from_secs(4);
                self.dial();
            }
            while self.deliver()? {}
            let timeouts = self
                .hosts
                .iter()
                .filter_map(|it| Some((it.node.as_ref()?.poll_timeout()?, it.index)));
            let Some((at, on)) = timeouts.min().filter(|(at, _)| *at <= until) else { break };
            self.now = self.now.max(at);
            if let Some(node) = &mut self.hosts[on].node {
                node.handle_timeout(self.now);
            }
            self.drain(on)?;
        }
        self.now = until;
        Ok(())
    }

    /// Carries out the outputs of a node as the daemon does, and checks the invariants.
    fn drain(&mut self, on: usize) -> Result<(), String> {
        let (transmits, events) = self.hosts[on].drain(self.now);
        for transmit in transmits {
            if !rehearsal::first_release_reads(&transmit.bytes) {
                return Err(format!("the first release cannot read a message of h{on}"));
            }
            let to = self.hosts.iter().position(|host| host.name() == transmit.to);
            if let Some(to) = to.filter(|to| self.hosts[on].links.contains_key(to)) {
                self.queue.push_back(Delivery::Message(on, to, transmit.bytes));
            }
        }
        if events.contains(&Event::TrustChanged) {
            let host = &self.hosts[on];
            let is_out = |(peer, shown): &(&usize, &Credentials)| {
                !host.accepts(self.hosts[**peer].name(), shown)
            };
            let strangers: Vec<usize> =
                host.links.iter().filter(is_out).map(|(peer, _)| *peer).collect();
            self.hosts[on].save_trust();
            // Closing one link makes the node check its invariants before the next one is closed.
            for peer in &strangers {
                self.hosts[on].closing.insert(*peer);
            }
            strangers.into_iter().try_for_each(|peer| self.cut(on, peer))?;
            self.hosts[on].closing.clear();
        }
        self.check(on)
    }

    fn note(&mut self, text: String) {
        tracing::info!("{text}");
        self.trace.push(format!("{:.3} {text}", self.now.since_start().as_secs_f64()));
    }

    fn pick(&mut self, bound: usize) -> usize {
        usize::try_from(self.rng.next_u64() % bound.max(1) as u64).unwrap_or(0)
    }
}
