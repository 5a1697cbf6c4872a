//! The arguments of commands about membership.

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand};
use weft_config::PeerAddr;
use weft_crypto::Rights;

use super::{JsonArgs, Switch};
use crate::parse;

#[derive(Debug, Args)]
pub(crate) struct TokenArgs {
    #[command(subcommand)]
    pub(crate) command: TokenCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Print the command with which one new host joins the mesh
    ///
    /// Paste the printed line on the new host. The token admits one node, and only this node can
    /// redeem it, so it must be running and reachable.
    New(TokenNewArgs),
}

#[derive(Debug, Args)]
pub(crate) struct TokenNewArgs {
    /// Time until the token expires, such as 30m or 1d
    #[arg(long, value_name = "TIME", default_value = "1h")]
    pub(crate) ttl: Lifetime,
    /// Nickname of the new node
    #[arg(long, value_name = "NICKNAME", value_parser = weft_config::nickname)]
    pub(crate) name: Option<String>,
    /// Let the new node write NetworkPolicies for the whole mesh
    #[arg(long)]
    pub(crate) policies: bool,
    /// Namespaces in which the new node may have Pods, such as shop,edge, or '*' for all [default: default; with
    /// --policies, all]
    #[arg(long, value_name = "LIST")]
    pub(crate) namespaces: Option<Namespaces>,
    /// Let the new node send packets from addresses outside the mesh, as a gateway does
    #[arg(long)]
    pub(crate) outside_sources: bool,
    /// Address at which the new host reaches this one (default: that of the default route, or the only one)
    #[arg(long, value_name = "HOST[:PORT]", value_parser = parse::peer)]
    pub(crate) address: Option<PeerAddr>,
    /// File with the secret of the mesh (default: the daemon's)
    #[arg(long, value_name = "FILE")]
    pub(crate) secret_file: Option<PathBuf>,
}

/// The lifetime of a join token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Lifetime(pub(crate) std::time::Duration);

impl std::str::FromStr for Lifetime {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let unit = text.chars().last().and_then(|unit| match unit {
            's' => Some(1),
            'm' => Some(60),
            'h' => Some(3600),
            'd' => Some(86_400),
            _ => None,
        });
        let count =
            text.get(..text.len().saturating_sub(1)).and_then(|count| count.parse::<u64>().ok());
        match (count, unit) {
            (Some(count @ 1..=9999), Some(unit)) => {
                Ok(Self(std::time::Duration::from_secs(count * unit)))
            }
            _ => Err("expected a number and a unit: s, m, h or d, such as 30m".to_owned()),
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct RevokeArgs {
    /// Nodes: short name, unique nickname, or full name, which need not be known here
    #[arg(required = true, value_name = "NAME")]
    pub(crate) names: Vec<String>,
    /// File with the secret of the mesh
    #[arg(long, value_name = "FILE")]
    pub(crate) secret_file: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct LockArgs {
    /// File with a new secret, which no node may have
    #[arg(value_name = "NEW_SECRET_FILE")]
    pub(crate) new_secret_file: PathBuf,
    /// File with the present secret of the mesh (default: the daemon's)
    #[arg(long, value_name = "FILE")]
    pub(crate) secret_file: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct MemberArgs {
    #[command(subcommand)]
    pub(crate) command: MemberCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum MemberCommand {
    /// Show the members, their rights, and on which node their tokens were created
    List(JsonArgs),
    /// Change the rights of a member of a locked mesh
    ///
    /// Rights that are not given stay as they are. A full name that is no member becomes one, with
    /// the rights of a token without options.
    Set(SetMemberArgs),
    /// Keep sponsors from using the tokens of Weft 0.1.0 again
    ///
    /// Needed once, after the upgrade of a locked mesh. The present members stay. `weft token new`,
    /// `weft revoke` and `weft member set` have the same effect.
    Confirm(SecretFileArgs),
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("rights").required(true).multiple(true))]
pub(crate) struct SetMemberArgs {
    /// The node: full name, short name, or unique nickname
    #[arg(value_name = "NAME")]
    pub(crate) node: String,
    /// Whether it may write NetworkPolicies for the whole mesh
    #[arg(long, value_enum, value_name = "on|off", group = "rights")]
    pub(crate) policies: Option<Switch>,
    /// Namespaces in which it may have Pods, such as shop,edge, or '*' for all
    #[arg(long, value_name = "LIST", group = "rights")]
    pub(crate) namespaces: Option<Namespaces>,
    /// Whether it may send packets from addresses outside the mesh, as a gateway does
    #[arg(long, value_enum, value_name = "on|off", group = "rights")]
    pub(crate) outside_sources: Option<Switch>,
    /// Its only nickname
    #[arg(long, value_name = "NICKNAME", group = "rights", value_parser = weft_config::nickname)]
    pub(crate) name: Option<String>,
    /// File with the secret of the mesh
    #[arg(long, value_name = "FILE")]
    pub(crate) secret_file: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct SecretFileArgs {
    /// File with the secret of the mesh
    #[arg(long, value_name = "FILE")]
    pub(crate) secret_file: Option<PathBuf>,
}

/// The namespaces that a node may use; `None` stands for all.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Namespaces(pub(crate) Option<BTreeSet<String>>);

impl std::str::FromStr for Namespaces {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text == "*" {
            return Ok(Self(None));
        }
        let is_plain =
            |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
        let is_name = |name: &String| (1..=63).contains(&name.len()) && name.bytes().all(is_plain);
        let names: BTreeSet<String> = text.split(',').map(|name| name.trim().to_owned()).collect();
        if !names.iter().all(is_name) {
            return Err("must be '*', or names of lower-case letters, digits and hyphens, such as shop,edge".into());
        }
        if names.iter().map(|name| name.len() + 1).sum::<usize>() > Rights::MAX_NAMESPACES {
            return Err(format!("must be shorter than {} characters", Rights::MAX_NAMESPACES));
        }
        Ok(Self(Some(names)))
    }
}
