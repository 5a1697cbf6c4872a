//! The ports of Pods at the bridge. Others create them (`weft-wiring`); the daemon keeps them in order, and notices their end.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use netlink_packet_route::link::{InfoBridgePort, LinkMessage};
use weft_desired::host::{PodPort, PodPorts, PortNews};
use weft_layout::Mac;

use crate::interface::{Interface, Role, port_options, subject};
use crate::repairs::Repairs;
use crate::{Bridge, HostError, mtu_of, name_of, ports_of};

/// The time for which a new port is left to the program that sets it up.
const WIRING: Duration = Duration::from_secs(3);

/// The ports that Weft wants, and what is known about each.
#[derive(Debug, Default)]
pub(crate) struct Ports {
    /// `None` before the first order.
    ports: Option<BTreeMap<String, Known>>,
    may_connect: bool,
    /// The ports to look at in the next round.
    suspects: BTreeSet<String>,
    /// Those among them whose entry in the bridge's forwarding table may be missing.
    without_entry: BTreeSet<String>,
    news: Vec<(String, PortNews)>,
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
    /// An earlier daemon attached the Pod, and this one has not looked yet.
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
    /// Takes a new order.
    pub(crate) fn set(&mut self, order: PodPorts, repairs: &mut Repairs) {
        let first = if self.ports.is_some() { State::Expected } else { State::Inherited };
        let mut before = self.ports.take().unwrap_or_default();
        let mut ports = BTreeMap::new();
        for (name, wanted) in order.ports {
            let known = before.remove(&name).filter(|known| known.wanted.mac == wanted.mac);
            if known.is_none() {
                repairs.forget(&subject(&name));
                self.suspects.insert(name.clone());
            }
            let (state, mtu) = known.map_or((first, None), |known| (known.state, known.mtu));
            ports.insert(name, Known { wanted, state, mtu });
        }
        before.keys().for_each(|name| repairs.forget(&subject(name)));
        (self.ports, self.may_connect) = (Some(ports), order.may_connect);
    }

    /// Notes that an interface has changed. Returns whether it is a Pod's port.
    pub(crate) fn suspect(&mut self, name: &str) -> bool {
        let is_port = self.ports.as_ref().is_some_and(|ports| ports.contains_key(name));
        self.suspects.extend(is_port.then(|| name.to_owned()));
        is_port
    }

    /// Notes that the bridge's entry for a MAC address now leads to the port with this index, or to none.
    pub(crate) fn suspect_entry(&mut self, mac: Mac, index: Option<u32>) {
        for (name, known) in self.ports.iter().flatten().filter(|(_, it)| it.wanted.mac == mac) {
            if matches!(known.state, State::Wired(own) if Some(own) != index) {
                self.suspects.insert(name.clone());
                self.without_entry.insert(name.clone());
            }
        }
    }

    /// Notes that anything may have changed. With `has_lost_news`, ports may also have appeared, or lost their entries.
    pub(crate) fn suspect_all(&mut self, has_lost_news: bool) {
        let ports = self.ports.iter().flatten();
        for (name, _) in ports.filter(|(_, it)| has_lost_news || it.state != State::Missing) {
            self.suspects.insert(name.clone());
            self.without_entry.extend(has_lost_news.then(|| name.clone()));
        }
    }

    /// Returns whether there is anything to look at.
    pub(crate) fn has_suspects(&self) -> bool {
        !self.suspects.is_empty()
    }

    /// Returns the ports that have appeared or disappeared since the last call.
    pub(crate) fn take_news(&mut self) -> Vec<(String, PortNews)> {
        std::mem::take(&mut self.news)
    }

    /// Looks at the suspects, and corrects them. Those that need another look stay suspects. Returns the first error.
    pub(crate) async fn reconcile(
        &mut self,
        bridge: &Bridge,
        repairs: &mut Repairs,
    ) -> Result<(), HostError> {
        /// The number of suspects from which one listing costs less than a question about each.
        const MANY: usize = 8;
        let mut listed = BTreeMap::new();
        if self.suspects.len() >= MANY {
            let named = |port: LinkMessage| Some((name_of(&port)?.to_owned(), port));
            listed.extend(
                ports_of(bridge.handle(), bridge.index()).await?.into_iter().filter_map(named),
            );
        }
        let mut outcome = Ok(());
        for name in std::mem::take(&mut self.suspects) {
            let is_settled =
                self.reconcile_port(&name, listed.remove(&name), bridge, repairs).await;
            if matches!(is_settled, Ok(true)) {
                self.without_entry.remove(&name);
            } else {
                self.suspects.insert(name);
            }
            outcome = outcome.and(is_settled.map(drop));
        }
        outcome
    }

    /// Returns whether the port needs no further look until it changes.
    async fn reconcile_port(
        &mut self,
        name: &str,
        listed: Option<LinkMessage>,
        bridge: &Bridge,
        repairs: &mut Repairs,
    ) -> Result<bool, HostError> {
        let Some(Known { wanted, state, mtu }) =
            self.ports.as_mut().and_then(|all| all.get_mut(name))
        else {
            return Ok(true);
        };
        let role = Role::Port(bridge.index(), weft_wiring::port_options(wanted.hairpin));
        let interface = Interface { name, role, mtu: None };
        let found = match listed {
            Some(found) => Some(found),
            None => interface.find(bridge.handle(), repairs).await?,
        };
        let Some(found) = found else {
            if std::mem::replace(state, State::Missing) != State::Missing {
                repairs.forget(&subject(name));
                self.news.push((name.to_owned(), PortNews::Missing));
            }
            return Ok(true);
        };
        let (index, is_right) = (found.header.index, interface.difference(&found).is_none());
        let is_inherited = *state == State::Inherited;
        if !is_inherited && *state != State::Wired(index) {
            repairs.forget(&subject(name));
            let end = if let State::Wiring(end) = *state { end } else { Instant::now() + WIRING };
            if !matches!(std::mem::replace(state, State::Wiring(end)), State::Wiring(_)) {
                self.news.push((
                    name.to_owned(),
                    PortNews::Present { hairpin: None, mtu: mtu_of(&found) },
                ));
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
            let added = weft_wiring::add_entry(bridge.handle(), index, wanted.mac).await;
            added
                .map_err(HostError::during(format!("send frames for {} to {name}", wanted.mac)))?;
        }
        let is_resized = std::mem::replace(mtu, mtu_of(&found)) != *mtu;
        if std::mem::replace(state, State::Wired(index)) != State::Wired(index) || is_resized {
            let hairpin = port_options(&found).contains(&InfoBridgePort::HairpinMode(true));
            self.news.push((
                name.to_owned(),
                PortNews::Present { hairpin: is_right.then_some(hairpin), mtu: *mtu },
            ));
        }
        Ok(true)
    }
}
