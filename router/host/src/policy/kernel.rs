//! The tables in the kernel: how they follow the desired state, and whether they are still in force.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use tracing::{debug, info, warn};
use weft_api::publish::PortProtocol;
use weft_desired::host::HostState;
use weft_desired::networks::NetworkState;
use weft_desired::policy::{Basis, InForce, PolicyState};
use weft_layout::rules::{FORMER, LOCAL_NETWORKS, NAT, NETWORKS, PLAIN_ROUTES, VXLAN};
use weft_policy::nft::{
    self, Key, POLICIES, PORTS, Port, Selections, Table, TableId, Tightening, Transaction,
    pod_number,
};

use super::cuts::{cut_flows, own_addresses, vacated};
use super::step::{Installed, Rules, Step};
use super::translations::{Former, Translations};
use super::{Options, PolicyError};
use crate::bridge_filter;
use crate::firewall::dropped::sample_routed;
use crate::forwarding::Routers;
use crate::netfilter::compare::{self, Counts};
use crate::netfilter::conntrack::Conntrack;
use crate::netfilter::content::Fingerprint;
use crate::netfilter::netlink::Netfilter;
use crate::netfilter::transaction::{self, NftError};
use crate::sysctl::{ignore_routers, is_rp_filter_strict, route_loopback};
use crate::tables::{host_nat, host_without_nat, local_networks, networks};

/// The words with which `nft` reports an expression that the kernel does not have.
const LACKING: &str = "No such file or directory";

/// All tables except that for plain routes.
const TABLES: [&TableId; 6] = [&POLICIES, &PORTS, &NAT, &VXLAN, &NETWORKS, &LOCAL_NETWORKS];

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
    netlink: Netfilter,
    conntrack: Conntrack,
    /// Whether the kernel can reset TCP connections, as far as this is known.
    resets: bool,
    /// Whether the module `br_netfilter` was missing at the last check.
    was_bypassed: bool,
    /// The state that the table for masquerading follows.
    host: Option<HostState>,
    /// Whether translations or routes have changed since the flows were checked, and the translations at that time.
    may_have_stale_flows: bool,
    former: Former,
    /// Whether this daemon has not installed any policies yet.
    is_first: bool,
    /// The state that the tables for networks follow, if that is known.
    networks: Option<Arc<NetworkState>>,
    selections: Selections,
    /// The rules in force; `None` if they are unknown, at the start and after a failure.
    installed: Option<Installed>,
    /// The tables that only exist sometimes, by name: those for masquerading and for kernel paths. A missing entry means
    /// that the table is unknown, and `None` that there is none.
    optional: BTreeMap<&'static str, Option<Table<String>>>,
    /// The last content of these tables that the kernel accepted. A table that it never accepted needs no repair: the
    /// sender of the request got the error, and may do without the table.
    kept: BTreeMap<&'static str, Table<String>>,
    /// The generation of the nftables ruleset when the tables were last known to be intact.
    intact: Option<u32>,
    /// The rules and intervals of each table as `nft` last wrote them, by its name.
    fingerprints: BTreeMap<&'static str, Fingerprint>,
    /// The reason why the last [`Self::interference`] could not check or correct something.
    pub(super) unverified: Option<String>,
}

impl Kernel {
    pub(super) fn new(options: Options, log: bool) -> Self {
        Self {
            options,
            log,
            resets: true,
            may_have_stale_flows: true,
            is_first: true,
            ..Self::default()
        }
    }

    /// Updates the tables to this state. The old rules stay in force until the new ones are, including those of an
    /// earlier daemon.
    pub(super) fn enforce(&mut self, state: Arc<PolicyState>) -> Result<InForce, PolicyError> {
        match self.install(state.clone()) {
            // The kernel may lack the module nft_reject_inet. Policies matter more.
            Err(PolicyError::Nft(NftError::Refused(why)))
                if self.resets && why.contains(LACKING) =>
            {
                self.resets = false;
                let outcome = self.install(state);
                self.resets = outcome.is_err();
                outcome
            }
            outcome => outcome,
        }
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
        let rules = Rules { options: &self.options, log: self.log, resets: self.resets };
        let known = self.installed.take();
        let before = known.as_ref().map(|known| known.state.clone());
        let Step { installed, changes, mut tightening, moved } =
            rules.step(&mut self.selections, known, state);
        let Installed { state, ruleset, ports } = &installed;
        if self.execute(&changes)? {
            self.take_fingerprint(ruleset, &changes);
            self.take_fingerprint(ports, &changes);
        }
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
        let networks = state.networks.clone();
        self.installed = Some(installed);
        self.update_networks(networks)?;
        Ok(InForce { isolated_pods })
    }

    /// Updates the tables for networks outside the mesh. They belong to the policies, because a Pod must not start before the
    /// rules of its exit.
    fn update_networks(&mut self, state: Arc<NetworkState>) -> Result<(), NftError> {
        let known = self.networks.take();
        if known.as_ref() != Some(&state) {
            let Options { bridge, ranges, .. } = &self.options;
            let (routed, local) =
                (networks(bridge, ranges, &state), local_networks(ranges, &state));
            // The new rules would let streams into a LAN that were tracked without a translation while it was down.
            if known.is_some_and(|known| known.gateway_to != state.gateway_to) {
                let former = self.former.clone();
                (self.networks, self.may_have_stale_flows) = (Some(state.clone()), true);
                self.end_stale_flows();
                (self.networks, self.former) = (None, former);
            }
            self.replace(&NETWORKS, routed)?;
            self.replace(&LOCAL_NETWORKS, local)?;
            self.may_have_stale_flows = true;
        }
        self.networks = Some(state);
        self.end_stale_flows();
        Ok(())
    }

    /// Installs the translations that a host in this state needs, and the limits of its forwarding.
    pub(super) fn configure_host(
        &mut self,
        host: &HostState,
        routers: &Routers,
    ) -> Result<(), NftError> {
        let Options { bridge, ranges, .. } = &self.options;
        let wanted = (!host.addresses.is_empty())
            .then(|| host_nat(bridge, ranges, host, routers, is_rp_filter_strict()))
            .map(
                |table| {
                    if self.log { sample_routed(table, bridge, &host.addresses) } else { table }
                },
            );
        match self.replace(&NAT, wanted) {
            // A kernel without NAT is no problem if no Pod needs a translation.
            Err(error) if !host.masquerade && host.published.is_none() => {
                debug!(%error, "cannot create table {NAT}");
                let rest = host_without_nat(&self.options.bridge, host, routers);
                self.replace(&NAT, Some(rest).filter(|it| !it.chains.is_empty()))?;
            }
            outcome => outcome?,
        }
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
        let before = self.host.replace(host.clone());
        self.may_have_stale_flows |= before.as_ref().map(relevant) != Some(relevant(host));
        self.end_stale_flows();
        if host.masquerade && !before.is_some_and(|before| before.masquerade) {
            info!(table = NAT.name, "masquerading traffic that leaves the mesh");
        }
        Ok(())
    }

    /// Removes the limits of the host's forwarding, which Weft has disabled again.
    pub(super) fn release_forwarding(&mut self) -> Result<(), NftError> {
        self.host.clone().map_or(Ok(()), |host| self.configure_host(&host, &Routers::default()))
    }

    /// Makes the next [`Self::end_stale_flows`] check the flows, because routes have changed.
    pub(super) fn invalidate_translations(&mut self) {
        self.may_have_stale_flows = true;
    }

    /// Ends the flows with an outdated translation, if there may be any. After an error, the next call tries again.
    pub(super) fn end_stale_flows(&mut self) {
        let (true, Some(host), Some(networks)) =
            (self.may_have_stale_flows, &self.host, &self.networks)
        else {
            return;
        };
        if host.addresses.is_empty() {
            return;
        }
        let (ranges, former) = (&self.options.ranges, &self.former);
        let ended = own_addresses().and_then(|own| {
            let translations = Translations { ranges, host, networks, former, own: &own };
            self.conntrack.end(None, |flow| translations.judge(flow))
        });
        debug!(?ended, "ended the flows with an outdated translation");
        if ended.is_ok() {
            self.former = Former::new(host, networks);
            self.may_have_stale_flows = false;
        }
    }

    /// Returns whether the rules of an earlier daemon are in force.
    pub(super) fn has_inherited_rules(&self) -> bool {
        self.is_first && crate::examine::has_policies()
    }

    /// Installs those of the optional tables again whose content is unknown. Returns an error message if one fails.
    pub(super) fn restore_optional(&mut self) -> Option<String> {
        let unknown = self.kept.values().filter(|table| !self.optional.contains_key(table.id.name));
        let mut unknown: Vec<_> = unknown.cloned().collect();
        // The table for networks comes first. As soon as any NAT chain exists, the kernel sends ICMP errors about masqueraded
        // flows to the LAN that opened them. Without the marks of this table, they would take the uplink.
        unknown.sort_by_key(|table| table.id != &NETWORKS);
        let mut failure = None;
        for table in unknown {
            let id = table.id;
            if let Err(error) = self.replace(id, Some(table)) {
                failure = Some(format!("cannot restore table {}: {error}", id.name));
            }
        }
        failure
    }

    /// Returns those of the keys that are in a set.
    pub(super) fn find(
        &mut self,
        table: &TableId,
        set: &str,
        keys: Vec<Key>,
    ) -> io::Result<Vec<Key>> {
        let mut found = Vec::new();
        for key in keys {
            if transaction::has_element(&mut self.netlink, table, set, &key)? {
                found.push(key);
            }
        }
        Ok(found)
    }

    /// Replaces a table that only exists sometimes. `None` deletes it.
    pub(super) fn replace(
        &mut self,
        id: &'static TableId,
        wanted: Option<Table<String>>,
    ) -> Result<(), NftError> {
        let known = self.optional.remove(id.name);
        if known.is_none() {
            self.former.add_found(&mut self.netlink, id);
        }
        if wanted.is_none() {
            self.kept.remove(id.name);
        }
        let change = match (&wanted, &known) {
            (Some(wanted), known) => {
                wanted.transaction_from(known.as_ref().and_then(Option::as_ref))
            }
            (None, Some(None)) => Transaction { table: id, commands: Vec::new() },
            // An earlier daemon may have left it.
            (None, _) => Transaction::deletion(id),
        };
        let changes = [change];
        let has_run_nft = match self.execute(&changes) {
            // Other software may have deleted the table.
            Err(_) if known.is_some() => return self.replace(id, wanted),
            outcome => outcome?,
        };
        if let Some(table) = wanted.as_ref().filter(|_| has_run_nft) {
            self.take_fingerprint(table, &changes);
        }
        self.kept.extend(wanted.clone().map(|table| (id.name, table)));
        self.optional.insert(id.name, wanted);
        Ok(())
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
        let mut ports = self.host.iter().flat_map(|host| host.published.iter().flatten());
        ports.any(|(port, _)| port.host_port == number)
    }

    /// Returns whether traffic that leaves the mesh is masqueraded.
    pub(super) fn masquerades(&self) -> bool {
        self.host.as_ref().is_some_and(|host| host.masquerade)
            && matches!(self.optional.get(NAT.name), Some(Some(_)))
    }

    /// Deletes all tables. Missing tables are no error. That for plain routes
    /// is deleted with its interfaces, since not every kernel has its family.
    pub(super) fn remove(&mut self) -> Result<(), NftError> {
        self.invalidate();
        self.execute(&TABLES.map(Transaction::deletion)).map(drop)
    }

    /// Marks the content of the tables as unknown, so that the next change replaces them.
    pub(super) fn invalidate(&mut self) {
        (self.installed, self.networks) = (None, None);
        self.optional.clear();
    }

    /// Executes transactions. Returns whether `nft` was needed.
    fn execute(&mut self, transactions: &[Transaction]) -> Result<bool, NftError> {
        let before = self.generation();
        let has_run_nft = transaction::execute(&mut self.netlink, transactions)?;
        // With more than one transaction, another program may have interfered. The next check will show it.
        let after = self.generation();
        let own = before.zip(after).is_some_and(|(before, after)| after.wrapping_sub(before) <= 1);
        self.intact = after.filter(|_| own && self.intact == before);
        Ok(has_run_nft)
    }

    /// Reads back a table if one of these transactions has just changed it.
    fn take_fingerprint<R>(&mut self, table: &Table<R>, changes: &[Transaction]) {
        if changes.iter().any(|it| it.table == table.id && !it.commands.is_empty()) {
            self.fingerprints.remove(table.id.name);
            let read = Fingerprint::read(&mut self.netlink, table);
            let read =
                read.inspect_err(|error| warn!(%error, "cannot read back table {}", table.id));
            self.fingerprints.extend(read.ok().map(|fingerprint| (table.id.name, fingerprint)));
        }
    }

    /// Notes that the transaction with this generation changed none of the tables, so that they need no comparison.
    pub(super) fn skip(&mut self, generation: u32) {
        if self.intact == Some(generation.wrapping_sub(1)) {
            self.intact = Some(generation);
        }
    }

    /// Returns whether the tables were known to be intact at or after this generation.
    pub(super) fn has_checked(&self, generation: u32) -> bool {
        self.intact.is_some_and(|intact| intact.wrapping_sub(generation) < u32::MAX / 2)
    }

    /// Returns the generation of the nftables ruleset, where the kernel provides it.
    fn generation(&mut self) -> Option<u32> {
        compare::generation(&mut self.netlink).ok().flatten()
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
        if self.host.as_ref().is_some_and(|host| host.published.is_some()) {
            route_loopback(&self.options.bridge);
        }
        let generation = self.generation();
        if generation.is_some() && generation == self.intact {
            return None;
        }
        match self.difference() {
            Ok(None) => {
                self.intact = generation;
                None
            }
            Ok(wrong) => wrong.map(Damage::Table),
            Err(error) => {
                self.unverified =
                    Some(format!("cannot check whether the rules are installed: {error}"));
                None
            }
        }
    }

    /// Returns a description of the first difference between the tables and their installed content.
    fn difference(&mut self) -> io::Result<Option<String>> {
        let Some(Installed { ruleset, ports, .. }) = &self.installed else { return Ok(None) };
        let netlink = &mut self.netlink;
        let mut wrong =
            compare::difference(netlink, ruleset, self.fingerprints.get(POLICIES.name))?;
        for table in [ports].into_iter().chain(self.optional.values().flatten()) {
            if wrong.is_none() {
                wrong = compare::difference(netlink, table, self.fingerprints.get(table.id.name))?;
            }
        }
        Ok(wrong)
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
                if !transaction::has_element(&mut self.netlink, table, set, key)? {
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
        compare::counts(&mut self.netlink, ruleset)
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
