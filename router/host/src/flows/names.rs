//! Names the ends of a connection.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use ipnet::IpNet;
use weft_api::flows::Port;
use weft_desired::policy::{Basis, PolicyState};
use weft_flows::{Party, Side, Sighting, Workload};
use weft_policy::Pod;

/// The addresses and ports of a connection, after DNAT and before SNAT.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ends {
    /// The address that opened it.
    pub source: IpAddr,
    /// Its port, if that is known.
    pub source_port: Option<u16>,
    /// The other address.
    pub destination: IpAddr,
    /// The protocol, and the port there.
    pub port: Port,
    /// The port before DNAT, if there was any.
    pub host_port: Option<u16>,
    /// Whether SNAT follows.
    pub is_masqueraded: bool,
}

/// Pods by their addresses, each with its workload once that was needed.
type Index = HashMap<IpAddr, (Arc<Pod>, OnceLock<Arc<Workload>>)>;

/// The names in one state. The indices are built on first use, so a change of the state costs nothing here.
#[derive(Debug, Default)]
pub(super) struct Names {
    state: Arc<PolicyState>,
    ranges: Arc<[IpNet]>,
    serves_dns: bool,
    own: OnceLock<Index>,
    others: OnceLock<Index>,
    /// The further addresses of this node's Pods, each with an address of the Pod itself.
    further: OnceLock<Vec<(IpNet, IpAddr)>>,
}

fn look_up<'a>(
    index: &OnceLock<Index>,
    pods: impl Iterator<Item = &'a Arc<Pod>>,
    address: IpAddr,
) -> Option<Arc<Workload>> {
    let entries = |pod: &'a Arc<Pod>| {
        pod.all_addresses().map(move |address| (address, (pod.clone(), OnceLock::new())))
    };
    let index =
        index.get_or_init(|| pods.filter(|pod| pod.is_selectable()).flat_map(entries).collect());
    index
        .get(&address)
        .map(|(pod, workload)| workload.get_or_init(|| Workload::of(pod).into()).clone())
}

impl Names {
    pub(super) fn new(state: Arc<PolicyState>, ranges: Arc<[IpNet]>, serves_dns: bool) -> Self {
        Self { state, ranges, serves_dns, ..Self::default() }
    }

    /// Returns a connection as each of its ends on this node sees it.
    pub(super) fn sightings(&self, ends: &Ends) -> [Option<Sighting>; 2] {
        [Side::Egress, Side::Ingress].map(|side| {
            let (own, other) = side.order(ends.source, ends.destination);
            Some(Sighting {
                side,
                own: self.subject(own)?,
                other: self.party(other),
                port: ends.port,
                host_port: ends.host_port.filter(|_| side == Side::Ingress),
                is_masqueraded: ends.is_masqueraded && side == Side::Egress,
                is_ipv6: own.is_ipv6(),
            })
        })
    }

    /// Returns the rule by which this host's DNS server refuses a query. To connection tracking, that refusal is a reply.
    pub(super) fn dns_denial(&self, ends: &Ends) -> Option<String> {
        let is_query =
            self.serves_dns && ends.port.port == Some(53) && self.is_host(ends.destination);
        let (pod, _) = self.own.get().filter(|_| is_query)?.get(&ends.source)?;
        let why = self.state.cluster.dns_denial(pod, &self.state.gateway.addresses)?;
        Some(format!("refused by Weft's DNS server: {why}"))
    }

    /// Returns whether the node has caught up with the mesh, so that it knows the Pods of the other nodes.
    pub(super) fn is_current(&self) -> bool {
        self.state.basis == Basis::Current
    }

    pub(super) fn lacks_pods(&self) -> bool {
        self.state.cluster.pods.is_empty()
    }

    /// Returns whether an address is this host's own in the mesh.
    pub(super) fn is_host(&self, address: IpAddr) -> bool {
        self.state.gateway.addresses.contains(&address)
    }

    fn own(&self, address: IpAddr) -> Option<Arc<Workload>> {
        look_up(&self.own, self.state.cluster.pods.iter(), address)
    }

    /// Returns the workload of this node whose policies apply to an address.
    fn subject(&self, address: IpAddr) -> Option<Arc<Workload>> {
        let further = self.further.get_or_init(|| {
            let ports = self.state.ports.values();
            ports
                .flat_map(|port| {
                    port.prefixes
                        .iter()
                        .filter_map(|prefix| Some((*prefix, *port.addresses.first()?)))
                })
                .collect()
        });
        self.own(address)
            .or_else(|| self.own(further.iter().find(|(prefix, _)| prefix.contains(&address))?.1))
    }

    pub(super) fn party(&self, address: IpAddr) -> Party {
        let others = self.state.cluster.others.iter().flat_map(|group| group.iter());
        match self.own(address).or_else(|| look_up(&self.others, others, address)) {
            Some(workload) => Party::Pod(workload),
            None if self.ranges.iter().any(|range| range.contains(&address)) => {
                Party::Inside(address)
            }
            None => Party::Outside(address),
        }
    }
}
