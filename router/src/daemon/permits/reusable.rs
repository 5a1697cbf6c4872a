//! Redeems reusable tokens. Their permits are statements of the authority, so only the admitted nodes are in a file.
//!
//! A sponsor counts the members that gossip shows, and the nodes that it has admitted itself. Without the latter, a thief could
//! collect any number of certificates before using one.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use tracing::info;
use weft_crypto::{Identity, PeerName, Permit, Signature};
use weft_gossip::Node;

use super::EXPIRED;
use crate::daemon::links::Answer;
use crate::daemon::store::{self, ADMISSIONS, StoreError};

/// The state of a reusable token of which this node is a sponsor.
#[derive(Debug)]
pub(in crate::daemon) struct Offer {
    permit: Permit,
    max_nodes: usize,
    is_cancelled: bool,
    members: BTreeSet<PeerName>,
    /// All removed and revoked nodes.
    removed: BTreeSet<PeerName>,
}

impl Offer {
    pub(super) fn of(node: &Node, key: PeerName) -> Option<Self> {
        let token = node.trust().reusable_tokens().get(&key)?;
        Some(Self {
            permit: token.permit_of(node.name())?.clone(),
            max_nodes: token.max_nodes() as usize,
            is_cancelled: node.trust().is_cancelled(key),
            members: weft_engine::token_members(node, key),
            removed: node.ipam().removed().chain(node.trust().revoked()).collect(),
        })
    }
}

/// The nodes that this one has admitted, except removed ones.
#[derive(Debug)]
pub(super) struct Admissions {
    dir: PathBuf,
    /// Their full names, by the ID of the token.
    admitted: BTreeMap<String, Vec<String>>,
}

impl Admissions {
    pub(super) fn load(dir: &Path) -> Result<Self, StoreError> {
        Ok(Self {
            dir: dir.to_owned(),
            admitted: store::read_json(dir, ADMISSIONS)?.unwrap_or_default(),
        })
    }

    /// Returns the certificate for a node, after writing its name to disk.
    pub(super) fn admit(
        &mut self,
        offer: &Offer,
        sponsor: &Identity,
        (node, signature): (PeerName, &Signature),
        unix_time: u64,
    ) -> Answer {
        let Offer { permit, max_nodes, members, removed, .. } = offer;
        let certificate = permit.admit(sponsor, node, signature, Some(unix_time));
        let certificate = certificate.map_err(|_| "the token's signature is invalid")?;
        if offer.is_cancelled {
            return Err("the token was cancelled: create a new one".to_owned());
        }
        if permit.terms().sponsor.is_none_or(|(_, until)| until < unix_time) {
            return Err(EXPIRED.to_owned());
        }
        let (id, mut all) = (permit.terms().key, self.admitted.clone());
        let saved = all.entry(id.to_string()).or_default();
        let names =
            saved.iter().filter_map(|name| name.parse().ok()).filter(|it| !removed.contains(it));
        let own: BTreeSet<PeerName> = names.chain([node]).collect();
        if own.union(members).count() > *max_nodes {
            return Err(format!(
                "the token has reached its limit of {max_nodes} hosts: remove those that are gone with `weft member remove`, \
                 or create a token with a higher --max-nodes"
            ));
        }
        *saved = own.iter().map(ToString::to_string).collect();
        store::write_json(&self.dir, ADMISSIONS, &all).map_err(|error| error.to_string())?;
        self.admitted = all;
        info!(%node, token = id.short(), "admitted a new node by a reusable token");
        Ok(certificate)
    }
}

#[cfg(test)]
mod tests {
    use weft_crypto::{MeshSecret, OneTimeKey, Rights, Terms};

    use super::*;

    #[test]
    fn unused_certificates_count_across_restarts_until_their_nodes_are_removed() {
        let (dir, sponsor) = (tempfile::tempdir().unwrap(), Identity::from_seed([9; 32]));
        let (key, name) = (OneTimeKey::from_seed([8; 32]), |n| Identity::from_seed([n; 32]).name());
        let terms = Terms {
            key: key.public(),
            rights: Rights::ALL,
            sponsor: Some((sponsor.name(), 100)),
            needs_proof: true,
        };
        let permit = MeshSecret::from_entropy([1; 32]).authority().permit(terms);
        let mut offer = Offer {
            permit,
            max_nodes: 2,
            is_cancelled: false,
            members: [name(1)].into(),
            removed: BTreeSet::new(),
        };
        let admits = |offer: &Offer, n, time| {
            Admissions::load(dir.path())
                .unwrap()
                .admit(offer, &sponsor, (name(n), &key.redeem(name(n))), time)
                .is_ok()
        };
        assert_eq!([2, 3, 2].map(|n| admits(&offer, n, 0)), [true, false, true]);
        offer.removed.insert(name(2));
        assert_eq!([101, 100].map(|time| admits(&offer, 3, time)), [false, true]);
        offer.is_cancelled = true;
        assert!(!admits(&offer, 3, 0));
    }
}
