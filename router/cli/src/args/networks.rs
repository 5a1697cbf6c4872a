//! The arguments of commands about networks outside the mesh.

use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand};
use ipnet::IpNet;
use weft_api::networks::parse_prefix;
use weft_input::{NamespaceName, Subdomain};

use super::JsonArgs;
use crate::parse;

#[derive(Debug, Args)]
pub(crate) struct ExposeArgs {
    /// Only give the host its addresses. Other machines gain no access, except those in the setting expose-to
    #[arg(long)]
    pub(crate) address_only: bool,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum RouteCommand {
    /// Make this node a gateway to networks, which all Pods then reach
    ///
    /// Packets are encrypted up to this node. Run it on a second node at the site, and the two back each other up. The
    /// networks cannot open connections to Pods or other sites until you also run `weft expose`.
    Add(AddRouteArgs),
    /// Stop being a gateway to networks
    Remove(RemoveRouteArgs),
    /// List the networks that nodes and Pods announce, and which gateway this node uses
    List(JsonArgs),
}

#[derive(Debug, Args)]
pub(crate) struct AddRouteArgs {
    /// Network that this host reaches, such as 192.168.1.0/24
    #[arg(required = true, value_name = "NETWORK", value_delimiter = ',', value_parser = parse_prefix)]
    pub(crate) networks: Vec<IpNet>,
    /// Prefix of the same size under which the mesh knows the network, if several sites have the same one
    #[arg(long = "as", value_name = "PREFIX", value_parser = parse_prefix)]
    pub(crate) alias: Option<IpNet>,
    /// Let the network see the addresses of Pods instead of this host's. It then needs a route to the mesh
    #[arg(long)]
    pub(crate) keep_addresses: bool,
    /// Rank among the healthy gateways to the network, 0 to 255. The lowest is preferred; the default is 100
    #[arg(long, value_name = "N")]
    pub(crate) priority: Option<u8>,
}

#[derive(Debug, Args)]
pub(crate) struct RemoveRouteArgs {
    /// Network, or the prefix under which the mesh knows it
    #[arg(required = true, value_name = "NETWORK", value_delimiter = ',', value_parser = parse_prefix)]
    pub(crate) networks: Vec<IpNet>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ExitCommand {
    /// Let the traffic of some Pods to the Internet leave through certain nodes
    ///
    /// Run it on any node. If none of the exit's nodes is reachable, the traffic is dropped. An exit with the same name is
    /// replaced. A Pod that several exits select takes the first by name.
    Add(AddExitArgs),
    /// Remove an exit, so that its Pods use the uplinks of their own nodes
    Remove(NamedExitArgs),
    /// List the exits, and which of their nodes this one uses
    List(JsonArgs),
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("pods").required(true).multiple(true))]
pub(crate) struct AddExitArgs {
    #[command(flatten)]
    pub(crate) exit: NamedExitArgs,
    /// Nodes, the preferred one first
    #[arg(long, required = true, value_name = "NODE,..", value_delimiter = ',')]
    pub(crate) via: Vec<String>,
    /// Namespace of the Pods
    #[arg(long, value_name = "NAME", group = "pods")]
    pub(crate) namespace: Option<NamespaceName>,
    /// Labels that the Pods must have, separated by commas; repeatable
    #[arg(long = "label", value_name = "K=V", value_delimiter = ',', value_parser = parse::label, group = "pods")]
    pub(crate) labels: Vec<(String, String)>,
    /// Private networks that the Pods also reach through the exit
    #[arg(long, value_name = "NETWORK,..", value_delimiter = ',', value_parser = parse_prefix)]
    pub(crate) also_to: Vec<IpNet>,
    /// Let the Pods' own hosts resolve names, instead of the exit's nodes
    #[arg(long)]
    pub(crate) local_dns: bool,
}

#[derive(Debug, Args)]
pub(crate) struct NamedExitArgs {
    /// Name of the exit
    #[arg(value_name = "NAME")]
    pub(crate) name: Subdomain,
    /// File with the secret of a locked mesh, if this node may not write policies
    #[arg(long, value_name = "FILE")]
    pub(crate) secret_file: Option<PathBuf>,
}
