//! The arguments of `weft cluster`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use ipnet::IpNet;
use weft_config::Ranges;

#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Move a running cluster from Weave Net or Flannel, node by node
    Migrate(MigrateArgs),
    /// Give the Pods another address range; all lose their network meanwhile
    ChangeRange {
        /// The new range. For dual stack, add an IPv6 range after a comma
        #[arg(value_name = "CIDR[,CIDR]", value_parser = weft_config::ranges)]
        range: Ranges,
        #[command(flatten)]
        common: ClusterArgs,
    },
    /// Remove Weft from all nodes and from the API; all its Pods lose their network
    Uninstall(ClusterArgs),
    /// Do the part of these commands that needs a node
    #[command(hide = true)]
    OnNode {
        /// The task, as JSON
        order: String,
    },
}

#[derive(Debug, Args)]
pub(crate) struct MigrateArgs {
    /// Stop after these nodes
    #[arg(value_name = "NODE", conflicts_with = "undo")]
    pub(crate) nodes: Vec<String>,
    /// Move all Pods back; possible until the removal of the old network begins
    #[arg(long)]
    pub(crate) undo: bool,
    /// Range of Weft [default: a free one]
    #[arg(long, value_name = "CIDR[,CIDR]", value_parser = weft_config::ranges)]
    pub(crate) range: Option<Ranges>,
    /// Range of the old network, if it cannot be found
    #[arg(long, value_name = "CIDR,..", value_delimiter = ',', value_parser = weft_api::networks::parse_prefix)]
    pub(crate) old_range: Vec<IpNet>,
    /// Evict the Pods of Jobs and without a controller; ignore unready replicas and obstacles to policies
    #[arg(long)]
    pub(crate) force: bool,
    #[command(flatten)]
    pub(crate) common: ClusterArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ClusterArgs {
    /// Do not ask for confirmation
    #[arg(long)]
    pub(crate) yes: bool,
    /// Only check the cluster, and show the plan
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Stop after this time without progress, for example 600 or 10m
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = timeout)]
    pub(crate) timeout: Duration,
    /// File with an administrator's credentials [default: as for kubectl]
    #[arg(long, value_name = "FILE")]
    pub(crate) kubeconfig: Option<PathBuf>,
    /// URL of the API server, if it differs from the one in the credentials
    #[arg(long, value_name = "URL", env = "WEFT_KUBERNETES_API", hide_env_values = true)]
    pub(crate) kubernetes_api: Option<String>,
}

fn timeout(text: &str) -> Result<Duration, String> {
    let time = text.parse().map(Duration::from_secs).or_else(|_| weft_input::duration(text))?;
    if time.is_zero() { Err("must be more than 0".to_owned()) } else { Ok(time) }
}
