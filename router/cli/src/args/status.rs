//! The arguments of commands that show the state of the mesh.

use std::time::Duration;

use clap::{Args, ValueEnum};

#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    /// Table to show [default: an overview]
    #[arg(value_enum)]
    pub(crate) table: Option<Table>,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
    /// Print the layout of Weave Net's command, for scripts that read it
    #[arg(long, conflicts_with = "json")]
    pub(crate) weave: bool,
    /// Wait until this node can give addresses to Pods, at most this time [default: 60s]
    #[arg(long, value_name = "TIME", num_args = 0..=1, default_missing_value = "60", value_parser = weft_input::duration)]
    pub(crate) wait: Option<Duration>,
    /// Ask another node instead: full name, its first ten digits, or a unique nickname
    #[arg(long, value_name = "NODE")]
    pub(crate) node: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct WaitArgs {
    /// Fail after this time, for example 30s or 5m. With 0, ask once
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = weft_input::duration)]
    pub(crate) timeout: Duration,
    /// Also wait until this number of nodes is reachable, including this one
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = crate::parse::node_count)]
    pub(crate) nodes: usize,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// A table of `weft status`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Table {
    /// All nodes: whether they can be reached, how, and since when
    Nodes,
    /// This node's connections
    Connections,
    /// Which nodes are connected to which
    #[value(alias = "peers")]
    Topology,
    /// The addresses that this node dials
    Targets,
    /// The owners of the address ring, and how many addresses they have
    Ipam,
    /// The policies, with the traffic that they allowed and denied on this node
    Policy,
    /// The overview, the tables about nodes and addresses, and this node's Pods
    All,
}

#[derive(Debug, Args)]
pub(crate) struct JsonArgs {
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct PsArgs {
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
    /// Print the layout of Weave Net's command, for scripts that read it
    #[arg(long, conflicts_with = "json")]
    pub(crate) weave: bool,
    /// Ask another node instead: full name, its first ten digits, or a unique nickname
    #[arg(long, value_name = "NODE")]
    pub(crate) node: Option<String>,
}
