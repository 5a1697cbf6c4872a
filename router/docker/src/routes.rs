//! Keeps the routes of containers with several networks in step with their interfaces and their partners.

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};
use weft_api::attach::Attachment;
use weft_api::diagnosis::Diagnosis;
use weft_api::problem::Code;
use weft_layout::host_ifname;
use weft_wiring::{Container, Members, Routes};

use crate::ifname::{endpoint_of, is_further};
use crate::{Driver, Outcome, refuse};

/// The pause between two attempts to enter a namespace, and the time after which they end. Before version 28, Docker creates it
/// after the driver's last call, some tens of milliseconds before the container's program starts.
const PAUSE: Duration = Duration::from_millis(2);
const TIMEOUT: Duration = Duration::from_secs(20);

/// The containers that have had several interfaces, by their IDs. Locked while routes change.
pub(crate) type AllRouted = Mutex<BTreeMap<String, Routed>>;

#[derive(Debug)]
pub(crate) struct Routed {
    sandbox: PathBuf,
    interfaces: Vec<Attachment>,
    /// The members to which the routes lead. With a single interface, it has no network.
    members: Members,
    routes: Routes,
}

impl Driver {
    /// Opens the namespace of a container, if it exists.
    pub(crate) async fn enter(&self, sandbox: &Path) -> Outcome<Option<(OwnedFd, Container)>> {
        let entered = self.host.enter(sandbox.to_owned()).await;
        entered.or_else(|why| {
            refuse(why.context("cannot set up the container's interfaces").to_string())
        })
    }

    /// Sets up the further interfaces of a container, and all its routes. The default route moves to the endpoint `exit`. Returns
    /// false if it is too early for a part of that.
    pub(crate) async fn arrange(
        &self,
        id: &str,
        sandbox: &Path,
        exit: Option<&str>,
    ) -> Outcome<bool> {
        let mut all = self.routed.lock().await;
        let Some((netns, container)) = self.enter(sandbox).await? else { return Ok(false) };
        let mut interfaces = self.interfaces_of(id).await?;
        interfaces.sort_by_key(is_further);
        let earlier = all.get(id).map(|it| &it.routes);
        let is_new = |interface| !earlier.is_some_and(|it| it.has(interface));
        for further in interfaces.iter().filter(|it| is_further(it) && is_new(it)) {
            container.adopt(further, netns.as_fd()).await?;
        }
        let mut routes = Routes::new(container, &interfaces, earlier).await?;
        if let Some(exit) = interfaces.iter().find(|it| endpoint_of(it) == exit) {
            routes.leave_by(&exit.ifname).await?;
        }
        let networks = interfaces.iter().flat_map(Attachment::memberships).map(|it| it.name);
        let members = self.host.members(networks.filter(|_| interfaces.len() > 1).collect());
        routes.lead_to(&members).await?;
        let (is_complete, sandbox) = (routes.is_complete(), sandbox.to_owned());
        all.insert(id.to_owned(), Routed { sandbox, interfaces, members, routes });
        Ok(is_complete)
    }

    /// Gives an endpoint the default route. Docker cannot tell the interfaces apart, because all have the same gateway.
    pub(crate) async fn leave_by(&self, endpoint: &str) -> Outcome<()> {
        let has_it = |(_, it): &(&String, &Routed)| {
            it.interfaces.iter().any(|it| endpoint_of(it) == Some(endpoint))
        };
        let found = self
            .routed
            .lock()
            .await
            .iter()
            .find(has_it)
            .map(|(id, it)| (id.clone(), it.sandbox.clone()));
        let Some((id, sandbox)) = found else { return Ok(()) };
        self.arrange(&id, &sandbox, Some(endpoint)).await.map(drop)
    }

    /// Prepares a container for another interface, and completes its routes as soon as Docker has set that up.
    pub(crate) async fn make_room(
        self: &Arc<Self>,
        new: Attachment,
        sandbox: PathBuf,
    ) -> Outcome<()> {
        if sandbox.exists() {
            self.arrange(&new.container, &sandbox, None).await?;
        }
        let (driver, held) = (self.clone(), self.host.hold_queries(&sandbox));
        self.backlog.spawn(async move {
            driver.complete(&new, &sandbox).await;
            drop(held);
        });
        Ok(())
    }

    async fn complete(&self, new: &Attachment, sandbox: &Path) {
        let deadline = Instant::now() + TIMEOUT;
        let (port, mut entered) = (host_ifname(&new.container, &new.ifname), None);
        let why = loop {
            // The start of the container may have failed.
            if !self.host.has_port(&port) {
                return;
            }
            match self.attempt(new, sandbox, &mut entered).await {
                Ok(true) => return,
                _ if Instant::now() < deadline => sleep(PAUSE).await,
                Ok(false) => break "Docker has not set it up".to_owned(),
                Err(error) => break error.to_string(),
            }
        };
        let cause = format!("{} lacks the interface for a network: {why}", new.full_name());
        let problem =
            Code::PodDisconnected.with(Diagnosis::new(cause).advise("restart the container"));
        self.backlog.report(&new.ifname, Some(problem));
    }

    /// Arranges a container if Docker has set up the interface that is awaited. Looking for that costs little.
    async fn attempt(
        &self,
        new: &Attachment,
        sandbox: &Path,
        entered: &mut Option<Container>,
    ) -> Outcome<bool> {
        if entered.is_none() && sandbox.exists() {
            *entered = self.enter(sandbox).await?.map(|(_, container)| container);
        }
        let Some(container) = entered else { return Ok(false) };
        let is_awaited = |address: IpNet| {
            new.ips.iter().any(|own| *own == address || is_further(new) && own.contains(&address))
        };
        Ok(container.is_up_with(is_awaited).await?
            && self.arrange(&new.container, sandbox, None).await?)
    }

    /// Follows the members of networks for as long as the daemon runs.
    pub(crate) async fn follow_members(self: Arc<Self>) {
        let mut changes = self.host.policy_changes();
        let exists = |it: &Attachment| self.host.has_port(&host_ifname(&it.container, &it.ifname));
        while changes.changed().await.is_ok() {
            let mut all = self.routed.lock().await;
            all.retain(|_, it| it.interfaces.iter().any(exists));
            let networks: BTreeSet<_> =
                all.values().flat_map(|it| it.members.keys().cloned()).collect();
            if networks.is_empty() {
                continue;
            }
            let present = self.host.members(networks);
            for (id, Routed { members, routes, .. }) in all.iter_mut() {
                if members.iter().all(|(network, known)| present.get(network) == Some(known)) {
                    continue;
                }
                members.iter_mut().for_each(|(network, known)| {
                    *known = present.get(network).cloned().unwrap_or_default()
                });
                if routes.lead_to(members).await.is_err() {
                    // An interface may have gone. Otherwise this reports the error.
                    self.backlog.spawn(self.clone().refresh(id.clone()));
                }
            }
        }
    }
}
