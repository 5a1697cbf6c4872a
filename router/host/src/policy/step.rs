//! Computes the content of the tables, and the step from the installed ones to those of a new state.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use weft_desired::host::HostState;
use weft_desired::policy::PolicyState;
use weft_layout::rules::NAT;
use weft_policy::nft::{self, Port, Ruleset, Selections, Table, Tightening, Transaction};
use weft_policy::{Cluster, Pod};

use super::{Abilities, Options};
use crate::firewall::dropped::{sample_forwarded, sample_routed};
use crate::forwarding::Routers;
use crate::sysctl::is_rp_filter_strict;
use crate::tables::{
    add_dns_port, add_transit, balanced, host_nat, host_without_nat, local_networks, pass_to_pods,
};

/// The tables of policies and ports, and the state that they enforce.
#[derive(Debug)]
pub(super) struct Installed {
    pub(super) state: Arc<PolicyState>,
    pub(super) ruleset: Ruleset,
    pub(super) ports: Table,
    pub(super) transit: Transit,
}

/// The limits of the host's forwarding, and whether it has Services.
pub(super) type Transit = (Routers, bool);

/// The transactions that lead to a new state, and their effect on existing connections.
pub(super) struct Step {
    /// The tables after `changes`.
    pub(super) installed: Installed,
    pub(super) changes: Vec<Transaction>,
    pub(super) tightening: Tightening,
    /// The addresses that are added to a port or removed from one.
    pub(super) moved: BTreeSet<IpAddr>,
}

/// The sources of the table of translations.
#[derive(Debug, Default)]
pub(super) struct NatParts {
    pub(super) host: Option<(HostState, Routers)>,
    /// The rules of a gateway, an exit or a Node.
    pub(super) networks: Option<Table>,
    /// The result of [`external`].
    pub(super) external: BTreeSet<IpAddr>,
    pub(super) has_latches: bool,
}

/// The settings and kernel features on which the generated rules depend, besides the state.
pub(super) struct Rules<'a> {
    pub(super) options: &'a Options,
    /// Whether the kernel can log dropped packets.
    pub(super) log: bool,
    pub(super) abilities: Abilities,
}

impl Rules<'_> {
    /// Returns the step to `state`. Without `known`, the tables are replaced.
    pub(super) fn step(
        &self,
        selections: &mut Selections,
        known: Option<Installed>,
        state: Arc<PolicyState>,
        transit: Transit,
    ) -> Step {
        let Some(Installed { state: before, mut ruleset, mut ports, transit: former }) = known
        else {
            let (ruleset, ports) = (
                self.ruleset(selections, &state.cluster, &state, &transit),
                self.ports(&state.ports, &state),
            );
            let mut changes = vec![ruleset.transaction_from(None), ports.transaction_from(None)];
            changes.extend(nft::FORMER.iter().map(Transaction::deletion));
            let installed = Installed { state, ruleset, ports, transit };
            let (tightening, moved) = (Tightening::Anywhere, BTreeSet::new());
            return Step { installed, changes, tightening, moved };
        };
        // Further prefixes of Pods have rules of their own, which an excerpt without those Pods would lose.
        let has_prefixes =
            before.ports.values().chain(state.ports.values()).any(|port| !port.prefixes.is_empty());
        let excerpts =
            || ruleset.excerpts(&before.cluster, &state.cluster, |pod| is_local(&state, pod));
        let excerpts = (!has_prefixes && former == transit).then(excerpts).flatten();
        let small = excerpts.and_then(|[old, new]| {
            let [old, new] = [(old, &before), (new, &state)].map(|(cluster, of)| {
                self.ruleset(&mut Selections::default(), &cluster, of, &transit)
            });
            Some((new.transaction_from(Some(&old)), new))
                .filter(|(change, _)| change.holds_for_whole())
        });
        let (policies, tightening) = if let Some((change, new)) = small {
            let tightening = new.tightening(&ruleset, &change);
            ruleset.apply(&change, new);
            (change, tightening)
        } else {
            tracing::debug!("compiling the whole cluster");
            let old = std::mem::replace(
                &mut ruleset,
                self.ruleset(selections, &state.cluster, &state, &transit),
            );
            let change = ruleset.transaction_from(Some(&old));
            let tightening = ruleset.tightening(&old, &change);
            (change, tightening)
        };
        let [old, new] = nft::changed_ports(&before.ports, &state.ports);
        let excerpt = self.ports(&new, &state);
        let change = excerpt.transaction_from(Some(&self.ports(&old, &before)));
        ports.apply(&change, excerpt);
        let installed = Installed { state, ruleset, ports, transit };
        Step { installed, changes: vec![policies, change], tightening, moved: moved(&old, &new) }
    }

    /// Compiles the cluster of a state, or an excerpt of it.
    fn ruleset(
        &self,
        selections: &mut Selections,
        cluster: &Cluster,
        state: &PolicyState,
        (routers, has_services): &Transit,
    ) -> Ruleset {
        let Options { bridge, ranges, .. } = self.options;
        let mut ruleset =
            Ruleset::recompile(selections, cluster, bridge, |pod| is_local(state, pod))
                .with_gateway(bridge, ranges, &state.gateway, &external(state))
                .with_prefixes(&state.ports, cluster.mesh.as_deref())
                .with_old_network(state.networks.old.as_ref().map_or(&[], |it| &it.ranges));
        add_transit(&mut ruleset, bridge, routers, *has_services);
        if !self.abilities.looks_up {
            // The host's sockets are still known by their users.
            ruleset.chains.values_mut().for_each(|lines| {
                lines.retain(|line| !line.action.to_string().starts_with("fib "))
            });
        }
        if self.options.serves_dns && self.abilities.rewrites {
            add_dns_port(&mut ruleset, &state.gateway.addresses);
        }
        let ruleset = if self.abilities.resets { ruleset.with_resets() } else { ruleset };
        if self.log { sample_forwarded(ruleset.with_drop_log(), bridge) } else { ruleset }
    }

    fn ports(&self, ports: &BTreeMap<String, Port>, state: &PolicyState) -> Table {
        let mut table = nft::ports(ports);
        local_networks(&self.options.ranges, &state.networks)
            .into_iter()
            .for_each(|part| table.merge(part));
        let table =
            if self.abilities.rewrites { table } else { nft::without_rewrites(table) }.linked();
        let table =
            if self.options.is_all_encrypted { nft::without_kernel_paths(table) } else { table };
        if self.log { table.with_drop_log() } else { table }
    }

    /// Returns the table of translations, if the host needs one.
    pub(super) fn nat(&self, parts: &NatParts) -> Option<Table> {
        let Options { bridge, ranges, .. } = self.options;
        let mut table = parts.networks.clone().unwrap_or_else(|| Table::new(&NAT));
        if let Some((host, routers)) =
            parts.host.as_ref().filter(|(host, _)| !host.addresses.is_empty())
        {
            // A kernel without NAT is no problem if no Pod needs a translation.
            if self.abilities.translates || host.masquerade || host.published.is_some() {
                let own = host_nat(
                    bridge,
                    ranges,
                    host,
                    routers,
                    is_rp_filter_strict(),
                    self.abilities.rewrites,
                );
                table.merge(if self.log { sample_routed(own, bridge, host) } else { own });
                table.merge(balanced(bridge, ranges, &parts.external));
            } else {
                table.merge(host_without_nat(bridge, host, routers));
            }
        }
        pass_to_pods(&mut table, bridge, parts.has_latches);
        Some(table.linked()).filter(|table| !table.chains.is_empty())
    }
}

/// Returns the addresses of the Pods that other software has connected.
pub(super) fn external(state: &PolicyState) -> BTreeSet<IpAddr> {
    state
        .ports
        .values()
        .filter(|port| port.external)
        .flat_map(|port| &port.addresses)
        .copied()
        .collect()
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
