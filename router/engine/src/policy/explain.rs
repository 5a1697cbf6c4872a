//! Reports which Pods the policies select, and which policy decides about a connection.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use weft_api::enforcement::{DirectionVerdict, ExplainQuery, Explanation, PolicyStatus};
use weft_api::error::{ErrorBody, ErrorCode};
use weft_policy::{
    Cluster, Connection, Decision, Direction, Endpoint, Family, PolicyRef, PortSpec, Reason,
    Traffic,
};

use super::Policy;
use super::hosts::HostAddresses;
use crate::naming::find_pod;

impl Policy {
    /// Returns the rows of `weft status policy`, sorted by namespace and name. The packet counters are added later.
    pub fn list(&self) -> Vec<PolicyStatus> {
        let state = &self.ordered;
        let own = Some(state.node.as_str());
        let rows = state.cluster.policies.values().map(|policy| {
            let selected = state.cluster.all_pods().filter(|pod| {
                pod.is_selectable()
                    && pod.namespace == policy.namespace
                    && policy.subjects.matches(&pod.labels)
            });
            let (pods, local_pods) = selected.fold((0, 0), |(all, local), pod| {
                (all + 1, local + usize::from(pod.node.as_deref() == own))
            });
            let directions = [("ingress", Direction::Ingress), ("egress", Direction::Egress)];
            PolicyStatus {
                namespace: policy.namespace.clone(),
                name: policy.name.clone(),
                directions: directions
                    .into_iter()
                    .filter(|(_, direction)| policy.rules(*direction).is_some())
                    .map(|(name, _)| name.to_owned())
                    .collect(),
                local_pods,
                pods,
                allowed_packets: 0,
                denied_packets: 0,
            }
        });
        rows.collect()
    }

    /// Explains the decision about a connection (`weft policy explain`), according to the policies that this node
    /// knows.
    pub fn explain(&self, query: &ExplainQuery) -> Result<Explanation, ErrorBody> {
        explain(&self.ordered.cluster, &self.settings.ranges, &self.hosts, query)
    }
}

fn explain(
    cluster: &Cluster,
    ranges: &[IpNet],
    hosts: &[HostAddresses],
    query: &ExplainQuery,
) -> Result<Explanation, ErrorBody> {
    let invalid = |message: String| ErrorBody { code: ErrorCode::Invalid, message };
    let (source, destination) =
        (find_endpoint(cluster, &query.from)?, find_endpoint(cluster, &query.to)?);
    let source = as_sent(source, destination, hosts);
    let (source, destination) = (towards(source, destination), towards(destination, source));
    let port: PortSpec =
        query.port.parse().map_err(|e| invalid(format!("invalid port \"{}\": {e}", query.port)))?;
    let traffic = match (&port, destination) {
        (PortSpec::Number(number, protocol), _) => Traffic::Port(*protocol, *number),
        (PortSpec::Name(name, protocol), Endpoint::Pod(pod) | Endpoint::PodAt(pod, _)) => {
            let number = pod.numbers(name, *protocol).next();
            let number = number.ok_or_else(|| {
                let pod = pod.full_name();
                invalid(format!("{pod} has no {protocol} port named {name}: use a number"))
            })?;
            Traffic::Port(*protocol, number)
        }
        (PortSpec::Name(name, _), Endpoint::Address(_) | Endpoint::OwnNode) => {
            return Err(invalid(format!("an address has no port named {name}: use a number")));
        }
    };
    let v4 = [source, destination].into_iter().all(|end| has_family(end, Family::V4));
    let family = if v4 { Family::V4 } else { Family::V6 };
    if !v4 && ![source, destination].into_iter().all(|end| has_family(end, Family::V6)) {
        let message = format!("{} and {} have no address family in common", query.from, query.to);
        return Err(invalid(message));
    }
    let verdict = cluster.evaluate(&Connection::new(source, destination, family, traffic));
    let mut explanation = Explanation {
        verdict: verdict_name(verdict.is_allowed()),
        egress: direction_verdict(&verdict.egress),
        ingress: direction_verdict(&verdict.ingress),
    };
    if let Endpoint::Address(address) = destination
        && has_several_receivers(address, ranges)
    {
        explanation.ingress.reason =
            "decided by the policies of each receiving Pod: give one as --to".to_owned();
    }
    Ok(explanation)
}

/// Returns the source that a Pod sees if `source` is the address of a host.
fn as_sent<'a>(
    source: Endpoint<'a>,
    destination: Endpoint<'_>,
    hosts: &[HostAddresses],
) -> Endpoint<'a> {
    let (Endpoint::Address(address), Endpoint::Pod(pod) | Endpoint::PodAt(pod, _)) =
        (source, destination)
    else {
        return source;
    };
    match hosts.iter().find_map(|host| Some((host, host.source_for(address)?))) {
        Some((host, _)) if pod.node.as_ref() == Some(&host.node) => Endpoint::OwnNode,
        Some((_, inside)) => Endpoint::Address(inside),
        None => source,
    }
}

/// Returns whether packets to the address can have several receivers.
fn has_several_receivers(address: IpAddr, ranges: &[IpNet]) -> bool {
    let broadcast = |range: &IpNet| range.addr().is_ipv4() && range.broadcast() == address;
    address.is_multicast()
        || address == IpAddr::from(Ipv4Addr::BROADCAST)
        || ranges.iter().any(broadcast)
}

/// Returns the endpoint with the address that it uses towards `other`. A Pod uses its link-local address to reach a
/// link-local address.
fn towards<'a>(end: Endpoint<'a>, other: Endpoint<'_>) -> Endpoint<'a> {
    let is_link_local =
        |address: &IpAddr| matches!(address, IpAddr::V6(v6) if v6.is_unicast_link_local());
    match (end, other) {
        (Endpoint::Pod(pod), Endpoint::PodAt(_, address)) if is_link_local(&address) => {
            let own = pod.all_addresses().find(is_link_local);
            own.map_or(end, |address| Endpoint::PodAt(pod, address))
        }
        _ => end,
    }
}

/// Finds the Pod with that name or address. An address without a Pod is an endpoint of its own.
fn find_endpoint<'a>(cluster: &'a Cluster, text: &str) -> Result<Endpoint<'a>, ErrorBody> {
    if let Ok(address) = text.parse::<IpAddr>() {
        let pod = cluster.all_pods().find(|pod| pod.all_addresses().any(|known| known == address));
        return Ok(pod.map_or(Endpoint::Address(address), |pod| Endpoint::PodAt(pod, address)));
    }
    let pods = cluster.all_pods().map(|pod| (&*pod.namespace, &*pod.name, pod.labels.keys(), pod));
    find_pod(text, pods)?.map(Endpoint::Pod).ok_or_else(|| ErrorBody {
        code: ErrorCode::NotFound,
        message: format!("unknown Pod {text}: use its name, NAMESPACE/NAME or an IP address"),
    })
}

fn has_family(end: Endpoint<'_>, family: Family) -> bool {
    let address = end.address(family);
    end == Endpoint::OwnNode || address.is_some_and(|address| Family::of(address) == family)
}

fn verdict_name(allowed: bool) -> String {
    if allowed { "allowed" } else { "denied" }.to_owned()
}

fn direction_verdict(decision: &Decision) -> DirectionVerdict {
    let name = |policy: &PolicyRef| match &policy.namespace {
        Some(namespace) => format!("{namespace}/{}", policy.name),
        None => policy.name.clone(),
    };
    let mut verdict = DirectionVerdict {
        verdict: verdict_name(decision.allowed),
        reason: String::new(),
        policy: None,
        rule: None,
        isolated_by: Vec::new(),
    };
    verdict.reason = match &decision.reason {
        Reason::NotAPod => "not a Pod, so no policy applies".to_owned(),
        Reason::Established => "part of an allowed connection".to_owned(),
        Reason::Neighbour => "neighbour discovery is always allowed".to_owned(),
        Reason::OwnNode => "the other end is the Pod's own node".to_owned(),
        Reason::NotIsolated => "no policy isolates the Pod".to_owned(),
        Reason::Rule { policy, rule, .. } => {
            verdict.policy = Some(name(policy));
            verdict.rule = Some(*rule);
            format!("rule {rule} of {}", name(policy))
        }
        Reason::NoRule { policies } => {
            verdict.isolated_by = policies.iter().map(name).collect();
            format!("no rule of {} allows it", verdict.isolated_by.join(", "))
        }
    };
    verdict
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    fn explained(from: &str, to: &str, port: &str) -> Result<String, String> {
        let text = "
{apiVersion: v1, kind: Pod, metadata: {name: a}, status: {podIP: 10.0.0.1}}
---
{apiVersion: v1, kind: Pod, metadata: {name: b, labels: {app: web}}, spec: {containers: [{ports: [{name: web, containerPort: 80}]}]}, status: {podIP: 10.0.0.2}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: p}
spec: {podSelector: {matchLabels: {app: web}}, ingress: [{ports: [{port: 80}]}]}
";
        let mut cluster = Cluster::default();
        cluster.add(weft_policy::parse("test", text).unwrap().objects).unwrap();
        let [from, to, port] = [from, to, port].map(str::to_owned);
        Arc::make_mut(&mut cluster.pods[1]).mac = Some([0x0a, 0x58, 10, 0, 0, 2]);
        let ranges = ["10.0.0.0/24".parse().unwrap()];
        let explanation = explain(&cluster, &ranges, &[], &ExplainQuery { from, to, port });
        let text =
            |e: Explanation| format!("{}: {}; {}", e.verdict, e.egress.reason, e.ingress.reason);
        explanation.map(text).map_err(|error| error.message)
    }

    #[test]
    fn explanation_names_the_deciding_policy() {
        let open = "no policy isolates the Pod";
        let rule = Ok(format!("allowed: {open}; rule 0 of default/p"));
        assert_eq!(explained("default/a", "default/b", "80/tcp"), rule);
        assert_eq!(explained("10.0.0.1", "10.0.0.2", "web"), rule);
        let none = Ok(format!("denied: {open}; no rule of default/p allows it"));
        assert_eq!(explained("default/a", "default/b", "81"), none);
        let outside =
            Ok("denied: not a Pod, so no policy applies; no rule of default/p allows it"
                .to_owned());
        assert_eq!(explained("192.0.2.1", "default/b", "80/udp"), outside);
    }

    #[test]
    fn link_local_addresses_identify_pods() {
        let open = "no policy isolates the Pod";
        let denied =
            Ok("denied: not a Pod, so no policy applies; no rule of default/p allows it"
                .to_owned());
        assert_eq!(explained("fe80::1", "fe80::858:aff:fe00:2", "81"), denied);
        let explanation = explained("fe80::858:aff:fe00:2", "fe80::1", "81");
        assert_eq!(explanation, Ok(format!("allowed: {open}; not a Pod, so no policy applies")));
    }

    #[test]
    fn broadcast_and_multicast_are_decided_by_each_receiver() {
        for group in ["224.0.0.251", "255.255.255.255", "10.0.0.255"] {
            let explanation = explained("default/a", group, "5353/udp").unwrap();
            assert!(explanation.ends_with("each receiving Pod: give one as --to"), "{explanation}");
        }
    }

    #[test]
    fn error_names_the_unknown_part_of_the_query() {
        for (from, to, port, part) in [
            ("default/c", "default/b", "80", "unknown Pod default/c"),
            ("c", "b", "80", "unknown Pod c"),
            ("default/a", "default/b", "x y", "invalid port \"x y\""),
            ("default/b", "default/a", "web", "port named web"),
            ("fd00::9", "default/a", "80", "no address family in common"),
        ] {
            let error = explained(from, to, port).unwrap_err();
            assert!(error.contains(part), "{error}");
        }
    }
}
