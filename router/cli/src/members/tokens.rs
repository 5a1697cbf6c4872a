//! `weft token`: creates, lists and cancels join tokens.

use weft_api::members::{
    Accepted, CancelTokensRequest, MembershipChange, PermitRequest, Plan, Token,
};
use weft_api::{hex, path};
use weft_client::Client;
use weft_crypto::{JoinToken, OneTimeKey, Rights, Terms, TokenError};

use super::operator::{Operator, TIMEOUT, now, proposed, why_unsupported};
use super::{check_capacity, peer};
use crate::args::{RightsArgs, Switch, TokenCommand, TokenNewArgs};
use crate::invitation::Invitation;
use crate::{Failure, block_on, get, output, post, random_bytes, render};

/// Runs a subcommand.
pub(crate) fn token(client: &Client, command: &TokenCommand) -> Result<(), Failure> {
    match command {
        TokenCommand::New(args) => block_on(new(client, args)),
        TokenCommand::List(args) => {
            let tokens: Vec<Token> = get(client, path::TOKENS)?;
            output::show(args.json, &tokens, |all| render::tokens(all))
        }
        TokenCommand::Cancel { ids } => cancel(client, ids),
    }
}

fn cancel(client: &Client, ids: &[String]) -> Result<(), Failure> {
    let id = |text: &String| match JoinToken::parse(text) {
        Ok(token) => Ok(token.key.public().to_string()),
        Err(TokenError::NotAToken) => Ok(text.clone()),
        Err(error) => Err(Failure::Usage(error.to_string())),
    };
    let request = CancelTokensRequest { ids: ids.iter().map(id).collect::<Result<_, _>>()? };
    let cancelled: Vec<Token> = post(client, path::CANCEL_TOKENS, &request)?;
    let line = |token: &Token| format!("token {} was cancelled\n", render::name(&token.id, ""));
    output::print(&cancelled.iter().map(line).collect::<String>())
}

/// Prints the command with which a new host joins the mesh.
async fn new(client: &Client, args: &TokenNewArgs) -> Result<(), Failure> {
    let mut operator = Operator::new(client, args.secret_file.as_deref()).await?;
    output::eprint_lines(&args.rights.warning());
    let invitation = Invitation::new(client, args.address.as_ref()).await?;
    let confirmation = operator.confirmation()?;
    let plan = operator.plan(MembershipChange::default()).await?;
    let rights = token_rights(&args.rights, &plan).and_then(check_capacity)?;
    operator.publish(&[confirmation, proposed(&plan.statements)?].concat()).await?;
    let key = OneTimeKey::from_seed(random_bytes()?);
    let expires = now().saturating_add(args.ttl.as_secs());
    let permit = operator.authority.permit(Terms {
        key: key.public(),
        rights,
        sponsor: Some((peer(&operator.mesh.name)?, expires)),
        needs_proof: plan.supported,
    });
    let request = PermitRequest { permit: hex::encode(&permit.encode()) };
    let _: Accepted = client.post(path::PERMITS, &request, TIMEOUT).await?;
    invitation.print(key, operator.authority.key())
}

/// Returns the rights of the node that a token admits.
fn token_rights(args: &RightsArgs, plan: &Plan) -> Result<Rights, Failure> {
    let nickname = args.nickname.clone().map(String::from).unwrap_or_default();
    let networks = args.networks.clone().unwrap_or_default().0;
    let [policies, outside_sources] =
        [args.policies, args.outside_sources].map(|it| it == Some(Switch::On));
    let unlimited = Rights { policies, networks, nickname, ..Rights::ALL };
    if plan.supported {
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
