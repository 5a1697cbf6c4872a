//! The routes by which a container with several networks reaches each partner from its address in their common network.
//!
//! They are in a table of their own. The main table has a copy, and the mesh's range for each interface, because firewalls in
//! containers read and use only that one. It loses these while Docker adds an interface, which it would refuse otherwise.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use futures_util::TryStreamExt;
use ipnet::IpNet;
use netlink_packet_route::route::{RouteAttribute, RouteFlags, RouteMessage, RouteProtocol};
use nix::errno::Errno;
use weft_api::attach::Attachment;

use super::messages::{destination, device, gateway, ignoring};
use super::netlink::refused;
use super::plan::MAIN_TABLE;
use super::routing::{PARTNER_TABLE, add, own_table, route};
use super::{Container, PodRoute, WireError};

/// The addresses of the members of each network.
pub type Members = BTreeMap<String, BTreeSet<IpAddr>>;

/// A route without a gateway.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    table: u32,
    to: IpNet,
    index: u32,
}

impl Entry {
    fn of(route: &RouteMessage) -> Option<Self> {
        let table = route.attributes.iter().find_map(|it| match it {
            RouteAttribute::Table(table) => Some(*table),
            _ => None,
        })?;
        Some(Self { table, to: destination(route)?, index: device(route)? })
    }

    fn route(self) -> PodRoute {
        let mut route = PodRoute { dst: self.to, ..PodRoute::default() };
        route.settings.table = Some(self.table);
        route
    }

    /// Returns its metric, which tells it from the container's own routes.
    fn metric(self) -> u32 {
        own_table(self.index)
    }
}

/// The routes of a container.
#[derive(Debug)]
pub struct Routes {
    container: Container,
    /// The interfaces that are up, by their index.
    interfaces: BTreeMap<u32, Attachment>,
    is_complete: bool,
    /// The interface of each default route. Docker finds that route again only if the way to its gateway has the same.
    gateways: BTreeMap<IpAddr, u32>,
    present: BTreeSet<Entry>,
}

impl Routes {
    /// Gives the interfaces that are up their tables and rules, in their order, and reads their routes.
    ///
    /// # Errors
    /// [`WireError::Kernel`].
    pub async fn new(
        container: Container,
        all: &[Attachment],
        earlier: Option<&Self>,
    ) -> Result<Self, WireError> {
        let up = container.links().await?;
        let links: Vec<_> =
            all.iter().filter_map(|it| Some((it, up.get(it.ips.first()?)?))).collect();

        let mut interfaces = BTreeMap::new();
        for (interface, link) in links {
            if !earlier.is_some_and(|it| it.has(interface)) {
                container.separate(interface, link.header.index).await?;
            }
            interfaces.insert(link.header.index, interface.clone());
        }
        let dump = container.0.handle.route().get(RouteMessage::default()).execute();
        let dump: Vec<_> =
            dump.try_collect().await.map_err(refused("read the container's routes"))?;
        let (is_complete, (gateways, present)) =
            (interfaces.len() == all.len(), Default::default());
        let mut routes = Self { container, interfaces, is_complete, gateways, present };
        dump.iter().for_each(|it| routes.note(it));
        Ok(routes)
    }

    fn note(&mut self, route: &RouteMessage) {
        let entry = Entry::of(route).filter(|it| [MAIN_TABLE, PARTNER_TABLE].contains(&it.table));
        let Some(entry) = entry else { return };
        let Some(interface) = self.interfaces.get(&entry.index) else { return };
        if let Some(via) = gateway(route) {
            let is_default = entry.to.prefix_len() == 0 && interface.gateways.contains(&via);
            self.gateways.extend(is_default.then_some((via, entry.index)));
        } else if route.attributes.contains(&RouteAttribute::Priority(entry.metric()))
            || interface.ips.iter().any(|ip| ip.trunc() == entry.to)
        {
            self.present.insert(entry);
        }
    }

    /// Returns whether an interface is up, and has its table and its rules.
    pub fn has(&self, interface: &Attachment) -> bool {
        self.interfaces.values().any(|it| it.ifname == interface.ifname)
    }

    /// Returns whether all interfaces are up.
    pub fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Moves the default routes to an interface. Call [`Self::lead_to`] next.
    ///
    /// # Errors
    /// [`WireError::Kernel`].
    pub async fn leave_by(&mut self, ifname: &str) -> Result<(), WireError> {
        let found = self.interfaces.iter().find(|(_, it)| it.ifname == ifname);
        let Some((wanted, interface)) = found else { return Ok(()) };
        for (via, index) in &mut self.gateways {
            if index != wanted && interface.gateways.contains(via) {
                let mut moved = route(&PodRoute::default_via(*via), *wanted)?;
                moved.header.protocol = RouteProtocol::Boot;
                moved.header.flags.set(RouteFlags::Onlink, via.is_ipv4());
                let request = self.container.0.handle.route().add(moved).replace();
                request.execute().await.map_err(refused("move the container's default route"))?;
                *index = *wanted;
            }
        }
        Ok(())
    }

    /// Makes the routes lead to these members.
    ///
    /// # Errors
    /// [`WireError::Kernel`].
    pub async fn lead_to(&mut self, members: &Members) -> Result<(), WireError> {
        let (wanted, pod) = (self.wanted(members), &self.container.0);
        for entry in &wanted - &self.present {
            add(pod, entry.index, entry.route().with_priority(entry.metric())).await?;
            self.present.insert(entry);
        }
        for entry in &self.present - &wanted {
            let mut gone = route(&entry.route(), entry.index)?;
            gone.header.protocol = RouteProtocol::Unspec;
            ignoring(&[Errno::ESRCH], pod.handle.route().del(gone).execute().await)
                .map_err(refused(format!("delete the container's route to {}", entry.to)))?;
            self.present.remove(&entry);
        }
        Ok(())
    }

    fn wanted(&self, members: &Members) -> BTreeSet<Entry> {
        let (mut partners, mut wanted) = (self.gateways.clone(), BTreeSet::new());
        for (&index, interface) in &self.interfaces {
            let own = || interface.memberships().filter_map(|it| members.get(&it.name)).flatten();
            for ip in &interface.ips {
                let others = own().filter(|it| ip.contains(*it) && **it != ip.addr());
                partners.extend(others.map(|it| (*it, index)));
                wanted.insert(Entry { table: MAIN_TABLE, to: ip.trunc(), index });
            }
        }
        for (to, index) in partners {
            wanted.extend([MAIN_TABLE, PARTNER_TABLE].map(|table| Entry {
                table,
                to: to.into(),
                index,
            }));
        }
        wanted.retain(|it| self.is_complete || it.table != MAIN_TABLE);
        wanted
    }
}
