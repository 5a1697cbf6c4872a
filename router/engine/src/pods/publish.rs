//! The ports of the host that lead to Pods.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use weft_api::attach::Attachment;
use weft_api::error::ErrorBody;
use weft_api::publish::PublishedPort;

use super::Pods;
use super::attachments::describe_pod;
use crate::errors::{conflict, invalid};

impl Pods {
    /// Checks that a container can publish these ports. `has_gateway` is whether its replies can leave the mesh.
    pub(super) fn check_published(
        &self,
        container: &str,
        ports: &[PublishedPort],
        has_gateway: bool,
    ) -> Result<(), ErrorBody> {
        if ports.is_empty() {
            return Ok(());
        }
        if !has_gateway {
            return Err(invalid(
                "published ports need this host as the Pod's gateway: do not turn defaultRoute off",
            ));
        }
        let attached = self.connected_or_prepared().filter(|it| it.container != container);
        let attached =
            attached.flat_map(|pod| pod.published.iter().map(move |port| (port, Some(pod))));
        let pending = self.pending.values().filter(|it| it.request.container != container);
        let pending = pending.flat_map(|it| &it.request.published).map(|port| (port, None));
        let mut taken = BTreeMap::<u16, Vec<(&PublishedPort, Option<&Attachment>)>>::new();
        for (port, pod) in attached.chain(pending) {
            taken.entry(port.host_port).or_default().push((port, pod));
        }
        for port in ports {
            if port.host_port == 0 || port.port == 0 {
                return Err(invalid(format!("cannot publish {port}: ports are numbered from 1")));
            }
            let same = taken.entry(port.host_port).or_default();
            if let Some((_, pod)) = same.iter().find(|(other, _)| {
                other.overlaps(port)
                    && (*other != port || !ports.iter().any(|it| std::ptr::eq(it, *other)))
            }) {
                let user = pod.map_or_else(|| "another port".to_owned(), describe_pod);
                return Err(conflict(format!(
                    "port {} of this host leads to {user} already: publish another one",
                    port.host_side()
                )));
            }
            same.push((port, None));
        }
        Ok(())
    }

    /// Returns pairs of addresses of one container: that of another interface, and that of the interface with published ports.
    pub(super) fn siblings(&self) -> Vec<[IpAddr; 2]> {
        let mut pairs = Vec::new();
        for pod in self.connected().filter(|pod| !pod.published.is_empty()) {
            let others = self.of_container(&pod.container).filter(|it| it.ifname != pod.ifname);
            for other in others.flat_map(|it| &it.ips) {
                pairs.extend(
                    pod.ips
                        .iter()
                        .filter(|it| it.contains(other))
                        .map(|it| [other.addr(), it.addr()]),
                );
            }
        }
        pairs
    }

    /// Returns the published ports, each with the addresses of its Pod that it leads to.
    pub(super) fn published(&self) -> Vec<(PublishedPort, IpAddr)> {
        let all = self.connected().flat_map(|pod| {
            pod.published
                .iter()
                .flat_map(|port| pod.ips.iter().map(IpNet::addr).map(|ip| (*port, ip)))
        });
        all.filter(|(port, ip)| port.host_ip.is_none_or(|host| host.is_ipv4() == ip.is_ipv4()))
            .collect()
    }
}
