//! The table of policies, `inet weft_policy`. docs/dev/policy.md describes its chains, sets and maps.

use std::collections::BTreeMap;

use super::compiler::{
    Class, Compiler, FAMILIES, RECEIVERS, UNTRACKED, comment, hash, isolated_name, map_name,
    own_end, type_of,
};
use super::conditions::Place;
use super::selections::{Selections, Update};
use super::{
    Action, End, JUDGE, Key, Keys, Line, Match, POLICIES, Ruleset, Stage, Value, networks,
    pod_number,
};
use crate::{Cluster, Direction, Family, NetworkPolicy, Pod, PolicyRef};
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
        self.add(
            &format!("drop_{UNTRACKED}"),
            Stage::Ending,
            ["meta l4proto 6 reject with tcp reset"],
        );
        self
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
