//! The command-line arguments. This module only parses them. [`weft_config`] validates the
//! settings of `weft launch`, together with those from the other sources.

mod cluster;
mod flows;
mod host;
mod join;
mod launch;
mod members;
mod mesh;
mod networks;
mod pods;
mod policy;
mod status;

use std::path::PathBuf;

use clap::{Parser, Subcommand};
use clap_complete::Shell;

pub(super) use cluster::{ClusterArgs, ClusterCommand, MigrateArgs};
pub(super) use flows::{FlowsArgs, SuggestArgs};
use host::{AFTER_BGP_HELP, AFTER_CHECK_HELP, AFTER_PING_HELP, AFTER_TRACE_HELP};
pub(super) use host::{
    BgpArgs, CheckArgs, CniDirs, PingArgs, RoutingDaemon, SetupCniArgs, Switch, TraceArgs, UiArgs,
    UninstallArgs,
};
pub(super) use join::{JoinArgs, ResetArgs};
use launch::AFTER_LAUNCH_HELP;
pub(super) use launch::LaunchArgs;
pub(super) use members::{
    LockArgs, MemberCommand, RevokeArgs, RightsArgs, RmpeerArgs, SecretFileArgs, SetMemberArgs,
    TokenCommand, TokenNewArgs,
};
pub(super) use mesh::{ConnectArgs, ForgetArgs, MergeArgs, SecretCommand};
pub(super) use networks::{AddRouteArgs, ExitCommand, ExposeArgs, NamedExitArgs, RouteCommand};
pub(super) use pods::{
    AttachArgs, ComposeArgs, DnsCommand, InterfaceArgs, IpamCommand, LabelArgs, NameArgs,
};
pub(super) use policy::{
    DeletePolicyArgs, DropsArgs, ExplainArgs, FilesArgs, GetPolicyArgs, MatrixArgs, ObjectFormat,
    PolicyCommand,
};
pub(super) use status::{JsonArgs, PsArgs, StatusArgs, Table, WaitArgs};

/// Encrypted mesh network for containers.
#[derive(Debug, Parser)]
#[command(name = "weft", version, disable_help_subcommand = true)]
pub(super) struct Cli {
    /// Path of the daemon's control socket [env: WEFT_SOCKET] [default: /run/weft/weft.sock]
    #[arg(long, global = true, value_name = "PATH", display_order = 900)]
    pub(super) socket: Option<PathBuf>,

    #[command(subcommand)]
    pub(super) command: Command,
}

/// The commands. [`crate::help`] has their headings and their order.
#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Run the daemon in the foreground
    #[command(after_help = AFTER_LAUNCH_HELP)]
    Launch(Box<LaunchArgs>),
    Join(JoinArgs),
    /// Check the configuration file, and restart the daemon with it
    ///
    /// If the daemon cannot start with the file, the command fails, and the previous settings stay in
    /// force. `systemctl reload weft` and the signal SIGHUP do the same.
    Reload,
    /// Show the state of this node and of the mesh
    Status(StatusArgs),
    /// Wait until all changes so far are in force on every reachable node
    ///
    /// Other commands return when their change is in force on their own node. This one returns when
    /// the reachable nodes agree on Pods, names, policies, routes, exits and members, wherever these
    /// were changed. It names unreachable nodes, and does not wait for them. If the time runs out, it
    /// fails, and gives the reason for each node.
    Wait(WaitArgs),
    /// The same as `weft status all`
    #[command(hide = true)]
    Report(JsonArgs),
    /// Print status, metrics, network, rules and log, for a bug report
    ///
    /// Contains no secret, but addresses and names. Read it before you publish it.
    Bugreport {
        /// Replace the names of this node's Pods and of the policies by numbers
        #[arg(long)]
        hide_names: bool,
    },
    /// Check this host for problems, and show the commands that solve them
    ///
    /// Works without a running daemon, and changes nothing. Each line says ok, warn or FAIL. The
    /// command fails if one of them says FAIL.
    #[command(after_help = AFTER_CHECK_HELP)]
    Check(CheckArgs),
    /// Measure the round-trip time to a node or a Pod, and show the path
    ///
    /// The target can also be a host in an announced network. Prints the round-trip times of the
    /// control connection (averaged), of a packet through the tunnel, and for a Pod that of a ping
    /// from this host. Fails if there is no answer.
    #[command(after_help = AFTER_PING_HELP)]
    Ping(PingArgs),
    /// Show each step of a packet between Pods, and where it is stopped
    ///
    /// Follows a real packet and its reply through the kernels on their way, and names the rule that
    /// drops one. The packet reaches no application. Each end can also be an address outside the
    /// mesh. Fails if the packet does not arrive, or if a step cannot be verified.
    #[command(after_help = AFTER_TRACE_HELP)]
    Trace(TraceArgs),
    /// Show who talks to whom in the whole mesh
    ///
    /// Asks all nodes for the connections of their Pods during the last day. An END is the name of a workload, Compose
    /// service, Pod, namespace or node, NAMESPACE/NAME, an address, or a prefix.
    #[command(
        after_help = "Examples:\n  weft flows --namespace shop --since 10m\n  weft flows --to shop/db --outcome denied --follow"
    )]
    Flows(FlowsArgs),
    /// Watch nodes, Pods and dropped packets of the whole mesh in a terminal
    Top,
    /// Show a map of the mesh in the browser
    ///
    /// Serves a page on this host until it is interrupted, and prints the page's address. The page shows
    /// services with their connections, and nodes with their paths and traffic. It can change nothing.
    Ui(UiArgs),
    /// Add or replace the peers that the daemon dials
    Connect(ConnectArgs),
    /// Stop dialling peers
    ///
    /// Their connections are closed. Peer discovery may connect to the same nodes again.
    Forget(ForgetArgs),
    /// The same as `weft member remove`
    #[command(hide = true)]
    Rmpeer(RmpeerArgs),
    /// Merge two meshes that were started separately
    ///
    /// Meshes that were started separately have separate address rings, even after they are
    /// connected. Run this command once, on any node of one mesh, and name a node of the other. All
    /// nodes of one ring join the other ring and keep their Pods. If a Pod's address is already in
    /// use there, the Pod is disconnected, and `weft status` reports it. A merge cannot be undone.
    /// Repeating the command changes nothing.
    #[command(alias = "heal")]
    Merge(MergeArgs),
    /// Give this node a new identity and an empty state
    ///
    /// The node first gives its addresses to other nodes, which takes up to a minute. Then the
    /// daemon restarts and keeps only its targets; if it is stopped before it gets a Pod, the new
    /// node leaves too. A node that needs a join token ends instead. The command fails while Pods
    /// are attached, unless --force is given. If no daemon is running, the command resets the data
    /// directory; then run `weft member remove` on another node to release the addresses.
    Reset(ResetArgs),
    /// Remove Weft's interfaces, rules, CNI plugins and state from this host
    ///
    /// Stop the daemon first. Its settings and the secret stay. If the rest of the mesh stays too, run
    /// `weft member remove` there to release the node's addresses.
    Uninstall(UninstallArgs),
    /// Move a Kubernetes cluster to Weft, change its range, or remove Weft
    ///
    /// Each command checks the cluster, shows its plan, and asks. After an interruption, run it again to continue.
    #[command(subcommand, args_override_self = true)]
    Cluster(ClusterCommand),
    /// Connect a network namespace to the mesh
    ///
    /// Creates an interface in the namespace and prints its addresses, one per line. Waits up to 30
    /// s for an address. Repeating the command changes nothing and prints the same addresses.
    Attach(AttachArgs),
    /// Remove an interface from a network namespace and release its addresses
    ///
    /// Succeeds if there is no such interface, or if the namespace no longer exists.
    Detach(InterfaceArgs),
    /// List the interfaces of Pods on this node, with their addresses
    Ps(PsArgs),
    /// Show or change the labels of a running Pod or container
    ///
    /// Run it on the Pod's node. Policies follow the new labels before the command ends. A container gets
    /// its own labels back when it starts again.
    Label(LabelArgs),
    /// Check the addresses of this node; the warning leaked-addresses says when that is needed
    #[command(subcommand, hide = true)]
    Ipam(IpamCommand),
    /// Show and change the names of Pods
    #[command(subcommand)]
    Dns(DnsCommand),
    /// Print an override file that moves a Compose project to Weft
    ///
    /// Reads the project with `docker compose config`, and changes none of its files. Notes name what
    /// cannot be carried over. Save the output as compose.override.yaml, or pass it with a second -f.
    Compose(ComposeArgs),
    /// Manage and test NetworkPolicies
    #[command(subcommand)]
    Policy(PolicyCommand),
    /// Let this host, and other machines through it, reach Pods
    ///
    /// Gives the host an address in the mesh from each range, and prints them, one per line. The
    /// host can then reach Pods, except those on isolated networks of other hosts, and serve as
    /// their default gateway. It keeps the addresses until `weft hide`. Repeating the command
    /// prints the same addresses.
    ///
    /// Without --address-only, every machine that routes packets to this host can then open
    /// connections to Pods, as far as policies and isolated networks allow. The setting expose-to
    /// limits this to some networks, and `weft hide --keep-address` ends it.
    Expose(ExposeArgs),
    /// Undo `weft expose`, and remove this host's address from the mesh
    ///
    /// Fails while Pods use this host as their default gateway, and on Kubernetes. Succeeds if the
    /// host has no address.
    Hide {
        /// Keep the address, and only stop other machines from reaching Pods through this host
        #[arg(long)]
        keep_address: bool,
    },
    /// Connect networks outside the mesh, such as the LAN of a site
    #[command(subcommand)]
    Route(RouteCommand),
    /// Let some Pods reach the Internet through certain nodes
    #[command(subcommand)]
    Exit(ExitCommand),
    /// Print a configuration for BIRD or FRR that announces the Pods' addresses
    ///
    /// Hosts outside the mesh can then reach Pods through this host, which needs an address in the mesh
    /// (`weft expose`). Several hosts can announce the addresses; if one fails, the others take over.
    /// For the other direction, from Pods to a network, see `weft route`.
    #[command(after_help = AFTER_BGP_HELP, alias = "routes")]
    Bgp(BgpArgs),
    /// Install the CNI plugins and their configuration for container runtimes
    ///
    /// Copies weft-net and weft-ipam from the directory of weft, and installs the plugin loopback if
    /// there is none. Waits up to 30 s until the daemon is ready, and then writes 10-weft.conflist.
    /// What you have added to that file stays. Run it again after an upgrade.
    SetupCni(SetupCniArgs),
    /// Create or reload the secret, or lock the mesh
    #[command(subcommand)]
    Secret(SecretCommand),
    /// Create, list and cancel tokens, with which hosts join without the secret
    #[command(subcommand)]
    Token(TokenCommand),
    /// The same as `weft member revoke`
    #[command(hide = true)]
    Revoke(RevokeArgs),
    /// List, limit, remove and revoke the members of the mesh
    #[command(subcommand)]
    Member(MemberCommand),
    /// The same as `weft member log`
    #[command(hide = true)]
    Log(JsonArgs),
    /// The same as `weft --version`
    #[command(hide = true)]
    Version,
    /// Print a completion script for a shell
    Completions {
        /// The shell
        shell: Shell,
    },
    /// Load the kernel modules that the daemon needs
    #[command(hide = true)]
    LoadModules,
    /// Open sockets in the network namespaces of containers for the daemon that has started this command
    #[command(hide = true)]
    OpenSockets,
    /// Answer Docker's calls whenever the daemon is down
    #[command(hide = true)]
    AnswerDocker,
    /// Write the man pages of all commands into a directory
    #[command(hide = true)]
    ManPages {
        /// The directory, which must exist
        dir: PathBuf,
    },
}
