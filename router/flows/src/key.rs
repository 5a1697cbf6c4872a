//! The properties by which connections are summed.

use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use weft_api::flows::{self, Outcome, Port};
use weft_policy::{Protocol, Traffic};

use crate::Workload;

/// The end of a connection at which it was seen. After NAT, the two see different addresses, and so do their policies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Side {
    /// The source.
    Egress,
    /// The destination.
    Ingress,
}

impl Side {
    /// Returns this end and the other one as source and destination, or the reverse.
    pub fn order<T>(self, own: T, other: T) -> (T, T) {
        if self == Self::Egress { (own, other) } else { (other, own) }
    }
}

/// The other end of a Pod's connection.
#[derive(Debug, Clone)]
pub enum Party {
    /// A Pod.
    Pod(Arc<Workload>),
    /// Another address of the mesh: that of a host, or one that no known Pod has.
    Inside(IpAddr),
    /// An address outside the mesh.
    Outside(IpAddr),
}

/// A connection as one of its ends sees it.
#[derive(Debug, Clone)]
pub struct Sighting {
    /// That end.
    pub side: Side,
    /// Its Pod, which is on this node.
    pub own: Arc<Workload>,
    /// The other end.
    pub other: Party,
    /// The port at the destination.
    pub port: Port,
    /// The port that the client has asked for, if this node has translated that to its Pod.
    pub host_port: Option<u16>,
    /// Whether this node has replaced the address of its Pod, the source, by one of its own.
    pub is_masqueraded: bool,
    /// Whether it uses IPv6.
    pub is_ipv6: bool,
}

impl Sighting {
    /// Returns the account that pays for it, and the workload after which that is named.
    pub(crate) fn account(&self) -> (Account, &Workload) {
        match (self.side, &self.other) {
            (Side::Egress, _) => (Account::From(self.own.id), &self.own),
            (Side::Ingress, Party::Pod(source)) => (Account::From(source.id), source),
            (Side::Ingress, _) => (Account::To(self.own.id), &self.own),
        }
    }
}

/// The owner of a part of the record. The source pays, so that a scan does not use up the room of its victims.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Account {
    /// The connections that a workload opens.
    From(u64),
    /// Those that others than Pods open to it.
    To(u64),
}

impl Account {
    pub(crate) fn workload(self) -> u64 {
        let (Self::From(id) | Self::To(id)) = self;
        id
    }
}

/// A [`Party`] in a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum Other {
    Workload(u64),
    Addresses(IpNet),
}

/// The key of a row. It has the IDs of workloads.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Key {
    pub(crate) side: Side,
    pub(crate) own: u64,
    pub(crate) other: Other,
    pub(crate) port: Port,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) host_port: Option<u16>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_masqueraded: bool,
    pub(crate) is_ipv6: bool,
    pub(crate) outcome: Outcome,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) rule: Option<String>,
}

impl Key {
    pub(crate) fn workloads(&self) -> impl Iterator<Item = u64> {
        let other = if let Other::Workload(id) = self.other { Some(id) } else { None };
        other.into_iter().chain([self.own])
    }
}

/// Returns a port as records have it.
pub fn port_of(protocol: Protocol, number: u16) -> Port {
    let protocol = match protocol {
        Protocol::Tcp => flows::Protocol::Tcp,
        Protocol::Udp => flows::Protocol::Udp,
        Protocol::Sctp => flows::Protocol::Sctp,
    };
    Port { protocol, port: Some(number) }
}

/// Returns a port as policies have it.
pub(crate) fn traffic_of(port: Port) -> Traffic {
    let number = port.port.unwrap_or_default();
    let protocol =
        Protocol::ALL.into_iter().find(|known| number != 0 && port_of(*known, number) == port);
    protocol.map_or(Traffic::Portless, |protocol| Traffic::Port(protocol, number))
}
