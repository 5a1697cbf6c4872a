//! The latches keep isolated Pods closed when the nftables tables are gone. Decision 55 has the reasons.
//!
//! A latch is a filter of `tc` that demands a mark from the rules. A Pod's own frames reach the rules only after the
//! filters of its port, so they are stopped where they leave the bridge.

mod changes;
mod filter;
mod interface;
mod program;

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use netlink_sys::Socket;
use netlink_sys::protocols::NETLINK_ROUTE;
use tracing::warn;
use weft_api::diagnosis::Diagnosis;
use weft_desired::policy::PolicyState;
use weft_layout::{ROUTE_PORT, TAP_NAME};
use weft_policy::Direction;
use weft_policy::nft::{Port, Ruleset, pod_number};

use changes::Changes;
use interface::Interface;
pub(crate) use program::BARE_WAY;
use program::{Latch, address_end};

/// A program has at most 4,096 instructions, and needs two for each sender.
const MAX_SENDERS: usize = 2000;

/// The ports that lead to other nodes.
const UPLINKS: [&str; 4] = [TAP_NAME, "weft-vxlan4", "weft-vxlan6", ROUTE_PORT];

/// The latches of an interface, for arriving and for leaving frames.
type Pair = [Option<Latch>; 2];

/// The latches of all interfaces.
#[derive(Debug, Default)]
pub(crate) struct Latches {
    interfaces: BTreeMap<String, Interface>,
    changes: Changes,
    /// The last interface that has got back a latch which other software had deleted.
    pub(crate) restored: Option<String>,
}

impl Latches {
    /// Sets the desired latches. With `is_strict`, no routing rule guards the Pods with an exit.
    pub(crate) fn want(
        &mut self,
        bridge: &str,
        state: &PolicyState,
        ruleset: &Ruleset,
        is_strict: bool,
    ) {
        let ports = || state.ports.iter().filter(|(_, port)| !port.external);
        let numbers = |is_in: &dyn Fn(&Port) -> bool| {
            Arc::new(BTreeSet::from_iter(
                ports().filter(|(_, port)| is_in(port)).map(|(_, port)| pod_number(port.mac)),
            ))
        };
        let senders = numbers(&|port| ruleset.restricts(port, Direction::Egress));
        let routed = numbers(&|port| {
            senders.contains(&pod_number(port.mac))
                || is_strict && !port.addresses.is_disjoint(&state.networks.exit_elsewhere)
        });
        // The nodes of these Pods do not filter their multicast, so each receiver must.
        let confined = || {
            let all = state.cluster.mesh.iter().flat_map(|_| state.cluster.all_pods());
            all.filter(|pod| pod.is_confined())
        };
        let macs = confined().filter_map(|pod| pod.mac.map(pod_number));
        let refused =
            Arc::new(BTreeSet::from_iter(senders.iter().copied().chain(macs).take(MAX_SENDERS)));
        let at_open_pods = (!refused.is_empty()).then(|| Latch::From(refused.clone()));
        // Nor do they filter their packets to the further addresses of a Pod.
        let at_routers = LazyCell::new(|| {
            let addresses = confined().flat_map(|pod| pod.addresses.iter().copied());
            let ends = BTreeSet::from_iter(addresses.map(address_end));
            match refused.len() + ends.len() {
                0 => None,
                1..=MAX_SENDERS => Some(Latch::FromAfar(refused.clone(), Arc::new(ends))),
                _ => Some(Latch::All),
            }
        });
        let others = (!senders.is_empty()).then_some(Latch::From(senders));
        let mut before = std::mem::take(&mut self.interfaces);
        let is_first = before.is_empty();
        let mut want = |name: &str, wanted: Pair, is_chained: bool| {
            let mut interface =
                before.remove(name).unwrap_or_else(|| Interface::new(is_chained && !is_first));
            interface.want(wanted);
            self.interfaces.insert(name.to_owned(), interface);
        };
        for (name, port) in ports() {
            let arriving =
                routed.contains(&pod_number(port.mac)).then_some(Latch::OtherThan(port.mac));
            // Unlike a list of senders, this stays the same when other Pods come and go.
            let is_isolated = [Direction::Ingress, Direction::Egress]
                .into_iter()
                .any(|side| ruleset.restricts(port, side));
            let leaving = if is_isolated {
                Some(Latch::All)
            } else if port.prefixes.is_empty() {
                at_open_pods.clone()
            } else {
                at_routers.clone()
            };
            want(name, [arriving, leaving], port.is_chained);
        }
        for name in UPLINKS {
            want(name, [None, others.clone()], false);
        }
        want(bridge, [(!routed.is_empty()).then_some(Latch::ToHost(routed)), None], false);
    }

    /// Returns whether any interface needs a latch.
    pub(crate) fn are_wanted(&self) -> bool {
        self.interfaces.values().any(Interface::needs_latch)
    }

    /// Returns the reason why an interface lacks its latches.
    pub(crate) fn failure(&self) -> Option<&Diagnosis> {
        self.interfaces.values().rev().find_map(Interface::failure)
    }

    /// Stops waiting for further plugins at the ports that exist.
    pub(crate) fn hurry(&mut self, now: Instant) {
        self.apply(now);
        self.interfaces.values_mut().for_each(Interface::hurry);
        self.apply(now);
    }

    /// Notes that these ports of Pods, and those to other nodes, may be new interfaces.
    pub(crate) fn invalidate(&mut self, ports: &[String]) {
        for name in ports {
            self.interfaces.get_mut(name).into_iter().for_each(Interface::invalidate);
        }
        for name in UPLINKS {
            self.interfaces.get_mut(name).into_iter().for_each(Interface::invalidate_absence);
        }
    }

    /// Corrects the kernel's latches. The rules that open them must be in force.
    pub(crate) fn apply(&mut self, now: Instant) {
        let changed = if self.are_wanted() { self.changes.take() } else { Some(BTreeSet::new()) };
        let has_changed = |index| changed.as_ref().is_none_or(|changed| changed.contains(&index));
        for (name, interface) in &mut self.interfaces {
            if interface.apply(name, &mut self.changes, has_changed, now) {
                self.restored = Some(name.clone());
            }
        }
    }
}

/// Latches a port to other nodes before it joins a bridge with isolated senders. The TAP is new at each start, and carries
/// frames before the first rules are installed. [`Latches`] then narrows or deletes this latch.
pub(crate) fn close_uplink(name: &str, port: u32, bridge: u32) {
    if UPLINKS.contains(&name)
        && let Err(error) =
            Socket::new(NETLINK_ROUTE).and_then(|socket| filter::close_like(&socket, bridge, port))
    {
        warn!(%error, name, "cannot put a latch on a new port");
    }
}
