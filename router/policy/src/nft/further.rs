//! The rules for the prefixes that Pods may use besides their addresses, as routers and keepalived do.
//!
//! Few Pods have any, so each prefix has rules of its own. Sets of ports with prefixes would need Linux 5.6.

use std::collections::BTreeMap;

use ipnet::IpNet;
use weft_layout::rules::FamilyWords;

use super::compiler::{UNTRACKED, map_name};
use super::tiers::host_map;
use super::{
    Action, End, JUDGE, Key, Line, Match, OUTPUT, Port, Ruleset, Stage, TO_HOST, Table, Value,
    networks,
};
use crate::{Direction, Family, MeshAddresses};

/// The chain for the packets from further prefixes of confined Pods.
const FROM_CONFINED: &str = "from_confined_prefix";

fn prefixes(ports: &BTreeMap<String, Port>) -> impl Iterator<Item = (&String, &Port, IpNet)> {
    ports
        .iter()
        .flat_map(|(name, port)| port.prefixes.iter().map(move |prefix| (name, port, *prefix)))
}

/// Adds the exceptions to the table at the ports.
pub(super) fn allow(table: &mut Table, ports: &BTreeMap<String, Port>) {
    for (name, _, prefix) in prefixes(ports) {
        let ip = FamilyWords::of(prefix.addr()).ip;
        let raw = Key::RawRange(prefix.network(), prefix.broadcast());
        let conditions = if prefix.addr().is_ipv4() {
            [
                ("further_arp", format!("arp saddr ip {prefix}")),
                ("further_ipv4", format!("ip saddr {prefix}")),
                ("check_quoted4", format!("@th,192,32 {raw}")),
            ]
        } else {
            [
                ("check_target", format!("@th,64,128 {raw}")),
                ("further_ipv6", format!("ip6 saddr {prefix}")),
                ("check_quoted6", format!("@th,256,128 {raw}")),
            ]
        };
        for (chain, condition) in conditions {
            table.add(chain, Stage::Exempt, [format!("iifname \"{name}\" {condition} return")]);
        }
        // The packet is not marked with its receiver, so policies track the connection as for the Pod's own addresses.
        table.append("receive", [format!("oifname \"{name}\" {ip} daddr {prefix} accept")]);
    }
}

impl Ruleset {
    /// Applies the networks and policies of this node's Pods to their further prefixes.
    #[must_use]
    pub fn with_prefixes(
        mut self,
        ports: &BTreeMap<String, Port>,
        mesh: Option<&MeshAddresses>,
    ) -> Self {
        mesh.into_iter().for_each(|mesh| self.confine_prefixes(ports, mesh));
        // A connection that was cut must not be resumed from its other end.
        let untracked = |end, prefix| {
            Line::new(vec![Match::Untracked, Match::Prefix(end, prefix)], Action::Drop(UNTRACKED))
        };
        let isolated = prefixes(ports).filter(|(_, port, _)| {
            self.restricts(port, Direction::Egress) || self.restricts(port, Direction::Ingress)
        });
        let mut lines = Vec::from_iter(isolated.flat_map(|(.., prefix)| {
            [End::Source, End::Destination].map(|end| untracked(end, prefix))
        }));
        for (direction, end) in
            [(Direction::Egress, End::Source), (Direction::Ingress, End::Destination)]
        {
            let maps: [fn(Direction, Family) -> String; 2] = [networks::map_name, map_name];
            for ((_, port, prefix), map_name) in
                prefixes(ports).flat_map(|it| maps.map(|map| (it, map)))
            {
                if let Some(jump) = self.jump_of(port, |family| map_name(direction, family)) {
                    lines.push(Line::new(vec![Match::Prefix(end, prefix)], jump));
                }
            }
        }
        self.append(JUDGE, lines);
        for (_, port, prefix) in prefixes(ports) {
            if let Some(jump) = self.jump_of(port, host_map) {
                let jump = Line::new(vec![Match::Prefix(End::Source, prefix)], jump);
                self.append(TO_HOST, [untracked(End::Source, prefix), jump]);
                self.add(OUTPUT, Stage::Ending, [untracked(End::Destination, prefix)]);
            }
        }
        self
    }

    /// Drops the packets from further prefixes of confined Pods that open Pods would take for those of an outside machine.
    fn confine_prefixes(&mut self, ports: &BTreeMap<String, Port>, mesh: &MeshAddresses) {
        let line = |end, prefix, action| Line::new(vec![Match::Prefix(end, prefix)], action);
        let confined = prefixes(ports).filter(|(_, port, _)| self.confines(port));
        let jumps =
            Vec::from_iter(confined.map(|(.., prefix)| {
                line(End::Source, prefix, Action::Jump(FROM_CONFINED.to_owned()))
            }));
        if !jumps.is_empty() {
            let drop = |prefix| line(End::Destination, prefix, Action::Drop(networks::REASON.0));
            self.append(FROM_CONFINED, mesh.closed_to_further().map(drop));
            self.append(JUDGE, jumps);
        }
    }

    /// Returns whether a policy applies to the Pod at a port in a direction, or its networks confine it.
    pub fn restricts(&self, port: &Port, direction: Direction) -> bool {
        self.jump_of(port, |family| map_name(direction, family)).is_some() || self.confines(port)
    }

    fn confines(&self, port: &Port) -> bool {
        self.jump_of(port, |family| networks::map_name(Direction::Egress, family)).is_some()
    }

    /// Returns the jump that a map has for the Pod at a port.
    fn jump_of(&self, port: &Port, map: impl Fn(Family) -> String) -> Option<Action> {
        let address = *port.addresses.first()?;
        match self.sets.get(&map(Family::of(address)))?.elements.get(&Key::Address(address))? {
            Some(Value::Jump(chain)) => Some(Action::Jump(chain.clone())),
            _ => None,
        }
    }
}
