//! The rules that keep the networks of containers apart. They precede the policies, and exist only while a Pod of the mesh is on
//! isolated networks alone, or this node has had such a container.

use std::collections::BTreeSet;

use super::compiler::{Compiler, FAMILIES, addresses, digit, hash, other_end, own_end, type_of};
use super::selections::Scope;
use super::{Action, End, Key, Keys, Line, Match, TO_HOST, Value, pod_number};
use crate::{Direction, Family, MeshAddresses, Pod, Selector};

/// The reason for the drops, and its text for `weft policy drops`.
pub(super) const REASON: (&str, &str) = ("network", "the two ends share no network");

/// The map from receivers of broadcast and multicast packets to the chains for their networks.
pub(super) const RECEIVERS: &str = "network_receivers";

/// The chain for the packets of internal Pods to the host.
const FROM_INTERNAL: &str = "from_internal";

/// The properties of a Pod on which its chain depends.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Class<'a> {
    networks: BTreeSet<&'a str>,
    is_confined: bool,
    is_internal: bool,
}

/// Returns the name of the map from the addresses of this node's Pods to the chains for their networks.
pub(super) fn map_name(direction: Direction, family: Family) -> String {
    format!("network_{}{}", direction.as_str(), digit(family))
}

/// Returns the lines that lead a new connection to these chains.
pub(super) fn lookups() -> impl Iterator<Item = Line> {
    [Direction::Egress, Direction::Ingress].into_iter().flat_map(|direction| {
        FAMILIES.map(|family| {
            let map = map_name(direction, family);
            Line::new(Vec::new(), Action::Lookup(own_end(direction), family, map))
        })
    })
}

impl Compiler<'_> {
    /// Creates the maps, and the chains that they lead to.
    pub(super) fn networks(&mut self, mesh: &MeshAddresses) {
        let verdicts = |keys| format!("{} : verdict", type_of(keys));
        self.ruleset.add_set(RECEIVERS, &verdicts(Keys::Receivers), []);
        self.ruleset
            .chains
            .insert(format!("drop_{}", REASON.0), vec!["counter drop".to_owned().into()]);
        for direction in [Direction::Egress, Direction::Ingress] {
            for family in FAMILIES {
                let kind = verdicts(Keys::Addresses(family));
                self.ruleset.add_set(&map_name(direction, family), &kind, []);
            }
            for networks in mesh.standby.iter().cloned() {
                self.add_member(direction, &Pod { networks, ..Pod::default() }, mesh);
            }
            for pod in self.pods.local.clone() {
                if direction == Direction::Ingress || pod.is_confined() {
                    self.add_member(direction, pod, mesh);
                }
            }
        }
        self.refuse_foreign_internal_pods();
    }

    /// Keeps the broadcasts of other nodes' internal Pods from this host. Their own node must let them go to the members.
    fn refuse_foreign_internal_pods(&mut self) {
        self.guard_host();
        for family in FAMILIES {
            let own = format!("own_internal{}", digit(family));
            let local = self.pods.local.iter().filter(|pod| pod.is_internal());
            let keys = local.flat_map(|pod| addresses(pod, family)).map(Key::Address);
            self.ruleset.add_set(&own, type_of(Keys::Addresses(family)), keys);
            let all = self.set_of(format!("internal{}", digit(family)), family, Pod::is_internal);
            let line =
                |set, action| Line::new(vec![Match::Address(End::Source, family, set)], action);
            self.ruleset.append(
                FROM_INTERNAL,
                [line(own, Action::Return), line(all, Action::Drop(REASON.0))],
            );
        }
        self.ruleset
            .append(TO_HOST, [Line::new(Vec::new(), Action::Jump(FROM_INTERNAL.to_owned()))]);
    }

    fn add_member(&mut self, direction: Direction, pod: &Pod, mesh: &MeshAddresses) {
        let class = Class {
            networks: pod.isolated_networks().collect(),
            is_confined: pod.is_confined(),
            is_internal: pod.is_internal(),
        };
        let chain = format!("network_{}_{}", direction.as_str(), hash(&class));
        if !self.ruleset.chains.contains_key(&chain) {
            let lines = self.lines(direction, &class, mesh);
            self.ruleset.chains.insert(chain.clone(), lines);
        }
        let jump = Some(Value::Jump(chain));
        if let Some(mac) = pod.mac.filter(|_| direction == Direction::Ingress) {
            self.ruleset.insert(RECEIVERS, Key::Pod(pod_number(mac)), jump.clone());
        }
        for address in pod.all_addresses() {
            let map = map_name(direction, Family::of(address));
            self.ruleset.insert(&map, Key::Address(address), jump.clone());
        }
    }

    fn lines(
        &mut self,
        direction: Direction,
        class: &Class<'_>,
        mesh: &MeshAddresses,
    ) -> Vec<Line> {
        let (other, mut lines) = (other_end(direction), Vec::new());
        let allow = |matching| Line::new(vec![matching], Action::Return);
        let deny = |matches| Line { counted: true, ..Line::new(matches, Action::Drop(REASON.0)) };
        for (network, family) in class.networks.iter().flat_map(|it| FAMILIES.map(|f| (it, f))) {
            let name = format!("members{}_{}", digit(family), hash(network));
            let is_member = |pod: &Pod| pod.isolated_networks().any(|it| it == *network);
            lines.push(allow(Match::Address(other, family, self.set_of(name, family, is_member))));
        }
        if direction == Direction::Egress {
            lines.extend(mesh.groups().map(|prefix| allow(Match::Prefix(other, prefix))));
        }
        lines.extend((!class.is_internal).then(|| allow(Match::Translated)));
        match direction {
            Direction::Ingress if !class.is_confined => {
                for family in FAMILIES {
                    let name = format!("confined{}", digit(family));
                    let set = self.set_of(name, family, Pod::is_confined);
                    lines.push(deny(vec![Match::Address(other, family, set)]));
                }
            }
            Direction::Egress if !class.is_internal => {
                for family in FAMILIES {
                    lines.push(allow(Match::Address(other, family, self.hosts_set(mesh, family))));
                }
                lines.extend(mesh.inside().map(|prefix| deny(vec![Match::Prefix(other, prefix)])));
            }
            Direction::Ingress | Direction::Egress => lines.push(deny(Vec::new())),
        }
        lines
    }

    /// Creates the set with the addresses of the Pods for which `is_in` returns true, and returns its name.
    pub(super) fn set_of(
        &mut self,
        name: String,
        family: Family,
        is_in: impl Fn(&Pod) -> bool,
    ) -> String {
        if !self.ruleset.sets.contains_key(&name) {
            let everywhere = Scope { own: None, namespaces: None, pods: &Selector::default() };
            let keys_of = |pod: &Pod| match is_in(pod) {
                true => addresses(pod, family).map(Key::Address).collect(),
                false => Vec::new(),
            };
            let keys = self.pods.keys(&name, everywhere, keys_of);
            self.ruleset.add_set(&name, type_of(Keys::Addresses(family)), keys);
        }
        name
    }
}
