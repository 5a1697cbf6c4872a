//! A host with its files, and the part of the daemon that surrounds the gossip node.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use weft_crypto::{Certificate, Identity, MeshSecret, PeerName, Secrets};
use weft_gossip::{
    Config, Credentials, Event, Level, LinkState, Node, RecordPool, Saved, Statement, Time,
    Transmit, Trust, ipam::Init,
};

/// The time of day at the start of a history, in milliseconds since the Unix epoch.
const EPOCH: u64 = 1_800_000_000_000;

/// A host in a history of membership, with the secrets and certificates that make it a member.
pub(super) struct MemberHost {
    pub(super) index: usize,
    pub(super) identity: Arc<Identity>,
    /// `None` once the host is gone for good.
    pub(super) node: Option<Node>,
    /// The part of the network that it is in.
    pub(super) side: usize,
    /// The connected hosts, each with the certificates that it showed.
    pub(super) links: BTreeMap<usize, Credentials>,
    /// Those of them that are just being disconnected.
    pub(super) closing: BTreeSet<usize>,
    /// The secrets in its file.
    pub(super) secrets: Vec<MeshSecret>,
    /// The trust with which its daemon starts.
    pub(super) trust: Trust,
    /// The nodes that a statement in its log revokes.
    pub(super) revoked: BTreeSet<PeerName>,
    /// For each policy, the number of a write that it has seen.
    pub(super) seen: BTreeMap<usize, u8>,
    /// Whether it got its certificate without the one-time key.
    pub(super) is_forged: bool,
    /// Its certificates. Checking signatures is most of the work of a history, so all hosts use this result.
    credentials: Credentials,
    shown: Vec<Certificate>,
    disk: Option<Saved>,
    peer_records: Vec<Vec<u8>>,
    pub(super) starts: u64,
}

impl MemberHost {
    pub(super) fn new(index: usize, seed: u64) -> Self {
        let mut key = [1; 32];
        key[..8].copy_from_slice(&seed.to_le_bytes());
        Self {
            index,
            identity: Arc::new(Identity::from_seed(key)),
            node: None,
            side: 0,
            links: BTreeMap::new(),
            closing: BTreeSet::new(),
            secrets: Vec::new(),
            trust: Trust::default(),
            revoked: BTreeSet::new(),
            seen: BTreeMap::new(),
            is_forged: false,
            credentials: Credentials::default(),
            shown: Vec::new(),
            disk: None,
            peer_records: Vec::new(),
            starts: 0,
        }
    }

    pub(super) fn name(&self) -> PeerName {
        self.identity.name()
    }

    /// Replaces the secret file. The daemon does not notice that by itself.
    pub(super) fn set_secrets(&mut self, secrets: &[MeshSecret]) {
        let lines: Vec<_> = secrets.iter().map(|secret| secret.to_text().to_string()).collect();
        let file = Secrets::parse(&lines.join("\n")).expect("invariant: one or two secrets");
        self.trust = Trust::from_secrets(&file, self.name());
        self.secrets = secrets.to_vec();
    }

    pub(super) fn start(&mut self, pool: &RecordPool, now: Time) -> Result<(), String> {
        self.starts += 1;
        let config = Config {
            nickname: format!("h{}", self.index),
            version: "0.2.0".to_owned(),
            level: Level::LATEST,
            boot_id: self.starts,
            port: 6783,
            ranges: "10.32.0.0/16".parse().into_iter().collect(),
            init: if self.index == 0 { Init::Founder } else { Init::Auto },
            targets: 9,
            cool_down: Duration::ZERO,
            trust: self.trust.clone(),
        };
        let mut seed = *self.name().as_bytes();
        seed[..8].copy_from_slice(&self.starts.to_le_bytes());
        let started = Node::new(config, Arc::clone(&self.identity), seed, self.disk.as_ref(), now);
        let node = self.node.insert(started.map_err(|error| error.to_string())?);
        node.share_records(pool.clone());
        self.credentials = Credentials::check(node.name(), &node.trust().certificates);
        self.shown.clone_from(&node.trust().certificates);
        node.restore_peer_records(&self.peer_records, now).map_err(|error| error.to_string())?;
        node.set_clock(wall(now), now);
        Ok(())
    }

    /// Writes the records of other nodes, as a daemon does that stops or compacts its files.
    pub(super) fn save_peer_records(&mut self, is_compacted: bool) {
        let Some(node) = &mut self.node else { return };
        self.peer_records.extend(node.unsaved_peer_records());
        if is_compacted {
            self.peer_records = vec![node.peer_records()];
        }
    }

    /// Saves the changed trust. Operators delete the secret of a locked mesh.
    pub(super) fn save_trust(&mut self) {
        let Some(node) = &self.node else { return };
        let trust = node.trust();
        if self.shown != trust.certificates {
            self.shown.clone_from(&trust.certificates);
            self.credentials = Credentials::check(node.name(), &self.shown);
        }
        if trust.is_locked() {
            self.trust = Trust::new(trust.authorities.clone(), trust.certificates.clone());
        }
        let log = node.log().into_iter().filter(|it| trust.authorities.contains(&it.authority));
        let revoked = log.filter_map(|entry| match entry.statement {
            Statement::Revoke(node) => Some(node),
            _ => None,
        });
        self.revoked = revoked.collect();
    }

    /// Checks the certificates of another host at the beginning of a handshake.
    pub(super) fn admit(&self, other: &Self) -> Option<Credentials> {
        let is_member =
            self.node.as_ref()?.trust().rights(other.name(), &other.credentials).is_ok();
        is_member.then(|| other.credentials.clone())
    }

    /// Checks them again, at its end and after each change of the trust.
    pub(super) fn accepts(&self, peer: PeerName, shown: &Credentials) -> bool {
        self.node.as_ref().is_some_and(|node| node.rights_of_peer(peer, shown).is_ok())
    }

    pub(super) fn connect(&mut self, peer: usize, name: PeerName, shown: Credentials, now: Time) {
        let Some(node) = &mut self.node else { return };
        let address = SocketAddr::from(([192, 0, 2, u8::try_from(peer + 1).unwrap_or(0)], 6783));
        node.handle_connected(name, address, peer < self.index, now);
        node.handle_link_state(name, LinkState::Direct(0), now);
        self.links.insert(peer, shown);
    }

    /// Completes the node's writes, and returns its other outputs.
    pub(super) fn drain(&mut self, now: Time) -> (Vec<Transmit>, Vec<Event>) {
        let Some(node) = &mut self.node else { return (Vec::new(), Vec::new()) };
        while let Some(persist) = node.poll_persist() {
            self.disk.get_or_insert_default().write(persist.what);
            node.persisted(persist.token, now);
        }
        self.peer_records.extend(node.poll_peer_records(now));
        let transmits = std::iter::from_fn(|| node.poll_transmit()).collect();
        (transmits, std::iter::from_fn(|| node.poll_event()).collect())
    }
}

/// Returns the time of day, in milliseconds since the Unix epoch.
pub(super) fn wall(now: Time) -> u64 {
    EPOCH + u64::try_from(now.since_start().as_millis()).unwrap_or(0)
}
