//! The invariants of histories of membership.

use std::collections::{BTreeMap, BTreeSet};

use weft_gossip::{Node, ObjectKey, ObjectWrite};

use super::Mesh;

/// The number of policies.
pub(super) const POLICIES: usize = 4;

/// The writes of operators. The body of a policy is the number of its write.
#[derive(Default)]
pub(super) struct Writes {
    /// The policy of each write, and whether it is a deletion.
    all: Vec<(usize, bool)>,
    /// For each policy, a write that all members must have in the end, or a later one.
    pub(super) promised: BTreeMap<usize, u8>,
}

impl Writes {
    /// Adds a write, and returns its number.
    pub(super) fn add(&mut self, policy: usize, is_deletion: bool) -> u8 {
        self.all.push((policy, is_deletion));
        u8::try_from(self.all.len()).unwrap_or(u8::MAX)
    }

    /// Returns the earliest write from `least` on that explains the state of a policy.
    fn explain(&self, policy: usize, state: Option<u8>, least: u8) -> Option<u8> {
        if state.is_some() || least == 0 {
            return Some(state.unwrap_or(0)).filter(|number| *number >= least);
        }
        let mut writes = (1..=u8::MAX).zip(&self.all);
        writes
            .find(|(number, it)| *number >= least && **it == (policy, true))
            .map(|(number, _)| number)
    }
}

pub(super) fn key(policy: usize) -> ObjectKey {
    ObjectKey {
        kind: "NetworkPolicy".into(),
        namespace: "default".into(),
        name: policy.to_string(),
    }
}

impl Mesh {
    /// Returns the write of each policy that is in force on a host.
    pub(super) fn policies(&self, on: usize) -> [Option<u8>; POLICIES] {
        let node = self.hosts[on].node.as_ref();
        std::array::from_fn(|policy| node?.object(&key(policy), self.now)?.body.first().copied())
    }

    /// Runs an operation that must leave the policies of a host as they are. It may only end the wait for missed changes, as
    /// the revocation of their sender does. A restart must not apply them.
    pub(super) fn unchanged(
        &mut self,
        on: usize,
        operation: impl FnOnce(&mut Self) -> Result<(), String>,
    ) -> Result<(), String> {
        let holds = |mesh: &Self| mesh.hosts[on].node.as_ref().is_some_and(Node::holds_changes);
        let (before, has_held, starts) = (self.policies(on), holds(self), self.hosts[on].starts);
        operation(self)?;
        let after = self.policies(on);
        if before == after || has_held && !holds(self) && self.hosts[on].starts == starts {
            return Ok(());
        }
        Err(format!("the operation changed the policies of h{on} from {before:?} to {after:?}"))
    }

    /// Notes that all members must get the versions that an operator has signed on a host.
    pub(super) fn promise(&mut self, on: usize, is_signed: bool, objects: &[ObjectWrite]) {
        for (policy, seen) in self.hosts[on].seen.iter().filter(|_| is_signed) {
            if objects.iter().any(|write| write.key == key(*policy)) {
                let promised = self.writes.promised.entry(*policy).or_default();
                *promised = (*promised).max(*seen);
            }
        }
    }

    /// Checks what must hold after each event on a host.
    pub(super) fn check(&mut self, on: usize) -> Result<(), String> {
        let host = &self.hosts[on];
        let Some(node) = &host.node else { return Ok(()) };
        self.report.checks += 1;
        for peer in host.links.keys().filter(|peer| !host.closing.contains(peer)) {
            if host.revoked.contains(&self.hosts[*peer].name()) {
                return Err(format!("h{on} is connected to h{peer}, which it knows to be revoked"));
            }
        }
        let mut forged = self.hosts.iter().filter(|other| other.is_forged && other.index != on);
        if let Some(forged) = forged.find(|other| node.is_member(other.name())) {
            return Err(format!("h{on} accepts h{}, which lacks the one-time key", forged.index));
        }
        for (policy, state) in self.policies(on).into_iter().enumerate() {
            let seen = self.hosts[on].seen.entry(policy).or_default();
            let explained = self.writes.explain(policy, state, *seen);
            *seen = explained.ok_or_else(|| {
                format!("policy {policy} on h{on} went from write {seen} to {state:?}")
            })?;
        }
        Ok(())
    }

    /// Checks what must have come true.
    pub(super) fn check_end(&self) -> Result<(), String> {
        let nodes: Vec<(usize, &Node)> =
            (0..self.hosts.len()).filter_map(|on| Some((on, self.operable(on)?))).collect();
        for host in &self.hosts {
            let authorities =
                |on: &usize| Some(&self.hosts[*on].node.as_ref()?.trust().authorities);
            if let Some(peer) =
                host.links.keys().find(|it| authorities(it) != authorities(&host.index))
            {
                return Err(format!(
                    "h{} and h{peer} are connected, but accept different secrets",
                    host.index
                ));
            }
        }
        for (on, node) in nodes {
            node.check_invariants();
            self.check_reports(on, node)?;
            // A statement is lost if its node died or was revoked before it reached another one.
            let log = node.log();
            let authority = self.authority().key();
            if log
                .iter()
                .filter(|entry| entry.authority == authority)
                .map(|it| it.id)
                .collect::<BTreeSet<_>>()
                .is_superset(&self.signed)
            {
                self.check_commands(on)?;
            }
        }
        Ok(())
    }

    /// Checks a node that has all statements of the operators.
    fn check_commands(&self, on: usize) -> Result<(), String> {
        let policies = self.policies(on);
        for (policy, least) in &self.writes.promised {
            if self.writes.explain(*policy, policies[*policy], *least).is_none() {
                return Err(format!(
                    "h{on} lacks write {least} of policy {policy}, which an operator signed"
                ));
            }
        }
        for other in self.hosts.iter().filter(|other| other.node.is_some()) {
            let is_member = self.hosts[on].admit(other).is_some();
            if self.expected.get(&other.name()).is_some_and(|stays| *stays != is_member) {
                return Err(format!(
                    "h{on} is wrong about h{}: is a member: {is_member}",
                    other.index
                ));
            }
        }
        Ok(())
    }

    /// Checks that a node warns of neighbours with other policies, and of tokens that were used twice.
    fn check_reports(&self, on: usize, node: &Node) -> Result<(), String> {
        let warnings = node.warnings().join("\n");
        let links = &self.hosts[on].links;
        let differs = links.keys().any(|peer| self.policies(*peer) != self.policies(on));
        if differs != warnings.contains("enforce different policies") {
            return Err(format!(
                "a neighbour of h{on} differs: {differs}, but it warns: {warnings}"
            ));
        }
        if differs && !self.is_locked {
            return Err(format!("h{on} differs from a neighbour, although the mesh is not locked"));
        }
        let is_reused =
            |users: &[usize]| users.iter().filter(|user| links.contains_key(user)).count() > 1;
        if self.tokens.iter().any(|token| !token.is_reusable && is_reused(&token.users))
            && !warnings.contains("one join token admitted")
        {
            return Err(format!("h{on} does not report a token that was used twice"));
        }
        Ok(())
    }
}
