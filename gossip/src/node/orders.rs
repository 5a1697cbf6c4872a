//! Orders of operators about the address ring. If this node knows the secret of the mesh, it signs them itself.

use std::{collections::BTreeSet, net::IpAddr, sync::Arc};

use weft_crypto::PeerName;

use super::Node;
use crate::{
    LogEntry, ObjectKey, Record, Statement, Time, codec,
    ipam::{MergeError, OrderContent, OrderKind, RemoveError},
    statement,
};

/// The effect of a merge, before anybody has ordered it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MergePlan {
    /// The order.
    pub order: OrderContent,
    /// Whether this node's ring moves.
    pub moves: bool,
    /// The nodes that move.
    pub nodes: Vec<PeerName>,
    /// The Pods that lose their addresses, because Pods in the remaining ring have the same ones: node, namespace and name.
    pub pods: Vec<(PeerName, String, String)>,
}

impl Node {
    /// Signs the orders of a former authority for the present one, if this node knows its secret. New nodes accept only
    /// the present one, and need all orders to compute the address ring.
    pub(super) fn sign_orders_again(&mut self, now: Time) {
        let read = |record: &'_ Arc<Record>| Some((LogEntry::read(record)?, Arc::clone(record)));
        let mut orders: Vec<_> = self.own.permanent().statements().filter_map(read).collect();
        orders.retain(|(entry, _)| entry.order().is_some());
        orders.sort_by_key(|(entry, _)| (entry.number, entry.at));
        let signed: BTreeSet<_> = orders.iter().map(|(it, _)| (it.authority, it.id)).collect();
        let again: Vec<_> = self
            .trust()
            .signers()
            .flat_map(|signer| {
                let missing =
                    orders.iter().filter(|(it, _)| !signed.contains(&(signer.key(), it.id)));
                missing.filter_map(|(_, record)| statement::sign_again(record, signer))
            })
            .collect();
        // This cannot fail, because the authority is an accepted one.
        let _ = self.add_statements(&again, now);
    }

    /// Returns the signed orders of the present authority. When the authority changes, the new one must sign them again.
    pub fn signed_orders(&self) -> Vec<Vec<u8>> {
        let orders = self.own.permanent().statements().filter(|record| {
            LogEntry::read(record).is_some_and(|entry| {
                entry.order().is_some() && self.trust().authorities.contains(&entry.authority)
            })
        });
        orders.map(|record| codec::encode(record.signed())).collect()
    }

    /// Removes another node from the address ring. `at` is the time of day in seconds since the Unix epoch, for display.
    /// `force` also removes the nodes whose acknowledgements are missing, even if they are alive. Living ones lose their
    /// addresses when they learn of it.
    ///
    /// # Errors
    /// See [`RemoveError`]. Nothing was changed.
    pub fn remove(
        &mut self,
        peer: PeerName,
        force: bool,
        at: u64,
        now: Time,
    ) -> Result<(), RemoveError> {
        let orders = self.ipam.removal_orders(peer, force)?;
        if self.order(orders, at, now) { Ok(()) } else { Err(RemoveError::NotAllowed) }
    }

    /// Returns the effect of merging the ring of `peer` and this node's ring, which were founded separately. The smaller
    /// ring moves, or this node's ring if `join` is set. Pods keep their addresses, unless another Pod in the remaining
    /// ring has the same one.
    ///
    /// # Errors
    /// See [`MergeError`].
    pub fn plan_merge(&self, peer: PeerName, join: bool) -> Result<MergePlan, MergeError> {
        let order = self.ipam.merge_order(peer, join)?;
        let OrderKind::Merge { from, into } = order.kind else {
            return Err(MergeError::Unknown(peer));
        };
        let is_in = |node: &PeerName, ring| self.ipam.ring_of(*node) == Some(ring);
        let nodes: Vec<PeerName> =
            self.members().iter().map(|it| it.name).filter(|it| is_in(it, from)).collect();
        let published = || self.shared.pods.published();
        let remaining = published().filter(|(node, _)| is_in(node, into));
        let used: BTreeSet<IpAddr> = remaining.flat_map(|(_, pod)| pod.addresses).collect();
        let clashes = published().filter(|(node, pod)| {
            is_in(node, from) && pod.addresses.iter().any(|address| used.contains(address))
        });
        let pods = clashes.map(|(node, pod)| (node, pod.namespace, pod.name));
        let moves = self.ipam.ring_of(self.name) == Some(from);
        Ok(MergePlan { moves, nodes, pods: pods.collect(), order })
    }

    /// Returns the objects of which one side of a merge loses its version, each with the writer of the one that counts.
    pub fn replaced_objects(&self, plan: &MergePlan, now: Time) -> Vec<(ObjectKey, PeerName)> {
        let moves = |writer| plan.nodes.contains(&writer);
        self.shared.objects.contested(moves, self.shared.wall(now)).collect()
    }

    /// Merges two rings. A Pod that loses its address causes an [`crate::Event::AddressesRevoked`] and a warning that names
    /// the other Pod. `at` is the time of day in seconds since the Unix epoch, for display.
    ///
    /// # Errors
    /// [`MergeError::Locked`] if this node cannot sign the order.
    pub fn merge(&mut self, plan: MergePlan, at: u64, now: Time) -> Result<(), MergeError> {
        if self.order(vec![plan.order], at, now) { Ok(()) } else { Err(MergeError::Locked) }
    }

    /// Signs orders and puts them in force. Returns false if only operators can sign for the authority.
    fn order(&mut self, orders: Vec<OrderContent>, at: u64, now: Time) -> bool {
        if orders.is_empty() {
            return true;
        }
        let Some(authority) = self.trust().signers().last().cloned() else {
            return false;
        };
        let statements: Vec<Vec<u8>> = (self.next_statement()..)
            .zip(orders)
            .map(|(number, order)| {
                let statement = Statement::Order(order);
                LogEntry::sign(&authority, number, at, &self.config.nickname, &statement)
            })
            .collect();
        let added = self.add_statements(&statements, now);
        self.settle(now);
        added.is_ok()
    }
}
