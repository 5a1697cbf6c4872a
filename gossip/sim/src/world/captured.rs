//! A captured member of a locked mesh. It runs the real node. In addition, it signs anything with its own key, sends it
//! to any neighbour, repeats old messages, and withholds some of what its node sends.

use std::time::Duration;

use weft_crypto::{Authority, Identity, MeshSecret, PeerName, Rights};
use weft_gossip::{
    LogEntry, Node, Statement, Transmit, Trust, ipam::OrderContent, sign_order_again,
};

use super::World;
use crate::host::SimulatedHost;

/// The number of old messages that the attacker keeps.
const KEPT: usize = 64;
/// The number of identities that the attacker made up. They are not members.
pub(super) const ACCOMPLICES: u8 = 3;
/// The time that operators may need to find a host on which they can expel the attacker.
const EXPEL_TIME: Duration = Duration::from_secs(60);
/// A version above those of the attacker's real node, and the distance between two forged ones.
pub(super) const FORGED_VERSIONS: u64 = 1 << 20;

/// The attacker's own state.
pub(crate) struct Captured {
    pub(crate) host: usize,
    pub(super) accomplices: Vec<Identity>,
    /// The number of transfers that each accomplice signed.
    pub(super) ledgers: Vec<u32>,
    pub(super) version: u64,
    /// Whether the attack has begun.
    active: bool,
    /// Old messages, to repeat them.
    pub(super) kept: Vec<Vec<u8>>,
}

impl Captured {
    pub(super) fn new(host: usize, seed: u64) -> Self {
        let accomplice = |number| {
            let mut key = [number; 32];
            key[..8].copy_from_slice(&seed.to_le_bytes());
            Identity::from_seed(key)
        };
        let accomplices: Vec<_> = (0..ACCOMPLICES).map(accomplice).collect();
        let ledgers = vec![0; accomplices.len()];
        Self {
            host,
            accomplices,
            ledgers,
            version: FORGED_VERSIONS,
            active: false,
            kept: Vec::new(),
        }
    }

    /// Returns the short names of the attacker and its accomplices.
    pub(super) fn names(&self, hosts: &[PeerName]) -> Vec<String> {
        let accomplices = self.accomplices.iter().map(Identity::name);
        hosts.get(self.host).copied().into_iter().chain(accomplices).map(|it| it.short()).collect()
    }
}

impl World {
    /// Returns whether a host is the captured one.
    pub(super) fn is_captured(&self, host: usize) -> bool {
        self.captured.as_ref().is_some_and(|captured| captured.host == host)
    }

    /// Keeps a message of the attacker's node. Returns whether it withholds the message.
    pub(super) fn withholds(&mut self, from: usize, to: PeerName, bytes: &[u8]) -> bool {
        if !self.is_captured(from) {
            return false;
        }
        let place = self.pick(4 * KEPT);
        // It is unkind to some neighbours in particular.
        let often = to.as_bytes().first().is_some_and(|byte| byte % 3 == 0);
        if let Some(captured) = &mut self.captured {
            if let Some(old) = captured.kept.get_mut(place) {
                *old = bytes.to_vec();
            } else if captured.kept.len() < KEPT {
                captured.kept.push(bytes.to_vec());
            }
        }
        self.one_in(if often { 2 } else { 5 })
    }

    /// Lets the attacker send some forged or repeated messages.
    pub(super) fn attack(&mut self) -> Result<(), String> {
        let Some(host) = self.captured.as_ref().map(|captured| captured.host) else {
            return Ok(());
        };
        if !self.captured.as_ref().is_some_and(|captured| captured.active) {
            return self.lock(2);
        }
        // A node that knows the old secret and no ring believes any.
        let is_exposed = |on: usize| {
            let has_ring = self
                .hosts
                .get(on)
                .and_then(SimulatedHost::holdings)
                .is_some_and(|it| it.ring.is_some());
            self.node(on).is_some() && !self.knows_lock(on) && !has_ring
        };
        if (0..self.hosts.len()).any(is_exposed) {
            return Ok(());
        }
        for _ in 0..=self.pick(6) {
            let Some(daemon) = self.hosts.get(host).and_then(|host| host.daemon.as_ref()) else {
                return Ok(());
            };
            let neighbours: Vec<PeerName> = daemon.links.keys().copied().collect();
            let Some(&first) = neighbours.first() else { return Ok(()) };
            let message = self.forge(host, first);
            let all = self.one_in(2);
            let chosen = self.pick(neighbours.len());
            for (at, to) in neighbours.into_iter().enumerate() {
                if all || at == chosen {
                    self.transmit(host, Transmit { to, bytes: message.clone() });
                }
            }
            self.report.forged += 1;
        }
        self.drain(host)
    }

    /// Locks the mesh as soon as `least` hosts own addresses, as `weft secret lock` does. Then the attack begins.
    fn lock(&mut self, least: usize) -> Result<(), String> {
        let serving = |on: &usize| self.hosts.get(*on).is_some_and(SimulatedHost::serves);
        let serving: Vec<usize> = (0..self.hosts.len()).filter(serving).collect();
        let Some(&on) = serving.first().filter(|_| serving.len() >= least) else { return Ok(()) };
        let Some(node) = self.node(on) else { return Ok(()) };
        let (first, second) = (first_authority(), second_authority());
        let orders: Vec<Vec<u8>> =
            node.signed_orders().iter().filter_map(|it| sign_order_again(it, &second)).collect();
        // Founders that have never started are no members yet, as far as this node knows.
        let is_gone = |name: &PeerName| !self.hosts.iter().any(|host| host.name() == *name);
        let gone: Vec<Statement> =
            node.former_owners().filter(is_gone).map(Statement::Revoke).collect();
        let ring = node.ipam().confirmation().map(Statement::Order).into_iter().collect();
        let admit = |host: &SimulatedHost| {
            let certificate = second.certify(host.name(), Rights::default());
            Statement::Admit(host.name(), Box::new(certificate))
        };
        let admissions: Vec<Statement> = self.hosts.iter().map(admit).collect();
        let members = u32::try_from(admissions.len()).unwrap_or(0);
        self.note(|| format!("h{on}: lock the mesh"));
        let succession = Statement::Succeed { authority: second.key(), members };
        let signed = [
            self.sign_statements(&first, on, vec![succession]),
            self.sign_statements(&second, on, [admissions, gone, ring].concat()),
            orders,
        ];
        // They also delete the old secret on all hosts.
        for host in self.hosts.iter_mut().filter(|host| host.membership.is_none()) {
            host.join(&first);
        }
        let mut is_saved = false;
        for host in serving {
            signed.iter().for_each(|signed| {
                self.publish(host, signed);
            });
            self.drain(host)?;
            is_saved |= self.finish_writes(host);
        }
        // Operators repeat a command that did not report success.
        if let Some(captured) = &mut self.captured {
            captured.active = is_saved;
        }
        Ok(())
    }

    /// Returns the authority of the mesh if it is locked, so that only operators can sign.
    pub(super) fn operators(&self) -> Option<Authority> {
        let is_locked = self.captured.as_ref().map_or(self.setting.captured, |it| it.active);
        is_locked.then(second_authority)
    }

    /// Returns whether the node on a host knows that the mesh is locked.
    pub(super) fn knows_lock(&self, host: usize) -> bool {
        self.node(host).is_some_and(|node| node.trust().is_locked())
    }

    /// Publishes the orders of operators on a host, signed with the secret that no host has.
    pub(super) fn sign_orders(&mut self, on: usize, orders: Vec<OrderContent>) -> bool {
        let orders = orders.into_iter().map(Statement::Order).collect();
        let signed = self.sign_statements(&second_authority(), on, orders);
        self.publish(on, &signed)
    }

    fn sign_statements(
        &self,
        authority: &Authority,
        on: usize,
        statements: Vec<Statement>,
    ) -> Vec<Vec<u8>> {
        let at = self.time_of_day(on);
        let first = self.node(on).map_or(1, Node::next_statement);
        let sign =
            |(number, statement)| LogEntry::sign(authority, number, at, "operator", &statement);
        (first..).zip(statements).map(sign).collect()
    }

    fn publish(&mut self, on: usize, signed: &[Vec<u8>]) -> bool {
        let now = self.now;
        self.changed.insert(on);
        let daemon = self.hosts.get_mut(on).and_then(|host| host.daemon.as_mut());
        daemon.is_some_and(|daemon| {
            let time = daemon.time(now);
            daemon.node.publish_statements(signed, time).is_ok()
        })
    }

    pub(super) fn node(&self, host: usize) -> Option<&Node> {
        Some(&self.hosts.get(host)?.daemon.as_ref()?.node)
    }

    /// Returns whether the node on a host accepts another one as a member.
    pub(super) fn admits(&self, host: usize, peer: usize) -> bool {
        self.node(host).zip(self.node(peer)).is_some_and(|(node, peer)| {
            node.trust().admit(peer.name(), &peer.trust().certificates).is_ok()
        })
    }

    /// Saves the changed membership, and closes the links to nodes that are no longer members, as the real daemon does.
    pub(super) fn handle_trust_changed(&mut self, host: usize) {
        let Some(machine) = self.hosts.get_mut(host) else { return };
        let Some(daemon) = &machine.daemon else { return };
        let trust = daemon.node.trust();
        if trust.is_locked() {
            let membership = Trust::new(trust.authorities.clone(), trust.certificates.clone());
            machine.membership = Some(membership);
        }
        let is_out = |peer: &&PeerName| !daemon.node.is_member(**peer);
        let strangers: Vec<PeerName> = daemon.links.keys().filter(is_out).copied().collect();
        for peer in strangers.into_iter().filter_map(|peer| self.index_of(peer)).collect::<Vec<_>>()
        {
            self.cut(host, peer, 1);
        }
    }

    /// Revokes the membership of the attacker and removes it, while it goes on lying. In the end, no host is connected to
    /// it any more.
    pub(super) fn expel_captured(&mut self) -> Result<(), String> {
        let Some((host, name)) =
            self.captured.as_ref().and_then(|it| Some((it.host, self.name(it.host)?)))
        else {
            return Ok(());
        };
        let deadline = self.now + EXPEL_TIME;
        let on = loop {
            // In some histories, there was no ring before the faults stopped.
            if self.captured.as_ref().is_some_and(|captured| !captured.active) {
                self.lock(1)?;
            }
            // The attacker may have got all free addresses, so the host need not own any.
            let is_able = |on: &usize| {
                let in_ring =
                    |host: &SimulatedHost| host.holdings().is_some_and(|it| it.ring.is_some());
                let host = self.hosts.get(*on).filter(|host| host.stays() && !host.leaves());
                self.knows_lock(*on) && !self.is_captured(*on) && host.is_some_and(in_ring)
            };
            match (0..self.hosts.len()).find(is_able) {
                Some(on) => break on,
                None if self.now > deadline => return Err("no honest host is in the ring".into()),
                None => self.pass(self.now + Duration::from_millis(500))?,
            }
        };
        self.note(|| format!("h{on}: revoke h{host}"));
        let revocation =
            self.sign_statements(&second_authority(), on, vec![Statement::Revoke(name)]);
        self.publish(on, &revocation);
        self.drain(on)?;
        if !self.finish_writes(on) {
            // The command reported no success, so operators repeat it.
            return self.expel_captured();
        }
        self.remove_name(on, name, false);
        self.drain(on)?;
        for _ in 0..20 {
            self.attack()?;
            self.pass(self.now + Duration::from_millis(500))?;
        }
        for (index, other) in self.hosts.iter().enumerate() {
            let linked = other.daemon.as_ref().is_some_and(|it| it.links.contains_key(&name));
            if linked && index != host {
                return Err(format!("h{index} is still connected to the revoked h{host}"));
            }
        }
        self.captured = None;
        self.crash(host);
        if let Some(machine) = self.hosts.get_mut(host) {
            machine.dead = true;
        }
        Ok(())
    }
}

/// Returns the authority of the mesh before it is locked.
fn first_authority() -> Authority {
    MeshSecret::from_entropy([0; 32]).authority()
}

/// Returns the authority of the locked mesh.
fn second_authority() -> Authority {
    MeshSecret::from_entropy([1; 32]).authority()
}
