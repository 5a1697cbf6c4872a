//! The DNS server for the names of Pods and nodes.
//!
//! It listens on the host's own addresses at the bridge, as long as the host has any. A separate thread serves all
//! queries, so that a flood of them takes at most one processor and never delays the event loop. `weft_dns` finds the
//! answers; queries for names outside the mesh go to the host's name servers.
//!
//! | module | content |
//! |---|---|
//! | `server` | the sockets, and the treatment of each query |
//! | `clients` | who may ask, and how much |
//! | `forward`, `upstream`, `watched` | names outside the mesh; the host's name servers; its files |
//! | `hidden` | name servers of the host whose addresses are in the mesh |
//! | `exits` | the queries of Pods that take an exit |
//! | `sandboxes`, `sandbox` | the queries that containers of Docker send to their resolver; the namespace of one |
//! | `resolved` | systemd-resolved, which sends the host's own queries here |

mod clients;
mod exits;
mod forward;
mod hidden;
mod resolved;
mod sandbox;
mod sandboxes;
mod server;
mod upstream;
mod watched;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use arc_swap::ArcSwap;
use ipnet::IpNet;
use tokio::sync::watch;
use weft_api::diagnosis::Diagnosis;
use weft_api::dns::NamedAddress;
use weft_api::problem::{Code, Problem};
use weft_crypto::PeerName;
use weft_dataplane::Tables;
use weft_desired::policy::PolicyState;
use weft_dns::{Domain, Named, Names, ResolvConf};
use weft_engine::{Directory, Engine, Presence, distant_names, pod_names};
use weft_gossip::Time;
use weft_netio::opener::Opener;
use weft_policy::{Delta, Pod, PodGroup};

use sandboxes::Sandboxes;

/// The port at which clients ask.
const PORT: u16 = 53;

/// The minimum time between two updates of the nodes without a connection. Each reads the links of the whole mesh.
const DISTANT_INTERVAL: Duration = Duration::from_secs(5);

/// The ID of a host in the table of names.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum HostId {
    /// A Pod: its node, and its position among the Pods there.
    Pod(Arc<str>, usize),
    Node(PeerName),
}

/// The state that the event loop and the server's thread share.
#[derive(Debug)]
struct Shared {
    /// The bridge of the Pods.
    bridge: String,
    domain: Domain,
    names: Mutex<Names<HostId>>,
    /// The addresses of this node's Pods whose policies deny DNS.
    denied: Mutex<BTreeSet<IpAddr>>,
    /// This node's Pods by their addresses.
    local: Mutex<BTreeMap<IpAddr, Arc<Pod>>>,
    tables: Arc<ArcSwap<Tables>>,
    directory: ArcSwap<Directory>,
    /// Whether names may be missing, because the node is catching up.
    is_behind: watch::Sender<bool>,
    /// The reason why the server does not listen, if it should.
    failure: Mutex<Option<Diagnosis>>,
    /// The reason why the host does not resolve the names of the mesh, if it should.
    resolver_failure: Mutex<Option<Diagnosis>>,
    sandboxes: Sandboxes,
    exits: exits::Exits,
    queries: QueryCounts,
    /// The addresses on which the server has last tried to listen.
    applied: watch::Sender<Vec<IpAddr>>,
}

/// The numbers of queries by result.
#[derive(Debug, Default)]
struct QueryCounts {
    /// Answers about names in the mesh.
    answered: AtomicU64,
    /// Queries for other names that were passed on.
    forwarded: AtomicU64,
    /// Queries that the client may not make.
    refused: AtomicU64,
    /// Queries dropped because the client sent too many.
    too_many: AtomicU64,
}

/// The servers in the network namespaces of Docker's containers.
#[derive(Debug)]
pub(super) struct Resolvers(Arc<Shared>);

impl Resolvers {
    /// Serves the container with an address in the namespace at `path`, as soon as that exists.
    pub(super) async fn adopt(&self, address: IpAddr, path: PathBuf) {
        sandboxes::adopt(self.0.clone(), address, path).await;
    }

    /// Delays the answers in a namespace while the result exists.
    pub(super) fn hold(&self, path: &Path) -> Option<watch::Receiver<()>> {
        self.0.sandboxes.hold(path)
    }
}

/// The handle of the server. It ends when this is dropped.
#[derive(Debug)]
pub(super) struct Dns {
    shared: Arc<Shared>,
    addresses: watch::Sender<Vec<IpAddr>>,
    /// The newest policies and Pods.
    state: Arc<PolicyState>,
    /// The numbers of this node's Pods in the table of names, and the next free one.
    local: Vec<usize>,
    next_local: usize,
    /// The nodes of a large mesh that are no neighbours.
    distant: BTreeMap<PeerName, Named>,
    /// The generation of the topology from which they were read, and the time.
    distant_read: (u64, Time),
    /// The generation of the members whose nicknames were read.
    members_read: u64,
    host_servers: hidden::HostServers,
}

impl Dns {
    /// Starts the server's thread. The server listens after [`Self::listen`].
    ///
    /// # Errors
    /// The thread cannot be created.
    pub(super) fn start(
        bridge: String,
        domain: Domain,
        ranges: Vec<IpNet>,
        tables: Arc<ArcSwap<Tables>>,
        opener: Result<Arc<Opener>, Diagnosis>,
    ) -> std::io::Result<Self> {
        let runtime = server::runtime()?;
        let names = Mutex::new(Names::new(domain.clone(), ranges.clone()));
        let shared = Arc::new(Shared {
            bridge,
            domain,
            names,
            denied: Mutex::default(),
            local: Mutex::default(),
            sandboxes: Sandboxes::new(opener, runtime.handle().clone()),
            exits: exits::Exits::new("/etc".as_ref()),
            tables,
            directory: ArcSwap::default(),
            is_behind: watch::Sender::new(true),
            failure: Mutex::default(),
            resolver_failure: Mutex::default(),
            queries: QueryCounts::default(),
            applied: watch::Sender::default(),
        });
        let (addresses, wanted) = watch::channel(Vec::new());
        server::start(runtime, shared.clone(), wanted)?;
        Ok(Self {
            shared,
            addresses,
            state: Arc::default(),
            distant: BTreeMap::new(),
            distant_read: (0, Time::START),
            members_read: 0,
            host_servers: hidden::HostServers::new(ranges),
            local: Vec::new(),
            next_local: 0,
        })
    }

    /// Listens on these addresses of the host, and on no others.
    pub(super) fn listen(&self, addresses: Vec<IpAddr>) {
        if *self.addresses.borrow() != addresses {
            self.addresses.send_replace(addresses);
            self.apply_policies(&[], |_| true);
        }
    }

    /// Returns a future that ends when the server listens on the addresses of [`Self::listen`], or has failed to.
    pub(super) fn applied(&self) -> impl Future<Output = ()> + Send + use<> {
        let (mut applied, wanted) = (self.shared.applied.subscribe(), self.addresses.subscribe());
        // This fails only when the daemon stops.
        async move { drop(applied.wait_for(|it| *it == *wanted.borrow()).await) }
    }

    /// Finds out which Pods may not ask. Only the Pods that are `gone`, and those that `is_changed` names, are looked at.
    fn apply_policies(&self, gone: &[Arc<Pod>], is_changed: impl Fn((usize, &Pod)) -> bool) {
        let servers = self.addresses.borrow().clone();
        let cluster = &self.state.cluster;
        let is_denied = |pod: &Pod| cluster.dns_denial(pod, &servers).is_some();
        let changed = cluster
            .pods
            .iter()
            .enumerate()
            .filter(|it| is_changed((it.0, it.1)))
            .map(|(_, pod)| (pod, is_denied(pod)));
        let verdicts: Vec<_> = gone.iter().map(|pod| (pod, false)).chain(changed).collect();
        let mut denied = lock(&self.shared.denied);
        for (pod, is_denied) in verdicts {
            for address in &pod.addresses {
                if is_denied {
                    denied.insert(*address)
                } else {
                    denied.remove(address)
                };
            }
        }
    }

    /// Applies new policies, and replaces the names of all Pods. Only what has changed costs time.
    pub(super) fn set_pods(&mut self, state: Arc<PolicyState>) {
        let earlier = std::mem::replace(&mut self.state, state.clone());
        let delta = Delta::new(&earlier.cluster, &state.cluster);
        let mut names = lock(&self.shared.names);
        let node = Arc::<str>::from(&*state.node);
        let (first, added) =
            (self.next_local, state.cluster.pods.get(delta.added.clone()).unwrap_or_default());
        self.next_local += added.len();
        for gone in self.local.splice(delta.removed.clone(), first..self.next_local) {
            names.set(&HostId::Pod(node.clone(), gone), None);
        }
        for (number, pod) in (first..).zip(added) {
            names.set(&HostId::Pod(node.clone(), number), pod_names(pod));
        }
        let mut set = |node: &str, before: usize, pods: &mut dyn Iterator<Item = &Pod>| {
            let (node, mut count) = (Arc::<str>::from(node), 0);
            for pod in pods {
                names.set(&HostId::Pod(node.clone(), count), pod_names(pod));
                count += 1;
            }
            (count..before).for_each(|gone| names.set(&HostId::Pod(node.clone(), gone), None));
        };
        let (before, after) = (&earlier.cluster.others, &state.cluster.others);
        let mut gone: BTreeMap<&str, usize> =
            only_in(before, after).map(|(node, group)| (node, group.len())).collect();
        for (node, group) in only_in(after, before) {
            set(node, gone.remove(node).unwrap_or(0), &mut group.iter().map(Arc::as_ref));
        }
        for (node, count) in gone {
            set(node, count, &mut std::iter::empty());
        }
        drop(names);
        let gone = earlier.cluster.pods.get(delta.removed.clone()).unwrap_or_default();
        self.apply_policies(gone, |(index, pod)| {
            delta.added.contains(&index) || delta.concerns(pod)
        });
        let mut local = lock(&self.shared.local);
        for address in gone.iter().flat_map(|pod| &pod.addresses) {
            local.remove(address);
        }
        for pod in added {
            local.extend(pod.addresses.iter().map(|it| (*it, pod.clone())));
        }
        if !gone.is_empty() {
            self.shared.sandboxes.retain(|address| local.contains_key(address));
        }
    }

    /// Returns the handle with which Docker's driver has the queries of containers answered.
    pub(super) fn resolvers(&self) -> Resolvers {
        Resolvers(self.shared.clone())
    }

    /// Sets whether queries without an answer wait, because the node is catching up.
    pub(super) fn set_behind(&self, is_behind: bool) {
        self.shared.is_behind.send_if_modified(|it| std::mem::replace(it, is_behind) != is_behind);
    }

    /// Replaces the directory. The names of the nodes without a connection follow with [`Self::refresh`].
    pub(super) fn set_directory(&mut self, directory: Directory) {
        self.distant_read.0 = 0;
        let (before, mut names) = (self.shared.directory.load(), lock(&self.shared.names));
        for node in before.nodes.keys().chain(directory.nodes.keys()) {
            let host = directory.nodes.get(node);
            if host != before.nodes.get(node) {
                names.set(&HostId::Node(*node), host.or(self.distant.get(node)).cloned());
            }
        }
        self.shared.directory.store(Arc::new(directory));
    }

    /// Updates the names that change although the forwarding tables do not. Call this regularly.
    pub(super) fn refresh(&mut self, engine: &Engine, now: Time) {
        let generation = engine.mesh.members_generation();
        let may_be_renamed = std::mem::replace(&mut self.members_read, generation) != generation;
        if may_be_renamed {
            self.set_directory(engine.directory());
        }
        self.update_distant(engine, now);
    }

    /// Updates the names of the nodes without a connection, if that is due.
    fn update_distant(&mut self, engine: &Engine, now: Time) {
        let (generation, (before, at)) =
            (engine.gossip().topology().generation(), self.distant_read);
        if generation == before || now.since(at) < DISTANT_INTERVAL {
            return;
        }
        self.distant_read = (generation, now);
        let before = std::mem::replace(&mut self.distant, distant_names(engine));
        let changed = before
            .keys()
            .chain(self.distant.keys())
            .filter(|node| before.get(node) != self.distant.get(node));
        for node in changed.filter(|node| !self.shared.directory.load().nodes.contains_key(node)) {
            lock(&self.shared.names).set(&HostId::Node(*node), self.distant.get(node).cloned());
        }
    }

    /// Returns all names with their addresses.
    pub(super) fn list(&self) -> Vec<NamedAddress> {
        let directory = self.shared.directory.load();
        let is_reachable = |address| directory.presence(address) == Presence::Alive;
        let all = lock(&self.shared.names).list().into_iter();
        all.map(|(name, address)| NamedAddress { name, address, reachable: is_reachable(address) })
            .collect()
    }

    /// Returns the numbers of queries by result.
    pub(super) fn query_counts(&self) -> [(&'static str, u64); 4] {
        let QueryCounts { answered, forwarded, refused, too_many } = &self.shared.queries;
        [
            ("answered", answered),
            ("forwarded", forwarded),
            ("refused", refused),
            ("too_many", too_many),
        ]
        .map(|(result, count)| (result, count.load(Ordering::Relaxed)))
    }

    /// Returns warnings for the operator.
    pub(super) fn problems(&self) -> Vec<Problem> {
        let failures = [
            lock(&self.shared.failure).clone(),
            lock(&self.shared.resolver_failure).clone(),
            self.shared.sandboxes.failure(),
        ];
        let exists = |address| {
            let directory = self.shared.directory.load();
            let mut nodes = directory.nodes.values().chain(self.distant.values());
            nodes.any(|node| node.addresses.contains(&address))
                || self.state.cluster.all_pods().any(|pod| pod.addresses.contains(&address))
        };
        // Without an address, the host has no route into the mesh.
        let hidden =
            self.host_servers.warning(exists).filter(|_| !self.addresses.borrow().is_empty());
        Code::DnsServer
            .each(failures.into_iter().flatten())
            .chain(Code::RouteConflict.each(hidden))
            .collect()
    }
}

/// Returns the domains in which the host looks up short names.
pub(super) fn host_search() -> Vec<String> {
    ResolvConf::parse(&std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default()).search
}

impl Drop for Dns {
    fn drop(&mut self) {
        self.shared.sandboxes.close();
    }
}

/// Returns those of `groups` that are not among `others`, each with the name of its node.
fn only_in<'a>(
    groups: &'a [PodGroup],
    others: &[PodGroup],
) -> impl Iterator<Item = (&'a str, &'a PodGroup)> {
    let others: BTreeSet<usize> = others.iter().map(|group| Arc::as_ptr(group).addr()).collect();
    let rest = groups.iter().filter(move |group| !others.contains(&Arc::as_ptr(group).addr()));
    rest.filter_map(|group| Some((group.first()?.node.as_deref()?, group)))
}

fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

/// Locks a mutex. No holder can leave inconsistent data behind.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
