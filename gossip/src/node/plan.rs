//! Proposes the statements that an operator signs together with a change of the membership.

use std::collections::BTreeSet;

use weft_crypto::PeerName;

use super::Node;
use crate::{
    Feature, ObjectError, ObjectKey, ObjectWrite, Scope, Statement, Time,
    limits::{MAX_STATEMENT_BYTES, MAX_VOUCHED},
};

/// A change of the membership.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MembershipChange {
    /// The nodes that lose their membership.
    pub revoked: BTreeSet<PeerName>,
    /// The members that lose the right to write objects.
    pub demoted: BTreeSet<PeerName>,
    /// The keys of the reusable tokens to cancel.
    pub cancelled: BTreeSet<PeerName>,
    /// Whether a new authority takes over. It must sign the plan.
    pub is_succession: bool,
}

/// The statements that go with a [`MembershipChange`], and their effects.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// Whether the mesh can use these statements, and certificates with proofs and limits. Otherwise there are none.
    pub is_supported: bool,
    /// The members whose release does not support these statements.
    pub held_back_by: Vec<PeerName>,
    /// The statements. Publish them after the revocations, and before the admissions.
    pub statements: Vec<Statement>,
    /// The versions in force that the affected nodes wrote.
    pub objects: Vec<ObjectWrite>,
    /// The members that a revoked node admitted, and that stay.
    pub staying: Vec<PeerName>,
    /// The members that a revoked node admitted with a token that it used several times. They lose their membership.
    pub void: Vec<PeerName>,
}

impl Node {
    /// Returns the statements that keep objects in force across a change, and that end the power of revoked sponsors.
    /// They also make certificates without a proof invalid, except for those of the present members.
    pub fn plan(&self, change: &MembershipChange, now: Time) -> Plan {
        let level = Feature::EXTENSIONS.level;
        let mut plan = Plan {
            is_supported: self.could_use(level, &change.revoked),
            held_back_by: self.held_back_by(level),
            ..Plan::default()
        };
        plan.held_back_by.retain(|node| !change.revoked.contains(node));
        if change.is_succession {
            // All members get new certificates.
            plan.statements.push(Statement::Vouch(Scope::WithoutProof, Vec::new()));
        } else if self.trust().is_locked()
            || !change.revoked.is_empty()
            || !change.cancelled.is_empty()
        {
            self.plan_vouches(change, &mut plan);
        }
        let loses_right = |node: &PeerName| {
            change.revoked.contains(node)
                || change.demoted.contains(node)
                || plan.void.contains(node)
        };
        for (write, is_signed) in self.shared.objects.latest(self.shared.wall(now)) {
            if change.is_succession || !is_signed && loses_right(&write.writer) {
                plan.statements.push(Statement::Object(Box::new(write.clone())));
                plan.objects.push(write);
            }
        }
        if !plan.is_supported {
            plan.statements.clear();
            plan.staying.append(&mut plan.void);
        }
        plan
    }

    fn plan_vouches(
        &self,
        MembershipChange { revoked, cancelled, .. }: &MembershipChange,
        plan: &mut Plan,
    ) {
        let joins: Vec<_> = self.joins().collect();
        let mut scopes: BTreeSet<Scope> = revoked.iter().copied().map(Scope::Sponsor).collect();
        // A revoked node still has its token, and could ask a captured sponsor for a second certificate.
        let own = joins.iter().filter(|(name, _)| revoked.contains(name));
        let spent =
            own.map(|(_, join)| join.token).filter(|it| !self.trust().reusable.contains_key(it));
        scopes.extend(spent.chain(cancelled.iter().copied()).map(Scope::Token));
        if !self.trust().vouched.contains_key(&Scope::WithoutProof) {
            scopes.insert(Scope::WithoutProof);
            scopes.extend(self.trust().revoked.iter().copied().map(Scope::Sponsor));
        }
        let reused = self.reused_tokens();
        let mut staying = Vec::new();
        for (name, join) in joins.iter().filter(|(name, _)| !revoked.contains(name)) {
            let is_affected = revoked.contains(&join.sponsor);
            let is_suspect = reused.get(&join.token).is_some_and(|(_, users)| {
                users.iter().filter(|user| !revoked.contains(user)).count() > 1
            });
            if is_affected && is_suspect && !self.trust().admitted.contains_key(name) {
                plan.void.push(*name);
            } else {
                plan.staying.extend(is_affected.then_some(*name));
                staying.push(*join);
            }
        }
        for scope in scopes {
            let within = staying.iter().filter(|join| join.scopes().any(|it| it == scope));
            let ids: Vec<_> = within.map(|join| join.id).collect();
            let parts = ids.chunks(MAX_VOUCHED).chain(ids.is_empty().then_some([].as_slice()));
            plan.statements.extend(parts.map(|part| Statement::Vouch(scope, part.to_vec())));
        }
    }

    /// Returns the statements with which an operator writes objects on a node that may not. An object without a body is
    /// deleted.
    ///
    /// # Errors
    /// See [`ObjectError`].
    pub fn plan_objects(
        &self,
        changes: Vec<(ObjectKey, Option<Vec<u8>>)>,
        now: Time,
    ) -> Result<Vec<Statement>, ObjectError> {
        let values = self.shared.objects.stamp(changes, self.shared.wall(now))?;
        let writes: Vec<_> = values.into_iter().map(|value| value.written_on(self.name)).collect();
        // The other half of the log is reserved for revocations and removals.
        if self.log_size() + writes.iter().map(ObjectWrite::size).sum::<usize>()
            > MAX_STATEMENT_BYTES / 2
        {
            return Err(ObjectError::LogFull);
        }
        Ok(writes.into_iter().map(|write| Statement::Object(Box::new(write))).collect())
    }

    /// Returns the size of the authority's statements, in bytes.
    pub(super) fn log_size(&self) -> usize {
        let logs = self.trust().authorities.iter().filter_map(|it| self.store.origin(it.0));
        logs.map(|log| log.weight()).max().unwrap_or(0)
    }
}
