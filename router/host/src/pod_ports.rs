//! The ports of Pods at the bridge. The plugins create them (`weft-wiring`); the daemon repairs them, and notices their
//! deletion.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use netlink_packet_route::link::{InfoBridgePort, LinkMessage};
use weft_desired::host::{PodPort, PodPorts, PortNews};
use weft_layout::Mac;
use weft_wiring::messages::{mtu_of, name_of, port_options_of};

use crate::interface::{Interface, Role, subject};
use crate::orphans::Orphans;
use crate::repairs::Repairs;
use crate::{Bridge, HostError, ports_of};

/// The time for which a new port is left to the program that sets it up.
const WIRING: Duration = Duration::from_secs(3);

/// The ports that Weft wants, and what is known about each.
#[derive(Debug, Default)]
pub(crate) struct Ports {
    /// `None` before the first request.
    ports: Option<BTreeMap<String, Known>>,
    may_connect: bool,
    /// The ports that the next round compares with the kernel.
    stale: BTreeSet<String>,
    /// The stale ports whose entry in the bridge's forwarding table may be missing.
    without_entry: BTreeSet<String>,
    news: Vec<(String, PortNews)>,
    pub(crate) orphans: Orphans,
}

#[derive(Debug)]
struct Known {
    wanted: PodPort,
    state: State,
    /// The MTU that was reported last.
    mtu: Option<u32>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// An earlier daemon attached the Pod, and this one has not checked the port yet.
    Inherited,
    /// The Pod has its addresses, and its interface may follow.
    Expected,
    /// The interface does not exist.
    Missing,
    /// The interface is being set up, until this time at most.
    Wiring(Instant),
    /// The interface with this index was set up.
    Wired(u32),
}

impl Ports {
    /// Sets the desired ports.
    pub(crate) fn set(&mut self, desired: PodPorts, repairs: &mut Repairs) {
        let first = if self.ports.is_some() { State::Expected } else { State::Inherited };
        let mut before = self.ports.take().unwrap_or_default();
        let mut ports = BTreeMap::new();
        for (name, wanted) in desired.ports {
            let known = before.remove(&name).filter(|known| known.wanted.mac == wanted.mac);
            if known.is_none() {
                repairs.forget(&subject(&name));
                self.stale.insert(name.clone());
            }
            let (state, mtu) = known.map_or((first, None), |known| (known.state, known.mtu));
            ports.insert(name, Known { wanted, state, mtu });
        }
        before.keys().for_each(|name| repairs.forget(&subject(name)));
        (self.ports, self.may_connect) = (Some(ports), desired.may_connect);
    }

    /// Marks an interface as stale if it is a Pod's port, and returns whether it is.
    pub(crate) fn invalidate(&mut self, name: &str) -> bool {
        let is_port = self.ports.as_ref().is_some_and(|ports| ports.contains_key(name));
        self.stale.extend(is_port.then(|| name.to_owned()));
        is_port
    }

    /// Notes that the bridge's entry for a MAC address now leads to the port with this index, or to none.
    pub(crate) fn invalidate_entry(&mut self, mac: Mac, index: Option<u32>) {
        for (name, known) in self.ports.iter().flatten().filter(|(_, it)| it.wanted.mac == mac) {
            if matches!(known.state, State::Wired(own) if Some(own) != index) {
                self.stale.insert(name.clone());
                self.without_entry.insert(name.clone());
            }
        }
    }

    /// Marks all existing ports as stale. `is_overrun` means that notifications were lost: then missing ports and
    /// forwarding entries are stale too.
    pub(crate) fn invalidate_all(&mut self, is_overrun: bool) {
        let ports = self.ports.iter().flatten();
        for (name, _) in ports.filter(|(_, it)| is_overrun || it.state != State::Missing) {
            self.stale.insert(name.clone());
            self.without_entry.extend(is_overrun.then(|| name.clone()));
        }
    }

    /// Returns the indices of the ports that are set up.
    pub(crate) fn wired(&self) -> Vec<u32> {
        let index =
            |known: &Known| if let State::Wired(index) = known.state { Some(index) } else { None };
        self.ports.iter().flat_map(BTreeMap::values).filter_map(index).collect()
    }

    /// Returns whether any port is stale.
    pub(crate) fn is_stale(&self) -> bool {
        !self.stale.is_empty()
    }

    /// Returns the ports that have appeared or disappeared since the last call.
    pub(crate) fn take_news(&mut self) -> Vec<(String, PortNews)> {
        std::mem::take(&mut self.news)
    }

    /// Checks and corrects the stale ports. Those that need another check stay stale. Returns the first error.
    pub(crate) async fn reconcile(
        &mut self,
        bridge: &Bridge,
        repairs: &mut Repairs,
    ) -> Result<(), HostError> {
        /// The number of stale ports from which one listing costs less than a request for each.
        const MANY: usize = 8;
        let mut listed = BTreeMap::new();
        if self.stale.len() >= MANY {
            let named = |port: LinkMessage| Some((name_of(&port)?.to_owned(), port));
            let ports = ports_of(bridge.handle(), bridge.index()).await?;
            listed.extend(ports.into_iter().filter_map(named));
        }
        let mut outcome = Ok(());
        for name in std::mem::take(&mut self.stale) {
            let is_settled =
                self.reconcile_port(&name, listed.remove(&name), bridge, repairs).await;
            if matches!(is_settled, Ok(true)) {
                self.without_entry.remove(&name);
            } else {
                self.stale.insert(name);
            }
            outcome = outcome.and(is_settled.map(drop));
        }
        let Some(known) = &self.ports else { return outcome };
        outcome.and(self.orphans.update(bridge, |name| known.contains_key(name)).await)
    }

    /// Returns whether the port needs no further check until it changes.
    async fn reconcile_port(
        &mut self,
        name: &str,
        listed: Option<LinkMessage>,
        bridge: &Bridge,
        repairs: &mut Repairs,
    ) -> Result<bool, HostError> {
        let known = self.ports.as_mut().and_then(|all| all.get_mut(name));
        let Some(Known { wanted, state, mtu }) = known else { return Ok(true) };
        let mut report = |news| self.news.push((name.to_owned(), news));
        let role = Role::Port(bridge.index(), weft_wiring::port_options(wanted.hairpin));
        let interface = Interface { name, role, mtu: None };
        let found = match listed {
            Some(found) => Some(found),
            None => interface.find(bridge.handle(), repairs).await?,
        };
        let Some(found) = found else {
            if std::mem::replace(state, State::Missing) != State::Missing {
                repairs.forget(&subject(name));
                report(PortNews::Missing);
            }
            return Ok(true);
        };
        let (index, is_right) = (found.header.index, interface.difference(&found).is_none());
        let is_inherited = *state == State::Inherited;
        if !is_inherited && *state != State::Wired(index) {
            repairs.forget(&subject(name));
            let end = if let State::Wiring(end) = *state { end } else { Instant::now() + WIRING };
            if !matches!(std::mem::replace(state, State::Wiring(end)), State::Wiring(_)) {
                report(PortNews::Present { hairpin: None, mtu: mtu_of(&found) });
            }
            if !is_right && Instant::now() < end {
                return Ok(false);
            }
        }
        if !is_right && !self.may_connect {
            return Ok(false);
        }
        interface.correct(bridge.handle(), repairs, &found).await?;
        if !is_right || is_inherited || self.without_entry.contains(name) {
            let failed = HostError::during(format!("send frames for {} to {name}", wanted.mac));
            weft_wiring::add_entry(bridge.handle(), index, wanted.mac).await.map_err(failed)?;
        }
        let is_resized = std::mem::replace(mtu, mtu_of(&found)) != *mtu;
        if std::mem::replace(state, State::Wired(index)) != State::Wired(index) || is_resized {
            let hairpin = port_options_of(&found).contains(&InfoBridgePort::HairpinMode(true));
            report(PortNews::Present { hairpin: is_right.then_some(hairpin), mtu: *mtu });
        }
        Ok(true)
    }
}
