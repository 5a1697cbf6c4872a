//! Updates the tables for routed packets, and ends the flows whose translation they outdate.

use ipnet::IpNet;
use tracing::{debug, info};
use weft_api::publish::PortProtocol;
use weft_desired::host::HostState;
use weft_desired::networks::NetworkState;
use weft_desired::policy::PolicyState;
use weft_layout::marks::FROM_OUTSIDE;
use weft_layout::rules::{NAT, NETWORKS};

use super::Kernel;
use crate::forwarding::Routers;
use crate::netfilter::conntrack::Ending;
use crate::policy::cuts::own_addresses;
use crate::policy::installed::has_rules;
use crate::policy::step::external;
use crate::policy::store::Wanted;
use crate::policy::translations::{Former, Translations, is_unexposed};
use crate::policy::{Options, PolicyError};
use crate::sysctl::route_loopback;
use crate::tables::networks;

impl Kernel {
    /// Returns the tables for routed packets, if they differ for this state. They change with the policies, because a Pod
    /// must not start before the rules of its exit.
    pub(super) fn routed_tables(&mut self, state: &PolicyState) -> Vec<Wanted> {
        let (known, external) = (self.networks.take(), external(state));
        if known.as_ref() == Some(&state.networks) && external == self.nat.external {
            return Vec::new();
        }
        // The new rules would let streams into a LAN that were tracked without a translation while it was down.
        if known.as_ref().is_some_and(|known| known.gateway_to != state.networks.gateway_to) {
            let former = self.store.former.clone();
            (self.networks, self.may_have_stale_flows) = (Some(state.networks.clone()), true);
            self.end_stale_flows();
            (self.networks, self.store.former) = (None, former);
        }
        let Options { bridge, ranges, .. } = &self.options;
        let [guards, translations] =
            networks(bridge, ranges, &state.networks, self.abilities.rewrites);
        match known
            .filter(|_| external == self.nat.external)
            .and_then(|known| changed_routes(&known, &state.networks))
        {
            Some(networks) => self.rerouted.extend(networks),
            None => self.may_have_stale_flows = true,
        }
        (self.nat.networks, self.nat.external) = (translations, external);
        [(&NETWORKS, guards)].into_iter().chain(self.nat_table()).collect()
    }

    /// Returns the table of translations, unless that of an earlier daemon must stay until the host's state is known.
    pub(super) fn nat_table(&self) -> Option<Wanted> {
        let is_inherited =
            self.nat.host.is_none() && self.store.exists(&NAT).is_none() && has_rules(&NAT);
        (!is_inherited).then(|| (&NAT, self.rules().nat(&self.nat)))
    }

    /// Installs the translations that a host in this state needs, and the limits of its forwarding. Returns false if they
    /// must wait for the first policies, which replace all tables of an earlier daemon at once.
    pub(in crate::policy) fn configure_host(
        &mut self,
        host: &HostState,
        routers: &Routers,
    ) -> Result<bool, PolicyError> {
        let before = self.nat.host.replace((host.clone(), routers.clone()));
        if self.has_inherited_rules() && self.store.exists(&NAT).is_none() && has_rules(&NAT) {
            return Ok(false);
        }
        if let Err(error) = self.store.commit(None, self.nat_table().as_slice()) {
            self.nat.host = before;
            return if self.learn_abilities() {
                self.configure_host(host, routers)
            } else {
                Err(error.into())
            };
        }
        let transit = (routers.clone(), host.has_services);
        if let Some(installed) =
            self.installed.as_ref().filter(|installed| installed.transit != transit)
        {
            self.enforce(installed.state.clone())?;
        }
        // The latches depend on `rp_filter`.
        self.update_latches()?;
        if host.published.is_some() {
            route_loopback(&self.options.bridge);
        }
        // Published TCP ports are left out: each new connection gets the current translation, and listing all flows
        // would delay the Pod's start.
        let relevant = |host: &HostState| {
            let ports = host.published.iter().flatten();
            let ports = ports.filter(|(port, _)| port.protocol != PortProtocol::Tcp);
            (host.masquerade, ports.copied().collect::<Vec<_>>())
        };
        let before = before.map(|(host, _)| host);
        self.may_have_stale_flows |= before.as_ref().map(relevant) != Some(relevant(host));
        self.end_stale_flows();
        if host.masquerade && !before.is_some_and(|before| before.masquerade) {
            info!(table = NAT.name, "masquerading traffic that leaves the mesh");
        }
        Ok(self.installed.is_some() || *routers == Routers::default())
    }

    /// Removes the limits of the host's forwarding, which Weft has disabled again.
    pub(in crate::policy) fn release_forwarding(&mut self) -> Result<(), PolicyError> {
        self.nat
            .host
            .clone()
            .map_or(Ok(()), |(host, _)| self.configure_host(&host, &Routers::default()).map(drop))
    }

    /// Makes the next [`Self::end_stale_flows`] check the flows, if any may concern these networks.
    pub(in crate::policy) fn invalidate_translations(&mut self, networks: Vec<IpNet>) {
        self.rerouted.extend(networks);
    }

    /// Ends the flows with an outdated translation, if there may be any. After an error, the next call tries again.
    pub(in crate::policy) fn end_stale_flows(&mut self) {
        let (Some((host, _)), Some(networks)) = (&self.nat.host, &self.networks) else { return };
        if host.addresses.is_empty() || !self.may_have_stale_flows && self.rerouted.is_empty() {
            return;
        }
        self.may_have_stale_flows |=
            self.conntrack.index.may_have_networks(&std::mem::take(&mut self.rerouted));
        if !self.may_have_stale_flows {
            self.store.former = Former::new(host, networks);
            return;
        }
        let (ranges, former) = (&self.options.ranges, &self.store.former);
        let ended = own_addresses().and_then(|own| {
            let translations = Translations { ranges, host, networks, former, own: &own };
            if !networks.exit_elsewhere.is_empty() {
                self.conntrack.mark(FROM_OUTSIDE, |flow| translations.predates_exit(flow))?;
            }
            let state = self.installed.as_ref().map(|installed| &installed.state);
            self.conntrack.end(None, |flow| match state {
                Some(state) if is_unexposed(state, ranges, flow) && !own.contains(&flow.source) => {
                    Some(Ending::Delete)
                }
                _ => translations.judge(flow),
            })
        });
        debug!(?ended, "ended the flows with an outdated translation");
        if ended.is_ok() {
            self.store.former = Former::new(host, networks);
            self.may_have_stale_flows = false;
        }
    }
}

/// Returns the networks whose routes differ, unless anything else differs that translations depend on.
fn changed_routes(before: &NetworkState, after: &NetworkState) -> Option<Vec<IpNet>> {
    let rest = |state: &NetworkState| NetworkState {
        routes: Default::default(),
        guests: Vec::new(),
        host: None,
        ..state.clone()
    };
    let applies_to_all = (&before.guests, before.host) != (&after.guests, after.host);
    let all = before.routes.keys().chain(after.routes.keys()).copied();
    let changed = all.filter(|to| applies_to_all || before.routes.get(to) != after.routes.get(to));
    (rest(before) == rest(after)).then(|| changed.collect())
}
