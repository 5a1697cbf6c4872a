//! The statements of the mesh's authority, and what an operator needs to sign them.

use weft_api::error::{ErrorBody, ErrorCode};
use weft_api::members::{Accepted, LogEntry, Member, Membership, OrdersReply, OrdersRequest};
use weft_crypto::{AuthorityKey, Certificate, PeerName};
use weft_gossip::ipam::{OrderContent, OrderKind};
use weft_gossip::{Node, Statement, Time, Trust};

use super::merge::plan_merge;
use super::removal::removal_orders;
use crate::daemon::engine::settings::Settings;

/// The file `membership`: what a node needs to start without the secret of the mesh.
#[derive(Debug, serde::Serialize, serde::Deserialize)]
pub(in crate::daemon) struct SavedMembership {
    /// The public keys of the accepted authorities, in hex.
    authorities: Vec<String>,
    /// This node's certificates.
    certificates: Vec<Vec<u8>>,
}

impl From<&Trust> for SavedMembership {
    fn from(trust: &Trust) -> Self {
        Self {
            authorities: trust.authorities.iter().map(ToString::to_string).collect(),
            certificates: trust.certificates.iter().map(Certificate::encode).collect(),
        }
    }
}

impl SavedMembership {
    /// Returns the content of the file, or `None` if it is damaged.
    pub(in crate::daemon) fn trust(&self) -> Option<Trust> {
        let key = |text: &String| text.parse().ok().map(AuthorityKey);
        let certificates = self.certificates.iter().map(|bytes| Certificate::decode(bytes));
        Some(Trust::new(
            self.authorities.iter().map(key).collect::<Option<_>>()?,
            certificates.collect::<Option<_>>()?,
        ))
    }
}

/// Publishes statements of the authority.
pub(in crate::daemon::engine) fn publish_statements(
    node: &mut Node,
    statements: &[Vec<u8>],
    now: Time,
) -> Result<Accepted, ErrorBody> {
    keep_policies(node, now);
    let refusal = |message| ErrorBody { code: ErrorCode::Invalid, message };
    node.publish_statements(statements, now).map_err(|error| refusal(error.to_string()))?;
    Ok(Accepted {})
}

/// Writes the policies of other nodes again, so that they stay in force when their writers lose the right to write
/// them.
fn keep_policies(node: &mut Node, now: Time) {
    let may_write = node.rights_of(node.name()).is_some_and(|own| own.policies);
    let foreign = node.objects(now).filter(|object| object.writer != node.name());
    let foreign: Vec<_> = foreign.map(|object| (object.key, Some(object.body.to_vec()))).collect();
    if may_write
        && !foreign.is_empty()
        && let Err(error) = node.write_objects(foreign, now)
    {
        tracing::warn!(%error, "cannot write the policies of other nodes again: apply them on this node");
    }
}

/// Returns what an operator needs to sign statements. The caller adds what only it knows.
pub(in crate::daemon) fn describe_membership(node: &Node, settings: &Settings) -> Membership {
    let members = node.members().into_iter().filter_map(|member| {
        let rights = node.rights_of(member.name)?;
        Some(Member {
            peer: member.name.to_string(),
            nickname: member.nickname,
            gone: node.ipam().is_gone(member.name),
            policies: rights.policies,
        })
    });
    Membership {
        name: node.name().to_string(),
        port: settings.port,
        authorities: node.trust().authorities.iter().map(ToString::to_string).collect(),
        next_statement: node.next_statement(),
        members: members.collect(),
        on_kubernetes: settings.kubernetes.is_some(),
        confirmation: node
            .ipam()
            .confirmation()
            .filter(|_| !node.ipam().is_confirmed())
            .map(|order| hex(&order.encode())),
        has_ring: node.knows_ring(),
        former: node.former_owners().map(|name| name.to_string()).collect(),
        orders: node.signed_orders().iter().map(|order| hex(order)).collect(),
        ..Membership::default()
    }
}

/// Returns orders about the ring, for an operator who signs them.
pub(in crate::daemon) fn plan_orders(
    node: &Node,
    request: &OrdersRequest,
) -> Result<OrdersReply, ErrorBody> {
    let mut orders = Vec::new();
    if let Some(remove) = &request.remove {
        orders.extend(removal_orders(node, remove)?);
    }
    if let Some(merge) = &request.merge {
        orders.push(plan_merge(node, merge)?.order);
    }
    Ok(OrdersReply { orders: orders.iter().map(|order| hex(&order.encode())).collect() })
}

/// Returns the statements of the authority, oldest first.
pub(in crate::daemon) fn statement_log(node: &Node) -> Vec<LogEntry> {
    let entry = |entry: weft_gossip::LogEntry| {
        let named =
            |peer: PeerName| (peer.to_string(), node.nickname(peer).unwrap_or_default().to_owned());
        let (action, (subject, nickname)) = match entry.statement {
            Statement::Revoke(peer) => ("revoke", named(peer)),
            Statement::Order(OrderContent { kind: OrderKind::Remove { node, .. }, .. }) => {
                ("remove", named(PeerName::from_bytes(node)))
            }
            Statement::Order(OrderContent { kind: OrderKind::Merge { .. }, .. }) => {
                ("merge", (String::new(), String::new()))
            }
            Statement::Order(OrderContent { kind: OrderKind::Confirm { .. }, .. }) => {
                ("confirm", (String::new(), String::new()))
            }
            Statement::Admit(peer, _) => ("admit", named(peer)),
            Statement::Succeed { authority, .. } => {
                ("succeed", (authority.to_string(), String::new()))
            }
            Statement::Unknown => ("unknown", (String::new(), String::new())),
        };
        LogEntry {
            time: entry.at,
            by: entry.by,
            authority: entry.authority.0.short(),
            action: action.to_owned(),
            subject,
            nickname,
        }
    };
    node.log().into_iter().map(entry).collect()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
