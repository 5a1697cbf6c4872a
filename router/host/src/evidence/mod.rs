//! Collects the evidence of whether this gateway or exit reaches its networks. The engine judges it.

mod neighbours;

use std::collections::BTreeMap;
use std::net::{IpAddr, TcpStream};
use std::thread;

use ipnet::IpNet;
use tokio::sync::mpsc;
use tracing::{debug, warn};
use weft_api::networks::HealthTarget;
use weft_desired::evidence::{CHECK_TIME, Check, Checked, Destinations, Flows};
use weft_desired::host::HostEvent;
use weft_desired::networks::NetworkState;
use weft_layout::rules::{FamilyWords, NAT};
use weft_netio::echo::echo;

use crate::netfilter::content::addresses;
use crate::netfilter::netlink::Netfilter;
use crate::tables::evidence::{SETS, is_internet};

pub(crate) use neighbours::solicit;

/// The number of pings within a check. One lost packet must not count as a failure.
const PINGS: u32 = 3;

/// Returns the flows to each watched network, as the kernel has recorded them. `tested` has the results of test packets.
pub(crate) fn flows(
    netlink: &mut Netfilter,
    state: &NetworkState,
    tested: impl Fn(IpNet) -> Flows,
) -> BTreeMap<IpNet, Flows> {
    let mut all = BTreeMap::new();
    for family in [FamilyWords::V4, FamilyWords::V6] {
        let networks = state.watched.iter().map(|it| it.network);
        let mut networks = networks.filter(|it| FamilyWords::of(it.addr()) == family).peekable();
        if networks.peek().is_none() {
            continue;
        }
        // A set that cannot be read is no evidence. The check of the table reports the cause.
        let read = |set| addresses(netlink, &NAT, &format!("{set}_{}", family.ip));
        let sets = SETS.map(read).map(Result::unwrap_or_default);
        for network in networks {
            let is_inside = |ip: &IpAddr| match network.prefix_len() {
                0 => is_internet(*ip),
                _ => network.contains(ip),
            };
            let [asked, awaited, answered] = sets.each_ref().map(|set| {
                let inside = set.iter().copied().filter(is_inside).map(Destinations::One);
                inside.fold(Destinations::None, Destinations::and)
            });
            let [is_asked, is_answered] = [asked, answered].map(|all| all != Destinations::None);
            all.insert(network, Flows { is_asked, awaited, is_answered, ..tested(network) });
        }
    }
    all
}

/// Carries out checks on a thread of their own, and reports them as [`HostEvent::Checked`].
pub(crate) fn start_checks(checks: Vec<Check>, events: mpsc::Sender<HostEvent>) {
    // The event loop is gone only when the daemon stops.
    let work = move || drop(events.blocking_send(HostEvent::Checked(run(&checks))));
    if let Err(error) = thread::Builder::new().name("weft-check".to_owned()).spawn(work) {
        warn!(%error, "cannot check whether this host reaches its networks");
    }
}

fn run(checks: &[Check]) -> Vec<Checked> {
    thread::scope(|scope| {
        let start = |target: &HealthTarget| {
            let target = *target;
            thread::Builder::new()
                .spawn_scoped(scope, move || answers(target).then_some(target))
                .ok()
        };
        let asking: Vec<Vec<_>> =
            checks.iter().map(|check| check.targets.iter().filter_map(start).collect()).collect();
        let results = checks.iter().zip(neighbours::ask(checks)).zip(asking);
        let checked = results.map(|((check, neighbours), asking)| Checked {
            network: check.network,
            neighbours,
            answered: asking.into_iter().filter_map(|it| it.join().ok()?).collect(),
        });
        checked.collect()
    })
}

fn answers(target: HealthTarget) -> bool {
    let result = match target.port {
        Some(port) => {
            TcpStream::connect_timeout(&(target.address, port).into(), CHECK_TIME).map(|_| true)
        }
        None => {
            let mut pings = (0..PINGS).map(|_| echo(target.address, CHECK_TIME / PINGS));
            pings.find_map(Result::transpose).transpose().map(|time| time.is_some())
        }
    };
    result
        .inspect_err(|error| debug!(%target, %error, "a health target does not answer"))
        .unwrap_or(false)
}
