//! The certificates that a node shows: their encoding, and their content after the check of their signatures.

use sha2::{Digest as _, Sha256};
use weft_crypto::{AuthorityKey, Certificate, PeerName, Rights};

use crate::{
    codec,
    statement::{CertificateId, Scope},
};

/// The maximum number of certificates that a node shows: two while the secret is being changed, and one of a former
/// authority, for nodes that do not know its successor yet.
const MAX_CERTIFICATES: usize = 3;

/// The maximum length of encoded certificates, in bytes.
pub const MAX_CERTIFICATES_LEN: usize = 4096;

const _: () = assert!(2 + MAX_CERTIFICATES * (3 + Certificate::MAX_LEN) <= MAX_CERTIFICATES_LEN);

/// The certificates of one node, after the check of their signatures. [`crate::Trust`] decides whether they count.
#[derive(Clone, Debug, Default)]
pub struct Credentials(pub(crate) Vec<Shown>);

/// One checked certificate.
#[derive(Clone, Debug)]
pub(crate) struct Shown {
    pub(crate) authority: AuthorityKey,
    /// The rights that it gives; `None` if it is invalid.
    pub(crate) rights: Option<Rights>,
    /// Set if it is valid and a sponsor signed it.
    pub(crate) join: Option<Box<Join>>,
}

/// The use of a join token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Join {
    /// The authority that signed the permit.
    pub authority: AuthorityKey,
    /// The member that admitted the node.
    pub sponsor: PeerName,
    /// The public part of the token's one-time key.
    pub token: PeerName,
    /// The time that the sponsor states, in seconds since the Unix epoch. Certificates without a proof have none.
    pub at: Option<u64>,
    pub(crate) id: CertificateId,
}

impl Credentials {
    /// Checks the signatures of the certificates that `node` shows.
    pub fn check<'a>(
        node: PeerName,
        certificates: impl IntoIterator<Item = &'a Certificate>,
    ) -> Self {
        Self(certificates.into_iter().map(|it| Shown::new(it, node)).collect())
    }
}

impl Shown {
    fn new(certificate: &Certificate, node: PeerName) -> Self {
        let (authority, terms) = (certificate.permit().authority(), certificate.permit().terms());
        if certificate.verify(node).is_err() {
            return Self { authority, rights: None, join: None };
        }
        let join = terms.sponsor.map(|(sponsor, _)| Join {
            authority,
            sponsor,
            token: terms.key,
            at: certificate.admitted_at(),
            id: Sha256::digest(certificate.encode()).into(),
        });
        Self { authority, rights: Some(rights_in(certificate)), join: join.map(Box::new) }
    }
}

impl Join {
    /// Returns the groups of certificates to which this one belongs.
    pub(crate) fn scopes(&self) -> impl Iterator<Item = Scope> {
        let without_proof = self.at.is_none().then_some(Scope::WithoutProof);
        [Scope::Sponsor(self.sponsor), Scope::Token(self.token)].into_iter().chain(without_proof)
    }
}

/// Returns the rights that a certificate gives. Whoever knows the secret may have put anything into the nickname.
pub(crate) fn rights_in(certificate: &Certificate) -> Rights {
    let rights = &certificate.permit().terms().rights;
    Rights { nickname: pasteable(&rights.nickname), ..rights.clone() }
}

/// Replaces the characters of a nickname that have a meaning for a shell. Any node can choose its own nickname, and
/// operators paste it into commands.
pub(crate) fn pasteable(nickname: &str) -> String {
    let safe = |c: char| if c.is_alphanumeric() || "-_.".contains(c) { c } else { '-' };
    // Otherwise, it could be an option.
    nickname.trim_start_matches(|c: char| !c.is_alphanumeric()).chars().map(safe).collect()
}

/// Encodes the certificates that a node shows to another one.
pub fn encode_certificates(certificates: &[Certificate]) -> Vec<u8> {
    codec::encode(&pack(certificates))
}

/// Decodes the certificates of another node. Returns `None` if they are malformed.
pub fn decode_certificates(bytes: &[u8]) -> Option<Vec<Certificate>> {
    unpack(&codec::decode::<Vec<Vec<u8>>>(bytes).ok()?)
}

pub(crate) fn pack(certificates: &[Certificate]) -> Vec<Vec<u8>> {
    certificates.iter().take(MAX_CERTIFICATES).map(Certificate::encode).collect()
}

/// Decodes certificates, and leaves out those of an unknown form: a later release may show both forms. Returns `None` if
/// there are too many.
pub(crate) fn unpack(certificates: &[Vec<u8>]) -> Option<Vec<Certificate>> {
    let known = certificates.iter().filter_map(|bytes| Certificate::decode(bytes));
    (certificates.len() <= MAX_CERTIFICATES).then(|| known.collect())
}
