//! The share of a pool that the members of one reusable token may own together. Whoever finds such a token can add many
//! members, and each could hoard addresses.

use std::collections::{BTreeMap, BTreeSet};

use weft_crypto::PeerName;

use super::{Ipam, address_space::Pool};

/// The fraction of each pool that these members do not get.
const KEPT_PART: u128 = 4;

#[derive(Clone, Debug, Default)]
pub(super) struct Shares {
    /// The first token that each member has shown.
    tokens: BTreeMap<PeerName, PeerName>,
    reusable: BTreeSet<PeerName>,
}

impl Ipam {
    /// Sets the keys of the reusable tokens.
    pub(crate) fn set_reusable(&mut self, tokens: BTreeSet<PeerName>) {
        self.shares.reusable = tokens;
    }

    /// Notes the token with which a member has joined.
    pub(crate) fn add_token(&mut self, member: PeerName, token: PeerName) {
        if self.shares.tokens.len() >= 2 * crate::limits::MAX_ORIGINS {
            self.shares.tokens.retain(|member, _| self.peers.get(member).is_some());
        }
        self.shares.tokens.entry(member).or_insert(token);
    }

    /// Returns a function that gives the number of addresses which a granter may still give to `receiver`.
    pub(super) fn share_left(&self, receiver: PeerName, pool: &Pool) -> impl Fn(PeerName) -> u128 {
        let Shares { tokens, reusable } = &self.shares;
        let token = tokens.get(&receiver).filter(|token| reusable.contains(token));
        let entries = self
            .ring
            .iter()
            .filter(|_| token.is_some())
            .flat_map(|ring| ring.overlapping(pool.start, pool.end));
        let owned =
            entries.filter(|it| tokens.get(&it.owner) == token).map(|it| it.end - it.start + 1);
        let left = (pool.size() - pool.size() / KEPT_PART).saturating_sub(owned.sum());
        move |granter| {
            if token.is_none() || tokens.get(&granter) == token { u128::MAX } else { left }
        }
    }
}
