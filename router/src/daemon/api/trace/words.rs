//! Judges and describes what a node has seen of a packet.

use weft_api::trace::{Leg, LegEnd, Verdict};
use weft_layout::{TAP_NAME, is_host_ifname};

/// Returns whether an interface leads to other nodes through the mesh.
pub(super) fn is_mesh_port(name: &str) -> bool {
    name == TAP_NAME || weft_host::is_kernel_port(name)
}

fn held_at(leg: &Leg) -> Option<&String> {
    let LegEnd::Held { interface } = &leg.end else { return None };
    interface.as_ref()
}

/// Returns the interface by which a packet leaves, unless that leads to a Pod or into the mesh.
pub(super) fn outside_interface(leg: &Leg) -> Option<&String> {
    held_at(leg).filter(|name| !is_mesh_port(name) && !is_host_ifname(name))
}

fn place(interface: Option<&str>) -> &str {
    match interface {
        None => "the host",
        Some(name) if is_mesh_port(name) => "the mesh",
        Some(name) if is_host_ifname(name) => "the Pod",
        Some(name) => name,
    }
}

/// Describes the way of a packet through one node.
pub(super) fn leg(Leg { entry, first, last, end, .. }: &Leg) -> (Verdict, String) {
    let (verdict, mut text) = match end {
        LegEnd::Held { interface } => {
            let (from, to) = (place(entry.as_deref()), place(interface.as_deref()));
            (Verdict::Ok, format!("passes from {from} to {to}"))
        }
        LegEnd::Released => (Verdict::Ok, "passes".to_owned()),
        LegEnd::Dropped { rule } => {
            let own = rule.chain.strip_prefix("drop_").filter(|_| rule.is_own());
            let meaning = own.and_then(weft_policy::nft::drop_reason);
            let meaning = meaning.map(|text| format!(": {text}")).unwrap_or_default();
            (Verdict::Stopped, format!("dropped by {rule}{meaning}"))
        }
        LegEnd::Lost { place, is_certain: true } => (Verdict::Stopped, place.clone()),
        LegEnd::Lost { place, is_certain: false } => (Verdict::Unknown, place.clone()),
    };
    if first.source.ip() != last.source.ip() {
        text.push_str(&format!("; its source became {}", last.source.ip()));
    }
    if first.destination != last.destination {
        text.push_str(&format!("; its destination became {}", last.destination));
    }
    (verdict, text)
}

/// Describes the end of a reply's way. `request` is the beginning of the request's, and `is_home` whether that was on
/// the same node.
pub(super) fn last_leg(reply: &Leg, request: &Leg, is_home: bool) -> (Verdict, String) {
    let (verdict, text) = leg(reply);
    let LegEnd::Held { interface } = &reply.end else { return (verdict, text) };
    if !is_home || *interface != request.entry {
        // A router outside the mesh may lead it back.
        let verdict =
            if outside_interface(reply).is_some() { Verdict::Unknown } else { Verdict::Stopped };
        (verdict, format!("{text}, which is not the way that the request came"))
    } else if reply.last != request.first.reversed() {
        let (actual, expected) = (reply.last.source, request.first.destination);
        (Verdict::Stopped, format!("{text}, but comes from {actual} instead of {expected}"))
    } else {
        (verdict, text)
    }
}

/// Describes a packet that a node has not seen. `before` is its way through the previous node.
pub(super) fn absence(before: Option<&Leg>, drops: &[String]) -> (Verdict, String) {
    let Some(before) = before else {
        let causes = "the interface is down, a filter of tc took it, or the kernel cannot trace";
        return (Verdict::Unknown, format!("was sent, but never seen: {causes}"));
    };
    let place = match outside_interface(before) {
        Some(name) => format!("it is lost in the network behind {name} of the previous node"),
        None if drops.is_empty() => {
            let port = held_at(before).map_or(TAP_NAME, String::as_str);
            format!("it is lost in the tunnel behind {port} of the previous node")
        }
        None => {
            format!("meanwhile, weft's data plane here dropped packets as {}", drops.join(", "))
        }
    };
    (Verdict::Stopped, format!("does not reach this kernel: {place}"))
}
