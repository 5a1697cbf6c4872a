//! Evaluates packets as the kernel does.

use std::net::IpAddr;

use super::compiler::isolated_name;
use super::{Action, BASE, End, Key, Keys, Line, Match, Ruleset, Set, TO_HOST, Value};
use crate::{Family, Pod, Protocol};

/// A packet in the forward hook, or in the input hook.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Packet {
    /// The interface that it came in by. For a port of a bridge, this is the bridge.
    pub from: String,
    /// The interface that it goes out by.
    pub to: String,
    /// Its state in connection tracking.
    pub state: PacketState,
    /// Its source address.
    pub source: IpAddr,
    /// Its destination address, after DNAT.
    pub destination: IpAddr,
    /// Its payload.
    pub payload: Payload,
    /// The number of the Pod that receives the packet, if the destination is none of the Pod's addresses;
    /// see [`super::pod_number`].
    pub receiver: Option<u32>,
}

/// The state of a packet in connection tracking.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PacketState {
    /// The packet opens a flow.
    New,
    /// It opens a flow, and this host has translated its destination.
    Translated,
    /// It belongs to an established flow.
    Established,
    /// It is related to an established flow, for example an ICMP error.
    Related,
}

/// The payload of a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Payload {
    /// A protocol with ports, and the destination port.
    Port(Protocol, u16),
    /// ICMP or ICMPv6, with its type.
    Icmp(u8),
    /// IGMP.
    Igmp,
    /// Another protocol.
    Other,
}

/// The verdict on a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PacketVerdict {
    /// The packet passes this table.
    Passed,
    /// The packet is dropped.
    Dropped,
}

/// The maximum depth of jumps in the kernel.
const DEPTH_MAX: usize = 16;

impl Ruleset {
    /// Returns the verdict on a packet. A ruleset with a dangling or circular reference drops everything, because
    /// the kernel would have refused it.
    pub fn run(&self, packet: &Packet) -> PacketVerdict {
        self.run_chain(BASE, packet, 0).unwrap_or(PacketVerdict::Passed)
    }

    /// Like [`Self::run`], for a packet from the bridge to the host itself.
    pub fn run_to_host(&self, packet: &Packet) -> PacketVerdict {
        let verdict = self.chains.get(TO_HOST).and_then(|_| self.run_chain(TO_HOST, packet, 0));
        verdict.unwrap_or(PacketVerdict::Passed)
    }

    /// Returns a function that tells whether policies apply to a Pod of the node in either direction.
    pub fn isolates(&self) -> impl Fn(&Pod) -> bool {
        let [v4, v6] = [Family::V4, Family::V6].map(|family| self.sets.get(&isolated_name(family)));
        move |pod| {
            pod.all_addresses().any(|address| {
                let set = if address.is_ipv4() { v4 } else { v6 };
                set.is_some_and(|set| set.elements.contains_key(&Key::Address(address)))
            })
        }
    }

    /// Returns the verdict of a chain, or `None` if the packet returns to the calling chain.
    fn run_chain(&self, name: &str, packet: &Packet, depth: usize) -> Option<PacketVerdict> {
        let Some(lines) = self.chains.get(name).filter(|_| depth < DEPTH_MAX) else {
            return Some(PacketVerdict::Dropped);
        };
        let jump = |chain: &str| self.run_chain(chain, packet, depth + 1);
        // Jumps to the chain that a map has for a Pod, if it has one.
        let look_up = |map: &str, key| {
            let Some(map) = self.sets.get(map) else { return Some(PacketVerdict::Dropped) };
            let Value::Jump(chain) = map.elements.get(&key)?.as_ref()? else { return None };
            jump(chain)
        };
        for line in lines.iter().filter(|line| self.matches(line, packet)) {
            let verdict = match &line.action {
                Action::Accept => Some(PacketVerdict::Passed),
                Action::Drop(_) => Some(PacketVerdict::Dropped),
                Action::Statement(_) => None,
                Action::Return => return None,
                Action::Jump(chain) => jump(chain),
                Action::Goto(chain) => return jump(chain),
                Action::Lookup(end, _, map) => look_up(map, Key::Address(packet.end(*end))),
                Action::LookupReceiver(map) => {
                    packet.receiver.and_then(|receiver| look_up(map, Key::Pod(receiver)))
                }
            };
            if verdict.is_some() {
                return verdict;
            }
        }
        None
    }

    fn matches(&self, line: &Line, packet: &Packet) -> bool {
        line.matches.iter().all(|matching| match matching {
            Match::NotFrom(name) => packet.from != *name,
            Match::NotTo(name) => packet.to != *name,
            Match::Established => packet.state == PacketState::Established,
            Match::Translated => packet.state == PacketState::Translated,
            Match::RelatedError => {
                packet.state == PacketState::Related && matches!(packet.payload, Payload::Icmp(_))
            }
            Match::NeighbourDiscovery => {
                packet.source.is_ipv6()
                    && matches!(packet.payload, Payload::Icmp(130..=133 | 135 | 136 | 143))
            }
            Match::Igmp => packet.payload == Payload::Igmp,
            // In this model, a packet that is new to connection tracking opens a connection.
            Match::Untracked => false,
            Match::Family(family) => Family::of(packet.source) == *family,
            Match::Address(end, _, set) => {
                self.sets.get(set).is_some_and(|set| set.has_address(packet.end(*end)))
            }
            Match::Prefix(end, prefix) => prefix.contains(&packet.end(*end)),
            Match::NamedPort(keys, set) => {
                let Payload::Port(protocol, port) = packet.payload else { return false };
                let pod = match keys {
                    Keys::Addresses(_) => Some(Key::Address(packet.destination)),
                    Keys::Receivers => packet.receiver.map(Key::Pod),
                };
                let key = |pod| Key::All(vec![pod, Key::Protocol(protocol), Key::Port(port)]);
                let set = self.sets.get(set);
                pod.map(key).zip(set).is_some_and(|(key, set)| set.elements.contains_key(&key))
            }
            Match::Protocol(protocol) => {
                matches!(packet.payload, Payload::Port(carried, _) if carried == *protocol)
            }
            Match::Ports(protocol, ranges) => match packet.payload {
                Payload::Port(carried, port) => {
                    let mut ranges = ranges.iter();
                    carried == *protocol
                        && ranges.any(|(first, last)| (*first..=*last).contains(&port))
                }
                Payload::Icmp(_) | Payload::Igmp | Payload::Other => false,
            },
        })
    }
}

impl Set {
    fn has_address(&self, address: IpAddr) -> bool {
        match self.elements.keys().next() {
            Some(Key::Prefix(_)) => self
                .elements
                .keys()
                .any(|prefix| matches!(prefix, Key::Prefix(prefix) if prefix.contains(&address))),
            _ => self.elements.contains_key(&Key::Address(address)),
        }
    }
}

impl Packet {
    const fn end(&self, end: End) -> IpAddr {
        match end {
            End::Source => self.source,
            End::Destination => self.destination,
        }
    }
}
