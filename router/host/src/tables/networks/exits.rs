//! The rules that lead the packets of Pods to their exit, and that masquerade them there.

use ipnet::IpNet;
use weft_desired::networks::NetworkState;

use super::{Builder, DIVERT, GUARD, SOURCES, divert, mark_flow};

/// Adds the sets of the selected family, and returns the conditions of which one holds for each packet that takes an exit.
pub(super) fn conditions(table: &mut Builder, state: &NetworkState) -> Vec<String> {
    let (ip, bypass) =
        (table.family.ip, table.prefixes("exit_bypass", state.exit_bypass.iter().copied()));
    let mut all = vec![format!("{ip} daddr != {bypass}")];
    for (number, (pods, prefixes)) in state.exit_extras.iter().enumerate() {
        let pods = table.addresses(&format!("extra_users{number}"), pods);
        let prefixes = table.prefixes(&format!("extra{number}"), prefixes.iter().copied());
        all.push(format!("{ip} saddr {pods} {ip} daddr {prefixes}"));
    }
    all
}

/// Adds the rules of one address family.
pub(super) fn add(table: &mut Builder, bridge: &str, range: &IpNet, state: &NetworkState) {
    let (ip, conditions) = (table.select(range), conditions(table, state));
    let each =
        |pods: &str| Vec::from_iter(conditions.iter().map(|it| format!("{ip} saddr {pods} {it}")));
    for for_exit in each(&table.addresses("exit_elsewhere", &state.exit_elsewhere)) {
        // The connection stays with its node if this one becomes a node of the exit.
        let mark = format!("ct state new meta l4proto tcp {}", mark_flow());
        table.rule(DIVERT, format!("{for_exit} {} {mark}", divert()));
        table.rule(GUARD, format!("{for_exit} jump unless_reply"));
    }
    let remote = table.addresses("remote_exit_users", &state.remote_exit_users);
    for for_extra in each(&remote).into_iter().skip(1) {
        table.rule(GUARD, format!("{for_extra} return"));
    }
    let lans = state.gateway_to.iter().map(|it| it.network);
    let lans = table.prefixes("lans", lans.chain(state.served.iter().map(|it| it.0)));
    let to_private = format!("{ip} daddr @exit_bypass_{ip} {ip} daddr != {lans}");
    table.rule(GUARD, format!("{ip} saddr {remote} {to_private} counter drop"));
    if !state.remote_exit_users.is_empty() || !state.local_exit_users.is_empty() {
        let local = table.addresses("local_exit_users", &state.local_exit_users);
        for for_exit in [remote, local].iter().flat_map(|pods| each(pods)) {
            table.rule(SOURCES, format!("oifname != \"{bridge}\" {for_exit} masquerade"));
        }
    }
}
