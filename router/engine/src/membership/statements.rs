//! The statements of the mesh's authority, and what an operator needs to sign them.

use std::collections::BTreeMap;

use weft_api::error::{ErrorBody, ErrorCode};
use weft_api::hex;
use weft_api::members::{Accepted, LogEntry, Member, Membership};
use weft_crypto::{AuthorityKey, Certificate, PeerName, Rights};
use weft_gossip::ipam::{OrderContent, OrderKind};
use weft_gossip::{MessageError, Node, Scope, Statement, Time, Trust};

use crate::settings::Settings;

/// The file `membership`: what a node needs to start without the secret of the mesh.
#[derive(Debug, serde::Serialize, serde::Deserialize)]
pub struct SavedMembership {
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
    pub fn trust(&self) -> Option<Trust> {
        let key = |text: &String| text.parse().ok().map(AuthorityKey);
        let certificates = self.certificates.iter().map(|bytes| Certificate::decode(bytes));
        Some(Trust::new(
            self.authorities.iter().map(key).collect::<Option<_>>()?,
            certificates.collect::<Option<_>>()?,
        ))
    }
}

/// Publishes statements of the authority.
pub(crate) fn publish_statements(
    node: &mut Node,
    statements: &[Vec<u8>],
    now: Time,
) -> Result<Accepted, ErrorBody> {
    node.publish_statements(statements, now).map(|()| Accepted {}).map_err(|error| {
        let code = match error {
            MessageError::Level(_) => ErrorCode::Conflict,
            _ => ErrorCode::Invalid,
        };
        ErrorBody { code, message: error.to_string() }
    })
}

/// Returns what an operator needs to sign statements. The caller fills in the fields that the engine does not know.
pub(crate) fn describe_membership(node: &Node, settings: &Settings) -> Membership {
    let joins: BTreeMap<_, _> = node.joins().collect();
    let members = node.members().into_iter().filter_map(|member| {
        // The rights of a neighbour are unknown until its record has arrived.
        let rights = node.rights_of(member.name).filter(|rights| **rights != Rights::NONE)?;
        Some(Member {
            peer: member.name.to_string(),
            nickname: member.nickname,
            gone: node.ipam().is_gone(member.name),
            policies: rights.policies,
            namespaces: rights.namespaces.as_ref().map(|names| names.iter().cloned().collect()),
            outside_sources: rights.outside_sources,
            networks: rights.networks.iter().copied().collect(),
            fixed_nickname: !rights.nickname.is_empty(),
            sponsor: joins.get(&member.name).map(|join| join.sponsor.to_string()),
            token: joins.get(&member.name).map(|join| join.token.to_string()),
        })
    });
    Membership {
        name: node.name().to_string(),
        port: settings.port,
        authorities: node.trust().authorities.iter().map(ToString::to_string).collect(),
        locked: node.trust().is_locked(),
        revoked: node.trust().revoked().map(|name| name.to_string()).collect(),
        next_statement: node.next_statement(),
        members: members.collect(),
        on_kubernetes: settings.kubernetes.is_some(),
        confirmation: node
            .ipam()
            .confirmation()
            .filter(|_| !node.ipam().is_confirmed())
            .map(|order| hex::encode(&order.encode())),
        has_ring: node.knows_ring(),
        sponsors: super::tokens::sponsors(node),
        tokens: super::tokens::reusable_tokens(node),
        former: node.former_owners().map(|name| name.to_string()).collect(),
        orders: node.signed_orders().iter().map(|order| hex::encode(order)).collect(),
        ..Membership::default()
    }
}

/// Returns the statements of the authority and the joins by token, oldest first.
pub fn statement_log(node: &Node) -> Vec<LogEntry> {
    let entry =
        |time, by, authority: AuthorityKey, (action, subject, detail): Description| LogEntry {
            time,
            by,
            authority: authority.0.short(),
            action: action.to_owned(),
            subject: subject.map(|name| name.to_string()).unwrap_or_default(),
            nickname: subject.and_then(|name| node.nickname(name)).unwrap_or_default().to_owned(),
            detail,
        };
    let statements = node.log().into_iter();
    let mut log: Vec<_> =
        statements.map(|it| entry(it.at, it.by, it.authority, describe(&it.statement))).collect();
    for (name, join) in node.joins() {
        let Some(at) = join.at else { continue };
        let place = log.iter().rposition(|entry| entry.time <= at).map_or(0, |before| before + 1);
        let description = ("join", Some(name), String::new());
        log.insert(place, entry(at, node.label(join.sponsor), join.authority, description));
    }
    log
}

/// The action of a [`LogEntry`], its subject and its detail.
type Description = (&'static str, Option<PeerName>, String);

fn describe(statement: &Statement) -> Description {
    let (action, subject) = match statement {
        Statement::Admit(peer, certificate) => {
            return ("admit", Some(*peer), describe_rights(&certificate.permit().terms().rights));
        }
        Statement::Object(write) => {
            let action = if write.body.is_some() { "apply" } else { "delete" };
            return (action, Some(write.writer), write.key.to_string());
        }
        Statement::Token(token) => {
            return ("token", Some(token.terms().key), describe_rights(&token.terms().rights));
        }
        Statement::Revoke(peer) => ("revoke", Some(*peer)),
        Statement::Order(OrderContent { kind, .. }) => match kind {
            OrderKind::Remove { node, .. } => ("remove", Some(PeerName::from_bytes(*node))),
            OrderKind::Merge { .. } => ("merge", None),
            OrderKind::Confirm { .. } => ("confirm", None),
        },
        Statement::Succeed { authority, .. } => ("succeed", Some(authority.0)),
        Statement::Vouch(Scope::Sponsor(peer), _) => ("close-sponsor", Some(*peer)),
        Statement::Vouch(Scope::Token(key), _) => ("close-token", Some(*key)),
        Statement::Vouch(Scope::WithoutProof, _) => ("require-proof", None),
        Statement::Unknown => ("unknown", None),
    };
    (action, subject, String::new())
}

/// Returns how rights differ from those of an ordinary member.
pub(super) fn describe_rights(rights: &Rights) -> String {
    let namespaces =
        rights.namespaces.as_ref().map(|names| names.iter().cloned().collect::<Vec<_>>());
    let networks: Vec<_> = rights.networks.iter().map(ToString::to_string).collect();
    let parts = [
        rights.policies.then(|| "writes policies".to_owned()),
        namespaces.map(|names| format!("only in {}", names.join(","))),
        (!rights.outside_sources).then(|| "no outside sources".to_owned()),
        (!networks.is_empty()).then(|| format!("announces {}", networks.join(","))),
        (!rights.nickname.is_empty()).then(|| format!("always called {}", rights.nickname)),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join("; ")
}
