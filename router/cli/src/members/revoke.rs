//! `weft member revoke`.

use weft_api::members::{MembershipChange, OrdersRequest, Plan};
use weft_api::peers::RemoveRequest;
use weft_client::Client;
use weft_gossip::Statement;

use super::operator::{Operator, proposed, why_unsupported};
use super::tokens::{id_in, is_open, reusable};
use super::{check_locked, check_policies_stay, find, peer};
use crate::args::RevokeArgs;
use crate::{Failure, output, render};

/// Ends the membership of nodes.
pub(crate) async fn revoke(client: &Client, args: &RevokeArgs) -> Result<(), Failure> {
    let mut operator = Operator::new(client, args.secret_file.as_deref()).await?;
    let mesh = &operator.mesh;
    check_locked(!mesh.knows_secret, "a revoked node could make itself a member again")?;
    let mut nodes =
        args.names.iter().map(|name| find(mesh, name)).collect::<Result<Vec<_>, _>>()?;
    let (mut cancelled, mut text) = (Vec::new(), String::new());
    if let Some(given) = &args.token {
        let unknown =
            || Failure::Failed("no reusable token has this ID: see `weft token list`".to_owned());
        let id = &reusable(mesh, &id_in(given)?).ok_or_else(unknown)?.id;
        nodes.retain(|member| member.token.as_ref() != Some(id));
        nodes.extend(
            mesh.members.iter().filter(|member| member.token.as_ref() == Some(id)).cloned(),
        );
        cancelled.push(id.clone());
        text += &format!("token {} was cancelled\n", render::name(id, ""));
    }
    if let Some(us) = nodes.iter().find(|member| member.peer == mesh.name) {
        let name = render::name(&us.peer, &us.nickname);
        return Err(Failure::Failed(format!(
            "{name} is this node: run the command on another one"
        )));
    }
    let peers: Vec<String> = nodes.iter().map(|member| member.peer.clone()).collect();
    let revocations = peers.iter().map(|name| Ok(Statement::Revoke(peer(name)?)));
    let revocations = revocations.collect::<Result<Vec<_>, Failure>>()?;
    let request = OrdersRequest {
        change: Some(MembershipChange {
            revoked: peers.clone(),
            cancelled: cancelled.clone(),
            ..Default::default()
        }),
        // This node takes over the addresses of the expelled ones.
        remove: Some(RemoveRequest { peers, force: false }),
        merge: None,
    };
    let (orders, plan) = operator.ask(&request).await?;
    check_policies_stay(mesh, &plan)?;

    for node in &nodes {
        let name = render::name(&node.peer, &node.nickname);
        let is_known = mesh.members.iter().any(|member| member.peer == node.peer);
        let remark = if is_known { "" } else { " (this node did not know it as one)" };
        text += &format!("{name} is no longer a member{remark}\n");
    }
    for token in mesh.tokens.iter().filter(|it| is_open(it) && !cancelled.contains(&it.id)) {
        if nodes.iter().any(|node| node.token.as_ref() == Some(&token.id)) {
            let id = render::name(&token.id, "");
            text += &format!(
                "\nSuch a host can join again with its token, until you run `weft token cancel {id} --secret-file FILE`.\n"
            );
        }
    }
    operator.publish(&[revocations, orders, proposed(&plan.statements)?].concat()).await?;
    output::print(&(text + &consequences(&plan)))
}

/// Returns the consequences that the operator should review.
fn consequences(plan: &Plan) -> String {
    let mut text = render::kept_objects(&plan.objects);
    if !plan.staying.is_empty() {
        text += &format!(
            "\nThese nodes joined with tokens that were created there, and stay members. Revoke those that you do not \
             know:\n  {}\n",
            render::names(&plan.staying)
        );
    }
    if !plan.void.is_empty() {
        text += "\nThese nodes share a token that was created there, and are no members any more. `weft member set NODE \
                 --namespaces default --secret-file FILE` admits one again:\n";
        for node in &plan.void {
            text += &format!("  {} {}\n", render::clean(&node.peer), render::clean(&node.nickname));
        }
    }
    if !plan.supported {
        text += &format!(
            "\nTokens that were created there can still be used, because {}. When that has changed, run this command \
             again with the full name.\n",
            why_unsupported(plan)
        );
    }
    text
}
