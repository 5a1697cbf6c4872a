//! The order in which tables, tracked flows and latches follow the desired state.

mod inspection;
mod routed;

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Instant;

use tracing::{info, warn};
use weft_desired::networks::NetworkState;
use weft_desired::policy::{Basis, InForce, PolicyState};
use weft_layout::rules::{FLOWS, FORMER, LATCH, NAT, NETWORKS, PLAIN_ROUTES, VXLAN};
use weft_policy::nft::{POLICIES, PORTS, Port, Selections, TableId, Tightening, Transaction};

use super::abilities::Abilities;
use super::cuts::{cut_flows, lacks_handshake, vacated};
use super::step::{Installed, NatParts, Rules, Step};
use super::store::Store;
use super::{Options, PolicyError};
use crate::bridge_filter;
use crate::forwarding::Forwarding;
use crate::latches::Latches;
use crate::netfilter::conntrack::Conntrack;
use crate::netfilter::netlink::Netfilter;
use crate::netfilter::transaction::{self, NftError};
use crate::sysctl::is_rp_filter_strict;
use crate::tables::latch;
pub(super) use inspection::Damage;

/// All tables except that for plain routes.
const TABLES: [&TableId; 6] = [&POLICIES, &PORTS, &NAT, &VXLAN, &NETWORKS, &LATCH];

/// The tables, as far as this daemon knows them.
#[derive(Debug, Default)]
pub(super) struct Kernel {
    options: Options,
    /// Whether the kernel can log dropped packets.
    log: bool,
    abilities: Abilities,
    pub(super) store: Store,
    pub(super) latches: Latches,
    pub(super) conntrack: Conntrack,
    /// Whether the module `br_netfilter` was missing at the last check.
    was_bypassed: bool,
    /// Whether published ports lacked `route_localnet` at the last check.
    has_refused_loopback: bool,
    nat: NatParts,
    /// Whether translations or routes have changed since the flows were checked.
    may_have_stale_flows: bool,
    /// The networks whose routes have changed since then, if that is all.
    rerouted: BTreeSet<ipnet::IpNet>,
    /// Whether this daemon has not installed any policies yet.
    is_first: bool,
    /// Whether flows may have been tracked without rules, and are not checked yet.
    was_flushed: bool,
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
        let conntrack = Conntrack::new(options.recorder.clone().map(|it| it as _));
        Self {
            options,
            log,
            conntrack,
            may_have_stale_flows: true,
            is_first: true,
            ..Self::default()
        }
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
        self.was_flushed |= known.is_none() && !super::has_policies();
        let Step { installed, changes, mut tightening, moved } =
            rules.step(&mut self.selections, known, state, transit);
        let Installed { state, ruleset, .. } = &installed;
        let routed = self.routed_tables(state);
        self.may_have_stale_flows |=
            before.as_ref().is_some_and(|before| before.gateway != state.gateway);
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
                if !self.options.cut {
                    // Connections may outlast a change of the policies, but not their Pod.
                    tightening =
                        Tightening::At(vacated(&before.cluster.others, &state.cluster.others));
                }
                if let Tightening::At(addresses) | Tightening::AtPorts(addresses, _) =
                    &mut tightening
                {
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
        let mut cut = |moved, tightening, is_chosen| {
            let bridge = &self.options.bridge;
            cut_flows(&mut self.conntrack, bridge, &installed, moved, tightening, is_chosen)
                .map_err(PolicyError::Conntrack)
        };
        if self.options.cut || before.is_some() {
            cut(&moved, &tightening, |_| true)?;
        }
        let none = BTreeSet::new();
        if self.was_flushed && !(self.options.cut && tightening == Tightening::Anywhere) {
            cut(&none, &Tightening::Anywhere, lacks_handshake)?;
        }
        self.was_flushed = false;
        let isolated = state.cluster.pods.iter().map(Arc::as_ref).map(ruleset.isolates());
        let isolated_pods = isolated.filter(|it| *it).count();
        self.installed = Some(installed);
        // This follows the cuts, because denied packets may have opened flows while the rules were gone.
        self.update_latches()?;
        outcome?;
        self.end_stale_flows();
        Ok(InForce { isolated_pods })
    }

    /// Updates the latches. The rules that open them come first and go last.
    fn update_latches(&mut self) -> Result<(), NftError> {
        let Some(Installed { state, ruleset, .. }) = &self.installed else { return Ok(()) };
        // After a crash, the disk may lack the policy for which the last daemon has set a latch.
        if state.basis == Basis::Provisional {
            return Ok(());
        }
        self.latches.want(&self.options.bridge, state, ruleset, is_rp_filter_strict());
        if !self.latches.are_wanted() {
            self.latches.apply(Instant::now());
        }
        let is_on_standby = state.cluster.mesh.iter().any(|it| !it.standby.is_empty());
        // A latch that could not be removed must stay open.
        let are_wanted =
            self.latches.are_wanted() || self.latches.failure().is_some() || is_on_standby;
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
            let now = Instant::now();
            if hurry { self.latches.hurry(now) } else { self.latches.apply(now) }
        }
    }

    /// Returns whether the rules of an earlier daemon are in force.
    pub(super) fn has_inherited_rules(&self) -> bool {
        self.is_first && super::has_policies()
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

    /// Keeps an index of the tracked flows while there are many.
    pub(super) fn index_flows(&mut self, count: usize) {
        self.conntrack.index.maintain(count, &self.options.ranges, Instant::now());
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
    let all = TABLES.into_iter().chain(FORMER).chain([&FLOWS]);
    transaction::run(&all.map(|id| Transaction::deletion(id).to_string()).collect::<String>())
}
