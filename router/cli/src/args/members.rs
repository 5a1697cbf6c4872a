//! The arguments of commands about membership.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand};
use ipnet::IpNet;
use weft_api::networks::parse_network;
use weft_config::PeerAddr;
use weft_crypto::Rights;
use weft_input::{NamespaceName, Nickname};

use super::{JsonArgs, Switch};
use crate::parse;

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
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = parse::lifetime)]
    pub(crate) ttl: Duration,
    /// Nickname of the new node
    #[arg(long, value_name = "NICKNAME")]
    pub(crate) name: Option<Nickname>,
    /// Let the new node write NetworkPolicies for the whole mesh
    #[arg(long)]
    pub(crate) policies: bool,
    /// Namespaces in which the new node may have Pods, such as shop,edge, or '*' for all [default: default; with
    /// --policies, all]
    #[arg(long, value_name = "LIST")]
    pub(crate) namespaces: Option<Namespaces>,
    /// Let the new node send packets from addresses outside the mesh, as an exposed host does
    #[arg(long)]
    pub(crate) outside_sources: bool,
    /// Prefixes within which the new node may announce networks in a locked mesh
    #[arg(long, value_name = "CIDR,..")]
    pub(crate) networks: Option<Prefixes>,
    /// Address at which the new host reaches this one (default: that of the default route, or the only one)
    #[arg(long, value_name = "HOST[:PORT]")]
    pub(crate) address: Option<PeerAddr>,
    /// File with the secret of the mesh (default: the daemon's)
    #[arg(long, value_name = "FILE")]
    pub(crate) secret_file: Option<PathBuf>,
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
pub(crate) struct RmpeerArgs {
    /// Also remove the nodes whose acknowledgements are missing, even if they are alive
    ///
    /// Nodes that are alive lose their addresses and their Pods when they reconnect. On an isolated
    /// node, this affects all nodes that it cannot reach.
    #[arg(long)]
    pub(crate) force: bool,
    /// File with the secret, which a locked mesh requires
    #[arg(long, value_name = "FILE")]
    pub(crate) secret_file: Option<PathBuf>,
    /// Full name, its first ten digits, or a nickname; if several nodes have it, the unreachable one
    #[arg(value_name = "NAME", required = true)]
    pub(crate) names: Vec<String>,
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
    #[arg(long, value_enum, ignore_case = true, value_name = "on|off", group = "rights")]
    pub(crate) policies: Option<Switch>,
    /// Namespaces in which it may have Pods, such as shop,edge, or '*' for all
    #[arg(long, value_name = "LIST", group = "rights")]
    pub(crate) namespaces: Option<Namespaces>,
    /// Whether it may send packets from addresses outside the mesh, as an exposed host does
    #[arg(long, value_enum, ignore_case = true, value_name = "on|off", group = "rights")]
    pub(crate) outside_sources: Option<Switch>,
    /// Prefixes within which it may announce networks, or none
    #[arg(long, value_name = "CIDR,..", group = "rights")]
    pub(crate) networks: Option<Prefixes>,
    /// Its only nickname
    #[arg(long, value_name = "NICKNAME", group = "rights")]
    pub(crate) name: Option<Nickname>,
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

impl Namespaces {
    /// Returns a warning if a name is a word such as `all`. That is no error, because a namespace may have this name.
    pub(crate) fn warning(&self) -> Option<String> {
        let name = self.0.iter().flatten().find(|name| ["all", "any"].contains(&name.as_str()))?;
        Some(format!("warning: {name} is read as the name of one namespace: write '*' for all"))
    }
}

impl std::str::FromStr for Namespaces {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text == "*" {
            return Ok(Self(None));
        }
        let parse = |name: &str| {
            name.parse::<NamespaceName>().map(String::from).map_err(|why| {
                format!("must be '*', or names such as shop,edge, and {name:?} {why}")
            })
        };
        let names: BTreeSet<String> =
            text.split(',').map(str::trim).map(parse).collect::<Result<_, _>>()?;
        if names.iter().map(|name| name.len() + 1).sum::<usize>() > Rights::MAX_NAMESPACES {
            return Err(format!("must be shorter than {} characters", Rights::MAX_NAMESPACES));
        }
        Ok(Self(Some(names)))
    }
}

/// The prefixes within which a node may announce networks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Prefixes(pub(crate) BTreeSet<IpNet>);

impl std::str::FromStr for Prefixes {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if weft_input::switch(text) == Ok(false) {
            return Ok(Self::default());
        }
        if weft_input::is_keyword(text) {
            return Err("must be none, or networks; 0.0.0.0/0,::/0 stands for all".to_owned());
        }
        text.split(',').map(|item| parse_network(item.trim())).collect::<Result<_, _>>().map(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keyword_in_place_of_namespaces_causes_a_warning() {
        let warning = |text: &str| text.parse::<Namespaces>().unwrap().warning();
        assert!(warning("all").unwrap().ends_with("write '*' for all"));
        assert_eq!([warning("*"), warning("default,shop")], [None, None]);
    }

    #[test]
    fn keywords_in_place_of_networks_are_understood_or_explained() {
        for word in ["None", "off"] {
            assert_eq!(word.parse(), Ok(Prefixes::default()));
        }
        assert!("all".parse::<Prefixes>().unwrap_err().contains("0.0.0.0/0,::/0"));
        assert_eq!("0.0.0.0/0,::/0".parse::<Prefixes>().unwrap().0.len(), 2);
    }
}
