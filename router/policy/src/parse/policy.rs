//! NetworkPolicy, with the validation of `pkg/apis/networking/validation` in Kubernetes.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use serde_json::Value;
use weft_input::{LabelKey, LabelValue, PortName};

use super::field::{Fields, Reader, one_of, port_number};
use super::objects::{self, metadata};
use crate::{
    Direction, Expression, IpBlock, NetworkPolicy, Operator, Peer, PortMatch, Rule, RulePort,
    Selector,
};

/// Reads a policy; `None` if its name is missing or invalid.
pub(super) fn read(reader: &mut Reader, mut top: Fields<'_>) -> Option<NetworkPolicy> {
    let metadata = metadata(reader, &mut top, "NetworkPolicy", true)?;
    // Kubernetes 1.28 removed the status. Older manifests still have it.
    top.allow(&["status"]);
    let mut policy = NetworkPolicy {
        namespace: metadata.namespace,
        name: metadata.name,
        subjects: Selector::default(),
        ingress: Some(Vec::new()),
        egress: None,
    };
    // A policy without a spec isolates all Pods of its namespace for ingress, as an empty spec does.
    if let Some(spec) = top.object(reader, "spec") {
        read_spec(reader, spec, &mut policy);
    }
    top.finish(reader);
    Some(policy)
}

fn read_spec(reader: &mut Reader, mut spec: Fields<'_>, policy: &mut NetworkPolicy) {
    let before = reader.count();
    let subjects = spec.object(reader, "podSelector").map(|fields| selector(reader, fields));
    let types = types(reader, &mut spec);
    let understood = reader.count() == before;

    let ingress = rules(reader, &mut spec, Direction::Ingress);
    let egress = rules(reader, &mut spec, Direction::Egress);
    if understood {
        policy.subjects = subjects.unwrap_or_default();
        let types = types.unwrap_or_else(|| {
            let egress = (!egress.is_empty()).then_some(Direction::Egress);
            [Direction::Ingress].into_iter().chain(egress).collect()
        });
        policy.ingress = types.contains(&Direction::Ingress).then_some(ingress);
        policy.egress = types.contains(&Direction::Egress).then_some(egress);
    } else {
        // The Pods and directions to isolate are unknown, so it isolates all Pods in both. Its rules are
        // dropped, because they were not meant for all Pods.
        policy.ingress = Some(Vec::new());
        policy.egress = Some(Vec::new());
    }
    spec.finish(reader);
}

/// Reads `policyTypes`; `None` if the default applies, as for an empty list.
fn types(reader: &mut Reader, spec: &mut Fields<'_>) -> Option<BTreeSet<Direction>> {
    let list = spec.list(reader, "policyTypes");
    if list.is_empty() {
        return None;
    }
    if list.len() > 2 {
        reader.invalid(&spec.at("policyTypes"), "must have at most two elements");
    }
    let direction = |(value, path): (&Value, String)| {
        let direction = match value.as_str() {
            Some("Ingress") => Ok(Direction::Ingress),
            Some("Egress") => Ok(Direction::Egress),
            _ => Err(one_of(value, &["Ingress", "Egress"])),
        };
        reader.check(&path, direction)
    };
    Some(list.into_iter().filter_map(direction).collect())
}

fn rules(reader: &mut Reader, spec: &mut Fields<'_>, direction: Direction) -> Vec<Rule> {
    let peers = if direction == Direction::Ingress { "from" } else { "to" };
    spec.each(reader, direction.as_str(), |reader, value, at| Some(rule(reader, value, at, peers)))
}

fn rule(reader: &mut Reader, value: &Value, path: &str, peers_key: &'static str) -> Rule {
    let before = reader.count();
    let mut fields = Fields::new(reader, value, path);
    let peers = fields.each(reader, peers_key, peer);
    let ports = fields.each(reader, "ports", port);
    fields.finish(reader);
    // A list that lost an invalid element may be empty now, and an empty list would match everything.
    let usable = reader.count() == before;
    Rule { peers, ports, usable }
}

fn peer(reader: &mut Reader, value: &Value, path: &str) -> Option<Peer> {
    let mut fields = Fields::new(reader, value, path);
    let pods = fields.object(reader, "podSelector").map(|fields| selector(reader, fields));
    let namespaces =
        fields.object(reader, "namespaceSelector").map(|fields| selector(reader, fields));
    let block = fields.object(reader, "ipBlock");
    let peer = match block {
        Some(block) if pods.is_none() && namespaces.is_none() => {
            ip_block(reader, block).map(Peer::Block)
        }
        Some(block) => {
            let rule = "must not be combined with podSelector or namespaceSelector";
            reader.invalid(block.path(), rule);
            None
        }
        None if !fields.is_object() => None,
        None if pods.is_none() && namespaces.is_none() => {
            reader.invalid(path, "must have podSelector, namespaceSelector or ipBlock");
            None
        }
        None => Some(Peer::Pods { namespaces, pods: pods.unwrap_or_default() }),
    };
    fields.finish(reader);
    peer
}

fn ip_block(reader: &mut Reader, mut fields: Fields<'_>) -> Option<IpBlock> {
    let at = fields.at("cidr");
    let cidr = reader.check(&at, fields.value("cidr").ok_or("is missing"));
    let cidr = cidr.and_then(|value| network(reader, value, &at));
    let mut except = Vec::new();
    for (value, path) in fields.list(reader, "except") {
        let Some(hole) = network(reader, value, &path) else { continue };
        if let Some(cidr) = cidr
            && (!cidr.contains(&hole) || cidr == hole)
        {
            reader.invalid(&path, format!("must be inside {cidr} and smaller"));
        }
        except.push(hole);
    }
    fields.finish(reader);
    Some(IpBlock::new(cidr?, except))
}

/// Reads a network. Host bits are cleared.
pub(super) fn network(reader: &mut Reader, value: &Value, path: &str) -> Option<IpNet> {
    let text = value.as_str().unwrap_or_default();
    let rule = |_| {
        let hint = text.parse::<IpAddr>().map(|it| format!("; did you mean {}?", IpNet::from(it)));
        format!("must be a network such as 10.0.0.0/8 or 2001:db8::/32{}", hint.unwrap_or_default())
    };
    reader.check(path, text.parse::<IpNet>().map_err(rule)).map(|network| network.trunc())
}

fn port(reader: &mut Reader, value: &Value, path: &str) -> Option<RulePort> {
    let mut fields = Fields::new(reader, value, path);
    let protocol = objects::protocol(reader, &mut fields);
    let (port_at, end_at) = (fields.at("port"), fields.at("endPort"));
    let port = fields.value("port");
    let end = fields.value("endPort");
    fields.finish(reader);

    // It is `Some(None)` if the field is there, but invalid.
    let end = end.map(|_| reader.check(&end_at, port_number(end)));
    // The errors of this match are those of `endPort`.
    let matching = match (port, end) {
        (None, None) => Ok(PortMatch::Any),
        (None, Some(_)) => Err("needs port".to_owned()),
        (Some(Value::String(name)), None) => {
            let quoted = "is a number in quotes, which means the name of a port: remove the quotes";
            let explain = |rule| if name.parse::<u16>().is_ok() { quoted } else { rule };
            reader.check(&port_at, PortName::check(name).map_err(explain))?;
            Ok(PortMatch::Named(name.clone()))
        }
        (Some(Value::String(_)), Some(_)) => Err("needs a port that is a number".to_owned()),
        (Some(_), _) => {
            let first = port_number(port).map_err(|rule| format!("{rule}, or the name of a port"));
            let first = reader.check(&port_at, first)?;
            match end {
                None => Ok(PortMatch::Range(first, first)),
                Some(Some(last)) if last >= first => Ok(PortMatch::Range(first, last)),
                Some(Some(_)) => Err(format!("must not be less than port, {first}")),
                Some(None) => return None,
            }
        }
    };
    let port = reader.check(&end_at, matching)?;
    Some(RulePort { protocol: protocol?, port })
}

pub(super) fn selector(reader: &mut Reader, mut fields: Fields<'_>) -> Selector {
    let labels = objects::labels(reader, &mut fields, "matchLabels");
    let expressions = fields.each(reader, "matchExpressions", expression);
    fields.finish(reader);
    Selector { labels, expressions }
}

fn expression(reader: &mut Reader, value: &Value, path: &str) -> Option<Expression> {
    let mut fields = Fields::new(reader, value, path);
    let (key_at, operator_at, values_at) =
        (fields.at("key"), fields.at("operator"), fields.at("values"));
    let key = fields.text(reader, "key").unwrap_or_default();
    reader.check(&key_at, LabelKey::check(key));
    let operator = match fields.text(reader, "operator") {
        Some("In") => Ok(Operator::In),
        Some("NotIn") => Ok(Operator::NotIn),
        Some("Exists") => Ok(Operator::Exists),
        Some("DoesNotExist") => Ok(Operator::DoesNotExist),
        other => Err(one_of(&other.into(), &["In", "NotIn", "Exists", "DoesNotExist"])),
    };
    let operator = reader.check(&operator_at, operator);
    let values = BTreeSet::from_iter(fields.each(reader, "values", |reader, value, path| {
        let text =
            reader.check(path, value.as_str().ok_or("must be a string: put it in quotes"))?;
        reader.check(path, LabelValue::check(text)).map(|()| text.to_owned())
    }));
    fields.finish(reader);
    match operator? {
        Operator::In | Operator::NotIn if values.is_empty() => {
            reader.invalid(&values_at, "must not be empty with In and NotIn");
        }
        Operator::Exists | Operator::DoesNotExist if !values.is_empty() => {
            reader.invalid(&values_at, "must be empty with Exists and DoesNotExist");
        }
        Operator::In | Operator::NotIn | Operator::Exists | Operator::DoesNotExist => {}
    }
    Some(Expression { key: key.to_owned(), operator: operator?, values })
}
