//! Computes the step from the installed tables of policies and ports to those of a new state.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use weft_desired::policy::PolicyState;
use weft_policy::nft::{self, Port, Ruleset, Selections, Table, Tightening, Transaction};
use weft_policy::{Cluster, Pod};

use super::Options;
use crate::firewall::dropped::sample_forwarded;

/// The tables of policies and ports, and the state that they enforce.
#[derive(Debug)]
pub(super) struct Installed {
    pub(super) state: Arc<PolicyState>,
    pub(super) ruleset: Ruleset,
    pub(super) ports: Table<String>,
}

/// The transactions that lead to a new state, and their effect on existing connections.
pub(super) struct Step {
    /// The tables after `changes`.
    pub(super) installed: Installed,
    pub(super) changes: Vec<Transaction>,
    pub(super) tightening: Tightening,
    /// The addresses that are added to a port or removed from one.
    pub(super) moved: BTreeSet<IpAddr>,
}

/// The settings and kernel features on which the generated rules depend, besides the state.
pub(super) struct Rules<'a> {
    pub(super) options: &'a Options,
    /// Whether the kernel can log dropped packets, and reset TCP connections.
    pub(super) log: bool,
    pub(super) resets: bool,
}

impl Rules<'_> {
    /// Returns the step to `state`. Without `known`, the tables are replaced.
    pub(super) fn step(
        &self,
        selections: &mut Selections,
        known: Option<Installed>,
        state: Arc<PolicyState>,
    ) -> Step {
        let Some(Installed { state: before, mut ruleset, mut ports }) = known else {
            let (ruleset, ports) =
                (self.ruleset(selections, &state.cluster, &state), self.ports(&state.ports));
            let mut changes = vec![ruleset.transaction_from(None), ports.transaction_from(None)];
            changes.extend(nft::FORMER.iter().map(Transaction::deletion));
            let installed = Installed { state, ruleset, ports };
            let (tightening, moved) = (Tightening::Anywhere, BTreeSet::new());
            return Step { installed, changes, tightening, moved };
        };
        // Further prefixes of Pods have rules of their own, which an excerpt without those Pods would lose.
        let has_prefixes =
            before.ports.values().chain(state.ports.values()).any(|port| !port.prefixes.is_empty());
        let excerpts =
            || ruleset.excerpts(&before.cluster, &state.cluster, |pod| is_local(&state, pod));
        let excerpts = (!has_prefixes).then(excerpts).flatten();
        let small = excerpts.and_then(|[old, new]| {
            let [old, new] = [(old, &before), (new, &state)]
                .map(|(cluster, of)| self.ruleset(&mut Selections::default(), &cluster, of));
            Some((new.transaction_from(Some(&old)), new))
                .filter(|(change, _)| change.holds_for_whole())
        });
        let (policies, tightening) = if let Some((change, new)) = small {
            let tightening = new.tightening(&ruleset, &change);
            ruleset.apply(&change, new);
            (change, tightening)
        } else {
            let old =
                std::mem::replace(&mut ruleset, self.ruleset(selections, &state.cluster, &state));
            let change = ruleset.transaction_from(Some(&old));
            let tightening = ruleset.tightening(&old, &change);
            (change, tightening)
        };
        let [old, new] = nft::changed_ports(&before.ports, &state.ports);
        let excerpt = self.ports(&new);
        let change = excerpt.transaction_from(Some(&self.ports(&old)));
        ports.apply(&change, excerpt);
        let installed = Installed { state, ruleset, ports };
        Step { installed, changes: vec![policies, change], tightening, moved: moved(&old, &new) }
    }

    /// Compiles the cluster of a state, or an excerpt of it.
    fn ruleset(
        &self,
        selections: &mut Selections,
        cluster: &Cluster,
        state: &PolicyState,
    ) -> Ruleset {
        let Options { bridge, ranges, .. } = self.options;
        let external = state.ports.values().filter(|port| port.external);
        let external = external.flat_map(|port| &port.addresses).copied().collect();
        let ruleset = Ruleset::recompile(selections, cluster, bridge, |pod| is_local(state, pod))
            .with_gateway(bridge, ranges, &state.gateway, &external)
            .with_prefixes(&state.ports)
            .with_old_network(state.networks.old.as_ref().map_or(&[], |it| &it.ranges));
        let ruleset = if self.resets { ruleset.with_resets() } else { ruleset };
        if self.log { sample_forwarded(ruleset.with_drop_log(), bridge) } else { ruleset }
    }

    fn ports(&self, ports: &BTreeMap<String, Port>) -> Table<String> {
        let table = nft::ports(ports);
        let table =
            if self.options.is_all_encrypted { nft::without_kernel_paths(table) } else { table };
        if self.log { table.with_drop_log() } else { table }
    }
}

fn is_local(state: &PolicyState, pod: &Pod) -> bool {
    pod.node.as_deref() == Some(state.node.as_str())
}

/// Returns the addresses that were added to a port or removed from one.
fn moved(before: &BTreeMap<String, Port>, after: &BTreeMap<String, Port>) -> BTreeSet<IpAddr> {
    let [before, after] = [before, after].map(|ports| {
        let pairs = ports
            .iter()
            .flat_map(|(name, port)| port.addresses.iter().map(move |address| (name, *address)));
        pairs.collect::<BTreeSet<_>>()
    });
    before.symmetric_difference(&after).map(|(_, address)| *address).collect()
}
