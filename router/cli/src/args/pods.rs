//! The arguments of commands that connect Pods and give them names.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use ipnet::IpNet;
use weft_api::attach::NamedPort;
use weft_api::publish::PublishedPort;
use weft_input::{NamespaceName, PodInterface, PodName};

use super::JsonArgs;
use crate::parse;

/// An interface in a network namespace.
#[derive(Debug, Args)]
pub(crate) struct InterfaceArgs {
    /// Network namespace: its name in `ip netns`, or a path such as /proc/PID/ns/net
    #[arg(long, value_name = "PATH")]
    pub(crate) netns: PathBuf,
    /// Name of the interface in the namespace
    #[arg(long, value_name = "NAME", default_value = "eth0")]
    pub(crate) ifname: PodInterface,
}

#[derive(Debug, Args)]
pub(crate) struct AttachArgs {
    #[command(flatten)]
    pub(crate) interface: InterfaceArgs,
    /// Kubernetes namespace of the Pod, for policies
    #[arg(long, value_name = "NAME")]
    pub(crate) namespace: Option<NamespaceName>,
    /// Name of the Pod
    #[arg(long, value_name = "NAME")]
    pub(crate) pod: Option<PodName>,
    /// Labels of the Pod, separated by commas; repeatable
    #[arg(long = "label", value_name = "K=V", value_delimiter = ',', value_parser = parse::label)]
    pub(crate) labels: Vec<(String, String)>,
    /// Name under which other Pods find this one, such as web; repeatable
    ///
    /// Several Pods may have the same name. It is below the mesh's domain: web.weft.internal.
    #[arg(long = "dns-name", alias = "name", value_name = "NAME", value_parser = weft_dns::given_name)]
    pub(crate) names: Vec<String>,
    /// Write the settings for DNS to this file, which becomes /etc/resolv.conf of the Pod
    ///
    /// `ip netns exec NAME` uses /etc/netns/NAME/resolv.conf. The host gets an address in the mesh, if
    /// it has none.
    #[arg(long, value_name = "FILE")]
    pub(crate) write_resolv_conf: Option<PathBuf>,
    /// Named port of the Pod; repeatable
    #[arg(long = "port", value_name = "NAME=80/tcp", value_parser = parse::named_port)]
    pub(crate) ports: Vec<NamedPort>,
    /// Port of this host that leads to the Pod; repeatable
    ///
    /// The Pod gets a default route through this host, for the replies.
    #[arg(long = "publish", value_name = "[ADDRESS:]8080:80[/tcp]")]
    pub(crate) published: Vec<PublishedPort>,
    /// Requested address; repeatable [default: one from each range, chosen by the daemon]
    #[arg(long = "ip", value_name = "CIDR", value_parser = parse::cidr)]
    pub(crate) ips: Vec<IpNet>,
    /// Addresses or networks outside the mesh that the Pod may also use, and that the mesh routes to it; repeatable
    ///
    /// A router or a VPN needs this for the network behind it, and keepalived for its address.
    #[arg(long, value_name = "CIDR,..", value_delimiter = ',', value_parser = weft_api::networks::parse_prefix)]
    pub(crate) allowed_addresses: Vec<IpNet>,
    /// Isolated network of the Pod, as containers have them; repeatable
    ///
    /// The Pod then reaches only the Pods with which it shares one.
    #[arg(long = "network", value_name = "NAME", value_delimiter = ',')]
    pub(crate) networks: Vec<String>,
    /// Isolated network without a route to the outside, like `docker network create --internal`; repeatable
    #[arg(long = "internal-network", value_name = "NAME", value_delimiter = ',')]
    pub(crate) internal_networks: Vec<String>,
    /// Print the same JSON object as `weft ps --json`
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ComposeArgs {
    /// Services that run on this host [default: all]
    #[arg(value_name = "SERVICE")]
    pub(crate) services: Vec<String>,
    /// File of the project, as for `docker compose`; repeatable [default: those in the current directory]
    #[arg(short, long = "file", value_name = "FILE")]
    pub(crate) files: Vec<PathBuf>,
    /// Name of the project, as for `docker compose`
    #[arg(short, long, value_name = "NAME")]
    pub(crate) project_name: Option<String>,
    /// File with variables, as for `docker compose`; repeatable
    #[arg(long = "env-file", value_name = "FILE")]
    pub(crate) env_files: Vec<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct LabelArgs {
    /// Pod or container on this node: its name, NAMESPACE/NAME, or its address
    #[arg(value_name = "POD")]
    pub(crate) pod: String,
    /// Label to set, or with a hyphen at its end to remove
    #[arg(value_name = "K=V|K-", value_delimiter = ',', value_parser = parse::label_change)]
    pub(crate) changes: Vec<(String, Option<String>)>,
    /// Print the same JSON object as `weft ps --json`
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum DnsCommand {
    /// List the names of all Pods and nodes, with their addresses
    List(JsonArgs),
    /// Give a name to a Pod of this node
    ///
    /// Several Pods may have the same name. The Pod keeps it until it is detached.
    Add(NameArgs),
    /// Remove a name from a Pod of this node
    ///
    /// Succeeds if the Pod does not have the name.
    Remove(NameArgs),
}

#[derive(Debug, Args)]
pub(crate) struct NameArgs {
    /// Name below the mesh's domain, such as web
    #[arg(value_name = "NAME", value_parser = weft_dns::given_name)]
    pub(crate) name: String,
    /// Pod or container on this node: its name, NAMESPACE/NAME, or its address
    #[arg(value_name = "POD")]
    pub(crate) pod: String,
}

#[derive(Debug, Subcommand)]
pub(crate) enum IpamCommand {
    /// List the addresses whose interface no longer exists, and fail if there are any
    ///
    /// A container runtime that was killed may forget to release the addresses of a container. Pods
    /// whose interface another CNI plugin created are not checked.
    Check {
        /// Release these addresses
        #[arg(long)]
        release: bool,
    },
}
