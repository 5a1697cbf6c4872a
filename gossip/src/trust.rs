//! Membership: the rule that nodes apply to each other's certificates.

use std::collections::{BTreeMap, BTreeSet};

use thiserror::Error;
use weft_crypto::{Authority, AuthorityKey, Certificate, PeerName, Rights, Secrets};

use crate::{
    Credentials, Join, ReusableToken,
    credentials::rights_in,
    statement::{CertificateId, LogEntry, Scope, Statement},
};

/// The membership data of a node: the authorities that it accepts, the certificates that it shows, and the
/// authority's statements about single nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Trust {
    /// The accepted authorities: one, or two while the secret is being changed.
    pub authorities: BTreeSet<AuthorityKey>,
    /// This node's certificates.
    pub certificates: Vec<Certificate>,
    /// The authorities for which this node can sign, because it knows their secrets.
    pub(crate) signers: Vec<Authority>,
    /// Members that an authority admitted by a statement.
    pub(crate) admitted: BTreeMap<PeerName, Rights>,
    /// Nodes whose membership was revoked.
    pub(crate) revoked: BTreeSet<PeerName>,
    /// The groups of sponsors' certificates that are void, each with its exceptions.
    pub(crate) vouched: BTreeMap<Scope, BTreeSet<CertificateId>>,
    /// The reusable tokens by their keys, also expired and cancelled ones.
    pub(crate) reusable: BTreeMap<PeerName, ReusableToken>,
    /// Authorities that will replace an accepted one as soon as all their certificates have arrived.
    pub(crate) successors: BTreeSet<AuthorityKey>,
}

/// The reason why a node is not a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum NotMember {
    /// The node has no certificate of an authority that this node accepts.
    #[error("it belongs to another mesh, or has an old secret")]
    OtherAuthority,
    /// The node's certificate is for another node, or its signature is wrong.
    #[error("its certificate is invalid")]
    Invalid,
    /// The authority has revoked the membership, or that of the sponsor before it knew of the node.
    #[error("its membership was revoked")]
    Revoked,
    /// The node was removed from the address ring long ago.
    #[error("it was removed")]
    Forgotten,
    /// The node is a member, but has no right to write records of this kind.
    #[error("it may not write policies")]
    NoRight,
    /// The node is a member, but grants addresses to a node that has never shown a certificate.
    #[error("it granted addresses to an unknown node")]
    Receiver,
}

impl Trust {
    /// Returns the trust of a node with these certificates.
    pub fn new(authorities: BTreeSet<AuthorityKey>, certificates: Vec<Certificate>) -> Self {
        Self { authorities, certificates, ..Self::default() }
    }

    /// Returns the trust of a node that knows the secret of the mesh: it signs its own certificates.
    pub fn from_secrets(secrets: &Secrets, node: PeerName) -> Self {
        let authorities: Vec<_> = secrets.iter().map(weft_crypto::MeshSecret::authority).collect();
        let certificates = authorities.iter().map(|a| a.certify(node, Rights::ALL)).collect();
        let trust = Self::new(authorities.iter().map(Authority::key).collect(), certificates);
        Self { signers: authorities, ..trust }
    }

    /// Returns the trust of the node `us` after the statements of `log`.
    pub(crate) fn after(mut self, log: &[LogEntry], us: PeerName) -> Self {
        for entry in log {
            let Statement::Succeed { authority, members } = entry.statement else { continue };
            let admitted = log.iter().filter(|admission| {
                admission.authority == authority
                    && matches!(admission.statement, Statement::Admit(..))
            });
            // A node that was away for two successions never gets the members of the first one.
            if !self.authorities.contains(&entry.authority)
                && !self.successors.contains(&entry.authority)
            {
                continue;
            }
            if admitted.count() >= members as usize {
                // Other statements of the former authority count no more.
                self.authorities = BTreeSet::from([authority]);
                self.successors.clear();
            } else {
                self.successors.insert(authority);
            }
        }
        for entry in log.iter().filter(|entry| self.authorities.contains(&entry.authority)) {
            match &entry.statement {
                Statement::Revoke(node) => {
                    self.revoked.insert(*node);
                }
                Statement::Admit(node, certificate) => {
                    self.admitted.insert(*node, rights_in(certificate));
                    if *node == us {
                        let is_replaced = |old: &Certificate| {
                            old.permit().authority() == entry.authority
                                && old.permit().terms().sponsor.is_none()
                        };
                        self.certificates.retain(|old| !is_replaced(old));
                        self.certificates.insert(0, Certificate::clone(certificate));
                    }
                }
                Statement::Vouch(scope, certificates) => {
                    self.vouched.entry(*scope).or_default().extend(certificates);
                }
                Statement::Token(token) => {
                    self.reusable.insert(token.terms().key, ReusableToken::clone(token));
                }
                Statement::Order(_)
                | Statement::Succeed { .. }
                | Statement::Object(_)
                | Statement::Unknown => {}
            }
        }
        self
    }

    /// Returns whether only operators can sign for the authority. That is so as soon as the authority has admitted
    /// members by statements, because nodes that know its secret need none.
    pub fn is_locked(&self) -> bool {
        !self.admitted.is_empty()
    }

    /// Returns the accepted authorities for which this node can sign.
    pub(crate) fn signers(&self) -> impl Iterator<Item = &Authority> {
        self.signers.iter().filter(|authority| self.authorities.contains(&authority.key()))
    }

    /// Returns the reusable tokens by their keys, also expired and cancelled ones.
    pub fn reusable_tokens(&self) -> &BTreeMap<PeerName, ReusableToken> {
        &self.reusable
    }

    /// Returns whether new certificates for a token would be void.
    pub fn is_cancelled(&self, token: PeerName) -> bool {
        self.vouched.contains_key(&Scope::Token(token))
    }

    /// Returns the nodes whose membership was revoked.
    pub fn revoked(&self) -> impl Iterator<Item = PeerName> {
        self.revoked.iter().copied()
    }

    /// Returns whether a node's membership was revoked.
    pub fn is_revoked(&self, node: PeerName) -> bool {
        self.revoked.contains(&node)
    }

    /// Checks that a node which shows these certificates is a member. Only signatures of accepted authorities are verified.
    ///
    /// # Errors
    /// [`NotMember`] if it is not.
    pub fn admit(
        &self,
        node: PeerName,
        certificates: &[Certificate],
    ) -> Result<Credentials, NotMember> {
        let accepted =
            certificates.iter().filter(|it| self.authorities.contains(&it.permit().authority()));
        let credentials = Credentials::check(node, accepted);
        self.rights(node, &credentials)?;
        Ok(credentials)
    }

    /// Returns the rights of a node with these credentials.
    ///
    /// # Errors
    /// [`NotMember`] if it is not a member.
    pub fn rights<'a>(
        &'a self,
        node: PeerName,
        credentials: &'a Credentials,
    ) -> Result<&'a Rights, NotMember> {
        if self.is_revoked(node) {
            return Err(NotMember::Revoked);
        }
        if let Some(rights) = self.admitted.get(&node) {
            return Ok(rights);
        }
        let mut why = NotMember::OtherAuthority;
        for shown in credentials.0.iter().filter(|it| self.authorities.contains(&it.authority)) {
            match (&shown.rights, &shown.join) {
                (None, _) => why = NotMember::Invalid,
                (_, Some(join)) if !self.accepts_join(join) => why = NotMember::Revoked,
                (Some(rights), _) => return Ok(rights),
            }
        }
        Err(why)
    }

    /// Returns whether a sponsor's certificate counts.
    pub(crate) fn accepts_join(&self, join: &Join) -> bool {
        let is_void = |scope| self.vouched.get(&scope).is_some_and(|it| !it.contains(&join.id));
        self.authorities.contains(&join.authority) && !join.scopes().any(is_void)
    }
}
