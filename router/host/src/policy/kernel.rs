//! The tables in the kernel: how they follow the desired state, and whether they are still in force.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use tracing::{debug, info, warn};
use weft_api::diagnosis::Diagnosis;
use weft_api::publish::PortProtocol;
use weft_desired::host::HostState;
use weft_desired::networks::NetworkState;
use weft_desired::policy::{Basis, InForce, PolicyState};
use weft_layout::marks::FROM_OUTSIDE;
use weft_layout::rules::{FORMER, LATCH, NAT, NETWORKS, PLAIN_ROUTES, VXLAN};
use weft_policy::nft::{
    self, Key, POLICIES, PORTS, Port, Selections, TableId, Tightening, Transaction, pod_number,
};

use super::abilities::{Abilities, without_rewrites};
use super::cuts::{cut_flows, own_addresses, vacated};
use super::step::{Installed, NatParts, Rules, Step, external};
use super::store::{Store, Wanted};
use super::translations::{Former, Translations};
use super::{Options, PolicyError};
use crate::bridge_filter;
use crate::examine::has_rules;
use crate::forwarding::{Forwarding, Routers};
use crate::latches::Latches;
use crate::netfilter::compare::{self, Counts};
use crate::netfilter::conntrack::Conntrack;
use crate::netfilter::netlink::Netfilter;
use crate::netfilter::transaction::{self, NftError};
use crate::sysctl::{ignore_routers, is_rp_filter_strict, route_loopback};
use crate::tables::{latch, networks};

/// All tables except that for plain routes.
const TABLES: [&TableId; 6] = [&POLICIES, &PORTS, &NAT, &VXLAN, &NETWORKS, &LATCH];

/// A change by other software that breaks the enforcement of policies, as text for the operator.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Damage {
    /// A table differs from its installed content, so a transaction has changed it.
    #[error("{0}")]
    Table(String),
    /// A sysctl has another value, or the check of a Pod has failed.
    #[error("{0}")]
    Other(String),
}

/// The tables, as far as this daemon knows them.
#[derive(Debug, Default)]
pub(super) struct Kernel {
    options: Options,
    /// Whether the kernel can log dropped packets.
    log: bool,
    abilities: Abilities,
    pub(super) store: Store,
    pub(super) latches: Latches,
    conntrack: Conntrack,
    /// Whether the module `br_netfilter` was missing at the last check.
    was_bypassed: bool,
    nat: NatParts,
    /// Whether translations or routes have changed since the flows were checked.
    may_have_stale_flows: bool,
    /// Whether this daemon has not installed any policies yet.
    is_first: bool,
    /// The state that the tables for networks follow, if that is known.
    networks: Option<Arc<NetworkState>>,
    selections: Selections,
    /// The rules in force; `None` if they are unknown, at the start and after a failure.
    installed: Option<Installed>,
    /// The reason why the last [`Self::interference`] could not check or correct something.
    pub(super) unverified: Option<String>,
}

impl Kernel {
    pub(super) fn new(options: Options, log: bool) -> Self {
        Self { options, log, may_have_stale_flows: true, is_first: true, ..Self::default() }
    }

    /// Updates the tables to this state. The old rules stay in force until the new ones are, including those of an
    /// earlier daemon.
    pub(super) fn enforce(&mut self, state: Arc<PolicyState>) -> Result<InForce, PolicyError> {
        match self.install(state.clone()) {
            Err(PolicyError::Nft(NftError::Refused(_))) if self.learn_abilities() => {
                self.install(state)
            }
            outcome => outcome,
        }
    }

    /// Finds out what rules may do. Returns whether that is news, so that all tables need another content.
    fn learn_abilities(&mut self) -> bool {
        let Some(found) = Abilities::probe().filter(|found| *found != self.abilities) else {
            return false;
        };
        info!(?found, "adapting the rules to this kernel");
        self.abilities = found;
        self.invalidate();
        true
    }

    fn rules(&self) -> Rules<'_> {
        Rules { options: &self.options, log: self.log, abilities: self.abilities }
    }

    /// Makes sure that the kernel can send bridged packets through the rules and through connection tracking.
    fn require_bridge_filter(&mut self) -> Result<(), PolicyError> {
        self.was_bypassed |= bridge_filter::is_loaded().is_err();
        if self.was_bypassed {
            bridge_filter::load();
            bridge_filter::is_loaded().map_err(PolicyError::Bridge)?;
            self.relax_windows();
        }
        Ok(())
    }

    /// Lets the connections go on whose packets have bypassed connection tracking for a while.
    pub(super) fn relax_windows(&mut self) {
        self.was_bypassed = false;
        if let Err(error) = self.conntrack.relax_windows(&self.options.ranges) {
            warn!(%error, "cannot list the connections that have bypassed connection tracking");
        }
    }

    fn install(&mut self, state: Arc<PolicyState>) -> Result<InForce, PolicyError> {
        self.require_bridge_filter()?;
        let rules = Rules { options: &self.options, log: self.log, abilities: self.abilities };
        let transit = match &self.nat.host {
            Some((host, routers)) => (routers.clone(), host.has_services),
            // An earlier daemon may have enabled forwarding.
            None => {
                let addresses = state.gateway.addresses.iter().map(|address| (*address).into());
                (Forwarding::read(&Vec::from_iter(addresses)).routers, true)
            }
        };
        let known = self.installed.take();
        let before = known.as_ref().map(|known| known.state.clone());
        let Step { installed, changes, mut tightening, moved } =
            rules.step(&mut self.selections, known, state, transit);
        let Installed { state, ruleset, .. } = &installed;
        let routed = self.routed_tables(state);
        let mut all = if before.is_none() { self.store.lost() } else { Vec::new() };
        all.retain(|(id, _)| ![&NAT, &NETWORKS, &LATCH].contains(id));
        all.extend(routed.iter().cloned());
        let outcome = match self.store.commit(Some((&installed, &changes)), &all) {
            Ok(()) => Ok(()),
            Err(error) if all.is_empty() => return Err(error.into()),
            // Policies matter more than the other tables.
            Err(_) => {
                self.store.commit(Some((&installed, &changes)), &[])?;
                self.store.commit(None, &routed)
            }
        };
        self.networks = outcome.is_ok().then(|| state.networks.clone());
        // The old rules allowed all established flows, so only the flows of addresses for which the new rules may
        // deny more are checked. If the old rules are unknown, all flows are checked.
        match &before {
            None => info!(policies = state.cluster.policy_count(), "enforcing policies"),
            Some(before) => {
                self.conntrack.forget(&moved).map_err(PolicyError::Conntrack)?;
                if !self.options.cut {
                    // Connections may outlast a change of the policies, but not their Pod.
                    tightening =
                        Tightening::At(vacated(&before.cluster.others, &state.cluster.others));
                }
                if let Tightening::At(addresses) = &mut tightening {
                    addresses.retain(|address| !moved.contains(address));
                }
            }
        }
        // The state on disk may lack the Pods and policies that allowed the connections of an earlier daemon.
        let is_current = |state: &PolicyState| state.basis == Basis::Current;
        if std::mem::take(&mut self.is_first) && !is_current(state) {
            tightening = Tightening::At(BTreeSet::new());
        } else if self.options.cut
            && is_current(state)
            && !before.as_deref().is_some_and(is_current)
        {
            tightening = Tightening::Anywhere;
        }
        if self.options.cut || before.is_some() {
            cut_flows(&mut self.conntrack, &self.options.bridge, &installed, &tightening)
                .map_err(PolicyError::Conntrack)?;
        }
        let isolated = state.cluster.pods.iter().map(Arc::as_ref).map(ruleset.isolates());
        let isolated_pods = isolated.filter(|it| *it).count();
        self.installed = Some(installed);
        // This follows the cuts, because denied packets may have opened flows while the rules were gone.
        self.update_latches()?;
        outcome?;
        self.end_stale_flows();
        Ok(InForce { isolated_pods })
    }

    /// Returns the tables for routed packets, if they differ for this state. They change with the policies, because a Pod
    /// must not start before the rules of its exit.
    fn routed_tables(&mut self, state: &PolicyState) -> Vec<Wanted> {
        let (known, external) = (self.networks.take(), external(state));
        if known.as_ref() == Some(&state.networks) && external == self.nat.external {
            return Vec::new();
        }
        // The new rules would let streams into a LAN that were tracked without a translation while it was down.
        if known.is_some_and(|known| known.gateway_to != state.networks.gateway_to) {
            let former = self.store.former.clone();
            (self.networks, self.may_have_stale_flows) = (Some(state.networks.clone()), true);
            self.end_stale_flows();
            (self.networks, self.store.former) = (None, former);
        }
        let Options { bridge, ranges, .. } = &self.options;
        let [guards, translations] =
            networks(bridge, ranges, &state.networks, self.abilities.rewrites);
        (self.nat.networks, self.nat.external, self.may_have_stale_flows) =
            (translations, external, true);
        [(&NETWORKS, guards)].into_iter().chain(self.nat_table()).collect()
    }

    /// Returns the table of translations, unless that of an earlier daemon must stay until the host's state is known.
    fn nat_table(&self) -> Option<Wanted> {
        let is_inherited =
            self.nat.host.is_none() && self.store.exists(&NAT).is_none() && has_rules(&NAT);
        (!is_inherited).then(|| (&NAT, self.rules().nat(&self.nat)))
    }

    /// Updates the latches. The rules that open them come first and go last.
    fn update_latches(&mut self) -> Result<(), NftError> {
        let Some(Installed { state, ruleset, .. }) = &self.installed else { return Ok(()) };
        self.latches.want(&self.options.bridge, state, ruleset, is_rp_filter_strict());
        if !self.latches.are_wanted() {
            self.latches.apply();
        }
        // A latch that could not be removed must stay open.
        let are_wanted = self.latches.are_wanted() || self.latches.failure.is_some();
        if self.store.exists(&LATCH) != Some(are_wanted) {
            self.store.commit(None, &[(&LATCH, are_wanted.then(latch))])?;
        }
        if std::mem::replace(&mut self.nat.has_latches, are_wanted) != are_wanted {
            self.store.commit(None, self.nat_table().as_slice())?;
        }
        self.apply_latches(false);
        Ok(())
    }

    /// Gives new interfaces their latches. With `hurry`, none is left to further CNI plugins any longer.
    pub(super) fn apply_latches(&mut self, hurry: bool) {
        if self.store.exists(&LATCH) == Some(true) || !self.latches.are_wanted() {
            if hurry { self.latches.hurry() } else { self.latches.apply() }
        }
    }

    /// Returns the warnings about features in use that this kernel does not allow.
    pub(super) fn limits(&self) -> impl Iterator<Item = Diagnosis> {
        let networks = self.networks.as_ref().filter(|_| !self.abilities.rewrites);
        let is_stranded = networks
            .is_some_and(|state| !state.served.is_empty() && !state.without_gateway.is_empty());
        let effect = "Pods without a default gateway do not reach the networks of this host";
        self.latches
            .failure
            .clone()
            .into_iter()
            .chain(is_stranded.then(|| without_rewrites(effect)))
    }

    /// Installs the translations that a host in this state needs, and the limits of its forwarding. Returns false if they
    /// must wait for the first policies, which replace all tables of an earlier daemon at once.
    pub(super) fn configure_host(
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
    pub(super) fn release_forwarding(&mut self) -> Result<(), PolicyError> {
        self.nat
            .host
            .clone()
            .map_or(Ok(()), |(host, _)| self.configure_host(&host, &Routers::default()).map(drop))
    }

    /// Makes the next [`Self::end_stale_flows`] check the flows, because routes have changed.
    pub(super) fn invalidate_translations(&mut self) {
        self.may_have_stale_flows = true;
    }

    /// Ends the flows with an outdated translation, if there may be any. After an error, the next call tries again.
    pub(super) fn end_stale_flows(&mut self) {
        let (true, Some((host, _)), Some(networks)) =
            (self.may_have_stale_flows, &self.nat.host, &self.networks)
        else {
            return;
        };
        if host.addresses.is_empty() {
            return;
        }
        let (ranges, former) = (&self.options.ranges, &self.store.former);
        let ended = own_addresses().and_then(|own| {
            let translations = Translations { ranges, host, networks, former, own: &own };
            if !networks.exit_elsewhere.is_empty() {
                self.conntrack.mark(FROM_OUTSIDE, |flow| translations.predates_exit(flow))?;
            }
            self.conntrack.end(None, |flow| translations.judge(flow))
        });
        debug!(?ended, "ended the flows with an outdated translation");
        if ended.is_ok() {
            self.store.former = Former::new(host, networks);
            self.may_have_stale_flows = false;
        }
    }

    /// Returns whether the rules of an earlier daemon are in force.
    pub(super) fn has_inherited_rules(&self) -> bool {
        self.is_first && crate::examine::has_policies()
    }

    /// Installs those of the optional tables again whose content is unknown. Returns an error message if one fails.
    pub(super) fn restore_optional(&mut self) -> Option<String> {
        let (mut lost, mut failure) = (self.store.lost(), None);
        // Only the policies open the latches. Translations need the guards of the networks.
        lost.retain(|(id, _)| *id != &LATCH);
        lost.sort_by_key(|(id, _)| *id != &NETWORKS);
        for (id, table) in lost {
            let table = if id == &NAT { self.rules().nat(&self.nat) } else { table };
            if let Err(error) = self.store.commit(None, &[(id, table)]) {
                failure = Some(format!("cannot restore table {}: {error}", id.name));
            }
        }
        failure
    }

    /// Returns the state that is in force.
    pub(super) fn state(&self) -> Option<&PolicyState> {
        self.installed.as_ref().map(|installed| &*installed.state)
    }

    pub(super) fn bridge(&self) -> &str {
        &self.options.bridge
    }

    /// Returns whether a Pod has published a port of the host.
    pub(super) fn publishes(&self, number: u16) -> bool {
        let mut ports = self.nat.host.iter().flat_map(|(host, _)| host.published.iter().flatten());
        ports.any(|(port, _)| port.host_port == number)
    }

    /// Returns whether traffic that leaves the mesh is masqueraded.
    pub(super) fn masquerades(&self) -> bool {
        self.nat.host.as_ref().is_some_and(|(host, _)| host.masquerade)
            && self.store.exists(&NAT) == Some(true)
    }

    /// Deletes all tables. Missing tables are no error. That for plain routes
    /// is deleted with its interfaces, since not every kernel has its family.
    pub(super) fn remove(&mut self) -> Result<(), NftError> {
        self.invalidate();
        self.store.execute(&TABLES.map(Transaction::deletion)).map(drop)
    }

    /// Marks the content of the tables as unknown, so that the next change replaces them.
    pub(super) fn invalidate(&mut self) {
        (self.installed, self.networks) = (None, None);
        self.nat.has_latches = false;
        self.store.invalidate();
    }

    /// Returns the first damage by other software, if there is any. Sysctls are corrected at once.
    pub(super) fn interference(&mut self) -> Option<Damage> {
        self.unverified = None;
        self.installed.as_ref()?;
        if let Err(error) = self.require_bridge_filter() {
            self.unverified = Some(error.to_string());
        }
        if let Ok(changed) = ignore_routers(&self.options.bridge)
            .inspect_err(|e| self.unverified = Some(e.to_string()))
            && let [first, ..] = &changed[..]
        {
            let effect = "a Pod could have posed as a router until it was disabled";
            return Some(Damage::Other(format!("{} was enabled: {effect}", first.display())));
        }
        if self.nat.host.as_ref().is_some_and(|(host, _)| host.published.is_some()) {
            route_loopback(&self.options.bridge);
        }
        match self.store.difference(self.installed.as_ref()?) {
            Ok(wrong) => wrong.map(Damage::Table),
            Err(error) => {
                self.unverified =
                    Some(format!("cannot check whether the rules are installed: {error}"));
                None
            }
        }
    }

    /// Returns a description of the first rule that a Pod's port lacks; `None` if it has all.
    pub(super) fn lacking(&mut self, name: &str) -> io::Result<Option<String>> {
        let Some(Installed { state, ruleset, .. }) = &self.installed else {
            return Ok((!self.has_inherited_rules()).then(|| "no rules are installed".to_owned()));
        };
        let Some(port) = state.ports.get(name) else {
            return Ok(Some(format!("the port {name} is closed")));
        };
        let mut own = nft::ports(&BTreeMap::from([(name.to_owned(), port.clone())]));
        own.sets.remove(nft::PROBED);
        let addresses = port.addresses.iter().copied().map(Key::Address);
        let pod: Vec<_> = addresses.chain([Key::Pod(pod_number(port.mac))]).collect();
        let of_port =
            own.sets.iter().map(|(set, of)| (&PORTS, set, of.elements.keys().collect::<Vec<_>>()));
        let of_pod = ruleset.sets.iter().map(|(set, of)| {
            (&POLICIES, set, pod.iter().filter(|key| of.elements.contains_key(key)).collect())
        });
        for (table, set, keys) in of_port.chain(of_pod) {
            for key in keys {
                if !transaction::has_element(&mut self.store.netlink, table, set, key)? {
                    let table = table.name;
                    return Ok(Some(format!("{name} is missing in set {set} of table {table}")));
                }
            }
        }
        Ok(None)
    }

    /// Returns the packets that each policy allowed and denied.
    pub(super) fn counts(&mut self) -> io::Result<Counts> {
        let Some(Installed { ruleset, .. }) = &self.installed else { return Ok(Counts::new()) };
        compare::counts(&mut self.store.netlink, ruleset)
    }

    /// Deletes connections of a Pod that opened too many, and returns its port and the number that it had.
    pub(super) fn relieve(&mut self, max: usize) -> io::Result<Option<(&Port, usize)>> {
        let Some(Installed { state, .. }) = &self.installed else { return Ok(None) };
        self.conntrack.relieve(&state.ports, max)
    }
}

/// Deletes all of Weft's tables without a daemon.
pub(crate) fn remove_tables() -> Result<(), NftError> {
    crate::trace::remove_leftovers(&mut Netfilter::default());
    // This fails if the kernel has no tables of this family.
    let _ = transaction::run(&Transaction::deletion(&PLAIN_ROUTES).to_string());
    let all = TABLES.into_iter().chain(FORMER);
    transaction::run(&all.map(|id| Transaction::deletion(id).to_string()).collect::<String>())
}
