//! `weft token new`, `weft revoke`, `weft secret lock` and `weft log`: commands about membership.
//!
//! Statements of the mesh's authority are signed here, with the secret. The daemon receives only the
//! statements, so operators can keep the secret of a locked mesh away from its nodes.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use weft_api::members::{
    Accepted, LogEntry, Member, Membership, OrdersReply, OrdersRequest, PermitRequest,
    StatementsRequest,
};
use weft_api::path;
use weft_api::peers::RemoveRequest;
use weft_cni_shim::client::Client;
use weft_crypto::{Authority, OneTimeKey, PeerName, Rights, Terms};
use weft_gossip::ipam::OrderContent;
use weft_gossip::{Statement, sign_order_again};

use super::args::{LockArgs, RevokeArgs, TokenNewArgs};
use super::invitation::Invitation;
use super::{Failure, block_on, get, output, render};
use crate::config::read_secrets;
use crate::utc::utc;

/// The time limit for calls that publish statements.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The length of the statements in one call, in bytes.
const MAX_CALL: usize = 200_000;

/// Prints the command with which a new host joins the mesh.
pub(super) fn token_new(client: &Client, args: &TokenNewArgs) -> Result<(), Failure> {
    block_on(async {
        let mesh: Membership = client.get(path::MEMBERS).await?;
        let authority = authority(&mesh, args.secret_file.as_deref())?;
        let invitation = Invitation::new(client, args.address.as_ref()).await?;
        let confirmation = confirmation(&mesh)?;
        if !confirmation.is_empty() {
            publish(client, sign(&authority, mesh.next_statement, &confirmation)).await?;
        }
        let mut seed = [0; 32];
        getrandom::fill(&mut seed).map_err(|error| {
            Failure::Failed(format!("cannot get random numbers from the system: {error}"))
        })?;
        let key = OneTimeKey::from_seed(seed);
        let sponsor = peer(&mesh.name)?;
        let permit = authority.permit(Terms {
            key: key.public(),
            rights: Rights { policies: args.policies },
            name: args.name.clone().unwrap_or_default(),
            sponsor: Some((sponsor, now().saturating_add(args.ttl.0.as_secs()))),
        });
        let request = PermitRequest { permit: hex(&permit.encode()) };
        let _: Accepted = client.post(path::PERMITS, &request, TIMEOUT).await?;
        invitation.print(key, authority.key())
    })
}

/// Ends the membership of nodes.
pub(super) fn revoke(client: &Client, args: &RevokeArgs) -> Result<(), Failure> {
    block_on(async {
        let mesh: Membership = client.get(path::MEMBERS).await?;
        if mesh.knows_secret {
            return Err(Failure::Failed(
                "the nodes of this mesh know its secret, so a revoked node could make itself a \
                 member again: first keep the secret away from the nodes, with `weft secret lock`"
                    .to_owned(),
            ));
        }
        let authority = authority(&mesh, args.secret_file.as_deref())?;
        let nodes =
            args.names.iter().map(|name| find(&mesh, name)).collect::<Result<Vec<_>, _>>()?;
        if let Some(us) = nodes.iter().find(|member| member.peer == mesh.name) {
            let name = render::name(&us.peer, &us.nickname);
            return Err(Failure::Failed(format!(
                "{name} is this node: run the command on another one"
            )));
        }
        let mut statements = nodes
            .iter()
            .map(|member| Ok(Statement::Revoke(peer(&member.peer)?)))
            .collect::<Result<Vec<_>, Failure>>()?;
        // This node takes over the addresses of the expelled ones.
        let peers = nodes.iter().map(|member| member.peer.clone()).collect();
        let remove = Some(RemoveRequest { peers, force: false });
        statements.extend(orders(client, &OrdersRequest { remove, merge: None }).await?);
        publish(client, sign(&authority, mesh.next_statement, &statements)).await?;
        let text: String = nodes
            .iter()
            .map(|node| {
                format!("{} is no longer a member\n", render::name(&node.peer, &node.nickname))
            })
            .collect();
        Ok(output::print(&text)?)
    })
}

/// Signs orders about the address ring and publishes them.
pub(super) async fn order(
    client: &Client,
    request: &OrdersRequest,
    secret_file: &Path,
) -> Result<(), Failure> {
    let mesh: Membership = client.get(path::MEMBERS).await?;
    let authority = authority(&mesh, Some(secret_file))?;
    let statements = orders(client, request).await?;
    publish(client, sign(&authority, mesh.next_statement, &statements)).await
}

/// Returns the orders about the address ring that the daemon proposes.
async fn orders(client: &Client, request: &OrdersRequest) -> Result<Vec<Statement>, Failure> {
    let reply: OrdersReply = client.post(path::ORDERS, request, TIMEOUT).await?;
    let order = |text: &String| Some(Statement::Order(OrderContent::decode(&unhex(text)?)?));
    let orders: Option<Vec<Statement>> = reply.orders.iter().map(order).collect();
    orders.ok_or_else(|| Failure::Failed("the daemon sent an invalid order".to_owned()))
}

/// Replaces the authority of the mesh by one whose secret the nodes do not know.
pub(super) fn lock(client: &Client, args: &LockArgs) -> Result<(), Failure> {
    block_on(async {
        let mesh: Membership = client.get(path::MEMBERS).await?;
        if mesh.on_kubernetes {
            return Err(Failure::Failed(
                "a mesh on Kubernetes cannot be locked: its nodes read the secret from the cluster, so \
                 new nodes could not join"
                    .to_owned(),
            ));
        }
        let old = authority(&mesh, args.secret_file.as_deref())?;
        let new = read_authorities(&args.new_secret_file)?;
        let [new] = new.as_slice() else {
            return Err(Failure::Usage("the new secret file must contain one secret".to_owned()));
        };
        if new.key() == old.key() {
            return Err(Failure::Usage(
                "the file contains the present secret: create another one with `weft secret new`"
                    .to_owned(),
            ));
        }
        let admissions = mesh
            .members
            .iter()
            .map(|member| {
                let node = peer(&member.peer)?;
                // Only this node may write policies from now on.
                let rights = Rights { policies: member.peer == mesh.name };
                Ok(Statement::Admit(node, Box::new(new.certify(node, rights))))
            })
            .collect::<Result<Vec<_>, Failure>>()?;
        let members = u32::try_from(admissions.len()).unwrap_or(u32::MAX);
        // New nodes accept grants to nodes that have gone only if the authority names them.
        let gone = mesh.former.iter().map(|node| Ok(Statement::Revoke(peer(node)?)));
        let gone = gone.collect::<Result<Vec<_>, Failure>>()?;
        let succession = Statement::Succeed { authority: new.key(), members };
        // The nodes accept the new authority's statements only after they know of the succession.
        publish(client, sign(&old, mesh.next_statement, &[succession])).await?;
        let statements = [admissions, gone, confirmation(&mesh)?].concat();
        publish(client, sign(new, mesh.next_statement + 1, &statements)).await?;
        let again = |order: &String| sign_order_again(&unhex(order)?, new);
        publish(client, mesh.orders.iter().filter_map(again).collect()).await?;
        Ok(output::print(&format!(
            "the mesh is locked, with {members} members: keep {} away from the nodes, and delete the \
             old secret file on each of them\n",
            args.new_secret_file.display()
        ))?)
    })
}

/// Returns the statement that names the address ring of the mesh, unless there is one. Nodes that do not know the secret
/// join only this ring, so that a captured node cannot lure them into another one.
fn confirmation(mesh: &Membership) -> Result<Vec<Statement>, Failure> {
    if !mesh.has_ring {
        return Err(Failure::Failed(
            "the mesh has no address ring yet: wait until `weft status ipam` lists owners"
                .to_owned(),
        ));
    }
    let order = |text: &String| Some(Statement::Order(OrderContent::decode(&unhex(text)?)?));
    Ok(mesh.confirmation.iter().filter_map(order).collect())
}

/// Prints the statements of the authority.
pub(super) fn log(client: &Client, json: bool) -> Result<(), Failure> {
    let entries: Vec<LogEntry> = get(client, path::LOG)?;
    if json {
        return Ok(output::print_json(&entries)?);
    }
    let mut text = String::new();
    for entry in &entries {
        let subject = render::name(&entry.subject, &entry.nickname);
        text += &match entry.action.as_str() {
            "revoke" => {
                format!("{} {}: {subject} is no longer a member\n", utc(entry.time), entry.by)
            }
            "remove" => format!("{} {}: {subject} lost its addresses\n", utc(entry.time), entry.by),
            "confirm" => {
                format!("{} {}: new nodes join this address ring only\n", utc(entry.time), entry.by)
            }
            "merge" => format!("{} {}: two address rings were merged\n", utc(entry.time), entry.by),
            "admit" => format!("{} {}: {subject} is a member\n", utc(entry.time), entry.by),
            "succeed" => {
                format!(
                    "{} {}: the secret {subject} replaces {}\n",
                    utc(entry.time),
                    entry.by,
                    entry.authority
                )
            }
            "unknown" => {
                format!("{} {}: a statement that needs a newer Weft\n", utc(entry.time), entry.by)
            }
            other => format!("{} {}: {other} {subject}\n", utc(entry.time), entry.by),
        };
    }
    if text.is_empty() {
        text = "no statements\n".to_owned();
    }
    Ok(output::print(&text)?)
}

/// Returns the authority of the mesh, from the given secret file or from that of the daemon.
fn authority(mesh: &Membership, file: Option<&Path>) -> Result<Authority, Failure> {
    let file = file
        .map(Path::to_path_buf)
        .or_else(|| mesh.secret_file.as_ref().filter(|_| mesh.knows_secret).map(PathBuf::from));
    let file = file.ok_or_else(|| {
        Failure::Usage(
            "this node does not know the secret of the mesh: set --secret-file FILE".to_owned(),
        )
    })?;
    let accepted = |authority: &Authority| mesh.authorities.contains(&authority.key().to_string());
    read_authorities(&file)?.into_iter().rfind(accepted).ok_or_else(|| {
        Failure::Failed(format!("{}: this is not the secret of this mesh", file.display()))
    })
}

fn read_authorities(file: &Path) -> Result<Vec<Authority>, Failure> {
    let (secrets, _) =
        read_secrets(file).map_err(|why| Failure::Failed(format!("{}: {why}", file.display())))?;
    Ok(secrets.iter().map(weft_crypto::MeshSecret::authority).collect())
}

fn sign(authority: &Authority, first: u64, statements: &[Statement]) -> Vec<Vec<u8>> {
    let user = std::env::var("SUDO_USER").or_else(|_| std::env::var("USER"));
    let host = nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok());
    let by = format!(
        "{}@{}",
        user.unwrap_or_else(|_| "root".to_owned()),
        host.unwrap_or_else(|| "localhost".to_owned())
    );
    let sign =
        |(number, statement)| weft_gossip::LogEntry::sign(authority, number, now(), &by, statement);
    (first..).zip(statements).map(sign).collect()
}

async fn publish(client: &Client, statements: Vec<Vec<u8>>) -> Result<(), Failure> {
    let mut call = StatementsRequest { statements: Vec::new() };
    let mut length = 0;
    for statement in statements {
        if length + statement.len() > MAX_CALL {
            let _: Accepted = client.post(path::LOG, &call, TIMEOUT).await?;
            call.statements.clear();
            length = 0;
        }
        length += statement.len();
        call.statements.push(hex(&statement));
    }
    let _: Accepted = client.post(path::LOG, &call, TIMEOUT).await?;
    Ok(())
}

/// Returns the member with this full name, short name or unique nickname.
fn find<'a>(mesh: &'a Membership, name: &str) -> Result<&'a Member, Failure> {
    // A host keeps its nickname when it gets a new identity.
    let is_current = |member: &Member| member.nickname == name && !member.gone;
    let has_current = mesh.members.iter().any(is_current);
    let is_named = |member: &&Member| {
        (member.nickname == name && member.gone != has_current)
            || (name.len() >= 10 && member.peer.starts_with(name))
    };
    let mut found = mesh.members.iter().filter(is_named);
    match (found.next(), found.next()) {
        (Some(member), None) => Ok(member),
        (None, _) => {
            Err(Failure::Failed(format!("no member is called {name}: see `weft status peers`")))
        }
        (Some(_), Some(_)) => Err(Failure::Failed(format!(
            "several members are called {name}: use the full name from `weft status peers --json`"
        ))),
    }
}

fn peer(name: &str) -> Result<PeerName, Failure> {
    name.parse().map_err(|_| Failure::Failed(format!("the daemon sent an invalid name: {name}")))
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn unhex(text: &str) -> Option<Vec<u8>> {
    let byte = |pair: &[u8]| u8::from_str_radix(str::from_utf8(pair).ok()?, 16).ok();
    text.as_bytes().chunks(2).map(byte).collect()
}

fn now() -> u64 {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).map_or(0, |since| since.as_secs())
}
