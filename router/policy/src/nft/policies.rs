//! The table of policies, `inet weft_policy`. docs/dev/policy.md describes its chains, sets and maps.

use std::collections::BTreeMap;

use sha2::{Digest, Sha256};

use super::conditions::Place;
use super::selections::{Selections, Update};
use super::{
    Action, End, JUDGE, Key, Keys, Line, Match, POLICIES, Ruleset, Value, networks, pod_number,
};
use crate::{Cluster, Direction, Family, NetworkPolicy, Pod, PolicyRef, Tier, TierPolicy};

/// Both address families.
pub(super) const FAMILIES: [Family; 2] = [Family::V4, Family::V6];
/// The map from receivers of broadcast and multicast packets to the classes of their ingress.
pub(super) const RECEIVERS: &str = "receivers";
/// The longest comment of a rule. The kernel stores 128 bytes with the terminating zero.
const COMMENT_MAX: usize = 127;
/// The length of a hash in a name: 128 bits, so that no one can construct two selectors with the same name.
const HASH_DIGITS: usize = 32;
/// The reason for dropping TCP segments outside of tracked connections.
pub(super) const UNTRACKED: &str = "untracked";

impl Ruleset {
    /// Compiles the ruleset of a node with the bridge `bridge`. `is_local` returns whether a Pod runs on that node.
    pub fn compile(cluster: &Cluster, bridge: &str, is_local: impl Fn(&Pod) -> bool) -> Self {
        Self::recompile(&mut Selections::default(), cluster, bridge, is_local)
    }

    /// Like [`Self::compile`], but matches only the groups of Pods that changed since the last call with `selections`.
    pub fn recompile(
        selections: &mut Selections,
        cluster: &Cluster,
        bridge: &str,
        is_local: impl Fn(&Pod) -> bool,
    ) -> Self {
        let mut before = std::mem::take(selections);
        let mut compiler = Compiler {
            cluster,
            pods: Update::new(&mut before, cluster, is_local),
            ruleset: Self::new(&POLICIES),
        };
        compiler.judge();
        for direction in [Direction::Egress, Direction::Ingress] {
            compiler.members(direction);
        }
        compiler.own_node();
        cluster.mesh.iter().for_each(|mesh| compiler.networks(mesh));
        compiler.senders();
        compiler.hooks(bridge);
        *selections = compiler.pods.next;
        compiler.ruleset
    }

    /// Answers TCP segments outside of tracked connections with a reset, so that their sender does not wait in vain.
    #[must_use]
    pub fn with_resets(mut self) -> Self {
        let reset = Line::from("meta l4proto 6 reject with tcp reset".to_owned());
        self.chain(&format!("drop_{UNTRACKED}")).insert(0, reset);
        self
    }
}

pub(super) struct Compiler<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) pods: Update<'a>,
    pub(super) ruleset: Ruleset,
}

/// The policies that apply to a Pod in one direction. Pods with equal classes share a chain.
pub(super) struct Class<'a> {
    pub(super) admin: Vec<&'a TierPolicy>,
    isolating: Vec<&'a NetworkPolicy>,
    pub(super) baseline: Vec<&'a TierPolicy>,
}

impl<'a> Class<'a> {
    pub(super) fn of(cluster: &'a Cluster, direction: Direction, pod: &'a Pod) -> Self {
        let tier = |tier| {
            cluster.selecting(tier, pod).filter(|it| !it.rules(direction).is_empty()).collect()
        };
        let isolating: Vec<_> = cluster.isolating(pod, direction).collect();
        // The baseline applies only if no NetworkPolicy isolates the Pod.
        let baseline = if isolating.is_empty() { tier(Tier::Baseline) } else { Vec::new() };
        Self { admin: tier(Tier::Admin), isolating, baseline }
    }

    /// Returns the policies, which identify it.
    pub(super) fn names(&self) -> Vec<(Tier, PolicyRef)> {
        let tiers = self.admin.iter().chain(&self.baseline).map(|it| (it.tier, (*it).into()));
        tiers.chain(self.isolating.iter().map(|it| (Tier::Namespace, (*it).into()))).collect()
    }
}

impl<'a> Compiler<'a> {
    /// Creates the chain [`JUDGE`], with empty maps.
    fn judge(&mut self) {
        let line = |matches, action, comment: &str| Line {
            comment: comment.to_owned(),
            ..Line::new(matches, action)
        };
        let mut lines = Vec::new();
        self.ruleset.add_set(RECEIVERS, &format!("{} : verdict", type_of(Keys::Receivers)), []);
        for family in FAMILIES {
            // A connection that was cut must not be resumed from its other end.
            for end in [End::Source, End::Destination] {
                let matches =
                    vec![Match::Untracked, Match::Address(end, family, isolated_name(family))];
                let action = Action::Drop(UNTRACKED);
                let line = line(matches, action, "TCP without a tracked connection");
                lines.push(Line { counted: true, ..line });
            }
            self.ruleset.add_set(&isolated_name(family), type_of(Keys::Addresses(family)), []);
        }
        if self.cluster.mesh.is_some() {
            lines.extend(networks::lookups());
        }
        for direction in [Direction::Egress, Direction::Ingress] {
            for family in FAMILIES {
                let map = map_name(direction, family);
                let kind = format!("{} : verdict", type_of(Keys::Addresses(family)));
                self.ruleset.add_set(&map, &kind, []);
                let action = Action::Lookup(own_end(direction), family, map);
                lines.push(line(Vec::new(), action, ""));
            }
        }
        self.ruleset.chains.insert(JUDGE.to_owned(), lines);
        for reason in [Direction::Ingress.as_str(), Direction::Egress.as_str(), UNTRACKED] {
            self.ruleset
                .chains
                .insert(format!("drop_{reason}"), vec!["counter drop".to_owned().into()]);
        }
    }

    /// Adds the node's Pods to the maps of a direction, and creates the chains that these lead to.
    fn members(&mut self, direction: Direction) {
        let mut chains = BTreeMap::new();
        for pod in self.pods.local.clone() {
            let class = Class::of(self.cluster, direction, pod);
            let names = class.names();
            if names.is_empty() {
                continue;
            }
            let place = Place::Forward(direction);
            let chain = chains.entry(names).or_insert_with(|| self.chain(place, &class)).clone();
            let (ruleset, jump) = (&mut self.ruleset, Some(Value::Jump(chain)));
            if let Some(mac) = pod.mac.filter(|_| direction == Direction::Ingress) {
                ruleset.insert(RECEIVERS, Key::Pod(pod_number(mac)), jump.clone());
            }
            for address in pod.all_addresses() {
                let family = Family::of(address);
                ruleset.insert(&map_name(direction, family), Key::Address(address), jump.clone());
                ruleset.insert(&isolated_name(family), Key::Address(address), None);
            }
        }
    }

    /// Creates the chain of a class and returns its name.
    pub(super) fn chain(&mut self, place: Place<'a>, class: &Class<'a>) -> String {
        let prefix = match place {
            Place::Forward(Direction::Ingress) | Place::Sender => "in",
            Place::Forward(Direction::Egress) => "out",
            Place::OwnNode(_) => "host",
        };
        let name = format!("{prefix}_{}", hash(&class.names()));
        let pass = format!("{name}_pass");
        let admin = self.tier_lines(&class.admin, place, &Action::Goto(pass.clone()));
        let mut rest = self.tier_lines(&class.baseline, place, &Action::Return);
        let has_tiers = !admin.is_empty() || !rest.is_empty();
        // NetworkPolicy never keeps a Pod from its own node.
        if let (Place::Forward(direction), [_, ..]) = (place, &class.isolating[..]) {
            class.isolating.iter().for_each(|it| self.policy_lines(it, direction, &mut rest));
            let names = class.isolating.iter().map(|it| PolicyRef::from(*it).to_string());
            rest.push(Line {
                counted: true,
                comment: comment("isolated", direction, None),
                policies: names.collect(),
                ..Line::new(Vec::new(), Action::Drop(direction.as_str()))
            });
        }
        if has_tiers {
            self.chains_by_family(&name, &admin, &pass, &rest);
        } else {
            self.ruleset.chains.insert(name.clone(), rest);
        }
        name
    }

    fn policy_lines(
        &mut self,
        policy: &'a NetworkPolicy,
        direction: Direction,
        lines: &mut Vec<Line>,
    ) {
        let name = format!("{}/{}", policy.namespace, policy.name);
        for (index, rule) in policy.rules(direction).unwrap_or_default().iter().enumerate() {
            if !rule.usable {
                continue;
            }
            let comment = comment(&name, direction, Some(index));
            for matches in self.conditions(rule, Some(&policy.namespace), Place::Forward(direction))
            {
                // The same line of an earlier policy makes this one unreachable.
                if lines.iter().all(|line| line.matches != matches) {
                    lines.push(Line {
                        counted: true,
                        comment: comment.clone(),
                        policies: vec![name.clone()],
                        ..Line::new(matches, Action::Return)
                    });
                }
            }
        }
    }
}

pub(super) fn addresses(pod: &Pod, family: Family) -> impl Iterator<Item = std::net::IpAddr> + '_ {
    pod.all_addresses().filter(move |&address| Family::of(address) == family)
}

/// Returns the end of the Pod that the policies of a direction select.
pub(super) const fn own_end(direction: Direction) -> End {
    match direction {
        Direction::Ingress => End::Destination,
        Direction::Egress => End::Source,
    }
}

pub(super) const fn other_end(direction: Direction) -> End {
    match direction {
        Direction::Ingress => End::Source,
        Direction::Egress => End::Destination,
    }
}

pub(super) const fn type_of(keys: Keys) -> &'static str {
    match keys {
        Keys::Addresses(Family::V4) => "type ipv4_addr",
        Keys::Addresses(Family::V6) => "type ipv6_addr",
        Keys::Receivers => "type classid",
    }
}

pub(super) fn map_name(direction: Direction, family: Family) -> String {
    format!("{}{}", direction.as_str(), digit(family))
}

pub(super) fn isolated_name(family: Family) -> String {
    format!("isolated{}", digit(family))
}

pub(super) const fn digit(family: Family) -> char {
    match family {
        Family::V4 => '4',
        Family::V6 => '6',
    }
}

/// Returns a comment like `default/web ingress[0]`, truncated to the maximum length. Only characters of Kubernetes names
/// are kept, so that no name can end the comment in a script for `nft`.
pub(super) fn comment(name: &str, direction: Direction, index: Option<usize>) -> String {
    let index = index.map(|index| format!("[{index}]")).unwrap_or_default();
    let end = format!(" {}{index}", direction.as_str());
    let room = COMMENT_MAX.saturating_sub(end.len());
    let allowed = |letter: &char| letter.is_ascii_alphanumeric() || "-._:/".contains(*letter);
    let mut text: String = name.chars().filter(allowed).take(room).collect();
    text.push_str(&end);
    text
}

/// Returns a name for a value. `Debug` quotes strings, so different values have different texts.
pub(super) fn hash(value: &impl std::fmt::Debug) -> String {
    let mut text = data_encoding::HEXLOWER.encode(&Sha256::digest(format!("{value:?}")));
    text.truncate(HASH_DIGITS);
    text
}
