//! The two ways, besides the control socket, by which the daemon and the drivers work together.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use futures_util::future::BoxFuture;
use tokio::sync::watch;
use weft_api::diagnosis::Diagnosis;
use weft_api::problem::Problem;
use weft_api::publish::PortProtocol;
use weft_wiring::{Container, Members};

/// The maximum number of the drivers' warnings that status shows.
const MAX_PROBLEMS: usize = 8;

/// The services of the daemon that the control socket cannot offer.
pub trait Host: Send + Sync {
    /// Has the DNS queries answered in the network namespace that a container with this address has, or will have.
    fn answer_queries(&self, address: IpAddr, netns: PathBuf) -> BoxFuture<'_, ()>;

    /// Delays these answers while the result exists, for some seconds at most.
    fn hold_queries(&self, netns: &Path) -> Option<watch::Receiver<()>>;

    /// Returns the members of some networks.
    fn members(&self, networks: BTreeSet<String>) -> Members;

    /// Opens a network namespace, and a socket in it. Returns `None` if it does not exist yet.
    fn enter(
        &self,
        netns: PathBuf,
    ) -> BoxFuture<'_, Result<Option<(OwnedFd, Container)>, Diagnosis>>;

    /// Returns whether the policies let a client reach a Pod through a published port.
    fn admits(&self, client: IpAddr, pod: SocketAddr, protocol: PortProtocol) -> bool;

    /// Returns whether the bridge has a port of this name for a Pod.
    fn has_port(&self, name: &str) -> bool;

    /// Returns a channel that is notified when [`Self::admits`], [`Self::members`] or [`Self::has_port`] may have another result.
    fn policy_changes(&self) -> watch::Receiver<()>;
}

/// The work that the drivers do after they have answered Docker, and its failures. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct Backlog {
    unfinished: watch::Sender<()>,
    /// The warnings by the ID of their container, or the name of its interface.
    problems: Arc<Mutex<BTreeMap<String, Problem>>>,
}

impl Backlog {
    /// Returns whether all of it is done.
    pub fn is_empty(&self) -> bool {
        self.unfinished.is_closed()
    }

    /// Returns warnings for the operator.
    pub fn problems(&self) -> Vec<Problem> {
        let problems = self.problems.lock().unwrap_or_else(PoisonError::into_inner);
        problems.values().take(MAX_PROBLEMS).cloned().collect()
    }

    pub(crate) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        let unfinished = self.unfinished.subscribe();
        tokio::spawn(async move {
            work.await;
            drop(unfinished);
        });
    }

    /// Replaces the warning about a container or an interface.
    pub(crate) fn report(&self, about: &str, problem: Option<Problem>) {
        let mut problems = self.problems.lock().unwrap_or_else(PoisonError::into_inner);
        problems.remove(about);
        problems.extend(problem.map(|it| (about.to_owned(), it)));
    }
}
