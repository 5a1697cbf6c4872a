//! The arguments of the commands that set up and examine this host.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use weft_config::PeerAddr;
use weft_policy::PortSpec;

pub(super) const AFTER_CHECK_HELP: &str = "\
Examples:
  weft check
  weft check --all
  weft check --peer host2
  weft check --peer https://hub.example.com";

pub(super) const AFTER_PING_HELP: &str = "\
Examples:
  weft ping node7
  weft ping -c 10 10.32.0.5
  weft ping shop/web-0";

pub(super) const AFTER_TRACE_HELP: &str = "\
Examples:
  weft trace shop/web-0 shop/db-0 5432
  weft trace 10.32.0.5 192.0.2.9 443/tcp";

pub(super) const AFTER_BGP_HELP: &str = "\
Example:
  weft bgp bird --local-as 64512 --neighbor 192.0.2.1 --neighbor-as 64513";

/// The directories in which container runtimes look for plugins and for configurations.
const USUAL_DIRS: [&str; 2] = ["/opt/cni/bin", "/etc/cni/net.d"];
/// The same directories on MicroK8s.
const MICROK8S_DIRS: [&str; 2] =
    ["/var/snap/microk8s/current/opt/cni/bin", "/var/snap/microk8s/current/args/cni-network"];

/// Returns the directories that the container runtime of a host uses. `root` is the host's root directory.
fn cni_dirs(root: &Path) -> [PathBuf; 2] {
    let [_, configurations] = MICROK8S_DIRS;
    let has_microk8s = root.join(configurations.trim_start_matches('/')).is_dir();
    if has_microk8s { MICROK8S_DIRS } else { USUAL_DIRS }.map(PathBuf::from)
}

fn bin_dir() -> PathBuf {
    let [plugins, _] = cni_dirs(Path::new("/"));
    plugins
}

fn conf_dir() -> PathBuf {
    let [_, configurations] = cni_dirs(Path::new("/"));
    configurations
}

#[derive(Debug, Args)]
pub(crate) struct SetupCniArgs {
    /// Remove the configuration and the plugins
    #[arg(long)]
    pub(crate) remove: bool,
    /// Change nothing; fail if a plugin is missing, or if runtimes do not use this configuration
    #[arg(long, conflicts_with = "remove", hide = true)]
    pub(crate) check: bool,
    #[command(flatten)]
    pub(crate) dirs: CniDirs,
    /// Give traffic from Pods to destinations outside the mesh the address of their host [default: as it is, at first on]
    #[arg(long, ignore_case = true, value_name = "on|off")]
    pub(crate) ip_masq: Option<Switch>,
    /// Chain the plugins in this JSON list after Weft's, instead of those of an earlier --chain
    #[arg(long, value_name = "FILE", conflicts_with_all = ["remove", "check"])]
    pub(crate) chain: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct UninstallArgs {
    /// Disconnect the attached Pods, and remove Docker's networks of Weft
    #[arg(long)]
    pub(crate) force: bool,
    /// Keep the data directory, so that the node can start again
    #[arg(long)]
    pub(crate) keep_data: bool,
    /// Data directory of the node [default: as for launch]
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<String>,
    /// Name of the bridge [default: as for launch]
    #[arg(long, value_name = "NAME")]
    pub(crate) bridge: Option<String>,
    #[command(flatten)]
    pub(crate) dirs: CniDirs,
}

/// The directories of a container runtime.
#[derive(Debug, Args)]
pub(crate) struct CniDirs {
    /// Directory in which the runtime looks for plugins
    #[arg(long, value_name = "DIR", default_value_os_t = bin_dir())]
    pub(crate) bin_dir: PathBuf,
    /// Directory in which the runtime looks for configurations
    #[arg(long, value_name = "DIR", default_value_os_t = conf_dir())]
    pub(crate) conf_dir: PathBuf,
}

impl CniDirs {
    /// Returns the flags that name these directories, each after a space. Defaults need none.
    pub(crate) fn flags(&self) -> String {
        [("--bin-dir", &self.bin_dir, bin_dir()), ("--conf-dir", &self.conf_dir, conf_dir())]
            .into_iter()
            .filter(|(_, dir, default)| *dir != default)
            .map(|(flag, dir, _)| format!(" {flag} {}", weft_input::for_shell(dir.display())))
            .collect()
    }
}

/// A setting that is on or off.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Switch {
    /// Enabled
    #[value(aliases = weft_input::ON)]
    On,
    /// Disabled
    #[value(aliases = weft_input::OFF)]
    Off,
}

#[derive(Debug, Args)]
pub(crate) struct CheckArgs {
    /// Also check whether this peer answers, and accepts this node as a member
    ///
    /// Write host[:port], or https://host[:port][/path] to check a connection over TCP.
    #[allow(
        rustdoc::broken_intra_doc_links,
        rustdoc::bare_urls,
        reason = "this is the text of --help"
    )]
    #[arg(long, value_name = "PEER")]
    pub(crate) peer: Option<PeerAddr>,
    /// Also check every reachable node, and the paths between their Pods
    #[arg(long)]
    pub(crate) all: bool,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
    /// Configuration file of the daemon [env: WEFT_CONFIG] [default: /etc/weft/weft.toml]
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<String>,
    #[command(flatten)]
    pub(crate) dirs: CniDirs,
}

#[derive(Debug, Args)]
pub(crate) struct PingArgs {
    /// Node, as in `weft status nodes`; Pod, by its name or as NAMESPACE/NAME; or IP address of either
    #[arg(value_name = "NODE|POD|IP")]
    pub(crate) target: String,
    /// Number of measurements, one per second
    #[arg(short, long, value_name = "N", default_value = "1")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) count: u32,
    /// Print JSON: a list with an object for each measurement
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct TraceArgs {
    /// Source: name or NAMESPACE/NAME of a Pod, or an IP address
    #[arg(value_name = "FROM")]
    pub(crate) from: String,
    /// Destination: name or NAMESPACE/NAME of a Pod, or an IP address
    #[arg(value_name = "TO")]
    pub(crate) to: String,
    /// Port of the destination: a number or a name, with tcp, udp or sctp
    #[arg(value_name = "PORT")]
    pub(crate) port: PortSpec,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct UiArgs {
    /// TCP port on the loopback address; 0 for any free one
    #[arg(long, value_name = "PORT", default_value = "6784")]
    pub(crate) port: u16,
}

#[derive(Debug, Args)]
pub(crate) struct BgpArgs {
    /// The routing daemon
    #[arg(value_enum)]
    pub(crate) daemon: RoutingDaemon,
    /// AS number of this host
    #[arg(long, alias = "as", value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) local_as: u32,
    /// Address of a router; repeatable. It gets the mesh's ranges of its own address family
    #[arg(long, value_name = "ADDRESS", required = true)]
    pub(crate) neighbor: Vec<IpAddr>,
    /// AS number of these routers
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) neighbor_as: u32,
    /// Announce only the addresses that this host owns, instead of the whole mesh. Needs bird,
    /// and plain routes
    #[arg(long)]
    pub(crate) own: bool,
}

/// A routing daemon.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum RoutingDaemon {
    /// BIRD 2
    Bird,
    /// FRR
    Frr,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directories_of_microk8s_are_found() {
        let root = tempfile::tempdir().unwrap();
        assert_eq!(cni_dirs(root.path()), USUAL_DIRS.map(PathBuf::from));
        std::fs::create_dir_all(root.path().join("var/snap/microk8s/current/args/cni-network"))
            .unwrap();
        assert_eq!(cni_dirs(root.path()), MICROK8S_DIRS.map(PathBuf::from));
    }
}
