//! The members of the mesh and their rights.

use std::collections::BTreeMap;

use weft_crypto::{AuthorityKey, PeerName, Rights};

use crate::{Credentials, LogEntry, Trust};

/// The trust of this node, and the rights that follow from it.
///
/// Invariants: the trust is the configured one after the statements of the authority. `own_credentials` has the checked
/// certificates of this trust. So this node's rights always match the trust.
pub(super) struct MemberRights {
    name: PeerName,
    configured: Trust,
    trust: Trust,
    own_credentials: Credentials,
    /// All other members, with their rights.
    others: BTreeMap<PeerName, Rights>,
}

impl MemberRights {
    pub(super) fn new(name: PeerName, configured: Trust) -> Self {
        let own_credentials = Credentials::check(name, &configured.certificates);
        let trust = configured.clone();
        Self { name, configured, trust, own_credentials, others: BTreeMap::new() }
    }

    pub(super) fn trust(&self) -> &Trust {
        &self.trust
    }

    pub(super) fn own_credentials(&self) -> &Credentials {
        &self.own_credentials
    }

    /// Returns the rights of a member, or `None` for any other node.
    pub(super) fn of(&self, node: PeerName) -> Option<&Rights> {
        if node == self.name {
            return self.trust.rights(node, &self.own_credentials).ok();
        }
        self.others.get(&node)
    }

    pub(super) fn may_write_objects(&self, node: PeerName) -> bool {
        self.of(node).is_some_and(|rights| rights.policies)
    }

    /// Returns whether an origin is an accepted authority, or is about to replace one.
    pub(super) fn is_authority(&self, origin: PeerName) -> bool {
        let key = AuthorityKey(origin);
        self.trust.authorities.contains(&key) || self.trust.successors.contains(&key)
    }

    /// Returns the other nodes that still have rights although they are revoked.
    pub(super) fn revoked_members(&self) -> Vec<PeerName> {
        self.others.keys().copied().filter(|node| self.trust.is_revoked(*node)).collect()
    }

    /// Replaces the configured trust. It takes effect in [`Self::update`].
    pub(super) fn configure(&mut self, configured: Trust) {
        self.configured = configured;
    }

    /// Computes the trust from the statements that decide who is a member. Returns the former one if it has changed.
    pub(super) fn update(&mut self, log: &[LogEntry]) -> Option<Trust> {
        let trust = self.configured.clone().after(log, self.name);
        if trust == self.trust {
            return None;
        }
        if trust.certificates != self.trust.certificates {
            self.own_credentials = Credentials::check(self.name, &trust.certificates);
        }
        Some(std::mem::replace(&mut self.trust, trust))
    }

    /// Applies a new revocation. It has the same effect as [`Self::update`], without reading the whole log.
    pub(super) fn revoke(&mut self, node: PeerName) {
        self.trust.revoked.insert(node);
    }

    /// Sets the rights of another node. `None` makes it no member.
    pub(super) fn set(&mut self, node: PeerName, rights: Option<Rights>) {
        match rights {
            Some(rights) => self.others.insert(node, rights),
            None => self.others.remove(&node),
        };
    }

    /// Makes a new neighbour a member, because it showed a certificate. Its rights follow from its record.
    pub(super) fn add_neighbour(&mut self, peer: PeerName) {
        if !self.trust.is_revoked(peer) {
            self.others.entry(peer).or_insert(Rights::NONE);
        }
    }
}
