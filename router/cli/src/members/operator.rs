//! Signs statements with the secret of the mesh, and publishes them on this node.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use weft_api::error::ErrorCode;
use weft_api::members::{
    Accepted, Membership, MembershipChange, OrdersReply, OrdersRequest, Plan, StatementsRequest,
};
use weft_api::{hex, path};
use weft_client::{CHANGE_TIMEOUT, Client, ClientError};
use weft_config::read_secrets;
use weft_crypto::Authority;
use weft_gossip::Statement;
use weft_gossip::ipam::OrderContent;

use crate::{Failure, render};

/// The time limit for calls that publish statements.
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);

/// The time for which a command waits until a node that has just started knows all members.
const SYNC_TIMEOUT: Duration = Duration::from_secs(10);

/// The time for which a command waits for a member's feature level, which arrives after the member's other records.
const LEVEL_TIMEOUT: Duration = Duration::from_secs(1);

/// The length of the statements in one call, in bytes.
const MAX_CALL: usize = 200_000;

/// A signer of statements, who has the mesh's secret and uses the control socket of a node.
pub(crate) struct Operator<'a> {
    pub(super) client: &'a Client,
    /// The mesh before any statement of this operator.
    pub(super) mesh: Membership,
    pub(super) authority: Authority,
    next_statement: u64,
}

impl<'a> Operator<'a> {
    /// Reads the secret from the given file, or from that of the daemon.
    pub(crate) async fn new(client: &'a Client, file: Option<&Path>) -> Result<Self, Failure> {
        let mesh: Membership = client.get(path::MEMBERS).await?;
        let own = mesh.secret_file.as_ref().filter(|_| mesh.knows_secret).map(PathBuf::from);
        let file = file.map(Path::to_path_buf).or(own).ok_or_else(|| {
            Failure::Usage(
                "this node does not know the secret of the mesh: set --secret-file FILE".to_owned(),
            )
        })?;
        let accepted = |it: &Authority| mesh.authorities.contains(&it.key().to_string());
        let authority = read_authorities(&file)?.into_iter().rfind(accepted).ok_or_else(|| {
            Failure::Failed(format!("{}: this is not the secret of this mesh", file.display()))
        })?;
        Ok(Self { client, next_statement: mesh.next_statement, mesh, authority })
    }

    /// Returns the orders about the address ring that the daemon proposes, and its plan for the change.
    pub(super) async fn ask(
        &self,
        request: &OrdersRequest,
    ) -> Result<(Vec<Statement>, Plan), Failure> {
        let started = Instant::now();
        loop {
            let reply: OrdersReply = self.client.post(path::ORDERS, request, TIMEOUT).await?;
            let timeout = match &reply.plan {
                None | Some(Plan { supported: true, .. }) => Duration::ZERO,
                Some(plan) if plan.held_back_by.is_empty() => SYNC_TIMEOUT,
                Some(_) => LEVEL_TIMEOUT,
            };
            if started.elapsed() >= timeout {
                return Ok((orders(&reply.orders)?, reply.plan.unwrap_or_default()));
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Waits for a node that has just started, so that [`Self::publish`] finds the features that all members support.
    pub(crate) async fn await_features(&self) -> Result<(), Failure> {
        self.plan(MembershipChange::default()).await.map(drop)
    }

    /// Returns the daemon's plan for a change of the membership.
    pub(super) async fn plan(&self, change: MembershipChange) -> Result<Plan, Failure> {
        let request = OrdersRequest { change: Some(change), ..OrdersRequest::default() };
        Ok(self.ask(&request).await?.1)
    }

    /// Signs statements, and returns when they are on the node's disk.
    pub(crate) async fn publish(&mut self, statements: &[Statement]) -> Result<(), Failure> {
        let user = std::env::var("SUDO_USER").or_else(|_| std::env::var("USER"));
        let host = nix::unistd::gethostname().ok().and_then(|name| name.into_string().ok());
        let by = format!(
            "{}@{}",
            user.as_deref().unwrap_or("root"),
            host.as_deref().unwrap_or("localhost")
        );
        let sign = |(number, statement)| {
            weft_gossip::LogEntry::sign(&self.authority, number, now(), &by, statement)
        };
        let signed = (self.next_statement..).zip(statements).map(sign).collect();
        self.next_statement += statements.len() as u64;
        self.publish_signed(signed).await
    }

    pub(super) async fn publish_signed(&self, statements: Vec<Vec<u8>>) -> Result<(), Failure> {
        let mut statements = statements.into_iter().peekable();
        while statements.peek().is_some() {
            let mut call = StatementsRequest { statements: Vec::new() };
            let mut length = 0;
            while let Some(next) =
                statements.next_if(|it| length + it.len() <= MAX_CALL.max(it.len()))
            {
                length += next.len();
                call.statements.push(hex::encode(&next));
            }
            let _: Accepted = self.client.post(path::LOG, &call, TIMEOUT).await?;
        }
        Ok(())
    }

    /// Waits until the rules that follow from the published statements are in force on this node.
    pub(crate) async fn await_in_force(&self) -> Result<(), Failure> {
        match self.client.post(path::CONFIRM, &Accepted {}, CHANGE_TIMEOUT).await {
            Ok(Accepted {}) => Ok(()),
            // Daemons up to 0.3.0 lack this route.
            Err(ClientError::Api(body)) if body.code == ErrorCode::NotFound => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the statement that names the address ring of the mesh, unless there is one. Nodes that do not know the
    /// secret join only this ring, so that a captured node cannot lure them into another one.
    pub(super) fn confirmation(&self) -> Result<Vec<Statement>, Failure> {
        if !self.mesh.has_ring {
            return Err(Failure::Failed(
                "the mesh has no address ring yet: wait until `weft status ipam` lists owners"
                    .to_owned(),
            ));
        }
        orders(self.mesh.confirmation.as_slice())
    }
}

/// Decodes the statements that the daemon proposes. They can neither admit nor revoke a node.
pub(crate) fn proposed(statements: &[String]) -> Result<Vec<Statement>, Failure> {
    let is_expected = |it: &Statement| matches!(it, Statement::Vouch(..) | Statement::Object(_));
    let decode = |text: &String| Statement::decode(&hex::decode(text)?).filter(is_expected);
    statements.iter().map(decode).collect::<Option<_>>().ok_or_else(|| {
        Failure::Failed(
            "the daemon proposed an unknown statement: use the same version of weft".to_owned(),
        )
    })
}

fn orders(orders: &[String]) -> Result<Vec<Statement>, Failure> {
    let order = |text: &String| Some(Statement::Order(OrderContent::decode(&hex::decode(text)?)?));
    let orders: Option<Vec<Statement>> = orders.iter().map(order).collect();
    orders.ok_or_else(|| Failure::Failed("the daemon sent an invalid order".to_owned()))
}

/// Returns the reason why the mesh cannot use the statements of a plan.
pub(super) fn why_unsupported(plan: &Plan) -> String {
    if plan.held_back_by.is_empty() {
        return "this node has not reached the others since its start".to_owned();
    }
    format!("not all nodes use the features of Weft 0.2.0 ({})", render::names(&plan.held_back_by))
}

pub(super) fn read_authorities(file: &Path) -> Result<Vec<Authority>, Failure> {
    let (secrets, _) =
        read_secrets(file).map_err(|why| Failure::Failed(format!("{}: {why}", file.display())))?;
    Ok(secrets.iter().map(weft_crypto::MeshSecret::authority).collect())
}

/// Returns the time of day, in seconds since the Unix epoch.
pub(super) fn now() -> u64 {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).map_or(0, |since| since.as_secs())
}
