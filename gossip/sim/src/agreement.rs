//! The conditions that must hold in the end.

use std::collections::BTreeSet;

use crate::{check, host::SimulatedHost};

/// Checks that all living hosts run, have the same records and are connected. Those that were not removed must have the
/// same member view and the same ring, which must cover the address space exactly once, and no removal may be pending.
/// Returns the first violation.
pub(crate) fn reached(hosts: &[SimulatedHost], is_sparse: bool) -> Result<(), String> {
    let alive = hosts.iter().filter(|host| !host.dead).count();
    let mut first: Option<(usize, _, _)> = None;
    for (index, host) in hosts.iter().enumerate().filter(|(_, host)| !host.dead) {
        let Some(daemon) = &host.daemon else { return Err(format!("h{index} does not run")) };
        let names: BTreeSet<_> =
            hosts.iter().filter(|host| !host.dead).map(SimulatedHost::name).collect();
        let reached: BTreeSet<_> = daemon
            .node
            .members()
            .into_iter()
            .filter(|member| member.reachable)
            .map(|member| member.name)
            .collect();
        if !names.is_subset(&reached) {
            return Err(format!("h{index} reaches {} of {alive}", reached.len()));
        }
        if !is_sparse && daemon.links.len() + 1 != alive {
            return Err(format!("h{index} has {} links", daemon.links.len()));
        }
        if !host.stays() {
            continue;
        }
        if let Some(waits) = daemon.node.removals().iter().find(|it| it.waits_for.is_some()) {
            return Err(format!("h{index} waits for {:?}", waits.waits_for));
        }
        if daemon.node.leaving().is_some() {
            return Err(format!("h{index} has not finished leaving"));
        }
        if let Some(carried) = daemon.node.ipam().carried().first() {
            return Err(format!(
                "h{index} still carries {:?} from another ring",
                carried.addresses
            ));
        }
        let routes = daemon.node.routes();
        let (covered, size) = (check::disjoint(&routes, &host.ranges)?, check::size(&host.ranges));
        if covered != size {
            return Err(format!("h{index} sees owners of {covered} of {size} addresses"));
        }
        let stays = |name| hosts.iter().any(|host| host.stays() && host.name() == name);
        if let Some(route) = routes.iter().find(|route| !stays(route.owner)) {
            let (ip, owner) = (route.start, route.owner.short());
            return Err(format!("h{index} sees {ip} with {owner}, which is gone"));
        }
        let records = daemon.node.fingerprints();
        match &first {
            None => first = Some((index, records, routes)),
            Some((other, theirs, _)) if *theirs != records => {
                let origins: BTreeSet<_> = theirs.keys().chain(records.keys()).collect();
                let differ = origins.iter().filter(|it| theirs.get(**it) != records.get(**it));
                let names: Vec<String> = differ.map(|name| name.short()).collect();
                return Err(format!("h{other} and h{index} have different records of {names:?}"));
            }
            Some((other, _, theirs)) if *theirs != routes => {
                return Err(format!(
                    "h{other} and h{index} see different rings: {theirs:?} and {routes:?}"
                ));
            }
            Some(_) => {}
        }
    }
    Ok(())
}

/// Returns how many more Pods could get addresses on the hosts that were not removed. Each Pod needs one address of
/// each pool.
pub(crate) fn free(hosts: &[SimulatedHost]) -> usize {
    let stay = || hosts.iter().filter(|host| host.stays());
    let room = hosts.first().into_iter().flat_map(|host| &host.ranges);
    // The first and the last address of a pool are never assigned.
    let room = room.map(|net| check::size(&[*net]).saturating_sub(2)).min().unwrap_or(0);
    let held: usize = stay()
        .filter_map(|host| host.daemon.as_ref())
        .map(|daemon| daemon.node.allocations().count())
        .sum();
    usize::try_from(room).unwrap_or(usize::MAX).saturating_sub(held)
}
