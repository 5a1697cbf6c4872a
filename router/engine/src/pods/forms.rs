//! An attachment in the forms in which policies and other nodes see it.

use std::net::Ipv6Addr;

use ipnet::IpNet;
use weft_api::attach::{AttachRequest, Attachment};
use weft_api::container;
use weft_api::error::ErrorBody;
use weft_gossip::limits::MAX_POD;
use weft_gossip::{PodInfo, PodPort};
use weft_layout::Mac;
use weft_policy::{Isolation, Membership, NamedPort, Pod, Protocol};

use super::record;
use crate::errors::invalid;

/// Converts an attachment to the form that policies use. A Pod without a name gets that of its container.
pub(crate) fn local_pod(attachment: &Attachment, node: &str) -> Pod {
    let named = |port: &weft_api::attach::NamedPort| {
        let protocol = Protocol::ALL.into_iter().find(|known| known.as_str() == port.protocol)?;
        Some(NamedPort { name: port.name.clone(), protocol, number: port.port })
    };
    Pod {
        namespace: attachment.namespace().to_owned(),
        name: attachment.pod.clone().unwrap_or_else(|| attachment.container.clone()),
        labels: attachment.labels.clone().into(),
        addresses: attachment.ips.iter().map(IpNet::addr).collect(),
        mac: attachment.mac.parse::<Mac>().ok().map(|mac| mac.octets()),
        ports: attachment.ports.iter().filter_map(named).collect(),
        host_network: false,
        finished: false,
        node: Some(node.to_owned()),
        networks: memberships(attachment, true).collect(),
        aliases: attachment.profile.aliases.clone(),
        is_unhealthy: attachment.profile.unhealthy || attachment.profile.unready,
        subnets: attachment.profile.subnets.as_slice().into(),
    }
}

fn memberships(attachment: &Attachment, is_own: bool) -> impl Iterator<Item = Membership> {
    attachment.memberships().map(move |it| Membership {
        network: it.name,
        isolation: isolation_of(it.isolation),
        is_own,
    })
}

/// Converts the isolation of an attachment's network.
pub(crate) fn isolation_of(given: Option<container::Isolation>) -> Isolation {
    match given {
        None | Some(container::Isolation::Open) => Isolation::Open,
        Some(container::Isolation::Isolated) => Isolation::Isolated,
        Some(container::Isolation::Internal) => Isolation::Internal,
    }
}

/// Adds the networks of all interfaces of its container to a Pod. An interface without any is in an open one without a name.
pub(crate) fn with_siblings<'a>(mut pod: Pod, all: impl Iterator<Item = &'a Attachment>) -> Pod {
    let (mut has_plain, is_plain) = (false, pod.networks.is_empty());
    for sibling in all {
        has_plain |= sibling.memberships().next().is_none();
        for membership in memberships(sibling, false) {
            if pod.networks.iter().all(|it| it.network != membership.network) {
                pod.networks.push(membership);
            }
        }
    }
    if has_plain && !pod.networks.is_empty() {
        let (network, isolation) = (String::new(), Isolation::Open);
        pod.networks.push(Membership { network, isolation, is_own: is_plain });
    }
    pod
}

/// Refuses a Pod that cannot be published to other nodes.
pub(crate) fn check_publishable(request: &AttachRequest) -> Result<(), ErrorBody> {
    let attachment = Attachment {
        container: request.container.clone(),
        namespace: request.namespace.clone(),
        pod: request.pod.clone(),
        labels: request.labels.clone(),
        ports: request.ports.clone(),
        networks: request.networks.clone(),
        profile: request.profile.clone(),
        ..Default::default()
    };
    check_attachment(&attachment)
}

/// Refuses changes after which a Pod could not be published any more.
pub(crate) fn check_attachment(attachment: &Attachment) -> Result<(), ErrorBody> {
    // The addresses may not be assigned yet.
    let info = PodInfo {
        addresses: vec![Ipv6Addr::UNSPECIFIED.into(); 2],
        ..pod_info(&local_pod(attachment, ""))
    };
    let fits = |()| (info.record_len() <= MAX_POD).then_some(()).ok_or("more than 8 KiB");
    info.check().and_then(fits).map_err(|why| {
        let pod = attachment.pod.as_ref().unwrap_or(&attachment.container).escape_debug();
        invalid(format!("Pod {pod}: {why} in its names, labels or ports"))
    })
}

/// Converts a Pod to the form in which it is published.
pub(crate) fn pod_info(pod: &Pod) -> PodInfo {
    let port = |port: &NamedPort| PodPort {
        name: port.name.clone(),
        protocol: number_of(port.protocol),
        number: port.number,
    };
    PodInfo {
        namespace: pod.namespace.clone(),
        name: pod.name.clone(),
        labels: record::labels_of(pod).into_iter().collect(),
        ports: pod.ports.iter().map(port).collect(),
        addresses: pod.addresses.clone(),
    }
}

/// Returns the protocol's number in the IP header.
pub(crate) fn number_of(protocol: Protocol) -> u8 {
    match protocol {
        Protocol::Tcp => 6,
        Protocol::Udp => 17,
        Protocol::Sctp => 132,
    }
}
