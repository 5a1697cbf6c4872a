//! Membership: the rule that nodes apply to each other's certificates.

use std::collections::{BTreeMap, BTreeSet};

use thiserror::Error;
use weft_crypto::{Authority, AuthorityKey, Certificate, PeerName, Rights, Secrets};

use crate::{
    codec,
    statement::{LogEntry, Statement},
};

/// The maximum number of certificates that a node shows: two while the secret is being changed, and one of a former
/// authority, for nodes that do not know its successor yet.
const MAX_CERTIFICATES: usize = 3;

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
    /// The authority has revoked the membership.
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

/// A certificate that a node has shown, after the check of its signatures.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Shown {
    pub(crate) authority: AuthorityKey,
    /// The rights that it gives; `None` if it is invalid.
    rights: Option<Rights>,
}

impl Shown {
    pub(crate) fn new(certificate: &Certificate, node: PeerName) -> Self {
        let permit = certificate.permit();
        let rights = certificate.verify(node).is_ok().then(|| permit.terms().rights);
        Self { authority: permit.authority(), rights }
    }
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
            if !self.authorities.contains(&entry.authority) {
                continue;
            }
            if admitted.count() >= members as usize {
                // Other statements of the former authority count no more.
                self.authorities = BTreeSet::from([authority]);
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
                    self.admitted.insert(*node, certificate.permit().terms().rights);
                    if *node == us && !self.certificates.contains(&**certificate) {
                        self.certificates.insert(0, Certificate::clone(certificate));
                    }
                }
                Statement::Order(_) | Statement::Succeed { .. } | Statement::Unknown => {}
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

    /// Returns the rights of a node that shows these certificates.
    ///
    /// # Errors
    /// [`NotMember`] if it is not a member.
    pub fn rights(
        &self,
        node: PeerName,
        certificates: &[Certificate],
    ) -> Result<Rights, NotMember> {
        let accepted =
            certificates.iter().filter(|it| self.authorities.contains(&it.permit().authority()));
        self.rights_from(node, accepted.map(|certificate| Shown::new(certificate, node)))
    }

    /// Like [`Self::rights`], for certificates whose signatures were checked.
    pub(crate) fn rights_from(
        &self,
        node: PeerName,
        shown: impl Iterator<Item = Shown>,
    ) -> Result<Rights, NotMember> {
        if self.revoked.contains(&node) {
            return Err(NotMember::Revoked);
        }
        if let Some(rights) = self.admitted.get(&node) {
            return Ok(*rights);
        }
        let mut why = NotMember::OtherAuthority;
        for shown in shown.filter(|it| self.authorities.contains(&it.authority)) {
            match shown.rights {
                Some(rights) => return Ok(rights),
                None => why = NotMember::Invalid,
            }
        }
        Err(why)
    }
}

/// Encodes the certificates that a node shows to another one.
pub fn encode_certificates(certificates: &[Certificate]) -> Vec<u8> {
    codec::encode(&pack(certificates))
}

/// Decodes the certificates of another node. Returns `None` if they are malformed.
pub fn decode_certificates(bytes: &[u8]) -> Option<Vec<Certificate>> {
    unpack(&codec::decode::<Vec<Vec<u8>>>(bytes).ok()?)
}

/// The maximum length of encoded certificates, in bytes. It leaves room for those of later releases.
pub const MAX_CERTIFICATES_LEN: usize = 4096;
const _: () = assert!(2 + MAX_CERTIFICATES * (3 + Certificate::MAX_LEN) <= MAX_CERTIFICATES_LEN);

pub(crate) fn pack(certificates: &[Certificate]) -> Vec<Vec<u8>> {
    certificates.iter().take(MAX_CERTIFICATES).map(Certificate::encode).collect()
}

/// Decodes certificates, and leaves out those of an unknown form: a later release may show both forms. Returns `None` if
/// there are too many.
pub(crate) fn unpack(certificates: &[Vec<u8>]) -> Option<Vec<Certificate>> {
    let known = certificates.iter().filter_map(|bytes| Certificate::decode(bytes));
    (certificates.len() <= MAX_CERTIFICATES).then(|| known.collect())
}
