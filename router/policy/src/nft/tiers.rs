//! The lines of ClusterNetworkPolicies in the chains of classes, and the rules for connections from Pods to their own node.

use std::collections::{BTreeMap, BTreeSet};

use super::compiler::{Class, Compiler, FAMILIES, UNTRACKED, comment, digit, other_end, type_of};
use super::conditions::Place;
use super::hooks::exemptions;
use super::selections::Scope;
use super::{Action, End, INPUT, Key, Keys, Line, Match, OUTPUT, Stage, TO_HOST, Value};
use crate::{Direction, Family, MeshAddresses, Selector, TierAction, TierPolicy};

/// Returns the name of the map from the addresses of this node's Pods to the chains for their own node.
pub(super) fn host_map(family: Family) -> String {
    format!("to_host{}", digit(family))
}

impl<'a> Compiler<'a> {
    /// Returns the lines of the policies of a tier. A rule that passes takes the action `pass`.
    pub(super) fn tier_lines(
        &mut self,
        policies: &[&'a TierPolicy],
        place: Place<'a>,
        pass: &Action,
    ) -> Vec<Line> {
        let (direction, mut lines) = (place.direction(), Vec::new());
        let mut mesh =
            self.cluster.tiers.mesh.as_deref().filter(|_| !matches!(place, Place::OwnNode(_)));
        for policy in policies {
            for (index, rule) in policy.rules(direction).iter().enumerate() {
                if let Some(mesh) = mesh.take_if(|_| rule.needs_known_peers()) {
                    lines.push(Line::new(Vec::new(), Action::Jump(self.unknown(direction, mesh))));
                }
                let deny = Action::Drop(direction.as_str());
                let (conditions, action) = match rule.action {
                    _ if rule.fails_closed() => (vec![Vec::new()], deny),
                    _ if !rule.matching.usable => continue,
                    action => (
                        self.conditions(&rule.matching, None, place),
                        match action {
                            TierAction::Accept => Action::Return,
                            TierAction::Deny => deny,
                            TierAction::Pass => pass.clone(),
                        },
                    ),
                };
                let decides = rule.action != TierAction::Pass || rule.fails_closed();
                // A port is checked faster than a set of addresses.
                let conditions =
                    conditions.into_iter().map(|it| Vec::from_iter(it.into_iter().rev()));
                lines.extend(BTreeSet::from_iter(conditions).into_iter().map(|matches| Line {
                    counted: true,
                    comment: comment(&policy.name, direction, Some(index)),
                    policies: Vec::from_iter(decides.then(|| format!("/{}", policy.name))),
                    ..Line::new(matches, action.clone())
                }));
                if let (Some(wider), Action::Goto(later)) = (rule.with_claims(), &action) {
                    let conditions = self.conditions(&wider, None, place).into_iter();
                    lines.extend(
                        conditions.map(|matches| Line::new(matches, Action::Jump(later.clone()))),
                    );
                }
            }
        }
        lines
    }

    /// Creates the chain of a class with tiers. It leads to one for each family, so that a packet passes only half of the lines.
    /// Lines of the Admin tier that lead to the chain `pass` go on with `rest`.
    pub(super) fn chains_by_family(
        &mut self,
        name: &str,
        admin: &[Line],
        pass: &str,
        rest: &[Line],
    ) {
        for family in FAMILIES {
            let of_family = |lines: &[Line]| -> Vec<Line> {
                let fits = |it: &Match| it.family().is_none_or(|it| it == family);
                lines.iter().filter(|line| line.matches.iter().all(fits)).cloned().collect()
            };
            let own = format!("{name}_{}", digit(family));
            let (mut lines, after_pass) = (of_family(admin), format!("{own}_pass"));
            let [passes, asks] = [Action::Goto, Action::Jump].map(|to| to(pass.to_owned()));
            if lines.iter().any(|line| [&passes, &asks].contains(&&line.action)) {
                lines.push(Line::new(Vec::new(), passes));
                for line in &mut lines {
                    if let Action::Goto(chain) | Action::Jump(chain) = &mut line.action
                        && chain == pass
                    {
                        chain.clone_from(&after_pass);
                    }
                }
                self.ruleset.add_with_shortcuts(&after_pass, &of_family(rest));
            } else {
                lines.extend(of_family(rest));
            }
            self.ruleset.add_with_shortcuts(&own, &lines);
            self.ruleset.append(name, [Line::new(vec![Match::Family(family)], Action::Goto(own))]);
        }
    }

    /// Creates the chain that drops a packet if its other end is an unknown address of the mesh, and returns its name.
    pub(super) fn unknown(&mut self, direction: Direction, mesh: &MeshAddresses) -> String {
        let (name, other) = (format!("unknown_{}", direction.as_str()), other_end(direction));
        if self.ruleset.chains.contains_key(&name) {
            return name;
        }
        let all = Selector::default();
        let all = Scope { own: None, namespaces: Some(&all), pods: &all };
        let mut known =
            FAMILIES.map(|it| Match::Address(other, it, self.pods_set(all, it))).to_vec();
        known.extend(FAMILIES.map(|it| Match::Address(other, it, self.hosts_set(mesh, it))));
        known.extend(mesh.groups().map(|prefix| Match::Prefix(other, prefix)));
        let known = known.into_iter().map(|it| Line::new(vec![it], Action::Return));
        let drop = |prefix| Line {
            counted: true,
            ..Line::new(vec![Match::Prefix(other, prefix)], Action::Drop(direction.as_str()))
        };
        self.ruleset.append(&name, known.chain(mesh.inside().map(drop)));
        name
    }

    /// Creates the chain [`TO_HOST`], unless it exists.
    pub(super) fn guard_host(&mut self) {
        if self.ruleset.chains.contains_key(TO_HOST) {
            return;
        }
        // The resets for the host's own segments have the Pod's address as their source.
        let resets = "iifname \"lo\" ct state related meta l4proto 6 accept".to_owned();
        self.ruleset.add(INPUT, Stage::Usual, [resets]);
        let jump =
            Line::new(vec![Match::NotFrom("lo".to_owned())], Action::Jump(TO_HOST.to_owned()));
        self.ruleset.add(INPUT, Stage::Verdict, [jump]);
        self.ruleset.add(TO_HOST, Stage::Exempt, exemptions(&Action::Return));
    }

    /// Creates the rules for connections from Pods to their own node, if a policy can deny any.
    pub(super) fn own_node(&mut self) {
        let may_deny = |it: &TierPolicy| it.egress.iter().any(|rule| rule.may_deny_own_node());
        if !self.cluster.tiers.policies().iter().any(|it| may_deny(it)) {
            return;
        }
        let guarded = |family| format!("guarded{}", digit(family));
        let untracked = |end, family| Line {
            counted: true,
            ..Line::new(
                vec![Match::Untracked, Match::Address(end, family, guarded(family))],
                Action::Drop(UNTRACKED),
            )
        };
        self.guard_host();
        for family in FAMILIES {
            let kind = type_of(Keys::Addresses(family));
            self.ruleset.add_set(&guarded(family), kind, []);
            self.ruleset.add_set(&host_map(family), &format!("{kind} : verdict"), []);
            let lookup =
                Line::new(Vec::new(), Action::Lookup(End::Source, family, host_map(family)));
            self.ruleset.append(TO_HOST, [untracked(End::Source, family), lookup]);
            // A connection that was cut must not be resumed from the host's end.
            self.ruleset.add(OUTPUT, Stage::Ending, [untracked(End::Destination, family)]);
        }
        let mut chains = BTreeMap::new();
        for pod in self.pods.local.clone() {
            let class = Class::of(self.cluster, Direction::Egress, pod);
            if !class.admin.iter().chain(&class.baseline).any(|it| may_deny(it)) {
                continue;
            }
            let place = Place::OwnNode(pod.node.as_deref());
            let chain = chains.entry(class.names()).or_insert_with(|| self.chain(place, &class));
            for address in pod.all_addresses() {
                let (family, key) = (Family::of(address), Key::Address(address));
                self.ruleset.insert(
                    &host_map(family),
                    key.clone(),
                    Some(Value::Jump(chain.clone())),
                );
                self.ruleset.insert(&guarded(family), key, None);
            }
        }
    }
}
