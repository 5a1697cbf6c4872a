//! `weft member`: the members and their rights.

use weft_api::members::{Member, Membership, MembershipChange};
use weft_api::path;
use weft_client::Client;
use weft_gossip::Statement;

use super::operator::{Operator, proposed, why_unsupported};
use super::{check_capacity, check_locked, check_policies_stay, find, peer, rights_of};
use crate::args::{MemberCommand, SecretFileArgs, SetMemberArgs, Switch};
use crate::{Failure, block_on, get, output, render};

/// Runs a subcommand.
pub(crate) fn member(client: &Client, command: &MemberCommand) -> Result<(), Failure> {
    match command {
        MemberCommand::List(args) => {
            let mesh: Membership = get(client, path::MEMBERS)?;
            output::show(args.json, &mesh.members, |all| render::members(all, all))
        }
        MemberCommand::Set(args) => block_on(set(client, args)),
        MemberCommand::Remove(args) => block_on(super::remove(client, args)),
        MemberCommand::Revoke(args) => block_on(super::revoke(client, args)),
        MemberCommand::Log(args) => super::log(client, args.json),
        MemberCommand::Confirm(args) => block_on(confirm(client, args)),
    }
}

async fn set(client: &Client, args: &SetMemberArgs) -> Result<(), Failure> {
    let mut operator = Operator::new(client, args.secret_file.as_deref()).await?;
    check_locked(operator.mesh.locked, "each can give itself any right")?;
    let before = find(&operator.mesh, &args.node)?;
    let node = peer(&before.peer)?;
    if operator.mesh.revoked.contains(&before.peer) {
        return Err(Failure::Failed(format!(
            "{} was revoked, which is final: reset that host, and join it with a new token",
            node.short()
        )));
    }
    let args = &args.rights;
    output::eprint_lines(&args.warning());
    let mut rights = rights_of(&before);
    rights.policies = args.policies.map_or(rights.policies, |it| it == Switch::On);
    rights.outside_sources =
        args.outside_sources.map_or(rights.outside_sources, |it| it == Switch::On);
    rights.namespaces = args.namespaces.clone().map_or(rights.namespaces, |it| it.0);
    rights.nickname = args.nickname.clone().map_or(rights.nickname, String::from);
    rights.networks = args.networks.clone().map_or(rights.networks, |it| it.0);
    let rights = check_capacity(rights)?;

    let demoted = (before.policies && !rights.policies).then(|| before.peer.clone());
    let change = MembershipChange { demoted: demoted.into_iter().collect(), ..Default::default() };
    let plan = operator.plan(change).await?;
    if rights.has_limits() && !plan.supported {
        return Err(Failure::Failed(format!(
            "namespaces and source addresses cannot be limited yet, because {}; nothing was changed",
            why_unsupported(&plan)
        )));
    }
    let mut after = operator.mesh.clone();
    for member in after.members.iter_mut().filter(|it| it.peer == before.peer) {
        member.policies = rights.policies;
    }
    check_policies_stay(&after, &plan)?;
    let admission = Statement::Admit(node, Box::new(operator.authority.certify(node, rights)));
    operator.publish(&[proposed(&plan.statements)?, vec![admission]].concat()).await?;
    operator.await_in_force().await?;

    let mesh: Membership = client.get(path::MEMBERS).await?;
    let changed: Vec<Member> =
        mesh.members.iter().filter(|it| it.peer == before.peer).cloned().collect();
    let text = match changed.as_slice() {
        [] => format!("{} is a member as soon as it connects\n", node.short()),
        changed => render::members(changed, &mesh.members),
    };
    output::print(&(text + &render::kept_objects(&plan.objects)))
}

async fn confirm(client: &Client, args: &SecretFileArgs) -> Result<(), Failure> {
    let mut operator = Operator::new(client, args.secret_file.as_deref()).await?;
    check_locked(operator.mesh.locked, "each can admit others")?;
    let plan = operator.plan(MembershipChange::default()).await?;
    if !plan.supported {
        return Err(Failure::Failed(format!("{}; nothing was changed", why_unsupported(&plan))));
    }
    operator.publish(&proposed(&plan.statements)?).await?;
    output::print("the present members stay; every further one needs the key of its token\n")
}
