//! The latches keep isolated Pods closed when the nftables tables are gone. Decision 55 has the reasons.
//!
//! A latch is a filter of `tc` that demands a mark from the rules. A Pod's own frames reach the rules only after the
//! filters of its port, so they are stopped where they leave the bridge.

mod filter;
mod program;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use netlink_packet_route::RouteNetlinkMessage as Message;
use netlink_sys::Socket;
use netlink_sys::protocols::NETLINK_ROUTE;
use nix::libc::ENODEV;
use rtnetlink::LinkUnspec;
use weft_api::diagnosis::{Diagnosis, Fix};
use weft_desired::policy::PolicyState;
use weft_layout::{ROUTE_PORT, TAP_NAME, is_host_ifname};
use weft_policy::Direction;
use weft_policy::nft::{Port, Ruleset, pod_number};

use crate::routing::exchange;
use program::Latch;

/// The time for which a new port is left to further CNI plugins. `bandwidth` fails if it finds a qdisc.
const CHAIN_TIME: Duration = Duration::from_secs(10);
/// The interval at which the latches are set again, in case other software has deleted one.
const RENEWAL: Duration = Duration::from_secs(60);

/// A program has at most 4,096 instructions, and needs two for each sender.
const MAX_SENDERS: usize = 2000;

/// The latches of an interface, for arriving and for leaving frames.
type Pair = [Option<Latch>; 2];

#[derive(Debug, Default)]
struct Interface {
    wanted: Pair,
    /// The latches in the kernel, if they are known.
    installed: Option<Pair>,
    index: Option<u32>,
    /// Whether it is left to further plugins, and the end of that time once it exists.
    is_chained: bool,
    chained_until: Option<Instant>,
}

/// The latches of all interfaces.
#[derive(Debug, Default)]
pub(crate) struct Latches {
    interfaces: BTreeMap<String, Interface>,
    renewed: Option<Instant>,
    /// The reason why an interface lacks its latches.
    pub(crate) failure: Option<Diagnosis>,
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
        let all = state.cluster.mesh.iter().flat_map(|_| state.cluster.all_pods());
        let confined =
            all.filter(|pod| pod.is_confined()).filter_map(|pod| pod.mac.map(pod_number));
        let refused =
            BTreeSet::from_iter(senders.iter().copied().chain(confined).take(MAX_SENDERS));
        let at_open_pods = (!refused.is_empty()).then(|| Latch::From(Arc::new(refused)));
        let others = (!senders.is_empty()).then_some(Latch::From(senders));
        let mut before = std::mem::take(&mut self.interfaces);
        let is_first = before.is_empty();
        let mut want = |name: &str, wanted: Pair, is_chained: bool| {
            let new = || Interface {
                is_chained: is_chained && !is_first,
                wanted: wanted.clone(),
                ..Interface::default()
            };
            let mut interface = before.remove(name).unwrap_or_else(new);
            // A policy for a running Pod is in force only with its latches.
            let own =
                |[arriving, leaving]: &Pair| (arriving.is_some(), *leaving == Some(Latch::All));
            interface.is_chained &=
                interface.chained_until.is_none() || own(&interface.wanted) == own(&wanted);
            self.interfaces.insert(name.to_owned(), Interface { wanted, ..interface });
        };
        for (name, port) in ports() {
            let arriving =
                routed.contains(&pod_number(port.mac)).then_some(Latch::OtherThan(port.mac));
            // Unlike a list of senders, this stays the same when other Pods come and go.
            let is_isolated = [Direction::Ingress, Direction::Egress]
                .into_iter()
                .any(|side| ruleset.restricts(port, side));
            let leaving = is_isolated.then_some(Latch::All);
            want(name, [arriving, leaving.or_else(|| at_open_pods.clone())], port.is_chained);
        }
        for name in [TAP_NAME, "weft-vxlan4", "weft-vxlan6", ROUTE_PORT] {
            want(name, [None, others.clone()], false);
        }
        want(bridge, [(!routed.is_empty()).then_some(Latch::ToHost(routed)), None], false);
    }

    /// Returns whether any interface needs a latch.
    pub(crate) fn are_wanted(&self) -> bool {
        self.interfaces.values().any(|interface| interface.wanted != Pair::default())
    }

    /// Stops waiting for further plugins at the ports that exist.
    pub(crate) fn hurry(&mut self) {
        self.apply();
        let waiting =
            self.interfaces.values_mut().filter(|interface| interface.chained_until.is_some());
        waiting.for_each(|interface| interface.is_chained = false);
        self.apply();
    }

    /// Notes that the port with this name may be a new interface.
    pub(crate) fn invalidate(&mut self, name: &str) {
        if let Some(interface) = self.interfaces.get_mut(name) {
            interface.installed.take_if(|latches| *latches != Pair::default());
        }
    }

    /// Corrects the kernel's latches. The rules that open them must be in force.
    pub(crate) fn apply(&mut self) {
        let now = Instant::now();
        let is_due = self.renewed.take_if(|time| *time + RENEWAL <= now).is_some();
        self.renewed.get_or_insert(now);
        self.failure = None;
        for (name, interface) in &mut self.interfaces {
            let is_wanted = interface.wanted != Pair::default();
            interface.installed.take_if(|_| is_due && is_wanted);
            // Weft's own interfaces come and go without a notice.
            let is_new = interface.is_chained && interface.chained_until.is_none();
            let is_known = !is_new && (is_host_ifname(name) || !is_wanted);
            if is_known && interface.installed.as_ref() == Some(&interface.wanted) {
                continue;
            }
            if let Err(error) = interface.correct(name, now)
                && error.raw_os_error() != Some(ENODEV)
            {
                self.failure = Some(diagnosis(name, &error));
            }
        }
    }
}

impl Interface {
    fn correct(&mut self, name: &str, now: Instant) -> io::Result<()> {
        let socket = Socket::new(NETLINK_ROUTE)?;
        let request = Message::GetLink(LinkUnspec::new_with_name(name).build());
        let Some(Message::NewLink(link)) = exchange(&socket, request) else {
            self.installed = Some(Pair::default());
            return Ok(());
        };
        let index = link.header.index;
        if self.is_chained && now < *self.chained_until.get_or_insert(now + CHAIN_TIME) {
            return Ok(());
        }
        if self.index.replace(index) != Some(index) || self.installed.as_ref() != Some(&self.wanted)
        {
            self.installed = None;
            filter::set(&socket, index, &self.wanted)?;
            self.installed = Some(self.wanted.clone());
        }
        Ok(())
    }
}

fn diagnosis(name: &str, error: &io::Error) -> Diagnosis {
    let cause = format!(
        "cannot put a latch on {name}, so a flush of nftables would open isolated Pods: {error}"
    );
    let fix = match error.to_string().contains("qdisc") {
        true => Fix::run([&format!("tc qdisc delete dev {name} ingress")])
            .only_if("this host does not need it"),
        false => Fix::manual("install and load the kernel modules sch_ingress and cls_bpf"),
    };
    Diagnosis::new(cause).fix(fix)
}
