//! `weft token`, `weft secret lock` and `weft member`: commands about membership.
//!
//! Statements of the mesh's authority are signed here, with the secret. The daemon receives only the
//! statements, so operators can keep the secret of a locked mesh away from its nodes.

mod lock;
mod log;
mod operator;
mod remove;
mod revoke;
mod rights;
mod tokens;

use std::path::Path;

use weft_api::members::{Member, Membership, OrdersRequest, Plan};
use weft_client::Client;
use weft_crypto::{PeerName, Rights};

use super::Failure;
use crate::render::SHORT_NAME;
pub(super) use lock::lock;
pub(super) use log::log;
use operator::why_unsupported;
pub(super) use operator::{Operator, proposed};
pub(super) use remove::remove;
pub(super) use revoke::revoke;
pub(super) use rights::member;
pub(super) use tokens::token;

/// Signs orders about the address ring and publishes them.
pub(super) async fn order(
    client: &Client,
    request: &OrdersRequest,
    secret_file: &Path,
) -> Result<(), Failure> {
    let mut operator = Operator::new(client, Some(secret_file)).await?;
    let (orders, _) = operator.ask(request).await?;
    operator.publish(&orders).await
}

/// Refuses rights that do not fit into a certificate.
fn check_capacity(rights: Rights) -> Result<Rights, Failure> {
    let count = rights.networks.len();
    Some(rights).filter(Rights::has_room).ok_or_else(|| {
        Failure::Failed(format!("a certificate has no room for {count} networks: name fewer and larger ones; nothing was changed"))
    })
}

/// Refuses a command that has no effect while the nodes know the secret.
fn check_locked(is_locked: bool, consequence: &str) -> Result<(), Failure> {
    if is_locked {
        return Ok(());
    }
    Err(Failure::Failed(format!(
        "the nodes of this mesh know its secret, so {consequence}: first keep the secret away from the nodes, with \
         `weft secret lock NEW_SECRET_FILE`"
    )))
}

/// Refuses a change after which nodes of the first release would drop policies. Such nodes keep only the policies
/// that this node writes again.
fn check_policies_stay(mesh: &Membership, plan: &Plan) -> Result<(), Failure> {
    let may_write = mesh.members.iter().any(|it| it.peer == mesh.name && it.policies);
    if plan.supported || plan.objects.is_empty() || may_write {
        return Ok(());
    }
    Err(Failure::Failed(format!(
        "nodes could lose policies, because {}. Nothing was changed: run the command on a node that may write policies, \
         or first `weft member set {} --policies on --secret-file FILE`",
        why_unsupported(plan),
        peer(&mesh.name)?.short()
    )))
}

/// Returns the member with this full name, short name or unique nickname. A key takes precedence, because a node may
/// choose another node's key as its nickname. An unknown full name gets the rights of a token without options.
fn find(mesh: &Membership, name: &str) -> Result<Member, Failure> {
    let by_key = |member: &&Member| name.len() >= SHORT_NAME && member.peer.starts_with(name);
    let mut found: Vec<&Member> = mesh.members.iter().filter(by_key).collect();
    if found.is_empty() {
        if let Ok(key) = name.parse::<PeerName>() {
            let namespaces = Some(vec!["default".to_owned()]);
            return Ok(Member { peer: key.to_string(), namespaces, ..Member::default() });
        }
        found.extend(mesh.members.iter().filter(|member| member.nickname == name));
        // A host keeps its nickname when it gets a new identity.
        if found.iter().any(|member| !member.gone) {
            found.retain(|member| !member.gone);
        }
    }
    match found.as_slice() {
        [member] => Ok(Member::clone(member)),
        [] => Err(Failure::Failed(format!(
            "no member is called {}: `weft member list` shows them, and any other node needs its full name",
            name.escape_debug()
        ))),
        _ => Err(Failure::Failed(format!(
            "several members are called {name}: use the full name from `weft member list --json`"
        ))),
    }
}

fn peer(name: &str) -> Result<PeerName, Failure> {
    name.parse().map_err(|_| Failure::Failed(format!("the daemon sent an invalid name: {name}")))
}

/// Returns the rights that a member has now.
fn rights_of(member: &Member) -> Rights {
    Rights {
        policies: member.policies,
        outside_sources: member.outside_sources,
        networks: member.networks.iter().copied().collect(),
        namespaces: member.namespaces.as_ref().map(|names| names.iter().cloned().collect()),
        nickname: if member.fixed_nickname { member.nickname.clone() } else { String::new() },
    }
}

#[cfg(test)]
mod tests {
    use weft_crypto::Identity;

    use super::*;

    #[test]
    fn key_wins_over_a_nickname() {
        let key = |n| Identity::from_seed([n; 32]).name();
        let member =
            |n, nickname| Member { peer: key(n).to_string(), nickname, ..Member::default() };
        let members =
            vec![member(1, "h1".into()), member(2, key(1).short()), member(3, key(4).to_string())];
        let mesh = Membership { members, ..Membership::default() };
        let found = |name: &str| find(&mesh, name).ok().map(|member| member.peer);
        assert_eq!(found("h1"), Some(key(1).to_string()));
        assert_eq!(found(&key(1).short()), Some(key(1).to_string()));
        assert_eq!(found(&key(4).to_string()), Some(key(4).to_string()));
        assert_eq!(found(&key(4).short()), None);
    }
}
