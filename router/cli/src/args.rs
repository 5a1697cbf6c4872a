//! The command-line arguments. This module only parses them. [`weft_config`] validates the
//! settings of `weft launch`, together with those from the other sources.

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

use host::{AFTER_CHECK_HELP, AFTER_PING_HELP, AFTER_ROUTES_HELP, AFTER_TRACE_HELP};
pub(super) use host::{
    CheckArgs, CniDirs, PingArgs, RoutesArgs, RoutingDaemon, SetupCniArgs, Switch, TraceArgs,
    UiArgs, UninstallArgs,
};
pub(super) use join::{JoinArgs, ResetArgs};
use launch::AFTER_LAUNCH_HELP;
pub(super) use launch::LaunchArgs;
pub(super) use members::{
    LockArgs, MemberCommand, RevokeArgs, RmpeerArgs, SecretFileArgs, SetMemberArgs, TokenCommand,
    TokenNewArgs,
};
pub(super) use mesh::{ConnectArgs, ForgetArgs, MergeArgs, SecretCommand};
pub(super) use networks::{AddRouteArgs, ExitCommand, NamedExitArgs, RouteCommand};
pub(super) use pods::{
    AttachArgs, ComposeArgs, DnsCommand, InterfaceArgs, IpamCommand, LabelArgs, NameArgs,
};
pub(super) use policy::{
    DeletePolicyArgs, DropsArgs, ExplainArgs, FilesArgs, GetPolicyArgs, MatrixArgs, ObjectFormat,
    PolicyCommand,
};
pub(super) use status::{JsonArgs, PsArgs, StatusArgs, Table, WaitArgs};

const AFTER_HELP: &str = "\
Exit codes: 0 done, 1 failed, 2 usage, 3 daemon not reachable.
Run `weft COMMAND --help` for the details of a command.";

/// Encrypted mesh network for containers.
#[derive(Debug, Parser)]
#[command(name = "weft", version, after_help = AFTER_HELP, disable_help_subcommand = true)]
pub(super) struct Cli {
    /// Path of the daemon's control socket [env: WEFT_SOCKET] [default: /run/weft/weft.sock]
    #[arg(long, global = true, value_name = "PATH")]
    pub(super) socket: Option<PathBuf>,

    #[command(subcommand)]
    pub(super) command: Command,
}

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Run the daemon in the foreground
    #[command(after_help = AFTER_LAUNCH_HELP)]
    Launch(Box<LaunchArgs>),
    Join(JoinArgs),
    /// Show the state of this node and of the mesh
    Status(StatusArgs),
    /// Wait until all changes so far are in force on every reachable node
    ///
    /// Other commands return when their change is in force on their own node. This one returns when
    /// the reachable nodes agree on Pods, names, policies, routes, exits and members, wherever these
    /// were changed. It names unreachable nodes, and does not wait for them. If the time runs out, it
    /// fails, and gives the reason for each node.
    Wait(WaitArgs),
    /// Show the output of all status commands at once
    Report(JsonArgs),
    /// Print everything that helps to find a fault: status, metrics, network, rules and log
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
    /// Measure the round-trip times to a node, a Pod or a host in an announced network, and show the path that packets take
    ///
    /// Prints the round-trip times of the control connection (averaged), of a packet through the
    /// tunnel, and for a Pod that of a ping from this host. Fails if there is no answer.
    #[command(after_help = AFTER_PING_HELP)]
    Ping(PingArgs),
    /// Show each step of a packet between Pods or announced networks, and where it is stopped
    ///
    /// Asks the nodes on its way about interfaces, policies, routes and dropped packets. Fails if
    /// the packet does not arrive, or if a step cannot be verified.
    #[command(after_help = AFTER_TRACE_HELP)]
    Trace(TraceArgs),
    /// Watch nodes, Pods and dropped packets of the whole mesh in a terminal
    Top,
    /// Show a map of the mesh in the browser
    ///
    /// Serves a page on this host until it is interrupted, and prints the page's address. The page shows
    /// nodes, paths, traffic, Pods and who may connect to them. It can change nothing.
    Ui(UiArgs),
    /// Add or replace the peers that the daemon dials
    Connect(ConnectArgs),
    /// Stop dialling peers
    ///
    /// Their connections are closed. Peer discovery may connect to the same nodes again.
    Forget(ForgetArgs),
    /// Remove dead nodes permanently, so that other nodes can use their addresses
    ///
    /// Use this for nodes that will not come back. The command waits a few seconds for the
    /// acknowledgements of the other nodes. If some are missing, the removal continues in the
    /// background, and `weft status` shows which nodes it waits for. A removed node that is still
    /// alive loses its addresses when it reconnects. Repeating the command changes nothing.
    Rmpeer(RmpeerArgs),
    /// Merge two meshes that were started separately
    ///
    /// Meshes that were started separately have separate address rings, even after they are
    /// connected. Run this command once, on any node of one mesh, and name a node of the other. All
    /// nodes of one ring join the other ring and keep their Pods. If a Pod's address is already in
    /// use there, the Pod is disconnected, and `weft status` reports it. A merge cannot be undone.
    /// Repeating the command changes nothing.
    #[command(visible_alias = "heal")]
    Merge(MergeArgs),
    /// Give this node a new identity and an empty state
    ///
    /// The node first gives its addresses to other nodes, which takes up to a minute. Then the
    /// daemon restarts and keeps only its targets; if it is stopped before it gets a Pod, the new
    /// node leaves too. A node that needs a join token ends instead. The command fails while Pods
    /// are attached, unless --force is given. If no daemon is running, the command resets the data
    /// directory; then run `weft rmpeer` on another node to release the addresses.
    Reset(ResetArgs),
    /// Remove Weft's interfaces, rules, CNI plugins and state from this host
    ///
    /// Stop the daemon first. Its settings and the secret stay. If the rest of the mesh stays too, run
    /// `weft rmpeer` there to release the node's addresses.
    Uninstall(UninstallArgs),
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
    /// Check the addresses of this node
    #[command(subcommand)]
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
    /// Give this host an address in the mesh, and let other machines reach Pods through it
    ///
    /// Prints the addresses, one per line. The host can then reach all Pods, and serve as their
    /// default gateway. It keeps the addresses until `weft hide`. Repeating the command prints the
    /// same addresses.
    ///
    /// Every machine that routes packets to this host can then open connections to all Pods, as
    /// far as NetworkPolicies allow. The setting expose-to limits this to some networks, and
    /// `weft hide --keep-address` ends it.
    Expose(JsonArgs),
    /// Remove this host's address from the mesh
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
    /// Print a configuration with which a routing daemon announces the Pods' addresses by BGP
    ///
    /// Hosts outside the mesh can then reach Pods through this host, which needs an address in the mesh
    /// (`weft expose`). Several hosts can announce the addresses; if one fails, the others take over.
    /// For the other direction, from Pods to a network, see `weft route`.
    #[command(after_help = AFTER_ROUTES_HELP, visible_alias = "bgp")]
    Routes(RoutesArgs),
    /// Install the CNI plugins and their configuration for container runtimes
    ///
    /// Copies weft-net and weft-ipam from the directory of weft, and installs the plugin loopback if
    /// there is none. Waits up to 30 s until the daemon is ready, and then writes 10-weft.conflist.
    /// What you have added to that file stays. Run it again after an upgrade.
    SetupCni(SetupCniArgs),
    /// Create a secret, or reload the daemon's secret file
    #[command(subcommand)]
    Secret(SecretCommand),
    /// Create a join token, with which a new host becomes a member without the secret
    #[command(subcommand)]
    Token(TokenCommand),
    /// End the membership of nodes at once, for example after they were captured
    ///
    /// The policies that they wrote stay in force, and the nodes that joined with their tokens stay
    /// members. The command lists both, so that you can review them.
    Revoke(RevokeArgs),
    /// Show and change the rights of members
    #[command(subcommand)]
    Member(MemberCommand),
    /// Show who joined, was revoked, or locked the mesh
    Log(JsonArgs),
    /// Print the version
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
