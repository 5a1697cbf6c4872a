//! The members that joined with a token, and the signs that a token was abused.

use std::collections::BTreeMap;

use weft_crypto::PeerName;
use weft_diagnosis::{Diagnosis, Fix};

use super::Node;
use crate::{Feature, Join, Scope};

/// The maximum number of warnings of each kind.
const MAX_WARNINGS: usize = 5;

impl Node {
    /// Returns the members that show a valid certificate of a sponsor, sorted by name. A member cannot hide that, unless
    /// the authority has admitted it as well.
    pub fn joins(&self) -> impl Iterator<Item = (PeerName, &Join)> {
        let others = self.decoded.nodes.iter().filter(|(name, _)| **name != self.name);
        let others = others.map(|(name, node)| (*name, &node.credentials));
        let all = others.chain([(self.name, self.rights.own_credentials())]);
        let joins = all.flat_map(|(name, credentials)| {
            credentials.0.iter().filter_map(move |shown| Some((name, shown.join.as_deref()?)))
        });
        let mut joins: Vec<_> = joins.filter(|(_, join)| self.trust().accepts_join(join)).collect();
        joins.sort_by_key(|(name, _)| *name);
        joins.into_iter()
    }

    /// Returns the tokens that more members have used than honest sponsors admit, each with its sponsor and these members.
    pub(super) fn reused_tokens(&self) -> BTreeMap<PeerName, (PeerName, Vec<PeerName>)> {
        let mut tokens = BTreeMap::new();
        for (name, join) in self.joins() {
            tokens.entry(join.token).or_insert((join.sponsor, Vec::new())).1.push(name);
        }
        tokens.retain(|key, (_, users)| {
            users.dedup();
            let reusable = self.trust().reusable.get(key);
            users.retain(|user| reusable.is_none() || !self.ipam.is_removed(*user));
            // Sponsors that do not reach each other count separately.
            let most = reusable
                .map_or(1, |it| it.permits().count().saturating_mul(it.max_nodes() as usize));
            users.len() > most && users.iter().any(|user| !self.trust().admitted.contains_key(user))
        });
        tokens
    }

    /// Returns the warnings about tokens that were used twice, and about owners of addresses that are no members.
    pub(super) fn join_warnings(&self) -> Vec<Diagnosis> {
        let mut warnings = Vec::new();
        for (sponsor, users) in self.reused_tokens().into_values().take(MAX_WARNINGS) {
            let fix = self.expulsion(sponsor);
            let (count, users, sponsor) = (users.len(), self.labels(&users), self.label(sponsor));
            let cause = format!(
                "one join token admitted {count} nodes ({users}), so {sponsor} was probably compromised"
            );
            warnings.push(Diagnosis::new(cause).fix(fix));
        }
        // Nodes that never knew such an owner refuse the grants to it, and all later grants of the same granter.
        if self.trust().is_locked() && !self.neighbours.is_empty() {
            let strangers = self.ipam.participants().filter(|node| !self.was_member(*node));
            for node in strangers.take(MAX_WARNINGS) {
                let cause = format!("{} owns addresses, but is no member", node.short());
                let revoke = self.signed_command(&format!("weft member revoke {node}"));
                let admit =
                    self.signed_command(&format!("weft member set {node} --namespaces default"));
                let fixes = vec![
                    Fix::with("on this node, expel it", &revoke),
                    Fix::with("admit it", &admit),
                ];
                warnings.push(Diagnosis { cause, fixes });
            }
        }
        warnings
    }

    /// Returns the reason why a locked mesh does not enforce all rules for tokens and revocations yet, if there is one.
    pub fn pending_rules(&self) -> Option<String> {
        if !self.trust().is_locked() || self.trust().vouched.contains_key(&Scope::WithoutProof) {
            return None;
        }
        let feature = Feature::EXTENSIONS;
        let behind = self.held_back_by(feature.level);
        if !behind.is_empty() {
            return Some(format!(
                "the rules of Weft {} for tokens, revocations and the limits of members wait for {}",
                feature.release,
                self.labels(&behind)
            ));
        }
        (self.joins().next().is_some() || !self.trust().revoked.is_empty()).then(|| {
            "nodes that have created tokens with Weft 0.1.0 can use them again, even revoked ones: check `weft member \
             list`, then run `weft member confirm --secret-file FILE`"
                .to_owned()
        })
    }
}
