//! The command-line arguments. This module only parses them. [`weft_config`] validates the
//! settings of `weft launch`, together with those from the other sources.

mod host;
mod join;
mod members;
mod networks;
mod pods;
mod policy;

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{NonEmptyStringValueParser, Resettable};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Args, FromArgMatches, Parser, Subcommand, ValueEnum};
use clap_complete::Shell;
use weft_config::{Config, PeerAddr};

use host::{AFTER_CHECK_HELP, AFTER_PING_HELP, AFTER_ROUTES_HELP, AFTER_TRACE_HELP};
pub(super) use host::{
    CheckArgs, CniDirs, PingArgs, RoutesArgs, RoutingDaemon, SetupCniArgs, Switch, TraceArgs,
    UiArgs, UninstallArgs,
};
pub(super) use join::{JoinArgs, ResetArgs};
pub(super) use members::{
    LockArgs, MemberCommand, RevokeArgs, SecretFileArgs, SetMemberArgs, TokenCommand, TokenNewArgs,
};
pub(super) use networks::{AddRouteArgs, ExitCommand, NamedExitArgs, RouteCommand};
pub(super) use pods::{AttachArgs, ComposeArgs, DnsCommand, InterfaceArgs, LabelArgs, NameArgs};
pub(super) use policy::{
    DeletePolicyArgs, DropsArgs, ExplainArgs, FilesArgs, GetPolicyArgs, MatrixArgs, ObjectFormat,
    PolicyCommand,
};

const AFTER_HELP: &str = "\
Exit codes: 0 done, 1 failed, 2 usage, 3 daemon not reachable.
Run `weft COMMAND --help` for the details of a command.";

const AFTER_LAUNCH_HELP: &str = "\
Every flag can also be set by an environment variable, WEFT_<FLAG> (for example
WEFT_IPALLOC_RANGE or WEFT_PEERS), and by a key of the configuration file (ipalloc-range =
\"10.32.0.0/12\"). Flags take precedence over environment variables, and these over the file. The
secret comes from --secret-file or WEFT_SECRET, never from an argument.";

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

/// The arguments of `weft launch`: the settings that [`Config`] declares. Their values are still text
/// here, because [`Config::resolve`] checks them together with those from the other sources.
#[derive(Debug)]
pub(super) struct LaunchArgs(ArgMatches);

impl LaunchArgs {
    /// Returns the text of a flag that was given. Several values are separated by commas.
    pub(super) fn flag(&self, id: &str) -> Option<String> {
        if self.0.value_source(id) != Some(ValueSource::CommandLine) {
            return None;
        }
        let words = self.switch_words();
        if let Some((_, _, word)) = words.iter().find(|(switch, ..)| *switch == id) {
            return Some(word.clone());
        }
        let values = self.0.indices_of(id)?.zip(self.0.get_raw(id)?);
        let values = values.filter(|(index, _)| words.iter().all(|(_, at, _)| at != index));
        let texts: Vec<_> = values.map(|(_, text)| text.to_string_lossy()).collect();
        (!texts.is_empty()).then(|| texts.join(","))
    }

    /// Returns the switches that are followed by a word such as `false`, each with the word's index and text. The parser has taken
    /// the word for a peer.
    fn switch_words(&self) -> Vec<(&str, usize, String)> {
        let matches = &self.0;
        let is_given = |id: &&str| matches.value_source(id) == Some(ValueSource::CommandLine);
        let switches = matches.ids().map(clap::Id::as_str).filter(is_given);
        let switches = switches.filter(|id| matches.try_get_one::<bool>(id).is_ok());
        let word_after = |switch| {
            let index = matches.index_of(switch)? + 1;
            let at = matches.indices_of("peers")?.position(|it| it == index)?;
            let word = matches.get_many::<String>("peers")?.nth(at)?;
            weft_input::switch(word).is_ok().then(|| (switch, index, word.clone()))
        };
        switches.filter_map(word_after).collect()
    }
}

impl Args for LaunchArgs {
    fn augment_args(command: clap::Command) -> clap::Command {
        let settings = Config::augment_args_for_update(clap::Command::new("settings"));
        let file = Arg::new("config").long("config").value_name("FILE").help(
            "Configuration file [env: WEFT_CONFIG] [default: /etc/weft/weft.toml, if it exists]",
        );
        // All commands have the flag --socket.
        let settings = settings.get_arguments().filter(|setting| *setting.get_id() != "socket");
        let as_text = |setting: Arg| setting.value_parser(NonEmptyStringValueParser::new());
        let config_map = Arg::new("config_map").long("config-map").value_name("DIR").hide(true);
        let config_map = config_map.help("Directory with the keys of the manifest's ConfigMap");
        command.args([file, config_map]).args(settings.cloned().map(|setting| {
            match setting.get_action() {
                ArgAction::SetTrue => setting,
                _ if setting.get_id() == "peers" => {
                    as_text(setting).long(Resettable::Reset).num_args(1..)
                }
                _ => as_text(setting),
            }
        }))
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for LaunchArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(Self(matches.clone()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        self.0 = matches.clone();
        Ok(())
    }
}

#[derive(Debug, Args)]
pub(super) struct StatusArgs {
    /// Table to show [default: an overview]
    #[arg(value_enum)]
    pub(super) table: Option<Table>,
    /// Print JSON
    #[arg(long)]
    pub(super) json: bool,
    /// Print the layout of Weave Net's command, for scripts that read it
    #[arg(long, conflicts_with = "json")]
    pub(super) weave: bool,
    /// Wait until this node can give addresses to Pods, at most this time
    #[arg(long, value_name = "SECONDS", num_args = 0..=1, default_missing_value = "60", value_parser = weft_input::duration)]
    pub(super) wait: Option<Duration>,
    /// Ask another node instead: full name, its first ten digits, or a unique nickname
    #[arg(long, value_name = "NODE")]
    pub(super) node: Option<String>,
}

#[derive(Debug, Args)]
pub(super) struct WaitArgs {
    /// Fail after this time, for example 30s or 5m. With 0, ask once
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = weft_input::duration)]
    pub(super) timeout: Duration,
    /// Also wait until this number of nodes is reachable, including this one
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = crate::parse::node_count)]
    pub(super) nodes: usize,
    /// Print JSON
    #[arg(long)]
    pub(super) json: bool,
}

/// A table of `weft status`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Table {
    /// All nodes: whether they can be reached, how, and since when
    Nodes,
    /// This node's connections
    Connections,
    /// All known nodes with their connections
    Peers,
    /// The addresses that this node dials
    Targets,
    /// The owners of the address ring, and how many addresses they have
    Ipam,
    /// The policies, with the traffic that they allowed and denied on this node
    Policy,
}

#[derive(Debug, Args)]
pub(super) struct JsonArgs {
    /// Print JSON
    #[arg(long)]
    pub(super) json: bool,
}

#[derive(Debug, Args)]
pub(super) struct PsArgs {
    /// Print JSON
    #[arg(long)]
    pub(super) json: bool,
    /// Print the layout of Weave Net's command, for scripts that read it
    #[arg(long, conflicts_with = "json")]
    pub(super) weave: bool,
    /// Ask another node instead: full name, its first ten digits, or a unique nickname
    #[arg(long, value_name = "NODE")]
    pub(super) node: Option<String>,
}

#[derive(Debug, Args)]
pub(super) struct ConnectArgs {
    /// Dial only these peers; without PEER, none
    #[arg(long)]
    pub(super) replace: bool,
    /// Peers as host[:port], or [address]:port for IPv6
    #[allow(rustdoc::broken_intra_doc_links, reason = "this is the text of --help")]
    #[arg(value_name = "PEER", required_unless_present = "replace")]
    pub(super) peers: Vec<PeerAddr>,
}

#[derive(Debug, Args)]
pub(super) struct ForgetArgs {
    /// Peers as given to launch or connect; `weft status targets` lists them
    #[arg(value_name = "PEER", required = true)]
    pub(super) peers: Vec<PeerAddr>,
}

#[derive(Debug, Subcommand)]
pub(super) enum IpamCommand {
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

#[derive(Debug, Args)]
pub(super) struct RmpeerArgs {
    /// Also remove the nodes whose acknowledgements are missing, even if they are alive
    ///
    /// Nodes that are alive lose their addresses and their Pods when they reconnect. On an isolated
    /// node, this affects all nodes that it cannot reach.
    #[arg(long)]
    pub(super) force: bool,
    /// File with the secret, which a locked mesh requires
    #[arg(long, value_name = "FILE")]
    pub(super) secret_file: Option<PathBuf>,
    /// Full name, its first ten digits, or a nickname; if several nodes have it, the unreachable one
    #[arg(value_name = "NAME", required = true)]
    pub(super) names: Vec<String>,
}

#[derive(Debug, Args)]
pub(super) struct MergeArgs {
    /// Only show which nodes would move, and which Pods would lose their addresses
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Move this mesh's ring, even if it is the larger one
    #[arg(long)]
    pub(super) join: bool,
    /// File with the secret, which a locked mesh requires
    #[arg(long, value_name = "FILE")]
    pub(super) secret_file: Option<PathBuf>,
    /// A node of the other mesh: full name, its first ten digits, or a unique nickname
    #[arg(value_name = "PEER")]
    pub(super) peer: String,
}

#[derive(Debug, Subcommand)]
pub(super) enum SecretCommand {
    /// Print a new secret
    ///
    /// Save it in a file that only root can read, and copy that file to every node: `umask 077;
    /// weft secret new > /etc/weft/secret`.
    New,
    /// Make the daemon read its secret file again
    ///
    /// To replace the secret of a mesh, first add the new one as a second line to the secret file
    /// of every node, and run this command on each node. The daemons then accept both. After that,
    /// remove the old secret from every file and run the command on each node again. No connection
    /// is interrupted.
    #[command(visible_alias = "rotate")]
    Reload,
    /// Keep the secret away from the nodes, so that a captured node cannot admit others
    ///
    /// Create a secret with `weft secret new` in a file that only operators have, and name this file
    /// here. All present nodes stay members. From then on, new hosts join with `weft token new`, and
    /// `weft revoke` expels a node.
    Lock(LockArgs),
}
