//! The statements that the daemon proposes to an operator, who signs them.

use std::collections::BTreeSet;

use weft_api::error::ErrorBody;
use weft_api::hex;
use weft_api::members::{KeptObject, MembershipChange, OrdersReply, OrdersRequest, Plan};
use weft_crypto::PeerName;
use weft_gossip::{Node, ObjectWrite, Time};

use super::merge::plan_merge;
use super::removal::removal_orders;
use crate::errors::invalid;
use crate::naming::{known_nodes, named};
use crate::networks::exits_naming_heirs;
use crate::policy::parse::name_of;

/// Returns the unsigned orders for removals and merges, and the statements that a change of the membership needs.
pub fn plan_orders(
    node: &Node,
    request: &OrdersRequest,
    now: Time,
) -> Result<OrdersReply, ErrorBody> {
    let mut orders = Vec::new();
    if let Some(remove) = &request.remove {
        let mut remove = remove.clone();
        if request.change.is_some() {
            // A node can be revoked before any record of it has arrived, and again after its removal.
            let known: BTreeSet<String> =
                known_nodes(node).iter().map(ToString::to_string).collect();
            remove.peers.retain(|peer| known.contains(peer));
        }
        if request.change.is_none() || !remove.peers.is_empty() {
            orders.extend(removal_orders(node, &remove)?);
        }
    }
    if let Some(merge) = &request.merge {
        orders.push(plan_merge(node, merge)?.order);
    }
    Ok(OrdersReply {
        orders: orders.iter().map(|order| hex::encode(&order.encode())).collect(),
        plan: request.change.as_ref().map(|change| plan(node, change, now)).transpose()?,
    })
}

fn plan(node: &Node, change: &MembershipChange, now: Time) -> Result<Plan, ErrorBody> {
    let change = weft_gossip::MembershipChange {
        revoked: parse(&change.revoked)?,
        demoted: parse(&change.demoted)?,
        cancelled: parse(&change.cancelled)?,
        is_succession: change.succession,
    };
    let mut plan = node.plan(&change, now);
    let exits = exits_naming_heirs(node, now);
    if plan.is_supported
        && !exits.is_empty()
        && (change.is_succession || !change.demoted.is_empty())
    {
        let written = node.plan_objects(exits, now);
        plan.statements.extend(written.map_err(|error| invalid(error.to_string()))?);
    }
    let names = |nodes: Vec<PeerName>| nodes.into_iter().map(|it| named(node, it)).collect();
    let object = |write: &ObjectWrite| KeptObject {
        id: name_of(&write.key),
        written_ms: write.stamp.millis,
        deleted: write.body.is_none(),
    };
    Ok(Plan {
        supported: plan.is_supported,
        statements: plan.statements.iter().map(|it| hex::encode(&it.encode())).collect(),
        objects: plan.objects.iter().map(object).collect(),
        held_back_by: names(plan.held_back_by),
        staying: names(plan.staying),
        void: names(plan.void),
    })
}

fn parse(names: &[String]) -> Result<BTreeSet<PeerName>, ErrorBody> {
    let error = |_| invalid("a node must be given by its full name");
    names.iter().map(|name| name.parse().map_err(error)).collect()
}
