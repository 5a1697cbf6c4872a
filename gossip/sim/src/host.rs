//! A host: its disk, its clocks, its daemon while it runs, and the Pods that rely on their addresses.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use ipnet::IpNet;
use weft_crypto::{Authority, Identity, MeshSecret, PeerName, Rights};
use weft_gossip::{
    Candidates, Config, Connector, ConnectorConfig, DiskWrite, Level, Node, RestoreError, Saved,
    Time, Trust,
    ipam::{Init, IpamSnapshot, Request, RequestId, RingId, RingRoute},
};

use crate::CrashPoint;

/// The cool-down period of released addresses.
pub(crate) const COOL_DOWN: Duration = Duration::from_secs(3);

/// The addresses of nodes.
pub(crate) type PeerAddresses = BTreeMap<PeerName, BTreeSet<SocketAddr>>;

/// The ring that a daemon is in, and what it has there.
#[derive(Clone, Default)]
pub(crate) struct Holdings {
    pub(crate) ring: Option<RingId>,
    pub(crate) owned: Vec<RingRoute>,
    /// The addresses that it carried over from its former ring.
    pub(crate) carried: BTreeSet<IpAddr>,
}

/// The content of a disk.
#[derive(Clone)]
pub(crate) struct Disk {
    pub(crate) saved: Saved,
    /// The daemon's state at that time.
    pub(crate) holdings: Holdings,
}

/// A write to disk in progress.
#[derive(Clone)]
pub(crate) struct Write {
    /// The run of the daemon that requested the write.
    pub(crate) incarnation: u64,
    pub(crate) token: u64,
    pub(crate) what: DiskWrite,
    /// The daemon's state at that time.
    pub(crate) holdings: Holdings,
    /// The moment at which the host crashes, if it does.
    pub(crate) crash: Option<CrashPoint>,
}

/// The state of a daemon after the last event that changed it, for the checks.
#[derive(Clone)]
pub(crate) struct DaemonState {
    pub(crate) holdings: Holdings,
    /// The fingerprints of its records, by origin.
    pub(crate) records: BTreeMap<PeerName, u64>,
}

/// A simulated host.
pub(crate) struct SimulatedHost {
    pub(crate) identity: Arc<Identity>,
    pub(crate) address: SocketAddr,
    /// The targets that its operator configured.
    pub(crate) targets: BTreeSet<String>,
    /// The last known addresses of other nodes, which are on its disk.
    pub(crate) remembered: PeerAddresses,
    pub(crate) init: Init,
    pub(crate) ranges: Vec<IpNet>,
    /// The completed writes, which survive a crash.
    pub(crate) disk: Option<Disk>,
    /// The writes in progress, oldest first.
    pub(crate) writing: Vec<Write>,
    /// The daemon, while it runs.
    pub(crate) daemon: Option<Daemon>,
    /// The number of times that the daemon was started.
    pub(crate) incarnation: u64,
    /// The addresses assigned to Pods on this host. The Pods use them whether or not the daemon runs.
    pub(crate) pods: BTreeMap<String, Vec<IpAddr>>,
    /// Whether the host stopped for ever or for a long time.
    pub(crate) dead: bool,
    /// Whether it had left the ring before it stopped, so that no other host waits for it.
    pub(crate) left: bool,
    /// The earlier identities under which it left the ring.
    pub(crate) former: Vec<PeerName>,
    /// Pods that were stopped or cancelled, although the disk may not have recorded it.
    pub(crate) stopped: BTreeSet<String>,
    /// The error of its time of day, in seconds.
    pub(crate) clock_error: i64,
    pub(crate) state: Option<DaemonState>,
    /// The file `membership`, if the mesh is locked.
    pub(crate) membership: Option<Trust>,
    /// Whether the host is captured, and violates the protocol.
    pub(crate) captured: bool,
    /// The feature level of the installed release.
    pub(crate) level: Level,
}

/// A running daemon.
pub(crate) struct Daemon {
    pub(crate) node: Node,
    pub(crate) connector: Connector,
    /// The addresses of nodes that it knew before the start, or lost since, and has not reached again.
    pub(crate) missed: PeerAddresses,
    /// The generation of each link.
    pub(crate) links: BTreeMap<PeerName, u64>,
    /// The requests without a result.
    pub(crate) waiting: BTreeMap<RequestId, (String, Request)>,
    /// The time of the start.
    started: Time,
    /// The total time by which its clock has jumped forward.
    leapt: Duration,
}

impl Daemon {
    /// Returns the time of the daemon's own clock.
    pub(crate) fn time(&self, now: Time) -> Time {
        Time::from_start(now.since(self.started) + self.leapt)
    }

    /// Returns the time at which the daemon is due to be called, on the clock of the simulation.
    pub(crate) fn timeout(&self) -> Option<Time> {
        let own = [self.node.poll_timeout(), self.connector.poll_timeout()];
        let own = own.into_iter().flatten().min()?;
        Some(self.started + own.since(Time::START + self.leapt))
    }

    pub(crate) fn leap(&mut self, by: Duration) {
        self.leapt += by;
    }

    pub(crate) fn holdings(&self) -> Holdings {
        let ipam = self.node.ipam();
        let IpamSnapshot::V1(snapshot) = ipam.snapshot();
        let own = |route: &RingRoute| route.owner == self.node.name() && ipam.owned() > 0;
        let carried = ipam.carried().into_iter().flat_map(|it| it.addresses);
        Holdings {
            ring: snapshot.ring.map(|founding| founding.id()),
            owned: ipam.routes().into_iter().filter(own).collect(),
            carried: carried.map(|net| net.addr()).collect(),
        }
    }
}

impl SimulatedHost {
    pub(crate) fn new(index: usize, seed: u64, ranges: Vec<IpNet>) -> Self {
        Self {
            identity: Arc::new(identity(index, seed, 0)),
            address: address(index),
            targets: BTreeSet::new(),
            remembered: PeerAddresses::new(),
            init: Init::Observer,
            ranges,
            disk: None,
            writing: Vec::new(),
            daemon: None,
            incarnation: 0,
            pods: BTreeMap::new(),
            dead: false,
            left: false,
            former: Vec::new(),
            stopped: BTreeSet::new(),
            clock_error: 0,
            state: None,
            membership: None,
            captured: false,
            level: Level::LATEST,
        }
    }

    pub(crate) fn name(&self) -> PeerName {
        self.identity.name()
    }

    fn trust(&self) -> Trust {
        let secret = MeshSecret::from_entropy([0; 32]);
        self.membership.clone().unwrap_or_else(|| Trust::from_secrets(&secret.into(), self.name()))
    }

    /// Makes the host a member, as an operator with a join token does.
    pub(crate) fn join(&mut self, authority: &Authority) {
        let certificate = authority.certify(self.name(), Rights::default());
        self.membership = Some(Trust::new([authority.key()].into(), vec![certificate]));
    }

    /// Returns whether it runs and was not removed.
    pub(crate) fn stays(&self) -> bool {
        self.daemon.as_ref().is_some_and(|daemon| daemon.node.removed_by().is_none())
    }

    /// Returns whether it owns ranges, is not leaving and keeps to the protocol.
    pub(crate) fn serves(&self) -> bool {
        let owns = |daemon: &Daemon| daemon.node.owned() > 0 && daemon.node.leaving().is_none();
        self.stays() && !self.captured && self.daemon.as_ref().is_some_and(owns)
    }

    /// Returns whether it runs and was told to leave.
    pub(crate) fn leaves(&self) -> bool {
        self.daemon.as_ref().is_some_and(|daemon| daemon.node.leaving().is_some())
    }

    /// Returns whether it runs and has left.
    pub(crate) fn has_left(&self) -> bool {
        let left = |daemon: &Daemon| daemon.node.leaving().is_some_and(|leaving| leaving.done);
        self.stays() && self.daemon.as_ref().is_some_and(left)
    }

    /// Returns the nodes whose removal it has acknowledged.
    pub(crate) fn removes(&self) -> Vec<PeerName> {
        let removals = self.daemon.as_ref().map(|daemon| daemon.node.removals());
        removals.into_iter().flatten().map(|removal| removal.name).collect()
    }

    /// Returns the state of its daemon, or that on its disk while the daemon does not run.
    pub(crate) fn holdings(&self) -> Option<&Holdings> {
        match (&self.daemon, &self.state) {
            (Some(_), Some(state)) => Some(&state.holdings),
            (Some(_), None) => None,
            (None, _) => self.disk.as_ref().map(|disk| &disk.holdings),
        }
    }

    /// Updates the state for the checks.
    pub(crate) fn update_state(&mut self) {
        self.state = self.daemon.as_ref().map(|daemon| DaemonState {
            holdings: daemon.holdings(),
            records: daemon.node.fingerprints(),
        });
    }

    /// Passes the candidate addresses to the connector, as the real daemon does.
    pub(crate) fn update_candidates(&mut self, now: Time) {
        let Some(daemon) = self.daemon.as_mut() else { return };
        let mut candidates: BTreeMap<_, _> = daemon.node.candidates().collect();
        if !candidates.is_empty() {
            self.remembered.clone_from(&candidates);
        }
        for removal in daemon.node.removals() {
            daemon.missed.remove(&removal.name);
        }
        for (name, addresses) in &daemon.missed {
            candidates.entry(*name).or_default().extend(addresses);
        }
        let time = daemon.time(now);
        let candidates = Candidates { wanted: candidates, ..Candidates::default() };
        daemon.connector.handle_candidates(candidates, time);
    }

    /// Starts the daemon from the content of the disk.
    pub(crate) fn start(
        &mut self,
        index: usize,
        seed: [u8; 32],
        now: Time,
    ) -> Result<(), RestoreError> {
        self.incarnation += 1;
        let config = Config {
            nickname: format!("h{index}"),
            version: format!("0.{}.0", self.level),
            level: self.level,
            boot_id: self.incarnation,
            port: self.address.port(),
            ranges: self.ranges.clone(),
            init: self.init.clone(),
            targets: self.targets.len(),
            cool_down: COOL_DOWN,
            trust: self.trust(),
        };
        let disk = self.disk.as_ref().map(|disk| &disk.saved);
        // Each run of the daemon has its own clock.
        let begin = Time::START;
        let mut node = Node::new(config, Arc::clone(&self.identity), seed, disk, begin)?;
        // A quarter of the nodes name a trustee.
        node.set_ephemeral(
            self.name().as_bytes()[31].is_multiple_of(4).then_some(weft_gossip::MIN_ABSENCE),
            begin,
        );
        let config = ConnectorConfig { name: self.name(), discovery: true };
        let mut connector = Connector::new(config, seed);
        connector.set_targets(self.targets.clone(), begin);
        let missed = self.remembered.clone();
        let wanted = missed.clone();
        connector.handle_candidates(Candidates { wanted, ..Candidates::default() }, begin);
        self.daemon = Some(Daemon {
            node,
            connector,
            missed,
            links: BTreeMap::new(),
            waiting: BTreeMap::new(),
            started: now,
            leapt: Duration::ZERO,
        });
        Ok(())
    }

    /// Completes a write.
    pub(crate) fn finish_write(&mut self, write: Write) {
        let mut saved = self.disk.take().map(|disk| disk.saved).unwrap_or_default();
        saved.write(write.what);
        self.disk = Some(Disk { saved, holdings: write.holdings });
    }

    /// Deletes the data directory, and with it the identity.
    pub(crate) fn forget(&mut self, index: usize, seed: u64) {
        self.former.push(self.name());
        self.identity = Arc::new(identity(index, seed, self.incarnation + 1));
        self.disk = None;
        self.remembered.clear();
        self.state = None;
        self.pods.clear();
        self.stopped.clear();
    }
}

fn identity(index: usize, seed: u64, life: u64) -> Identity {
    let mut key = [0; 32];
    key[..8].copy_from_slice(&seed.to_le_bytes());
    key[8..16].copy_from_slice(&(index as u64 + 1).to_le_bytes());
    key[16..24].copy_from_slice(&life.to_le_bytes());
    Identity::from_seed(key)
}

/// Returns the address of a host in the underlay.
pub(crate) fn address(index: usize) -> SocketAddr {
    let index = u32::try_from(index).expect("invariant: few machines");
    SocketAddr::new(IpAddr::V4(Ipv4Addr::from_bits(0xC0A8_0001 + index)), 6783)
}
