//! Names the policies that decide about a connection.
//!
//! The rules at the two ends can see different addresses, so each end is decided with its own view of the other.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use weft_api::enforcement::{ExplainQuery, Explanation};
use weft_api::error::ErrorBody;
use weft_api::states::PolicyVerdict;
use weft_policy::{Cluster, Connection, Endpoint, Family, FlowState, Pod, PortSpec, Traffic};

use super::addresses::Addresses;
use crate::Engine;
use crate::errors::{invalid, not_found};
use crate::naming::find_pod;
use crate::policy::hosts::HostAddresses;

impl Engine {
    /// Explains the decision about a connection (`weft policy explain`), according to the policies that this node knows.
    ///
    /// # Errors
    /// A Pod or a port is unknown, or the ends have no address family in common.
    pub fn explain(&self, query: &ExplainQuery) -> Result<Explanation, ErrorBody> {
        let (state, addresses) = (self.policy.state(), self.addresses());
        let (ranges, nodes) = (&self.settings.ranges, self.policy.hosts());
        Explainer { cluster: &state.cluster, ranges, nodes, addresses: &addresses }.explain(query)
    }
}

struct Explainer<'a> {
    cluster: &'a Cluster,
    ranges: &'a [IpNet],
    /// The hosts as Kubernetes knows them.
    nodes: &'a [HostAddresses],
    addresses: &'a Addresses,
}

pub(super) fn parse_port(text: &str) -> Result<PortSpec, ErrorBody> {
    text.parse().map_err(|error| invalid(format!("invalid port \"{text}\": {error}")))
}

impl<'a> Explainer<'a> {
    fn explain(&self, query: &ExplainQuery) -> Result<Explanation, ErrorBody> {
        let (source, asked) =
            (find_endpoint(self.cluster, &query.from)?, find_endpoint(self.cluster, &query.to)?);
        let source = as_sent(source, asked, self.nodes);
        let (source, asked) = (towards(source, asked), towards(asked, source));
        let shares =
            |family: &Family| [source, asked].into_iter().all(|end| has_family(end, *family));
        let family = [Family::V4, Family::V6].into_iter().find(shares).ok_or_else(|| {
            invalid(format!("{} and {} have no address family in common", query.from, query.to))
        })?;
        let asked_port = parse_port(&query.port)?;
        let address = if let Endpoint::Address(address) = asked { Some(address) } else { None };
        let published = address.and_then(|it| self.addresses.publisher(it, &asked_port));
        let (destination, port) = match &published {
            Some((pod, port)) => (endpoint_at(self.cluster, *pod), port),
            None => (asked, &asked_port),
        };
        let (sender, receiver) = (self.subject(source), self.subject(destination));
        let node = |pod: &Option<Pod>| pod.as_ref().and_then(|it| it.node.clone());
        // Only the node that publishes a port translates it, so the rules of another one see the address of the host.
        let other_node =
            node(&sender).filter(|it| published.is_some() && *it != self.addresses.own);
        let is_sent_here = other_node.is_none();
        let (sent_to, sent_port, arrives_from) = match other_node.zip(address) {
            Some((node, host)) => {
                (asked, &asked_port, self.masqueraded(&node, host).unwrap_or(source))
            }
            None => (destination, port, source),
        };
        let connection = |from, to, traffic| Connection::new(from, to, family, traffic);
        let mut leaving = connection(
            as_subject(source, sender.as_ref()),
            self.seen_by(sender.as_ref(), sent_to),
            traffic(sent_port, sent_to)?,
        );
        let mut arriving = connection(
            self.seen_by(receiver.as_ref(), arrives_from),
            as_subject(destination, receiver.as_ref()),
            traffic(port, destination)?,
        );
        if published.is_some() {
            arriving.state = FlowState::Translated;
            leaving.state = if is_sent_here { FlowState::Translated } else { FlowState::New };
        }
        let (egress, ingress) =
            (self.cluster.evaluate(&leaving).egress, self.cluster.evaluate(&arriving).ingress);
        let asks_for_name = egress.allowed && matches!(asked_port, PortSpec::Number(53, _));
        let asking = sender.as_ref().zip(address).filter(|_| asks_for_name);
        let refusal = asking.and_then(|(pod, to)| {
            self.cluster.dns_denial(pod, self.addresses.resolvers_at(pod, to)?)
        });
        let egress = refusal.unwrap_or(egress);
        let host = address.and_then(|it| self.addresses.host_at(it)).map(|host| &host.node);
        let mut explanation = Explanation {
            verdict: match egress.allowed && ingress.allowed {
                true => PolicyVerdict::Allowed,
                false => PolicyVerdict::Denied,
            },
            egress: (&egress).into(),
            ingress: (&ingress).into(),
            ask: host.filter(|it| **it != self.addresses.own).cloned(),
        };
        if address.is_some_and(|it| has_several_receivers(it, self.ranges)) {
            explanation.ingress.reason =
                "decided by the policies of each receiving Pod: give one as --to".to_owned();
        }
        Ok(explanation)
    }

    /// Returns the Pod whose policies apply to an end. Its named ports do not count for its further addresses.
    fn subject(&self, end: Endpoint<'_>) -> Option<Pod> {
        let Endpoint::Address(address) = end else { return end.pod().cloned() };
        let pod = endpoint_at(self.cluster, self.addresses.pod_behind(address)?).pod()?;
        Some(Pod { ports: Vec::new(), ..pod.clone() })
    }

    /// Returns the other end as the rules for a Pod see it.
    fn seen_by<'b>(&self, pod: Option<&Pod>, other: Endpoint<'b>) -> Endpoint<'b> {
        match (pod, other) {
            (Some(pod), Endpoint::Address(address)) if self.addresses.is_host_of(pod, address) => {
                Endpoint::OwnNode(address)
            }
            (Some(Pod { node: Some(node), .. }), Endpoint::Address(address)) => {
                Endpoint::Address(self.addresses.seen_on(node, address))
            }
            _ => other,
        }
    }

    /// Returns the source with which another node sends its Pods' packets to an address, as far as this one knows. Returns `None`
    /// if they take the mesh, and keep their source.
    fn masqueraded(&self, node: &str, to: IpAddr) -> Option<Endpoint<'a>> {
        let own = &self.addresses.hosts.iter().find(|host| host.node == node)?.outside;
        let announced = self.addresses.prefixes.iter().map(|(prefix, _)| prefix);
        let source = match self.ranges.iter().chain(announced).find(|prefix| prefix.contains(&to)) {
            // A host reaches its own networks directly, even if they are announced.
            Some(prefix) => own.iter().find(|it| prefix.contains(*it)),
            None => own.iter().find(|it| it.is_ipv4() == to.is_ipv4() && !is_link_local(it)),
        };
        source.copied().map(Endpoint::Address)
    }
}

/// Returns an end as the Pod whose policies apply to it.
fn as_subject<'a>(end: Endpoint<'a>, pod: Option<&'a Pod>) -> Endpoint<'a> {
    match (end, pod) {
        (Endpoint::Address(address), Some(pod)) => Endpoint::PodAt(pod, address),
        _ => end,
    }
}

/// Resolves the name of a port at the destination.
pub(super) fn traffic(port: &PortSpec, destination: Endpoint<'_>) -> Result<Traffic, ErrorBody> {
    let (name, protocol) = match port {
        PortSpec::Number(number, protocol) => return Ok(Traffic::Port(*protocol, *number)),
        PortSpec::Name(name, protocol) => (name, *protocol),
    };
    let Some(pod) = destination.pod() else {
        return Err(invalid(format!("an address has no port named {name}: use a number")));
    };
    let number = pod.numbers(name, protocol).next().ok_or_else(|| {
        invalid(format!("{} has no {protocol} port named {name}: use a number", pod.full_name()))
    })?;
    Ok(Traffic::Port(protocol, number))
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
        Some((host, _)) if pod.node.as_ref() == Some(&host.node) => Endpoint::OwnNode(address),
        Some((_, inside)) => Endpoint::Address(inside),
        None => source,
    }
}

/// Returns whether packets to the address can have several receivers.
pub(super) fn has_several_receivers(address: IpAddr, ranges: &[IpNet]) -> bool {
    let broadcast = |range: &IpNet| range.addr().is_ipv4() && range.broadcast() == address;
    address.is_multicast()
        || address == IpAddr::from(Ipv4Addr::BROADCAST)
        || ranges.iter().any(broadcast)
}

/// Returns the endpoint with the address that it uses towards `other`. A Pod uses its link-local address to reach a
/// link-local address.
pub(super) fn towards<'a>(end: Endpoint<'a>, other: Endpoint<'_>) -> Endpoint<'a> {
    match (end, other) {
        (Endpoint::Pod(pod), Endpoint::PodAt(_, address)) if is_link_local(&address) => {
            let own = pod.all_addresses().find(is_link_local);
            own.map_or(end, |address| Endpoint::PodAt(pod, address))
        }
        _ => end,
    }
}

fn is_link_local(address: &IpAddr) -> bool {
    matches!(address, IpAddr::V6(v6) if v6.is_unicast_link_local())
}

/// Finds the Pod with that name or address. An address without a Pod is an endpoint of its own.
pub(super) fn find_endpoint<'a>(
    cluster: &'a Cluster,
    text: &str,
) -> Result<Endpoint<'a>, ErrorBody> {
    if let Ok(address) = text.parse::<IpAddr>() {
        return Ok(endpoint_at(cluster, address));
    }
    let pods = cluster.all_pods().map(|pod| (&*pod.namespace, &*pod.name, pod.labels.keys(), pod));
    find_pod(text, pods)?.map(Endpoint::Pod).ok_or_else(|| {
        not_found(format!("unknown Pod {text}: use its name, NAMESPACE/NAME or an IP address"))
    })
}

fn endpoint_at(cluster: &Cluster, address: IpAddr) -> Endpoint<'_> {
    let pod = cluster.all_pods().find(|pod| pod.all_addresses().any(|known| known == address));
    pod.map_or(Endpoint::Address(address), |pod| Endpoint::PodAt(pod, address))
}

fn has_family(end: Endpoint<'_>, family: Family) -> bool {
    end.address(family).is_some_and(|address| Family::of(address) == family)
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
        let addresses = &Addresses::default();
        let explainer = Explainer { cluster: &cluster, ranges: &ranges, nodes: &[], addresses };
        let explanation = explainer.explain(&ExplainQuery { from, to, port });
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
