//! `weft secret lock`.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use ipnet::IpNet;
use serde::de::DeserializeOwned;
use weft_api::diagnosis::few;
use weft_api::error::ErrorCode;
use weft_api::members::{Member, Membership, MembershipChange};
use weft_api::networks::{ExitRow, NetworkRow};
use weft_api::status::Peer;
use weft_api::{hex, path};
use weft_client::{Client, ClientError};
use weft_crypto::Rights;
use weft_gossip::{Statement, sign_order_again};

use super::operator::{Operator, proposed, read_authorities};
use super::tokens::is_open;
use super::{check_capacity, peer, rights_of};
use crate::args::LockArgs;
use crate::{Failure, output, render};

/// The time in which a member that has just connected becomes reachable.
const REACH_TIMEOUT: Duration = Duration::from_secs(3);

/// Replaces the authority of the mesh by one whose secret the nodes do not know.
pub(crate) async fn lock(client: &Client, args: &LockArgs) -> Result<(), Failure> {
    let mesh: Membership = client.get(path::MEMBERS).await?;
    if mesh.on_kubernetes {
        return Err(Failure::Failed(
            "a mesh on Kubernetes cannot be locked: its nodes read the secret from the cluster, so \
             new nodes could not join"
                .to_owned(),
        ));
    }
    if mesh.locked && !args.force {
        check_all_reachable(client, &mesh).await?;
    }
    let mut operator = Operator::new(client, args.secret_file.as_deref()).await?;
    let new = read_authorities(&args.new_secret_file)?;
    let [new] = new.as_slice() else {
        return Err(Failure::Usage("the new secret file must contain one secret".to_owned()));
    };
    if new.key() == operator.authority.key() {
        return Err(Failure::Usage(
            "the file contains the present secret: create another one with `weft secret new`"
                .to_owned(),
        ));
    }
    let mesh = operator.mesh.clone();
    let announced: Vec<NetworkRow> = rows(client, path::NETWORKS).await?;
    let exits: Vec<ExitRow> = rows(client, path::EXITS).await?;
    let admit = |member: &Member| {
        let node = peer(&member.peer)?;
        // Before the first lock, all nodes may write policies without an operator having chosen them.
        let policies = member.peer == mesh.name || mesh.locked && member.policies;
        let mut rights = Rights { policies, ..rights_of(member) };
        if !mesh.locked {
            let own = announced.iter().filter(|row| row.gateway.peer == member.peer);
            let serves =
                |exit: &&ExitRow| exit.nodes.iter().any(|via| via.node.peer == member.peer);
            let behind_exits = exits.iter().filter(serves).flat_map(|exit| exit.also_to.clone());
            let all =
                own.map(|row| row.prefix).chain(behind_exits).chain(rights.networks).collect();
            rights.networks = IpNet::aggregate(&all).into_iter().collect();
        }
        let rights = check_capacity(rights)?;
        Ok(Statement::Admit(node, Box::new(new.certify(node, rights))))
    };
    let admissions = mesh.members.iter().map(admit).collect::<Result<Vec<_>, Failure>>()?;
    let members = u32::try_from(admissions.len()).unwrap_or(u32::MAX);
    // New nodes accept grants to nodes that have gone only if the authority names them.
    let gone: BTreeSet<_> = mesh.former.iter().chain(&mesh.revoked).collect();
    let gone = gone.into_iter().map(|node| Ok(Statement::Revoke(peer(node)?)));
    let gone = gone.collect::<Result<Vec<_>, Failure>>()?;
    let confirmation = operator.confirmation()?;
    let plan = operator.plan(MembershipChange { succession: true, ..Default::default() }).await?;
    let kept = proposed(&plan.statements)?;

    // The nodes accept the new authority's statements only after they know of the succession.
    operator.publish(&[Statement::Succeed { authority: new.key(), members }]).await?;
    operator.authority = new.clone();
    operator.publish(&[kept, admissions, gone, confirmation].concat()).await?;
    let again = |order: &String| sign_order_again(&hex::decode(order)?, new);
    operator.publish_signed(mesh.orders.iter().filter_map(again).collect()).await?;
    for token in mesh.tokens.iter().filter(|token| is_open(token)) {
        let id = render::name(&token.id, "");
        output::eprint_lines(&format!(
            "warning: token {id} has ended with the old secret: create another one for new hosts"
        ));
    }
    output::print(&format!(
        "the mesh is locked, with {members} members: keep {} away from the nodes, and delete the \
         old secret file on each of them\n",
        args.new_secret_file.display()
    ))
}

/// Returns a list that older daemons lack.
async fn rows<T: DeserializeOwned>(client: &Client, path: &str) -> Result<Vec<T>, Failure> {
    match client.get(path).await {
        Err(ClientError::Api(error)) if error.code == ErrorCode::NotFound => Ok(Vec::new()),
        rows => Ok(rows?),
    }
}

/// Refuses to replace the secret while members may have statements that this node lacks. They would end with it.
async fn check_all_reachable(client: &Client, mesh: &Membership) -> Result<(), Failure> {
    let started = Instant::now();
    loop {
        let peers: Vec<Peer> = client.get(path::PEERS).await?;
        let reachable: BTreeSet<_> =
            peers.iter().filter(|row| row.reachable).map(|row| &row.peer).collect();
        let absent = mesh.members.iter().filter(|member| {
            !member.gone && member.peer != mesh.name && !reachable.contains(&member.peer)
        });
        let absent = few(absent.map(|member| render::name(&member.peer, &member.nickname)));
        if absent.is_empty() {
            return Ok(());
        }
        if started.elapsed() >= REACH_TIMEOUT {
            return Err(Failure::Failed(format!(
                "revocations, removals and limits that were signed on unreachable members would be lost ({absent}): \
                 wait for these members, or add --force if nobody has used the secret there; nothing was changed"
            )));
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
