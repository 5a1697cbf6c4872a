//! The denials of ingress at the node that translates a connection, as for a NodePort.
//!
//! That node may also masquerade the connection. The node of the destination then sees a host, which no `Deny` names.

use super::compiler::{Compiler, FAMILIES, digit, hash};
use super::conditions::Place;
use super::selections::Scope;
use super::{Action, End, Line, Match};
use crate::{Direction, Pod, Selector, Tier, TierAction, TierPolicy};

/// The chains for the tiers Admin and Baseline.
pub(super) const SENDERS: &str = "senders";
const BASELINE: &str = "senders_baseline";

impl<'a> Compiler<'a> {
    /// Creates the chain [`SENDERS`], if a ClusterNetworkPolicy may deny any ingress.
    pub(super) fn senders(&mut self) {
        let cluster = self.cluster;
        let [admin, baseline] = [Tier::Admin, Tier::Baseline].map(|tier| {
            let all = cluster.tiers.policies().iter().map(AsRef::as_ref);
            Vec::from_iter(all.filter(|policy| policy.tier == tier && !policy.ingress.is_empty()))
        });
        let denies = |policies: &[&TierPolicy]| {
            let mut rules = policies.iter().flat_map(|policy| &policy.ingress);
            rules.any(|rule| rule.action != TierAction::Accept)
        };
        if !denies(&admin) && !denies(&baseline) {
            return;
        }
        // The destination may be a subject that another node has just started.
        if let Some(mesh) = &cluster.tiers.mesh {
            let all = Selector::default();
            for family in FAMILIES {
                let pods =
                    self.pods_set(Scope { own: None, namespaces: Some(&all), pods: &all }, family);
                let check = Action::Jump(self.unknown(Direction::Egress, mesh));
                self.ruleset.append(
                    SENDERS,
                    [Line::new(vec![Match::Address(End::Source, family, pods)], check)],
                );
            }
        }
        let pass =
            if denies(&baseline) { Action::Goto(BASELINE.to_owned()) } else { Action::Return };
        self.add_tier(SENDERS, &admin, &pass);
        self.ruleset.append(SENDERS, [Line::new(Vec::new(), pass)]);
        if denies(&baseline) {
            self.spare_isolated();
            self.add_tier(BASELINE, &baseline, &Action::Return);
        }
    }

    /// Adds the lines for the Pods to which the baseline does not apply.
    fn spare_isolated(&mut self) {
        let cluster = self.cluster;
        let isolating = cluster.policies.values().filter(|policy| policy.ingress.is_some());
        let subjects =
            hash(&Vec::from_iter(isolating.map(|policy| (&policy.namespace, &policy.subjects))));
        for family in FAMILIES {
            let is_isolated =
                |pod: &Pod| cluster.isolating(pod, Direction::Ingress).next().is_some();
            let set =
                self.set_of(format!("subjects{}_{subjects}", digit(family)), family, is_isolated);
            let is_spared = vec![Match::Address(End::Destination, family, set)];
            self.ruleset.append(BASELINE, [Line::new(is_spared, Action::Return)]);
        }
    }

    fn add_tier(&mut self, chain: &str, policies: &[&'a TierPolicy], pass: &Action) {
        for policy in policies {
            let scope =
                Scope { own: None, namespaces: Some(&policy.namespaces), pods: &policy.pods };
            let lines = self.tier_lines(&[policy], Place::Sender, pass);
            for family in FAMILIES {
                let is_subject =
                    Match::Address(End::Destination, family, self.pods_set(scope, family));
                let fits = |matching: &Match| matching.family().is_none_or(|own| own == family);
                for mut line in lines.iter().filter(|line| line.matches.iter().all(fits)).cloned() {
                    line.matches.push(is_subject.clone());
                    // The node of the destination counts what is allowed.
                    if !matches!(line.action, Action::Drop(_)) {
                        line.policies.clear();
                    }
                    self.ruleset.append(chain, [line]);
                }
            }
        }
    }
}
