//! The rules that lead the packets of Pods to their exit, and that masquerade them there.

use std::net::IpAddr;

use ipnet::IpNet;
use weft_desired::networks::NetworkState;
use weft_layout::marks::{FROM_OUTSIDE, THROUGH_MESH, Way};

use super::{
    BACK, Builder, DIVERT, FORTH, GUARD, INWARD, OWN_DIVERT, SOURCES, divert, is_marked, mark_flow,
};

/// The chains for the replies of Pods with an exit, and for their packets that are about to leave directly.
const REPLIES: &str = "exit_replies";
const UNLESS_ADMITTED: &str = "unless_admitted";

/// The fields with a Pod's address and with that of the other end, in the packets from the Pod and in those to it.
const ENDS: [[&str; 2]; 2] = [["saddr", "daddr"], ["daddr", "saddr"]];

/// Adds the sets of the selected family, and returns the conditions of which one holds for each packet that takes an exit.
pub(super) fn conditions(table: &mut Builder, state: &NetworkState) -> Vec<String> {
    conditions_at(table, state, ENDS[0], None)
}

/// The same for either direction. With `owner`, the packets have a further address of that Pod.
fn conditions_at(
    table: &mut Builder,
    state: &NetworkState,
    [near, far]: [&str; 2],
    owner: Option<IpAddr>,
) -> Vec<String> {
    let (ip, bypass) =
        (table.family.ip, table.prefixes("exit_bypass", state.exit_bypass.iter().copied()));
    let mut all = vec![format!("{ip} {far} != {bypass}")];
    for (number, (pods, prefixes)) in state.exit_extras.iter().enumerate() {
        let users = table.addresses(&format!("extra_users{number}"), pods);
        let prefixes = table.prefixes(&format!("extra{number}"), prefixes.iter().copied());
        all.extend(match owner {
            None => Some(format!("{ip} {near} {users} {ip} {far} {prefixes}")),
            Some(owner) => pods.contains(&owner).then(|| format!("{ip} {far} {prefixes}")),
        });
    }
    all
}

/// Returns those conditions for some Pods, in both directions.
fn flows(
    table: &mut Builder,
    state: &NetworkState,
    pods: &str,
    owner: Option<IpAddr>,
) -> [Vec<String>; 2] {
    let ip = table.family.ip;
    ENDS.map(|ends| {
        let conditions = conditions_at(table, state, ends, owner).into_iter();
        conditions.map(|condition| format!("{ip} {} {pods} {condition}", ends[0])).collect()
    })
}

/// Keeps flows off the host's own uplink. Connection tracking takes the first sender for the client, so a reply may
/// leave directly only if its request was seen on another interface.
fn guard(table: &mut Builder, bridge: &str, [outgoing, incoming]: &[Vec<String>; 2]) {
    let mark = |kind: &str| format!("{kind} mark set {kind} mark | {FROM_OUTSIDE:#x}");
    // Bridged packets have no input interface here. The status bit is `IPS_DST_NAT`.
    let is_request = format!(
        "meta iif != 0 iifname != \"{bridge}\" ct direction original ct status & 0x20 == 0"
    );
    for (outgoing, incoming) in outgoing.iter().zip(incoming) {
        table.rule(INWARD, format!("{is_request} {incoming} {}", mark("ct")));
        table.rule(
            OWN_DIVERT,
            format!("{incoming} meta skuid >= 0 ct direction original {}", mark("ct")),
        );
        table.rule(FORTH, format!("{incoming} {}", mark_flow(THROUGH_MESH)));
        table.rule(BACK, format!("{outgoing} goto {REPLIES}"));
        table.rule(GUARD, format!("{outgoing} jump {UNLESS_ADMITTED}"));
    }
    if table.has(REPLIES) {
        return;
    }
    table.rule(REPLIES, format!("{} {} return", is_marked(THROUGH_MESH), divert()));
    for is_admitted in ["ct status dnat".to_owned(), format!("ct mark & {FROM_OUTSIDE:#x} != 0")] {
        table.rule(REPLIES, format!("{is_admitted} {} return", mark("meta")));
        table.rule(UNLESS_ADMITTED, format!("ct direction reply {is_admitted} return"));
    }
    // The flow is older than the rules. The wrong way would reset TCP, so it waits until its origin is known.
    table.rule(REPLIES, "meta l4proto 6 counter drop");
    table.rule(REPLIES, divert());
    table.rule(UNLESS_ADMITTED, "counter drop");
}

/// Lets the further addresses of Pods take the exit. Other nodes know only the Pod's own address as one of its users.
fn add_prefixes(table: &mut Builder, bridge: &str, state: &NetworkState) {
    let ip = table.family.ip;
    for (prefix, pod) in &state.exit_prefixes {
        if !table.is_selected(*pod) {
            continue;
        }
        let flows = flows(table, state, &prefix.to_string(), Some(*pod));
        let is_reply = format!("{ip} daddr {prefix} ct direction reply ct status snat");
        table.rule(DIVERT, format!("{is_reply} {} return", Way::Announced.statement()));
        let is_elsewhere = state.exit_elsewhere.contains(pod);
        for outgoing in &flows[0] {
            if is_elsewhere {
                table.rule(FORTH, format!("{outgoing} {}", divert()));
                table.rule(SOURCES, format!("{outgoing} snat {ip} to {pod}"));
            } else {
                table.rule(SOURCES, format!("oifname != \"{bridge}\" {outgoing} masquerade"));
            }
        }
        if is_elsewhere {
            guard(table, bridge, &flows);
        }
    }
}

/// Adds the rules of one address family.
pub(super) fn add(table: &mut Builder, bridge: &str, range: &IpNet, state: &NetworkState) {
    let (ip, conditions) = (table.select(range), conditions(table, state));
    let each =
        |pods: &str| Vec::from_iter(conditions.iter().map(|it| format!("{ip} saddr {pods} {it}")));
    let pods = table.addresses("exit_elsewhere", &state.exit_elsewhere);
    let elsewhere = flows(table, state, &pods, None);
    for outgoing in &elsewhere[0] {
        // The connection stays with its node if this one becomes a node of the exit.
        let mark = format!("ct state new meta l4proto tcp {}", mark_flow(THROUGH_MESH));
        table.rule(FORTH, format!("{outgoing} {} {mark}", divert()));
        // IPVS sends the packets for a Service outside the cluster from the output hook.
        table.rule(OWN_DIVERT, format!("{outgoing} ct direction original {}", divert()));
    }
    guard(table, bridge, &elsewhere);
    add_prefixes(table, bridge, state);
    if state.detours.is_some() {
        let pods = table.addresses("local_exit_users", &state.local_exit_users);
        let [outgoing, incoming] = flows(table, state, &pods, None);
        for (outgoing, incoming) in outgoing.iter().zip(incoming) {
            // A stream that another node of the exit still delivers must not draw the Pod's packets back there.
            let is_stray = format!(
                "meta l4proto 17 ct mark & 0xff != {THROUGH_MESH:#x} {ip} daddr != @detour_users_{ip}"
            );
            table.rule(FORTH, format!("{incoming} {is_stray} counter drop"));
            table.rule(FORTH, format!("{incoming} {}", mark_flow(THROUGH_MESH)));
            table.rule(BACK, format!("{outgoing} {} {}", is_marked(THROUGH_MESH), divert()));
        }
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
