//! Writes the NetworkPolicies that allow the answered connections of a namespace, and nothing else.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;
use itertools::Itertools;
use weft_api::diagnosis::{Diagnosis, few};
use weft_api::flows::{EndKind, Outcome, Port, Suggestion, addresses_text};
use weft_input::{NamespaceName, for_terminal};
use weft_policy::{Protocol, Traffic};

use crate::key::{port_of, traffic_of};
use crate::lines::{Line, sum};
use crate::report::allows;
use crate::row::{Peer, Row};
use crate::selection::{Variants, scalar, select, yaml};
use crate::workload::Title;
use crate::{Side, Survey, Workload, blocks};

/// The beginning of the policies' names, so that they replace only an earlier suggestion.
const PREFIX: &str = "suggested-";
const DEFAULT_DENY: &str = "default-deny";

/// The peer of a rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Target<'a> {
    Workload(Title<'a>),
    /// A block, with the name of its node if it has one.
    Addresses(IpNet, Option<&'a str>),
    /// The DNS server of whichever node the Pod runs on.
    Resolver,
}

/// The ports of each peer in one direction.
type Targets<'a> = BTreeMap<Target<'a>, BTreeSet<Port>>;

struct Draft<'a> {
    namespace: &'a str,
    ranges: &'a [IpNet],
    variants: Variants<'a>,
    /// The beginnings of the notes, each with the things for which it holds.
    notes: BTreeMap<&'static str, BTreeSet<String>>,
}

impl Survey {
    /// Returns the policies for a namespace.
    ///
    /// # Errors
    /// This node may not see the namespace, or no connection of it was answered.
    pub fn suggest(&self, namespace: &str) -> Result<Suggestion, Diagnosis> {
        if !allows(&self.namespaces, namespace) {
            let cause = format!("this node may not see the flows of the namespace {namespace}");
            return Err(Diagnosis::new(cause).advise("ask on a node with the right to it"));
        }
        let concerns = |row: &&Row| {
            row.own.namespace == namespace
                || row.vouches_for_peer
                    && matches!(&row.peer, Peer::Workload(peer) if peer.namespace == namespace)
        };
        let rows = self.rows.iter().filter(concerns);
        let mut answered =
            rows.clone().filter(|row| row.key.outcome == Outcome::Answered).peekable();
        if answered.peek().is_none() {
            return Err(self.why_empty(namespace));
        }
        let mut draft = Draft {
            namespace,
            ranges: &self.ranges,
            variants: self.variants(),
            notes: BTreeMap::new(),
        };
        let mut rules = BTreeMap::<Title<'_>, BTreeMap<Side, Targets<'_>>>::new();
        for row in answered {
            for (subject, side, target) in
                draft.needs(row).into_iter().filter(|(subject, ..)| subject.0 == namespace)
            {
                // For the server, this rule also decides about TCP.
                let port = if target == Target::Resolver {
                    port_of(Protocol::Udp, 53)
                } else {
                    row.key.port
                };
                rules
                    .entry(subject)
                    .or_default()
                    .entry(side)
                    .or_default()
                    .entry(target)
                    .or_default()
                    .insert(port);
            }
        }
        let flows = sum(rows.map(|row| Line::new(row, None)));
        for same in flows.chunk_by(|a, b| (&a.from, &a.to, a.port) == (&b.from, &b.to, b.port)) {
            if let [flow] = same
                && flow.outcome == Outcome::Unanswered
            {
                let text = format!("{} to {} {}", flow.from, flow.to, flow.port);
                draft.note(
                    "denied, because nothing answered; add a rule for one-way traffic such as logs",
                    text,
                );
            }
        }
        for title in
            self.running().keys().filter(|title| title.0 == namespace && !rules.contains_key(title))
        {
            draft.note("closed, because none of their connections needs a rule", title.1);
        }
        let (mut names, mut policies) = (BTreeSet::from([DEFAULT_DENY.to_owned()]), Vec::new());
        for (subject, sides) in &rules {
            let Some(selector) = draft.selector(*subject) else { continue };
            let mut name =
                NamespaceName::derived_from(subject.1).map_or("pod".to_owned(), String::from);
            if names.contains(&name) {
                // No derived name has a dot.
                name = format!("{name}.{}", names.len());
            }
            let rules =
                sides.iter().rev().map(|(side, targets)| draft.rules(*side, targets)).join("");
            policies.push(policy(namespace, &name, &selector) + &rules);
            names.insert(name);
        }
        // This comes last, because kubectl applies one object after the other.
        policies.push(policy(namespace, DEFAULT_DENY, "{}"));
        for policy in self.cluster.policies_of(namespace) {
            if !policy.name.strip_prefix(PREFIX).is_some_and(|name| names.contains(name)) {
                draft.note(
                    "these policies exist already, and what they allow stays allowed",
                    &policy.name,
                );
            }
        }
        let notes =
            draft.notes.iter().map(|(text, things)| format!("{text}: {}", few(things))).collect();
        Ok(Suggestion { yaml: policies.join("---\n"), notes, coverage: self.coverage() })
    }

    fn why_empty(&self, namespace: &str) -> Diagnosis {
        let known = BTreeSet::from_iter(self.cluster.all_pods().map(|pod| &*pod.namespace));
        let gaps = self.coverage().gaps.iter().map(|gap| format!(" ({gap})")).join("");
        let cause = Diagnosis::new(format!(
            "no answered connection of the namespace {namespace} was recorded in the last {} s{gaps}",
            self.coverage().covers_s
        ));
        match known.is_empty() || known.contains(namespace) {
            true => cause.advise("use the application first"),
            false => cause.advise(format!("name one that has Pods: {}", few(known))),
        }
    }

    /// Returns the labels of the present Pods, and the recorded ones of the workloads that have none.
    fn variants(&self) -> Variants<'_> {
        let mut all = Variants::new();
        for row in &self.rows {
            let peer = if let Peer::Workload(peer) = &row.peer { Some(peer) } else { None };
            for workload in peer.filter(|_| row.vouches_for_peer).into_iter().chain([&row.own]) {
                all.entry(workload.title()).or_default().insert(workload.labels.clone());
            }
        }
        for (title, pods) in self.running() {
            all.insert(title, pods.into_iter().map(|pod| Workload::of(pod).labels).collect());
        }
        all
    }
}

impl<'a> Draft<'a> {
    fn note(&mut self, text: &'static str, thing: impl Into<String>) {
        self.notes.entry(text).or_default().insert(thing.into());
    }

    /// Returns the rules that the connections of a row need: for which workload, in which direction, and with which peer.
    fn needs(&mut self, row: &'a Row) -> Vec<(Title<'a>, Side, Target<'a>)> {
        let (own, side) = (row.own.title(), row.key.side);
        let is_inside = |block| self.ranges.iter().any(|range| range.contains(block));
        let obstacle = match &row.peer {
            _ if !row.resolvers().is_empty() => return vec![(own, side, Target::Resolver)],
            // Otherwise, the own node needs no rule. But a Pod that calls its host's outside address still does so after a move.
            Peer::Addresses(block, place)
                if place.is_own && (side == Side::Ingress || is_inside(block)) =>
            {
                return Vec::new();
            }
            _ if traffic_of(row.key.port) == Traffic::Portless => {
                "denied, because a NetworkPolicy allows other protocols only together with all ports"
            }
            Peer::Addresses(block, place)
                if is_inside(block) && blocks::is_single(*block) && place.kind != EndKind::Node =>
            {
                "denied, because no known Pod had the address"
            }
            Peer::Addresses(block, place) => {
                let node = (place.kind == EndKind::Node).then_some(&*place.name);
                return vec![(own, side, Target::Addresses(*block, node))];
            }
            Peer::Workload(peer) => {
                let mut rules = vec![(own, side, Target::Workload(peer.title()))];
                let (_, opposite) = side.order(Side::Egress, Side::Ingress);
                rules.extend(
                    row.vouches_for_peer.then(|| (peer.title(), opposite, Target::Workload(own))),
                );
                return rules;
            }
        };
        let (from, to) = row.ends();
        self.note(obstacle, format!("{from} to {to} {}", row.key.port));
        Vec::new()
    }

    fn selector(&mut self, title @ (namespace, name): Title<'a>) -> Option<String> {
        let Some((selector, twins)) = select(&self.variants, title) else {
            self.note(
                "denied, because no stable label selects these; give them one, and ask again",
                format!("{namespace}/{name}"),
            );
            return None;
        };
        for twin in twins {
            let pair = format!("{namespace}/{} and {}", name.min(twin), name.max(twin));
            self.note(
                "these get each other's rules, because no stable label tells them apart",
                pair,
            );
        }
        Some(yaml(&selector))
    }

    /// Returns the rules of one direction. Peers with the same ports share one.
    fn rules(&mut self, side: Side, targets: &Targets<'a>) -> String {
        let mut by_ports = BTreeMap::<_, Vec<String>>::new();
        for (target, ports) in targets {
            let is_wider = |other: &Target<'_>| match (other, target) {
                (Target::Addresses(wide, _), Target::Addresses(block, _)) => {
                    wide != block && blocks::covers(*wide, *block, self.ranges)
                }
                _ => false,
            };
            let ports = targets
                .iter()
                .filter(|(other, _)| is_wider(other))
                .fold(ports.clone(), |rest, (_, covered)| &rest - covered);
            if !ports.is_empty()
                && let Some(peer) = self.peer(*target)
            {
                by_ports.entry(ports).or_default().push(format!("    - {peer}\n"));
            }
        }
        let (direction, word) =
            if side == Side::Egress { ("egress", "to") } else { ("ingress", "from") };
        let port = |port: &Port| match traffic_of(*port) {
            Traffic::Port(Protocol::Tcp, number) => Some(format!("{{port: {number}}}")),
            Traffic::Port(protocol, number) => {
                Some(format!("{{port: {number}, protocol: {protocol}}}"))
            }
            _ => None,
        };
        let mut rules = by_ports.iter().map(|(ports, peers)| {
            format!(
                "  - {word}:\n{}    ports: [{}]\n",
                peers.iter().dedup().join(""),
                ports.iter().filter_map(port).join(", ")
            )
        });
        if by_ports.is_empty() {
            String::new()
        } else {
            format!("  {direction}:\n{}", rules.join(""))
        }
    }

    fn peer(&mut self, target: Target<'a>) -> Option<String> {
        let (block, node) = match target {
            Target::Workload(title) if title.0 == self.namespace => {
                return Some(format!("podSelector: {}", self.selector(title)?));
            }
            Target::Workload(title) => {
                let name = format!(
                    "{{matchLabels: {{kubernetes.io/metadata.name: {}}}}}",
                    scalar(title.0)
                );
                return Some(format!(
                    "namespaceSelector: {name}\n      podSelector: {}",
                    self.selector(title)?
                ));
            }
            Target::Resolver => {
                let block = |range: &IpNet| {
                    format!(
                        "ipBlock: {{cidr: \"{}\"}}    # Weft's DNS server, on any node",
                        range.trunc()
                    )
                };
                return Some(self.ranges.iter().map(block).join("\n    - "));
            }
            Target::Addresses(block, node) => (block, node),
        };
        let text = match blocks::is_single(block) {
            true => {
                "only these addresses were seen; widen an ipBlock if its clients or servers may have others"
            }
            false => "allowed as a whole, because many of their addresses were seen",
        };
        self.note(text, addresses_text(block));
        let except = blocks::exceptions(block, self.ranges)
            .iter()
            .map(|part| format!("\"{part}\""))
            .join(", ");
        let except = if except.is_empty() { except } else { format!(", except: [{except}]") };
        let remark =
            node.map(|name| format!("    # node {}", for_terminal(name))).unwrap_or_default();
        Some(format!("ipBlock: {{cidr: \"{block}\"{except}}}{remark}"))
    }
}

/// Returns a policy without rules, which can be appended.
fn policy(namespace: &str, name: &str, selector: &str) -> String {
    let metadata = format!("metadata: {{name: {PREFIX}{name}, namespace: {}}}", scalar(namespace));
    let spec = format!("spec:\n  podSelector: {selector}\n  policyTypes: [Ingress, Egress]");
    format!("apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\n{metadata}\n{spec}\n")
}
