//! Membership: the authority of a mesh signs the keys of its nodes.
//!
//! The mesh secret is the authority's signing key. Whoever has it can admit nodes: each node that knows the secret signs
//! its own key, and operators sign permits for others. A [`Permit`] lets one member, the *sponsor*, admit a node that
//! proves that it has the permit's one-time key.

use std::fmt;

use crate::identity::{BadSignature, Identity, PeerName, Signature};
use crate::rights::{
    Rights, decode_namespaces, decode_networks, encode_namespaces, encode_networks,
};

/// The context of the authority's signature below a permit.
const PERMIT_CONTEXT: &[u8] = b"weft permit v1";
/// The context of the sponsor's signature below an admission.
const ADMISSION_CONTEXT: &[u8] = b"weft admission v1";
/// The context in which a new node signs its name with the one-time key.
const REDEMPTION_CONTEXT: &[u8] = b"weft redemption v1";

/// The flag in an encoded permit for [`Rights::policies`].
const MAY_WRITE_POLICIES: u8 = 1;
/// The flag in an encoded permit that has a sponsor.
const HAS_SPONSOR: u8 = 2;

/// The flag for [`Terms::needs_proof`].
const NEEDS_PROOF: u8 = 4;

/// The flag for a member without [`Rights::outside_sources`].
const NO_OUTSIDE_SOURCES: u8 = 8;

/// The flag in an encoded permit that ends with namespaces.
const HAS_NAMESPACES: u8 = 16;

/// The flag in an encoded permit that has networks after them.
const HAS_NETWORKS: u8 = 32;

/// All flags.
const FLAGS: u8 = 63;

/// The public key of a mesh's authority. It identifies the mesh.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct AuthorityKey(pub PeerName);

impl fmt::Display for AuthorityKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The signing key of a mesh's authority. Erased from memory when dropped.
#[derive(Clone, Debug)]
pub struct Authority {
    identity: Identity,
}

impl PartialEq for Authority {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl Eq for Authority {}

impl Authority {
    pub(crate) fn new(seed: [u8; 32]) -> Self {
        Self { identity: Identity::from_seed(seed) }
    }

    /// Returns the public key.
    pub fn key(&self) -> AuthorityKey {
        AuthorityKey(self.identity.name())
    }

    /// Returns the key pair, to sign statements about the mesh.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Makes a node a member.
    pub fn certify(&self, node: PeerName, rights: Rights) -> Certificate {
        let terms = Terms { key: node, rights, sponsor: None, needs_proof: false };
        Certificate { permit: self.permit(terms), admission: None }
    }

    /// Signs a permit.
    pub fn permit(&self, mut terms: Terms) -> Permit {
        terms.rights.shorten();
        let signature = self.identity.sign(PERMIT_CONTEXT, &terms.encode());
        Permit { authority: self.key(), terms, signature }
    }
}

/// The terms of a permit.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Terms {
    /// The node that is a member; with a sponsor, the one-time key of the node that may become one.
    pub key: PeerName,
    /// The rights of the member.
    pub rights: Rights,
    /// The member that may admit one node, and the time until which it may do so, in seconds since the Unix epoch.
    pub sponsor: Option<(PeerName, u64)>,
    /// Whether a certificate is valid only with a signature of the one-time key. Otherwise the sponsor alone can make any
    /// number of certificates. The first release cannot read such a permit.
    pub needs_proof: bool,
}

impl Terms {
    fn encode(&self) -> Vec<u8> {
        let Rights { policies, outside_sources, namespaces, networks, nickname } = &self.rights;
        let flags = [
            (*policies, MAY_WRITE_POLICIES),
            (self.sponsor.is_some(), HAS_SPONSOR),
            (self.needs_proof, NEEDS_PROOF),
            (!outside_sources, NO_OUTSIDE_SOURCES),
            (namespaces.is_some(), HAS_NAMESPACES),
            (!networks.is_empty(), HAS_NETWORKS),
        ];
        let mut bytes = self.key.as_bytes().to_vec();
        bytes.push(flags.into_iter().filter_map(|(is_set, flag)| is_set.then_some(flag)).sum());
        if let Some((sponsor, expires)) = &self.sponsor {
            bytes.extend_from_slice(sponsor.as_bytes());
            bytes.extend_from_slice(&expires.to_le_bytes());
        }
        bytes.push(u8::try_from(nickname.len()).expect("invariant: at most MAX_NICKNAME bytes"));
        bytes.extend_from_slice(nickname.as_bytes());
        if let Some(namespaces) = namespaces {
            encode_namespaces(namespaces, &mut bytes);
        }
        if !networks.is_empty() {
            encode_networks(networks, &mut bytes);
        }
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let (key, bytes) = bytes.split_first_chunk::<32>()?;
        let (flags, mut bytes) = bytes.split_first()?;
        let mut sponsor = None;
        if flags & HAS_SPONSOR != 0 {
            let (name, rest) = bytes.split_first_chunk::<32>()?;
            let (expires, rest) = rest.split_first_chunk::<8>()?;
            sponsor = Some((PeerName::from_bytes(*name), u64::from_le_bytes(*expires)));
            bytes = rest;
        }
        let (len, bytes) = bytes.split_first()?;
        let len = usize::from(*len);
        let (nickname, bytes) =
            bytes.split_at_checked(len).filter(|_| len <= Rights::MAX_NICKNAME)?;
        let (namespaces, rest) = match flags & HAS_NAMESPACES {
            0 => (None, bytes),
            _ => decode_namespaces(bytes).map(|(namespaces, rest)| (Some(namespaces), rest))?,
        };
        let (networks, rest) = match flags & HAS_NETWORKS {
            0 => (Default::default(), rest),
            _ => decode_networks(rest)?,
        };
        let rights = Rights {
            networks,
            policies: flags & MAY_WRITE_POLICIES != 0,
            outside_sources: flags & NO_OUTSIDE_SOURCES == 0,
            namespaces,
            nickname: str::from_utf8(nickname).ok()?.to_owned(),
        };
        let needs_proof = flags & NEEDS_PROOF != 0;
        let terms = Self { key: PeerName::from_bytes(*key), rights, sponsor, needs_proof };
        // Unknown flags would be lost, and the signature would not match any more.
        (flags & !FLAGS == 0 && terms.rights.has_room()).then_some((terms, rest))
    }
}

/// A permit to be a member, or to admit one, signed by an authority.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Permit {
    authority: AuthorityKey,
    terms: Terms,
    signature: Signature,
}

impl Permit {
    /// Returns what the permit says. Check its signature first.
    pub fn terms(&self) -> &Terms {
        &self.terms
    }

    /// Returns the authority that the permit names. Check its signature first.
    pub fn authority(&self) -> AuthorityKey {
        self.authority
    }

    /// Checks that the authority signed the permit.
    ///
    /// # Errors
    /// [`BadSignature`] if it did not.
    pub fn verify(&self) -> Result<(), BadSignature> {
        self.authority.0.verify(PERMIT_CONTEXT, &self.terms.encode(), &self.signature)
    }

    /// Admits a node, as the sponsor that the permit names. The caller must have checked that the permit has not expired
    /// and was not used before. `at` is the time, in seconds since the Unix epoch. Without it, the certificate has the form
    /// of the first release, which lacks the proof.
    ///
    /// # Errors
    /// [`BadSignature`] if `sponsor` is not the permit's sponsor, or if the node does not have the one-time key.
    pub fn admit(
        &self,
        sponsor: &Identity,
        node: PeerName,
        redemption: &Signature,
        at: Option<u64>,
    ) -> Result<Certificate, BadSignature> {
        self.terms.key.verify(REDEMPTION_CONTEXT, node.as_bytes(), redemption)?;
        let proof = at.map(|at| Proof { at, redemption: *redemption });
        let certificate = self.sign_admission(sponsor, node, proof);
        certificate.verify(node).map(|()| certificate)
    }

    /// Returns what a sponsor can sign without the one-time key. Tests use it to play a captured one.
    #[doc(hidden)]
    pub fn forge(&self, sponsor: &Identity, node: PeerName, at: Option<u64>) -> Certificate {
        let redemption = sponsor.sign(REDEMPTION_CONTEXT, node.as_bytes());
        self.sign_admission(sponsor, node, at.map(|at| Proof { at, redemption }))
    }

    fn sign_admission(
        &self,
        sponsor: &Identity,
        node: PeerName,
        proof: Option<Proof>,
    ) -> Certificate {
        let signature = sponsor.sign(ADMISSION_CONTEXT, &self.admission_of(node, proof));
        Certificate { permit: self.clone(), admission: Some(Admission { signature, proof }) }
    }

    /// Returns what a sponsor signs when it admits a node.
    fn admission_of(&self, node: PeerName, proof: Option<Proof>) -> Vec<u8> {
        let proof = proof.map(Proof::encode).unwrap_or_default();
        [self.signature.as_bytes().as_slice(), node.as_bytes(), &proof].concat()
    }

    /// Returns the encoded permit.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = self.authority.0.as_bytes().to_vec();
        bytes.extend_from_slice(self.signature.as_bytes());
        bytes.extend_from_slice(&self.terms.encode());
        bytes
    }

    /// Decodes a permit. Returns `None` if it is malformed.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (permit, rest) = Self::decode_prefix(bytes)?;
        rest.is_empty().then_some(permit)
    }

    fn decode_prefix(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let (authority, bytes) = bytes.split_first_chunk::<32>()?;
        let (signature, bytes) = bytes.split_first_chunk::<64>()?;
        let (terms, rest) = Terms::decode(bytes)?;
        let authority = AuthorityKey(PeerName::from_bytes(*authority));
        Some((Self { authority, terms, signature: Signature::from_bytes(*signature) }, rest))
    }
}

/// The evidence that a node is a member.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Certificate {
    permit: Permit,
    admission: Option<Admission>,
}

/// The part of a certificate that the permit's sponsor adds.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Admission {
    /// The sponsor's signature below the node's name and the proof.
    signature: Signature,
    proof: Option<Proof>,
}

/// The evidence that a node had the one-time key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Proof {
    /// The time of the admission, as the sponsor states it.
    at: u64,
    /// The signature of the one-time key below the node's name.
    redemption: Signature,
}

impl Proof {
    fn encode(self) -> Vec<u8> {
        [self.at.to_le_bytes().as_slice(), self.redemption.as_bytes()].concat()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (at, redemption) = bytes.split_first_chunk::<8>()?;
        let redemption = Signature::from_bytes(redemption.try_into().ok()?);
        Some(Self { at: u64::from_le_bytes(*at), redemption })
    }
}

impl Certificate {
    /// The maximum length of an encoded certificate, in bytes: the permit with its terms, and the admission.
    pub const MAX_LEN: usize =
        96 + (33 + 40 + 1 + Rights::MAX_NICKNAME + 2 + 1 + Rights::MAX_LISTS) + (64 + 72);

    /// Returns the permit that made the node a member. Check the certificate first.
    pub fn permit(&self) -> &Permit {
        &self.permit
    }

    /// Returns the time at which a sponsor admitted the node, in seconds since the Unix epoch. Only certificates with a
    /// signature of the one-time key have one. The sponsor may have lied about it.
    pub fn admitted_at(&self) -> Option<u64> {
        Some(self.admission.as_ref()?.proof?.at)
    }

    /// Checks that the certificate makes `node` a member.
    ///
    /// # Errors
    /// [`BadSignature`] if it is for another node, or a signature is wrong or missing.
    pub fn verify(&self, node: PeerName) -> Result<(), BadSignature> {
        let Terms { key, sponsor, needs_proof, .. } = &self.permit.terms;
        match (sponsor, &self.admission) {
            (None, None) if *key == node => {}
            (Some((sponsor, _)), Some(Admission { signature, proof })) => {
                match proof {
                    Some(it) => key.verify(REDEMPTION_CONTEXT, node.as_bytes(), &it.redemption)?,
                    None if *needs_proof => return Err(BadSignature),
                    None => {}
                }
                let admission = self.permit.admission_of(node, *proof);
                sponsor.verify(ADMISSION_CONTEXT, &admission, signature)?;
            }
            _ => return Err(BadSignature),
        }
        self.permit.verify()
    }

    /// Returns the encoded certificate.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = self.permit.encode();
        if let Some(Admission { signature, proof }) = &self.admission {
            bytes.extend_from_slice(signature.as_bytes());
            bytes.extend(proof.map(Proof::encode).unwrap_or_default());
        }
        bytes
    }

    /// Decodes a certificate. Returns `None` if it is malformed.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (permit, rest) = Permit::decode_prefix(bytes)?;
        if rest.is_empty() {
            return Some(Self { permit, admission: None });
        }
        let (signature, rest) = rest.split_first_chunk::<64>()?;
        let proof = if rest.is_empty() { None } else { Some(Proof::decode(rest)?) };
        let signature = Signature::from_bytes(*signature);
        Some(Self { permit, admission: Some(Admission { signature, proof }) })
    }
}

/// The one-time key of a permit. Erased from memory when dropped.
pub struct OneTimeKey(Identity);

impl OneTimeKey {
    /// Creates the key from 32 bytes of the operating system's random source.
    pub fn from_seed(seed: [u8; 32]) -> Self {
        Self(Identity::from_seed(seed))
    }

    /// Returns the public key, for [`Terms::key`].
    pub fn public(&self) -> PeerName {
        self.0.name()
    }

    /// Returns the seed.
    pub fn seed(&self) -> &[u8; 32] {
        self.0.seed()
    }

    /// Signs the name of the node that wants to become a member, for [`Permit::admit`].
    pub fn redeem(&self, node: PeerName) -> Signature {
        self.0.sign(REDEMPTION_CONTEXT, node.as_bytes())
    }
}

#[cfg(test)]
mod tests;
