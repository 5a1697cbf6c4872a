//! Runs packets through the table of policies that the product compiles.

use weft_policy::Protocol;
use weft_policy::nft::{self, PacketState, PacketVerdict, Payload, Ruleset, pod_number};

use super::packet::{Origin, PORT, Packet};
use super::*;

const BRIDGE: &str = "weft";

/// Returns whether a host has rules, and its policies and isolated networks let a packet pass.
pub(super) fn allows(published: &Published, packet: Packet) -> bool {
    let Some(state) = &published.kernel.rules else { return false };
    let ruleset = published.ruleset.get_or_init(|| {
        Ruleset::compile(&state.cluster, BRIDGE, |pod| pod.node.as_ref() == Some(&state.node))
            .with_prefixes(&state.ports, state.cluster.mesh.as_deref())
    });
    let is_member = |port: &&nft::Port| port.addresses.contains(&packet.destination);
    let member = packet.group.and_then(|_| state.ports.values().find(is_member));
    let [source, destination] = packet.header();
    let is_translated = packet.origin == Origin::Internet;
    let packet = nft::Packet {
        // The rules ask only whether one of the two is the bridge, which holds for every flow.
        from: BRIDGE.to_owned(),
        to: BRIDGE.to_owned(),
        state: if is_translated { PacketState::Translated } else { PacketState::New },
        source,
        destination,
        payload: Payload::Port(Protocol::Udp, PORT),
        receiver: member.map(|port| pod_number(port.mac)),
    };
    let is_for_host = state.gateway.addresses.contains(&destination);
    let verdict = if is_for_host { ruleset.run_to_host(&packet) } else { ruleset.run(&packet) };
    verdict == PacketVerdict::Passed
}
