//! `weft token`: creates, lists and cancels join tokens.

use std::path::Path;

use weft_api::members::{
    Accepted, CancelTokensRequest, Membership, MembershipChange, PermitRequest, Plan, Sponsor,
    Token,
};
use weft_api::{hex, path};
use weft_client::Client;
use weft_crypto::{JoinToken, OneTimeKey, Rights, Terms, TokenError};
use weft_gossip::{ReusableToken, Statement};

use super::operator::{Operator, TIMEOUT, now, proposed, why_unsupported};
use super::{SHORT_NAME, check_capacity, find, peer};
use crate::args::{RightsArgs, Switch, TokenCommand, TokenNewArgs};
use crate::invitation::Invitation;
use crate::{Failure, block_on, get, output, random_bytes, render};

/// The number of other sponsors that a reusable token has by default, and at most. Their addresses must fit into it.
const SPONSORS: usize = 2;
const MAX_SPONSORS: usize = 7;

/// Runs a subcommand.
pub(crate) fn token(client: &Client, command: &TokenCommand) -> Result<(), Failure> {
    match command {
        TokenCommand::New(args) => block_on(new(client, args)),
        TokenCommand::List(args) => {
            let tokens: Vec<Token> = get(client, path::TOKENS)?;
            output::show(args.json, &tokens, |all| render::tokens(all))
        }
        TokenCommand::Cancel { ids, secret_file } => {
            block_on(cancel(client, ids, secret_file.as_deref()))
        }
    }
}

/// Returns the ID in an argument, which may be the token itself.
pub(super) fn id_in(text: &str) -> Result<String, Failure> {
    match JoinToken::parse(text) {
        Ok(token) => Ok(token.key.public().to_string()),
        Err(TokenError::NotAToken) => Ok(text.to_owned()),
        Err(error) => Err(Failure::Usage(error.to_string())),
    }
}

/// Returns the reusable token whose ID begins with `id`.
pub(super) fn reusable<'a>(mesh: &'a Membership, id: &str) -> Option<&'a Token> {
    mesh.tokens.iter().find(|token| id.len() >= SHORT_NAME && token.id.starts_with(id))
}

/// Returns whether a token is reusable, and has neither expired nor been cancelled.
pub(super) fn is_open(token: &Token) -> bool {
    token.expires >= now() && token.reusable.as_ref().is_some_and(|it| !it.cancelled)
}

async fn cancel(
    client: &Client,
    texts: &[String],
    secret_file: Option<&Path>,
) -> Result<(), Failure> {
    let mut ids: Vec<_> = texts.iter().map(|text| id_in(text)).collect::<Result<_, _>>()?;
    let mesh: Membership = client.get(path::MEMBERS).await?;
    let shared: Vec<_> = ids.iter().filter_map(|id| reusable(&mesh, id)).cloned().collect();
    ids.retain(|id| reusable(&mesh, id).is_none());
    // Without the secret, nothing is cancelled.
    let operator =
        if shared.is_empty() { None } else { Some(Operator::new(client, secret_file).await?) };
    let mut cancelled: Vec<Token> =
        client.post(path::CANCEL_TOKENS, &CancelTokensRequest { ids }, TIMEOUT).await?;
    if let Some(mut operator) = operator {
        let ids = shared.iter().map(|token| token.id.clone()).collect();
        let plan = operator.plan(MembershipChange { cancelled: ids, ..Default::default() }).await?;
        if !plan.supported {
            return Err(Failure::Failed(format!(
                "reusable tokens stay valid, because {}",
                why_unsupported(&plan)
            )));
        }
        operator.publish(&proposed(&plan.statements)?).await?;
        cancelled.extend(shared);
    }
    let line = |token: &Token| format!("token {} was cancelled\n", render::name(&token.id, ""));
    output::print(&cancelled.iter().map(line).collect::<String>())
}

/// Prints the command with which a new host joins the mesh.
async fn new(client: &Client, args: &TokenNewArgs) -> Result<(), Failure> {
    let mut operator = Operator::new(client, args.secret_file.as_deref()).await?;
    output::eprint_lines(&args.rights.warning());
    let mut invitation = Invitation::new(client, args.address.as_ref()).await?;
    let others = if args.reusable { sponsors(&operator.mesh, &args.sponsors)? } else { Vec::new() };
    // Only after the confirmation does a node without Pods and peers know that it is the whole mesh.
    operator.publish(&operator.confirmation()?).await?;
    let plan = operator.plan(MembershipChange::default()).await?;
    let rights = token_rights(&args.rights, &plan).and_then(check_capacity)?;
    operator.publish(&proposed(&plan.statements)?).await?;
    let key = OneTimeKey::from_seed(random_bytes()?);
    let expires = now().saturating_add(args.ttl.as_secs());
    let permit = |sponsor: &String| {
        let (sponsor, needs_proof) = (Some((peer(sponsor)?, expires)), plan.supported);
        Ok::<_, Failure>(operator.authority.permit(Terms {
            key: key.public(),
            rights: rights.clone(),
            sponsor,
            needs_proof,
        }))
    };
    if args.reusable {
        let mesh = &operator.mesh;
        let names = || [&mesh.name].into_iter().chain(others.iter().map(|it| &it.peer));
        let token =
            ReusableToken::new(names().map(permit).collect::<Result<_, _>>()?, args.max_nodes);
        let token = token.ok_or_else(|| {
            Failure::Failed(format!(
                "tokens cannot be reused yet, because {}",
                why_unsupported(&plan)
            ))
        })?;
        let names: Vec<_> = names()
            .flat_map(|name| find(mesh, name))
            .map(|it| render::name(&it.peer, &it.nickname))
            .collect();
        others.iter().for_each(|other| invitation.add(&other.addresses, mesh.port));
        operator.publish(&[Statement::Token(token.into())]).await?;
        output::eprint_lines(&format!(
            "token {} is valid for --max-nodes {} until {}, while {} is running; all nodes need feature level 6 from now on",
            key.public().short(),
            args.max_nodes,
            weft_api::utc::utc(expires),
            names.join(" or ")
        ));
    } else {
        let request = PermitRequest { permit: hex::encode(&permit(&operator.mesh.name)?.encode()) };
        let _: Accepted = client.post(path::PERMITS, &request, TIMEOUT).await?;
    }
    invitation.print(key, operator.authority.key())
}

/// Returns the other members that redeem a reusable token: the named ones, or else the best ones.
fn sponsors(mesh: &Membership, names: &[String]) -> Result<Vec<Sponsor>, Failure> {
    if names.is_empty() {
        return Ok(mesh.sponsors.iter().filter(|it| it.suitable).take(SPONSORS).cloned().collect());
    }
    if names.len() > MAX_SPONSORS {
        return Err(Failure::Usage(format!("--sponsors takes up to {MAX_SPONSORS} nodes")));
    }
    let mut chosen = Vec::new();
    for name in names {
        let member = find(mesh, name)?;
        match mesh.sponsors.iter().find(|it| it.peer == member.peer) {
            Some(sponsor) if !chosen.contains(sponsor) => chosen.push(sponsor.clone()),
            None if member.peer != mesh.name => {
                return Err(Failure::Failed(format!(
                    "{name} is unreachable, so its address is unknown: start it, or leave it out of --sponsors"
                )));
            }
            _ => {}
        }
    }
    Ok(chosen)
}

/// Returns the rights of the node that a token admits.
fn token_rights(args: &RightsArgs, plan: &Plan) -> Result<Rights, Failure> {
    let nickname = args.nickname.clone().map(String::from).unwrap_or_default();
    let networks = args.networks.clone().unwrap_or_default().0;
    let [policies, outside_sources] =
        [args.policies, args.outside_sources].map(|it| it == Some(Switch::On));
    let unlimited = Rights { policies, networks, nickname, ..Rights::ALL };
    // A member of 0.1.0 that this node does not know of would refuse the new one, which opens nothing.
    if plan.supported || plan.held_back_by.is_empty() {
        // Limits would have no effect on a node that writes the policies.
        let default = (!policies).then(|| ["default".to_owned()].into());
        let namespaces = args.namespaces.clone().map_or(default, |it| it.0);
        return Ok(Rights { namespaces, outside_sources, ..unlimited });
    }
    if args.namespaces.as_ref().is_some_and(|it| it.0.is_some()) {
        let why = why_unsupported(plan);
        return Err(Failure::Failed(format!("namespaces cannot be limited yet, because {why}")));
    }
    output::eprint_lines(&format!(
        "warning: the new node may use any namespace and source address, because {}",
        why_unsupported(plan)
    ));
    Ok(unlimited)
}
