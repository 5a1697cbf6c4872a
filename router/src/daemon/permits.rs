//! The permits with which this node may admit others. Each admits one node, unless its token is [`reusable`].
//!
//! A permit names this node as its sponsor, so no other node can use it, and a file here is enough to prevent a second
//! use. The file is written before the new node receives its certificate. A new node that did not receive the reply asks
//! again, and gets the same certificate.

mod reusable;

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use tracing::{info, warn};
use weft_api::error::{ErrorBody, ErrorCode};
use weft_api::members::Token;
use weft_crypto::{Certificate, Identity, PeerName, Permit};
use weft_gossip::{Feature, Node};

use super::links::{Answer, NO_MEMBER, Redemption, UNKNOWN_TOKEN};
use super::store::{self, PERMITS, StoreError};
use reusable::{Admissions, Offer};

/// The maximum number of permits that are kept. Expired ones go first.
const MAX_PERMITS: usize = 1000;

/// The minimum number of digits by which a token is named.
const SHORT_ID: usize = 10;

const EXPIRED: &str =
    "the token has expired: create a new one. If it is new, compare the clocks of the two hosts";

/// A permit, and the certificate of the node that used it.
#[derive(Debug, Clone, serde::Serialize, serde::Deserialize)]
struct Entry {
    permit: Vec<u8>,
    used: Option<(String, Vec<u8>)>,
}

/// The standing of this node and of a new one that asks it for a certificate.
#[derive(Debug)]
pub(super) enum Standing {
    /// The token is reusable, and this node is one of its sponsors.
    Reusable(Box<Offer>),
    /// This node is no member any more.
    SponsorRevoked,
    /// The new node's key was revoked.
    NodeRevoked,
    /// The node may be admitted.
    Good {
        /// Whether all members can read a certificate with a proof.
        with_proof: bool,
    },
}

impl Standing {
    pub(super) fn of(node: &Node, redemption: &Redemption) -> Self {
        if node.rights_of(node.name()).is_none() {
            Self::SponsorRevoked
        } else if node.trust().is_revoked(redemption.node) {
            Self::NodeRevoked
        } else if let Some(offer) = Offer::of(node, redemption.key) {
            Self::Reusable(offer.into())
        } else {
            Self::Good { with_proof: node.mesh_level() >= Feature::EXTENSIONS.level }
        }
    }
}

/// The permits of this node.
#[derive(Debug)]
pub(super) struct Permits {
    dir: PathBuf,
    identity: Arc<Identity>,
    entries: Mutex<Vec<Entry>>,
    admissions: Mutex<Admissions>,
}

impl Permits {
    /// Reads the permits in the data directory.
    pub(super) fn load(dir: PathBuf, identity: Arc<Identity>) -> Result<Self, StoreError> {
        let entries = store::read_json(&dir, PERMITS)?.unwrap_or_default();
        Ok(Self {
            admissions: Mutex::new(Admissions::load(&dir)?),
            dir,
            identity,
            entries: Mutex::new(entries),
        })
    }

    /// Adds a permit. It is on disk when this returns.
    pub(super) fn add(&self, bytes: &[u8], unix_time: u64) -> Result<(), String> {
        let permit = Permit::decode(bytes).filter(|permit| permit.verify().is_ok());
        let permit = permit.ok_or("the permit is invalid: use the same version of weft")?;
        if permit.terms().sponsor.is_none_or(|(name, _)| name != self.identity.name()) {
            return Err("the permit is for another node".to_owned());
        }
        self.change(|entries| {
            entries.retain(|entry| !entry.is_expired(unix_time));
            if entries.len() >= MAX_PERMITS {
                return Err(format!(
                    "there are already {MAX_PERMITS} tokens: wait until they expire"
                ));
            }
            entries.push(Entry { permit: bytes.to_vec(), used: None });
            Ok(())
        })
    }

    /// Returns the tokens that have not expired, oldest first. Blocks while another call writes to disk.
    pub(super) fn list(&self, unix_time: u64) -> Vec<Token> {
        let entries = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        entries.iter().filter_map(Entry::token).filter(|it| it.expires >= unix_time).collect()
    }

    /// Deletes the permits of unused tokens, and returns these tokens. The change is on disk when this returns. After an
    /// error, nothing has changed.
    pub(super) fn cancel(&self, ids: &[String]) -> Result<Vec<Token>, ErrorBody> {
        let cancelled = self.change(|entries| {
            let tokens: Vec<Token> = entries.iter().filter_map(Entry::token).collect();
            let keys: Result<Vec<&str>, _> = ids.iter().map(|id| unused(&tokens, id)).collect();
            let keys = match keys {
                Ok(keys) => keys,
                Err(refusal) => return Ok(Err(refusal)),
            };
            let is_named = |token: &Token| keys.contains(&token.id.as_str());
            entries.retain(|entry| !entry.token().as_ref().is_some_and(is_named));
            Ok(Ok(tokens.iter().filter(|it| is_named(it)).cloned().collect::<Vec<_>>()))
        });
        let cancelled =
            cancelled.map_err(|message| ErrorBody { code: ErrorCode::Internal, message })??;
        cancelled
            .iter()
            .for_each(|token| info!(id = token.id.get(..SHORT_ID), "join token cancelled"));
        Ok(cancelled)
    }

    /// Admits a new node, and sends it its certificate. Blocks while it writes to disk.
    pub(super) fn redeem(
        &self,
        redemption: &Redemption,
        standing: Standing,
        unix_time: u64,
    ) -> Answer {
        let with_proof = match standing {
            Standing::SponsorRevoked => return Err(NO_MEMBER.to_owned()),
            Standing::Reusable(offer) => {
                let mut admissions = self.admissions.lock().unwrap_or_else(PoisonError::into_inner);
                return admissions.admit(
                    &offer,
                    &self.identity,
                    (redemption.node, &redemption.signature),
                    unix_time,
                );
            }
            Standing::NodeRevoked => {
                return Err(
                    "this host's identity was revoked: run `weft reset --force` first".to_owned()
                );
            }
            Standing::Good { with_proof } => with_proof,
        };
        let node = redemption.node.to_string();
        let certificate = self.change(|entries| {
            let entry = entries.iter_mut().find(|entry| entry.key() == Some(redemption.key));
            let entry = entry.ok_or(UNKNOWN_TOKEN)?;
            if let Some((user, certificate)) = &entry.used {
                if *user == node {
                    return Certificate::decode(certificate).ok_or_else(damaged);
                }
                warn!(node, "refused a join token that was used before");
                return Err("the token was used before: each token admits one node, unless it was created with --reusable".to_owned());
            }
            if entry.is_expired(unix_time) {
                return Err(EXPIRED.to_owned());
            }
            let permit = Permit::decode(&entry.permit).ok_or_else(damaged)?;
            let at = (with_proof || permit.terms().needs_proof).then_some(unix_time);
            let certificate = permit
                .admit(&self.identity, redemption.node, &redemption.signature, at)
                .map_err(|_| "the token's signature is invalid".to_owned())?;
            entry.used = Some((node.clone(), certificate.encode()));
            Ok(certificate)
        });
        if certificate.is_ok() {
            info!(node, "admitted a new node by its join token");
        }
        certificate
    }

    /// Changes the permits. If the change or the write fails, nothing has changed.
    fn change<T>(
        &self,
        change: impl FnOnce(&mut Vec<Entry>) -> Result<T, String>,
    ) -> Result<T, String> {
        let mut entries = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        let mut changed = entries.clone();
        let result = change(&mut changed)?;
        store::write_json(&self.dir, PERMITS, &changed).map_err(|error| error.to_string())?;
        *entries = changed;
        Ok(result)
    }
}

impl Entry {
    /// Returns the one-time key of the permit.
    fn key(&self) -> Option<PeerName> {
        Permit::decode(&self.permit).map(|permit| permit.terms().key)
    }

    fn token(&self) -> Option<Token> {
        let permit = Permit::decode(&self.permit)?;
        let used_by = self.used.as_ref().map(|(node, _)| node.clone());
        Some(Token { used_by, ..weft_engine::describe_token(permit.terms())? })
    }

    fn is_expired(&self, unix_time: u64) -> bool {
        let permit = Permit::decode(&self.permit);
        permit.and_then(|permit| permit.terms().sponsor).is_none_or(|(_, until)| until < unix_time)
    }
}

/// Returns the full ID of the token whose ID begins with `id`, unless a node has used it.
fn unused<'a>(tokens: &'a [Token], id: &str) -> Result<&'a str, ErrorBody> {
    let short = |text: &str| text.chars().take(SHORT_ID).collect::<String>();
    let found = tokens.iter().find(|it| id.len() >= SHORT_ID && it.id.starts_with(id));
    let (code, message) = match found {
        Some(Token { id, used_by: None, .. }) => return Ok(id),
        Some(Token { used_by: Some(node), .. }) => (
            ErrorCode::Conflict,
            format!(
                "token {} was used by a node: expel that with `weft member revoke {} --secret-file FILE`",
                short(id),
                short(node)
            ),
        ),
        None => (
            ErrorCode::NotFound,
            format!(
                "this node has no token {:?}: see `weft token list` on the node on which it was created",
                short(id)
            ),
        ),
    };
    Err(ErrorBody { code, message: format!("{message}; nothing was cancelled") })
}

fn damaged() -> String {
    "the member's list of tokens is damaged: create a new token".to_owned()
}

#[cfg(test)]
mod tests {
    use weft_crypto::{MeshSecret, OneTimeKey, Rights, Terms};

    use super::*;

    /// Adds the token with the key `seed`, and returns its ID.
    fn add(permits: &Permits, seed: u8, expires: u64) -> String {
        let key = OneTimeKey::from_seed([seed; 32]).public();
        let sponsor = Some((permits.identity.name(), expires));
        let terms = Terms { key, rights: Rights::ALL, sponsor, needs_proof: true };
        let permit = MeshSecret::from_entropy([1; 32]).authority().permit(terms);
        permits.add(&permit.encode(), 0).unwrap();
        key.to_string()
    }

    #[test]
    fn tokens_are_cancelled_together_or_not_at_all_and_stay_so_after_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let load =
            || Permits::load(dir.path().into(), Arc::new(Identity::from_seed([9; 32]))).unwrap();
        let listed = |time| load().list(time).into_iter().map(|it| it.id).collect::<Vec<_>>();
        let permits = load();
        let ids =
            [(1, 100), (2, 200), (3, 200)].map(|(seed, expires)| add(&permits, seed, expires));
        assert_eq!((listed(100), listed(101)), (ids.to_vec(), ids[1..].to_vec()));

        for unknown in ["", &ids[2][..9], "0123456789", "äääääääääää"] {
            let refusal = permits.cancel(&[ids[1].clone(), unknown.to_owned()]).unwrap_err();
            assert_eq!((refusal.code, listed(0)), (ErrorCode::NotFound, ids.to_vec()));
        }
        let cancelled = permits.cancel(&[ids[1][..10].to_owned(), ids[1].clone()]).unwrap();
        assert_eq!(cancelled.len(), 1);
        assert_eq!(listed(0), [ids[0].clone(), ids[2].clone()]);
    }
}
