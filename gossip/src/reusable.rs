//! Join tokens that admit several nodes.

use weft_crypto::{AuthorityKey, PeerName, Permit, Terms};

/// The public part of a reusable token. Invariant: it has a permit, and all permits have sponsors and the same key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReusableToken {
    first: Permit,
    others: Vec<Permit>,
    max_nodes: u32,
}

impl ReusableToken {
    /// Creates a token from one permit for each sponsor. Returns `None` if they do not belong together.
    pub fn new(permits: Vec<Permit>, max_nodes: u32) -> Option<Self> {
        let mut permits = permits.into_iter();
        let token = Self { first: permits.next()?, others: permits.collect(), max_nodes };
        let fits = |terms: &Terms| {
            terms.key == token.terms().key && terms.sponsor.is_some() && terms.needs_proof
        };
        let is_valid = token.permits().map(Permit::terms).all(fits);
        is_valid.then_some(token)
    }

    /// Returns the terms of the first sponsor's permit.
    pub fn terms(&self) -> &Terms {
        self.first.terms()
    }

    /// Returns the number of admitted nodes, not counting removed ones, at which sponsors refuse further ones.
    pub fn max_nodes(&self) -> u32 {
        self.max_nodes
    }

    /// Returns the permits.
    pub fn permits(&self) -> impl Iterator<Item = &Permit> {
        [&self.first].into_iter().chain(&self.others)
    }

    /// Returns the permit of a sponsor.
    pub fn permit_of(&self, sponsor: PeerName) -> Option<&Permit> {
        self.permits().find(|it| it.terms().sponsor.is_some_and(|(name, _)| name == sponsor))
    }

    pub(crate) fn is_signed_by(&self, authority: AuthorityKey) -> bool {
        self.permits().all(|it| it.authority() == authority && it.verify().is_ok())
    }
}
