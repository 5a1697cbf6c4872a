//! ClusterNetworkPolicy, with the validation of its definition in `sigs.k8s.io/network-policy-api`.

use ipnet::IpNet;
use serde_json::Value;

use super::field::{Fields, Reader, one_of, port_number};
use super::objects::metadata;
use super::policy::{network, selector};
use crate::{
    Direction, IpBlock, Peer, PortMatch, Protocol, Rule, RulePort, Selector, Tier, TierAction,
    TierPolicy, TierRule,
};

/// The kind, and the versions of the API that have it. Their fields are the same.
pub const CLUSTER_POLICY: &str = "ClusterNetworkPolicy";
pub(super) const VERSIONS: [&str; 2] =
    ["policy.networking.k8s.io/v1beta1", "policy.networking.k8s.io/v1alpha2"];

/// The maximum length of each list.
pub const MAX_LIST: usize = 25;
const MAX_PRIORITY: u32 = 1000;
const MAX_RULE_NAME: usize = 100;

/// Reads a policy; `None` if its name is missing or invalid.
pub(super) fn read(reader: &mut Reader, mut top: Fields<'_>) -> Option<TierPolicy> {
    let name = metadata(reader, &mut top, CLUSTER_POLICY, false)?.name;
    top.allow(&["status"]);
    let policy = match required(reader, &mut top, "spec") {
        Some(spec) => read_spec(reader, spec, name),
        None => TierPolicy::closed(&name),
    };
    top.finish(reader);
    Some(policy)
}

fn read_spec(reader: &mut Reader, mut spec: Fields<'_>, name: String) -> TierPolicy {
    let before = reader.count();
    let tier = spec.value("tier").unwrap_or(&Value::Null);
    let tiers = [Tier::Admin, Tier::Baseline];
    let found = tiers.into_iter().find(|it| *tier == it.as_str());
    let tier =
        reader.check(&spec.at("tier"), found.ok_or_else(|| one_of(tier, &tiers.map(Tier::as_str))));
    let priority = spec.value("priority").and_then(Value::as_u64);
    let priority = priority.and_then(|it| u32::try_from(it).ok()).filter(|it| *it <= MAX_PRIORITY);
    let rule = || format!("must be a number from 0 to {MAX_PRIORITY}");
    let priority = reader.check(&spec.at("priority"), priority.ok_or_else(rule));
    let (namespaces, pods) = subject(reader, &mut spec).unwrap_or_default();
    let is_understood = reader.count() == before;
    let [mut ingress, mut egress] = [Direction::Ingress, Direction::Egress].map(|direction| {
        let rules = spec.each(reader, direction.as_str(), |reader, value, path| {
            Some(read_rule(reader, value, path, direction))
        });
        check_length(reader, &spec.at(direction.as_str()), rules.len());
        rules
    });
    // At an unknown place, or for unknown Pods, no rule may get past a denial of another policy.
    for rule in ingress.iter_mut().chain(&mut egress).filter(|_| !is_understood) {
        match rule.action {
            TierAction::Accept => rule.matching.usable = false,
            TierAction::Deny | TierAction::Pass => rule.action = TierAction::Deny,
        }
    }
    spec.finish(reader);
    let (tier, priority) = (tier.unwrap_or(Tier::Admin), priority.unwrap_or(0));
    TierPolicy { name, tier, priority, namespaces, pods, ingress, egress }
}

fn subject(reader: &mut Reader, spec: &mut Fields<'_>) -> Option<(Selector, Selector)> {
    let before = reader.count();
    let mut fields = required(reader, spec, "subject")?;
    let key = only_field(reader, &mut fields, &["namespaces", "pods"]);
    let selected = key.and_then(|key| pods(reader, &mut fields, key));
    fields.finish(reader);
    selected.filter(|_| reader.count() == before)
}

/// Reads the field `namespaces` or `pods`, as the selectors of namespaces and of Pods.
fn pods(
    reader: &mut Reader,
    outer: &mut Fields<'_>,
    key: &'static str,
) -> Option<(Selector, Selector)> {
    let mut fields = outer.object(reader, key)?;
    if key == "namespaces" {
        return Some((selector(reader, fields), Selector::default()));
    }
    let namespaces = fields.object(reader, "namespaceSelector").map(|it| selector(reader, it));
    let pods = required(reader, &mut fields, "podSelector").map(|it| selector(reader, it));
    fields.finish(reader);
    Some((namespaces.unwrap_or_default(), pods?))
}

fn read_rule(reader: &mut Reader, value: &Value, path: &str, direction: Direction) -> TierRule {
    let before = reader.count();
    let mut fields = Fields::new(reader, value, path);
    let name = fields.text(reader, "name").unwrap_or_default();
    let action = fields.value("action").unwrap_or(&Value::Null);
    let action = match action.as_str() {
        Some("Accept") => Ok(TierAction::Accept),
        Some("Deny") => Ok(TierAction::Deny),
        Some("Pass") => Ok(TierAction::Pass),
        Some("Allow") => Err("must be Accept, Deny or Pass; did you mean Accept?".to_owned()),
        _ => Err(one_of(action, &["Accept", "Deny", "Pass"])),
    };
    let action = reader.check(&fields.at("action"), action).unwrap_or(TierAction::Deny);
    let key = if direction == Direction::Ingress { "from" } else { "to" };
    let peers = fields.each(reader, key, |reader, value, at| peer(reader, value, at, direction));
    let ports = fields.each(reader, "protocols", protocol);
    let lengths = [(fields.at(key), peers.len()), (fields.at("protocols"), ports.len())];
    let (peers, ports) = (peers.concat(), ports.concat());
    if peers.is_empty() && reader.count() == before {
        reader.invalid(&fields.at(key), "must have a peer; `namespaces: {}` stands for all Pods");
    }
    if fields.value("protocols").and_then(Value::as_array).is_some_and(Vec::is_empty) {
        reader.invalid(&fields.at("protocols"), "must not be empty: leave it out for all traffic");
    }
    if ports.iter().any(|it| matches!(it.port, PortMatch::Named(_)))
        && peers.iter().any(|it| !matches!(it, Peer::Pods { .. }))
    {
        let rule = "must not have destinationNamedPort with networks or nodes: use a number";
        reader.invalid(&fields.at("protocols"), rule);
    }
    if fields.value("ports").is_some() {
        let rule =
            "is not a known field: write protocols: [{tcp: {destinationPort: {number: 80}}}]";
        reader.unknown(&fields.at("ports"), rule);
    }
    let name_at = fields.at("name");
    fields.finish(reader);
    let usable = reader.count() == before;
    // These faults leave no doubt about the meaning of the rule.
    lengths.iter().for_each(|(at, length)| check_length(reader, at, *length));
    if name.chars().count() > MAX_RULE_NAME {
        reader.invalid(&name_at, format!("must have at most {MAX_RULE_NAME} characters"));
    }
    let name = name.chars().take(MAX_RULE_NAME).collect();
    TierRule { name, action, matching: Rule { peers, ports, usable } }
}

fn peer(reader: &mut Reader, value: &Value, path: &str, direction: Direction) -> Option<Vec<Peer>> {
    let mut fields = Fields::new(reader, value, path);
    let refused: &[(&'static str, &str)] = match direction {
        Direction::Ingress => &["nodes", "networks", "ipBlock"].map(|it| {
            (it, "cannot be a source: only a NetworkPolicy decides about clients that are no Pods")
        }),
        Direction::Egress => &[
            ("domainNames", "is not supported: name the addresses in networks"),
            ("ipBlock", "belongs to NetworkPolicy: write networks: [10.0.0.0/8]"),
        ],
    };
    if let Some((key, why)) = refused.iter().find(|(key, _)| fields.value(key).is_some()) {
        reader.invalid(&fields.at(key), *why);
        return None;
    }
    let keys: &[&str] = match direction {
        Direction::Ingress => &["namespaces", "pods"],
        Direction::Egress => &["namespaces", "pods", "nodes", "networks"],
    };
    let peers = only_field(reader, &mut fields, keys).and_then(|key| match key {
        "nodes" => fields.object(reader, key).map(|it| vec![Peer::Nodes(selector(reader, it))]),
        "networks" => {
            let blocks = fields.each(reader, key, block);
            if !(1..=MAX_LIST).contains(&blocks.len()) && blocks.len() == count(&mut fields, key) {
                reader.invalid(&fields.at(key), format!("must have 1 to {MAX_LIST} elements"));
            }
            Some(blocks)
        }
        _ => pods(reader, &mut fields, key)
            .map(|(namespaces, pods)| vec![Peer::Pods { namespaces: Some(namespaces), pods }]),
    });
    fields.finish(reader);
    peers
}

fn count(fields: &mut Fields<'_>, key: &'static str) -> usize {
    fields.value(key).and_then(Value::as_array).map_or(usize::MAX, Vec::len)
}

fn block(reader: &mut Reader, value: &Value, path: &str) -> Option<Peer> {
    let cidr = network(reader, value, path)?;
    if value.as_str().and_then(|it| it.parse::<IpNet>().ok()) != Some(cidr) {
        reader.invalid(path, format!("must have no host bits; did you mean {cidr}?"));
    }
    Some(Peer::Block(IpBlock::new(cidr, Vec::new())))
}

fn protocol(reader: &mut Reader, value: &Value, path: &str) -> Option<Vec<RulePort>> {
    const KEYS: [&str; 4] = ["tcp", "udp", "sctp", "destinationNamedPort"];
    let mut fields = Fields::new(reader, value, path);
    let ports = only_field(reader, &mut fields, &KEYS).and_then(|key| {
        let Some(protocol) = Protocol::from_api(&key.to_ascii_uppercase()) else {
            let name = fields.text(reader, key)?;
            reader.check(&fields.at(key), weft_input::PortName::check(name))?;
            let named = |protocol| RulePort { protocol, port: PortMatch::Named(name.to_owned()) };
            return Some(Protocol::ALL.map(named).into());
        };
        let mut inner = fields.object(reader, key)?;
        if !inner.value("destinationPort").is_some_and(Value::is_object) {
            let rule = "must be {number: 80} or {range: {start: 80, end: 90}}; \
                        for a name, write destinationNamedPort instead of the protocol";
            reader.invalid(&inner.at("destinationPort"), rule);
            return None;
        }
        let port = inner.object(reader, "destinationPort").and_then(|it| port(reader, it));
        inner.finish(reader);
        Some(vec![RulePort { protocol, port: port? }])
    });
    fields.finish(reader);
    ports
}

fn port(reader: &mut Reader, mut fields: Fields<'_>) -> Option<PortMatch> {
    let number = |reader: &mut Reader, fields: &mut Fields<'_>, key| {
        reader.check(&fields.at(key), port_number(fields.value(key)))
    };
    let port = only_field(reader, &mut fields, &["number", "range"]).and_then(|key| {
        if key == "number" {
            return number(reader, &mut fields, key).map(|it| PortMatch::Range(it, it));
        }
        let mut range = fields.object(reader, key)?;
        let [start, end] = ["start", "end"].map(|key| number(reader, &mut range, key));
        let end_at = range.at("end");
        range.finish(reader);
        let (start, end) = start.zip(end)?;
        let rule = || format!("must be greater than start, {start}");
        reader
            .check(&end_at, (start < end).then_some(PortMatch::Range(start, end)).ok_or_else(rule))
    });
    fields.finish(reader);
    port
}

/// Returns the one of these fields that an object must have.
fn only_field(
    reader: &mut Reader,
    fields: &mut Fields<'_>,
    keys: &[&'static str],
) -> Option<&'static str> {
    let present: Vec<_> = keys.iter().copied().filter(|key| fields.value(key).is_some()).collect();
    if present.len() != 1 && fields.is_object() {
        reader.invalid(fields.path(), format!("must have exactly one of {}", keys.join(", ")));
    }
    present.first().copied().filter(|_| present.len() == 1)
}

fn required<'v>(
    reader: &mut Reader,
    fields: &mut Fields<'v>,
    key: &'static str,
) -> Option<Fields<'v>> {
    if fields.value(key).is_none() && fields.is_object() {
        reader.invalid(&fields.at(key), "is missing");
    }
    fields.object(reader, key).filter(Fields::is_object)
}

fn check_length(reader: &mut Reader, path: &str, length: usize) {
    if length > MAX_LIST {
        reader.invalid(path, format!("must have at most {MAX_LIST} elements"));
    }
}

#[cfg(test)]
mod tests;
