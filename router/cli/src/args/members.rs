//! The arguments of commands about membership.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use ipnet::IpNet;
use weft_api::networks::parse_network;
use weft_config::PeerAddr;
use weft_crypto::Rights;
use weft_input::{NamespaceName, Nickname};

use super::{JsonArgs, Switch};
use crate::parse;

#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Print the command with which a new host joins the mesh
    ///
    /// Paste the printed line on the new host. The token admits one node, and only this node can
    /// redeem it, so it must be running and reachable. With --reusable, it admits many, and several
    /// members can redeem it.
    ///
    /// Without flags, the new node may have Pods in the namespace default, and has none of the other
    /// rights. With --policies, it may use all namespaces.
    #[command(alias = "create")]
    New(TokenNewArgs),
    /// List the tokens for one host that were created on this node, and all reusable ones
    List(JsonArgs),
    /// Make tokens invalid before they expire
    ///
    /// For a token that admits one host, run it on the node on which that was created. A reusable token
    /// can be cancelled on any node. To expel hosts that have joined, use `weft member revoke`.
    #[command(aliases = ["delete", "remove", "revoke"])]
    Cancel {
        /// ID from `weft token list`, or the token itself
        #[arg(value_name = "ID", required = true)]
        ids: Vec<String>,
        /// File with the secret of the mesh, for reusable tokens [default: the daemon's]
        #[arg(long, value_name = "FILE")]
        secret_file: Option<PathBuf>,
    },
}

/// The rights of a node, for a new token or for a member.
#[derive(Debug, Args)]
#[group(id = "rights", multiple = true)]
#[command(next_help_heading = "Rights of the node")]
pub(crate) struct RightsArgs {
    /// Let it write policies and exits for the whole mesh
    #[arg(long, ignore_case = true, value_name = "on|off", hide_possible_values = true)]
    #[arg(num_args = 0..=1, default_missing_value = "on")]
    pub(crate) policies: Option<Switch>,
    /// Let it have Pods only in these namespaces, such as shop,edge, or in all with '*'
    #[arg(long, value_name = "LIST")]
    pub(crate) namespaces: Option<Namespaces>,
    /// Let it send packets from addresses outside the mesh, as an exposed host does
    #[arg(long, ignore_case = true, value_name = "on|off", hide_possible_values = true)]
    #[arg(num_args = 0..=1, default_missing_value = "on")]
    pub(crate) outside_sources: Option<Switch>,
    /// Let it be a gateway to networks within these prefixes, or to none
    #[arg(long, value_name = "CIDR,..")]
    pub(crate) networks: Option<Prefixes>,
    /// Fix its nickname, so that it cannot choose another one
    #[arg(long, alias = "name", value_name = "NAME")]
    pub(crate) nickname: Option<Nickname>,
}

#[derive(Debug, Args)]
pub(crate) struct TokenNewArgs {
    /// Time until the token expires, such as 30m or 1d
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = parse::lifetime)]
    pub(crate) ttl: Duration,
    /// Admit many hosts, until the token expires or is cancelled
    #[arg(long, conflicts_with = "nickname")]
    pub(crate) reusable: bool,
    /// Number of hosts that a reusable token admits, not counting removed ones; at most 2000
    #[arg(long, value_name = "N", default_value = "100", requires = "reusable", value_parser = clap::value_parser!(u32).range(1..=2000))]
    pub(crate) max_nodes: u32,
    /// Members that redeem a reusable token besides this one [default: up to two lasting ones]
    #[arg(long, value_name = "NODE,..", value_delimiter = ',', requires = "reusable")]
    pub(crate) sponsors: Vec<String>,
    /// Address at which the new host reaches this one [default: that of the default route, or the only one]
    #[arg(long, value_name = "HOST[:PORT]")]
    pub(crate) address: Option<PeerAddr>,
    /// File with the secret of the mesh [default: the daemon's]
    #[arg(long, value_name = "FILE")]
    pub(crate) secret_file: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) rights: RightsArgs,
}

#[derive(Debug, Args)]
pub(crate) struct RevokeArgs {
    /// Full name, its first ten digits, or a unique nickname. A full name need not be known here
    #[arg(required_unless_present = "token", value_name = "NODE")]
    pub(crate) names: Vec<String>,
    /// Cancel this reusable token, and expel all nodes that have joined with it
    #[arg(long, value_name = "ID")]
    pub(crate) token: Option<String>,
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
    #[arg(value_name = "NODE", required = true)]
    pub(crate) names: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct LockArgs {
    /// File with a new secret, which no node may have
    #[arg(value_name = "NEW_SECRET_FILE")]
    pub(crate) new_secret_file: PathBuf,
    /// File with the present secret of the mesh [default: the daemon's]
    #[arg(long, value_name = "FILE")]
    pub(crate) secret_file: Option<PathBuf>,
    /// Lock a mesh again although members are unreachable; revocations that only they know are lost
    #[arg(long)]
    pub(crate) force: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum MemberCommand {
    /// List the members with their rights
    ///
    /// `weft status nodes` shows whether they are reachable.
    List(JsonArgs),
    /// Change the rights of a member of a locked mesh
    ///
    /// Rights that are not given stay as they are. If you give the full name of a node that is no
    /// member yet, it becomes one. It starts with the rights of `weft token new` without flags.
    Set(SetMemberArgs),
    /// Remove dead nodes permanently, so that other nodes can use their addresses
    ///
    /// Use this for nodes that will not come back. It does not keep a node out: one that is still
    /// alive loses its addresses when it reconnects, and can join again. For that, see `weft member
    /// revoke`.
    ///
    /// The command waits a few seconds for the acknowledgements of the other nodes. If some are
    /// missing, the removal continues in the background, and `weft status` shows which nodes it waits
    /// for. Repeating the command changes nothing.
    Remove(RmpeerArgs),
    /// Expel nodes from a locked mesh at once, for example after they were compromised
    ///
    /// The policies that they wrote stay in force, and the nodes that joined with their tokens stay
    /// members. The command lists both, so that you can review them.
    Revoke(RevokeArgs),
    /// Show who joined, was revoked, or locked the mesh
    Log(JsonArgs),
    /// Finish the upgrade of a mesh that was locked under Weft 0.1.0
    ///
    /// In 0.1.0, a compromised node could admit further nodes with a token that was created on it. Run
    /// this command once to prevent that. The present members stay. `weft token new`, `weft member
    /// revoke` and `weft member set` have the same effect.
    Confirm(SecretFileArgs),
}

#[derive(Debug, Args)]
#[command(mut_group("rights", |group| group.required(true)))]
// A value that is missing by mistake must not grant a right.
#[command(mut_arg("policies", |flag| flag.num_args(1)))]
#[command(mut_arg("outside_sources", |flag| flag.num_args(1)))]
#[command(override_usage = "weft member set [OPTIONS] <NODE> <RIGHT>...")]
pub(crate) struct SetMemberArgs {
    /// Full name, its first ten digits, or a unique nickname
    #[arg(value_name = "NODE")]
    pub(crate) node: String,
    /// File with the secret of the mesh
    #[arg(long, value_name = "FILE")]
    pub(crate) secret_file: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) rights: RightsArgs,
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

impl RightsArgs {
    /// Returns the warning about `--namespaces`, or an empty text.
    pub(crate) fn warning(&self) -> String {
        self.namespaces.as_ref().and_then(Namespaces::warning).unwrap_or_default()
    }
}

impl Namespaces {
    /// Returns a warning if a name is a word such as `all`. That is no error, because a namespace may have this name.
    fn warning(&self) -> Option<String> {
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
