//! A row of another node's report, with its names.

use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use weft_api::flows::{End, EndKind};

use crate::key::Key;
use crate::report::Place;
use crate::{Side, Workload};

/// The other end in a [`Row`].
#[derive(Debug)]
pub(crate) enum Peer {
    Workload(Arc<Workload>),
    Addresses(IpNet, Place),
}

/// A row of a report.
#[derive(Debug)]
pub(crate) struct Row {
    pub(crate) key: Key,
    /// The full name of the reporting node, and its nickname.
    pub(crate) node: Arc<str>,
    pub(crate) nickname: Arc<str>,
    pub(crate) own: Arc<Workload>,
    pub(crate) peer: Peer,
    /// Whether the peer is a Pod, and that node may speak for its namespace too.
    pub(crate) vouches_for_peer: bool,
    pub(crate) count: u64,
    /// Whether the count lacks a part of the period.
    pub(crate) is_partial: bool,
    pub(crate) age: u32,
}

impl Row {
    /// Returns the addresses of the own node's DNS server if the row has queries to it, and else none.
    pub(crate) fn resolvers(&self) -> Vec<IpAddr> {
        match (&self.peer, self.key.side, self.key.port.port) {
            (Peer::Addresses(_, place), Side::Egress, Some(53)) => {
                place.resolvers.into_iter().flatten().collect()
            }
            _ => Vec::new(),
        }
    }

    /// Returns the source and the destination.
    pub(crate) fn ends(&self) -> (End, End) {
        let named = |Workload { namespace, name, .. }: &Workload| End {
            kind: EndKind::Workload,
            namespace: Some(namespace.clone()),
            name: name.clone(),
            addresses: None,
        };
        let peer = match &self.peer {
            Peer::Workload(workload) => named(workload),
            Peer::Addresses(block, Place { kind, name, .. }) => {
                End { kind: *kind, namespace: None, name: name.clone(), addresses: Some(*block) }
            }
        };
        self.key.side.order(named(&self.own), peer)
    }
}
