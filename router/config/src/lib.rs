//! The settings of `weft launch`.
//!
//! [`Config`] declares each setting once. `value` parses the values. `resolve` combines the sources:
//! flags take precedence over environment variables, these over the file, and the file over the
//! defaults. `declared` reads the ConfigMap of a cluster, whose keys count as flags.

pub mod conflists;
mod declared;
mod host;
pub mod overrides;
mod peer;
mod proxy;
mod reread;
mod resolve;
mod value;

#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::num::NonZeroU8;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{ArgAction, Args};
use ipnet::IpNet;
use weft_api::diagnosis::Diagnosis;
use weft_crypto::{JoinToken, SuitePolicy};
use weft_forwarding::Transport;
use weft_gossip::ipam::Init;
use weft_input::{Interface, Nickname, Subdomain};

pub use declared::{Declared, Pairs};
pub use host::HostSettings;
pub use peer::{PeerAddr, PeerAddrError};
pub use proxy::{Proxy, ProxySetting};
pub use reread::{Reread, Values};
pub use resolve::read_secrets;
pub use resolve::{MAX_FILE, Sources};
pub use value::{AutoOr, DnsMode, NodeTraffic, OffOr, PolicyEstablished, Ranges};
pub use value::{join_token, ranges, spare_ranges};

// The headings of the settings.
const JOINING: &str = "Join a mesh";
const PATHS: &str = "Reach other nodes";
const DAEMON: &str = "Run the daemon";
const PODS: &str = "Connect Pods";
const NETWORKS: &str = "Connect other networks";
const SPEED: &str = "Choose encryption and speed";
const KUBERNETES: &str = "Run on Kubernetes";

/// All problems in the sources, one line each; never empty. They do not contain the secret.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.iter().map(Diagnosis::to_string).collect::<Vec<_>>().join("\n"))]
pub struct Problems(pub Vec<Diagnosis>);

/// The validated settings of `weft launch`. Nothing in it was checked with the kernel.
///
/// The field `data_dir` is the flag `--data-dir`, the environment variable `WEFT_DATA_DIR` and the
/// key `data-dir` of the configuration file. Its attributes are the default and the parser, and its
/// comment is the text for operators: `weft launch --help` and `docs/reference` consist of them.
#[derive(Debug, Clone, Args)]
#[allow(rustdoc::broken_intra_doc_links)] // The comments are plain text.
pub struct Config {
    /// Peers to dial, as host[:port], or [address]:port for IPv6
    ///
    /// One is enough: the daemon learns of the others. It also remembers the peers that `weft
    /// connect` adds. Where UDP is blocked, name a node with --tcp-listen as https://host[:port][/path].
    #[arg(long, help_heading = JOINING, value_name = "PEER")]
    pub peers: Vec<PeerAddr>,

    /// Name of this node for people
    ///
    /// Several nodes may have the same name. The default is the host's name.
    #[arg(long, help_heading = JOINING, value_name = "NAME")]
    pub nickname: Nickname,

    /// UDP port for all traffic between nodes, and default port of peers
    #[arg(long, help_heading = PATHS, value_name = "PORT", default_value = "6783", value_parser = value::port)]
    pub port: u16,

    /// Addresses at which other nodes reach this one, each as ADDRESS[:PORT]
    ///
    /// Set it behind a 1:1 NAT, as in most clouds, or a forwarded port. Join tokens then carry these addresses.
    #[arg(long, help_heading = PATHS, value_name = "ADDRESS[:PORT],..", value_parser = value::own_address)]
    pub announce: Vec<(std::net::IpAddr, Option<u16>)>,

    /// Interfaces and networks that must not carry packets to other nodes
    ///
    /// They are used only for a peer that nothing else leads to, with a warning.
    #[arg(long, help_heading = PATHS, value_name = "NAME|CIDR,..", value_parser = value::avoid)]
    pub avoid: Vec<weft_forwarding::Avoid>,

    /// TCP port, or ADDR:PORT, on which nodes without UDP can connect to this one, or off
    ///
    /// It speaks TLS and WebSocket. Port 443 passes most firewalls and proxies.
    #[arg(long, help_heading = PATHS, value_name = "[ADDR:]PORT", default_value = "off", value_parser = value::tcp_listen)]
    pub tcp_listen: OffOr<SocketAddr>,

    /// URL at which other nodes reach --tcp-listen, as https://host[:port][/path]
    ///
    /// Set it behind a reverse proxy or a NAT. The default is that port at this host's addresses.
    #[arg(long, help_heading = PATHS, value_name = "URL", value_parser = value::tcp_announce)]
    pub tcp_announce: Option<PeerAddr>,

    /// HTTP proxy for connections over TCP: http://[USER:PASSWORD@]HOST[:PORT], auto or off
    ///
    /// With auto, the variables HTTPS_PROXY and NO_PROXY decide. Other users can read flags, so put a password into the
    /// file or a variable.
    #[arg(long, help_heading = PATHS, value_name = "URL", default_value = "auto")]
    pub proxy: ProxySetting,

    /// Hosts, domains and networks that are dialled without the proxy
    ///
    /// They count in addition to those in NO_PROXY, which applies only with the proxy auto.
    #[arg(long, help_heading = PATHS, value_name = "HOST,..")]
    pub proxy_exceptions: Vec<String>,

    /// File with the secret of the mesh, or with two, one per line
    ///
    /// All nodes need the same secret. `weft secret new` creates one. Only root should be able to
    /// read the file. Alternatively, the environment variable WEFT_SECRET contains the secret itself.
    #[arg(long, help_heading = JOINING, value_name = "FILE", value_parser = value::secret_path)]
    pub secret_file: Option<PathBuf>,

    /// Join token from `weft token new` on a member, instead of a secret
    ///
    /// Only the first start needs it. Later ones ignore it. `--join -` reads it from standard input.
    #[arg(long, help_heading = JOINING, value_name = "TOKEN", value_parser = value::join_token)]
    pub join: Option<Arc<JoinToken>>,

    /// Directory for the node's identity, addresses and peers
    ///
    /// A node that loses it is a new node.
    #[arg(long, help_heading = DAEMON, value_name = "DIR", default_value = "/var/lib/weft", value_parser = value::path)]
    pub data_dir: PathBuf,

    /// Path of the control socket, which `weft` and the CNI plugins use
    ///
    /// If you change it, set WEFT_SOCKET for them.
    #[arg(long, help_heading = DAEMON, value_name = "PATH", default_value = weft_api::path::DEFAULT_SOCKET)]
    #[arg(value_parser = value::socket_path)]
    pub socket: PathBuf,

    /// Address for /metrics, /healthz and /readyz
    #[arg(long, help_heading = DAEMON, value_name = "ADDR:PORT", default_value = "127.0.0.1:6782")]
    #[arg(value_parser = value::socket_addr)]
    pub status_addr: SocketAddr,

    /// Address range for Pods: one IPv4 range, one IPv6 range, or both
    ///
    /// All nodes need the same ranges, and no host may have a route into them.
    // The default is Weave Net's, and few other networks use it.
    #[arg(long, help_heading = JOINING, value_name = "CIDR[,CIDR]", default_value = "10.32.0.0/12")]
    #[arg(value_parser = value::ranges)]
    pub ipalloc_range: Ranges,

    /// Method for creating the address ring: auto, founder, consensus[=N], seed=NAME,... or observer
    ///
    /// It matters only if no peer has a ring. With auto, the first node without peers creates the
    /// ring, or the configured peers together, once most of them are up. With founder, this node
    /// creates it. With consensus, the first N nodes do so together, once most of them are up. With
    /// seed, the named nodes share the addresses; give their full names. With observer, this node
    /// only joins the ring of others.
    #[arg(long, help_heading = JOINING, value_name = "METHOD", default_value = "auto", value_parser = value::ipalloc_init)]
    pub ipalloc_init: Init,

    /// Absence after which other nodes remove this one: off, or a time of at least 1m
    ///
    /// It suits hosts that end without notice, as in an autoscaling group. A host that returns later has lost its Pods.
    #[arg(long, help_heading = JOINING, value_name = "TIME", default_value = "off", value_parser = value::ephemeral)]
    pub ephemeral: OffOr<Duration>,

    /// Name of the bridge that connects the Pods
    #[arg(long, help_heading = PODS, value_name = "NAME", default_value = "weft")]
    pub bridge: Interface,

    /// MTU of the Pods' network: auto, or 576 to 65535 bytes
    // Every IPv4 host must accept packets of 576 bytes (RFC 791, section 3.1).
    #[arg(long, help_heading = PODS, value_name = "MTU", default_value = "auto")]
    #[arg(value_parser = value::auto_or(576..=65535_u16))]
    pub mtu: AutoOr<u16>,

    /// Do not dial the peers of peers
    #[arg(long, help_heading = PATHS)]
    pub no_discovery: bool,

    /// Maximum number of connections to other nodes; at least 6
    ///
    /// In a mesh of more than 30 nodes, each is connected to a few others, and to those with
    /// which its Pods talk.
    // Weave Net ended at the same value, after 10, 30 and 100.
    #[arg(long, help_heading = PATHS, value_name = "N", default_value = "200")]
    #[arg(value_parser = value::number(1..=65535_usize))]
    pub conn_limit: usize,

    /// Networks outside the mesh that may open connections to Pods through this host
    ///
    /// Without this setting, all networks may after `weft expose`, and otherwise none. Replies,
    /// published ports and Services always pass. The host needs an address in the mesh.
    #[arg(long, help_heading = NETWORKS, value_name = "CIDR,..", value_parser = value::network)]
    pub expose_to: Vec<IpNet>,

    /// Networks that all Pods reach through this node, each as NETWORK[+as=PREFIX][+keep-addresses][+priority=N]
    ///
    /// It has the effect of `weft route add`, with its options of the same names.
    #[arg(long, help_heading = NETWORKS, value_name = "NETWORK,..")]
    pub gateway_to: Vec<weft_api::networks::LanRoute>,

    /// Machines whose answers show that this gateway or exit works, each as ADDRESS for ping or ADDRESS:PORT for TCP
    ///
    /// Each counts for the announced network that contains it, or else for the Internet.
    #[arg(long, help_heading = NETWORKS, value_name = "ADDRESS[:PORT],..")]
    pub health_targets: Vec<weft_api::networks::HealthTarget>,

    /// Networks from which Pods of Kubernetes may take further addresses by an annotation
    ///
    /// Whoever can create a Pod can then attract the packets to these networks, and send packets from them.
    #[arg(long, help_heading = NETWORKS, value_name = "CIDR,..", value_parser = value::network)]
    pub annotated_addresses: Vec<IpNet>,

    /// Networks on which the packets of Pods need no encryption
    ///
    /// Between two nodes that trust their network, the kernel carries them, which is faster: by
    /// plain routes within a subnet, otherwise by VXLAN. VXLAN uses the UDP port after --port.
    #[arg(long, help_heading = SPEED, value_name = "CIDR,..", value_parser = value::network)]
    pub trusted_subnets: Vec<IpNet>,

    /// Use plain routes instead of VXLAN within a trusted subnet: on or off
    ///
    /// They are used only where the network carries packets with the addresses of Pods.
    #[arg(long, help_heading = SPEED, value_name = "on|off", default_value = "on", action = ArgAction::Set)]
    #[arg(value_parser = value::switch())]
    pub plain_routes: bool,

    /// Let the kernel and network cards split and join packets: on or off
    ///
    /// Off is slower, and helps if a card or its driver damages them. It includes --vxlan-offload off.
    #[arg(long, help_heading = SPEED, value_name = "on|off", default_value = "on", action = ArgAction::Set)]
    #[arg(value_parser = value::switch())]
    pub offload: bool,

    /// Let network cards compute checksums within VXLAN: on or off
    ///
    /// Some compute wrong ones. Then pings work, but TCP does not.
    #[arg(long, help_heading = SPEED, value_name = "on|off", default_value = "on", action = ArgAction::Set)]
    #[arg(value_parser = value::switch())]
    pub vxlan_offload: bool,

    /// Isolate the networks of Docker and Podman that lack the option isolate: on or off
    ///
    /// Containers then reach and resolve each other only if they share a network. It applies when a container starts.
    #[arg(long, help_heading = PODS, value_name = "on|off", default_value = "off", action = ArgAction::Set)]
    #[arg(value_parser = value::switch())]
    pub isolate_networks: bool,

    /// Save bytes: on, off, or the interfaces on which they cost money, such as wwan0
    ///
    /// A metered node keeps only two neighbours outside its LAN, connects to others when Pods talk, and is not used as a relay.
    #[arg(long, help_heading = PATHS, value_name = "on|off|NAME,..", default_value = "off", value_parser = value::metered)]
    pub metered: weft_forwarding::Metered,

    /// Upload rate of a slow uplink, which Pods then share fairly: off, or a rate such as 250kbit or 10mbit
    ///
    /// Set it a little below the rate of the line. It limits the packets to peers behind a router.
    #[arg(long, help_heading = PATHS, value_name = "RATE", default_value = "off", value_parser = value::rate)]
    pub uplink_rate: AutoOr<std::num::NonZeroU64>,

    /// Copy the DSCP of the Pods' packets to the encrypted ones: on or off
    ///
    /// Routers can then prefer some packets, and observers can tell them apart.
    #[arg(long, help_heading = PATHS, value_name = "on|off", default_value = "off", action = ArgAction::Set)]
    #[arg(value_parser = value::switch())]
    pub copy_dscp: bool,

    /// Cipher suite of data packets: auto, aes-256-gcm or chacha20-poly1305
    ///
    /// With auto, two nodes use AES-256-GCM if both have processor instructions for it, and
    /// otherwise ChaCha20-Poly1305.
    #[arg(long, help_heading = SPEED, value_name = "SUITE", default_value = "auto")]
    #[arg(value_parser = PossibleValuesParser::new(["auto", "aes-256-gcm", "chacha20-poly1305"])
        .try_map(|text| text.parse::<SuitePolicy>()))]
    pub cipher: SuitePolicy,

    /// Transport for data packets: udp, quic, tcp or auto
    ///
    /// With quic, they travel inside the control connection, which is slower. With auto, this
    /// happens only to peers that udp does not reach. With tcp, they use UDP only in a LAN, or if no node with --tcp-listen leads to their peer.
    #[arg(long, help_heading = PATHS, value_name = "TRANSPORT", default_value = "auto")]
    #[arg(value_parser = value::transport())]
    pub tunnel: Transport,

    /// Maximum age of the keys for data packets in seconds, 2 to 120
    ///
    /// A stolen key decrypts the packets of at most this time. Low values are for tests.
    #[arg(long, help_heading = SPEED, value_name = "SECONDS", default_value = "120")]
    #[arg(value_parser = value::rekey_interval)]
    pub rekey_interval: Duration,

    /// Let data-plane threads use real-time priority: on or off
    #[arg(long, help_heading = SPEED, value_name = "on|off", default_value = "on", action = ArgAction::Set)]
    #[arg(value_parser = value::switch())]
    pub realtime: bool,

    /// Data-plane threads: auto (one per processor, at most 8) or 1 to 64
    // Each has a queue of the TAP, and the kernel allows 256 of these.
    #[arg(long, help_heading = SPEED, value_name = "N", default_value = "auto")]
    #[arg(value_parser = value::auto_or(NonZeroU8::MIN..=value::MAX_WORKERS))]
    pub workers: AutoOr<NonZeroU8>,

    /// Treatment of existing connections that policies no longer allow: cut or keep
    #[arg(long, help_heading = PODS, value_name = "cut|keep", default_value = "cut")]
    pub policy_established: PolicyEstablished,

    /// Remember the connections of this node's Pods for a day: on or off
    ///
    /// The record serves `weft flows`, dry runs and suggested policies. Off also deletes it.
    #[arg(long, help_heading = PODS, value_name = "on|off", default_value = "on", action = ArgAction::Set)]
    #[arg(value_parser = value::switch())]
    pub record_flows: bool,

    /// DNS server for the names of Pods and nodes: auto, on or off
    ///
    /// It listens on the host's address in the mesh. With auto, it is off on Kubernetes, which has its
    /// own.
    #[arg(long, help_heading = PODS, value_name = "auto|on|off", default_value = "auto")]
    pub dns: DnsMode,

    /// Domain of these names; all nodes need the same one
    #[arg(long, help_heading = PODS, value_name = "DOMAIN", default_value = "weft.internal")]
    pub dns_domain: weft_dns::Domain,

    /// Get nodes, policies and Pod labels from the Kubernetes API
    ///
    /// The daemon uses the service account of the Pod in which it runs. No peers are needed.
    #[arg(long, help_heading = KUBERNETES)]
    pub kubernetes: bool,

    /// The same as --kubernetes, but with the credentials in a kubeconfig file
    #[arg(long, help_heading = KUBERNETES, value_name = "FILE", value_parser = value::path)]
    pub kubeconfig: Option<PathBuf>,

    /// Name of this node's Node object; the nickname by default
    #[arg(long, help_heading = KUBERNETES, value_name = "NAME")]
    pub kubernetes_node: Option<Subdomain>,

    /// The Pod of the DaemonSet in which the daemon runs; the manifest sets it
    ///
    /// The daemon then answers the Pod's probes, stops a rollout that has failed elsewhere, and takes
    /// the default of --ipalloc-range from the cluster.
    #[arg(long, help_heading = KUBERNETES, value_name = "NAMESPACE/NAME", value_parser = value::pod)]
    pub kubernetes_pod: Option<(String, String)>,

    /// URL of the API server, if it differs from the one in the credentials
    #[arg(long, help_heading = KUBERNETES, value_name = "URL", value_parser = value::url)]
    pub kubernetes_api: Option<String>,

    /// Connections to the addresses of other Nodes that take the mesh: auto, all or off
    ///
    /// With auto, those of Pods do, and those of hosts that do not reach each other otherwise. Connections to the API server and
    /// etcd never do.
    #[arg(long, help_heading = KUBERNETES, value_name = "auto|all|off", default_value = "auto")]
    pub node_traffic: NodeTraffic,

    /// Ranges of the network from which the cluster moves; `weft-cluster migrate` sets this
    ///
    /// Its Pods and those of the mesh then reach each other with their own addresses, and policies hold for both.
    #[arg(long, help_heading = KUBERNETES, value_name = "CIDR,..", value_parser = value::network)]
    pub old_range: Vec<IpNet>,

    /// Highest feature level that the mesh may use: auto or a number
    ///
    /// A mesh uses new features once all nodes have them, and cannot be rolled back after that. To
    /// prevent this, set the level that `weft status` shows on at least one node before an upgrade.
    #[arg(long, help_heading = JOINING, value_name = "LEVEL", default_value = "auto")]
    #[arg(value_parser = value::auto_or(1..=u16::MAX))]
    pub feature_level: AutoOr<u16>,

    /// If another daemon uses the data directory, wait until it ends and take over
    #[arg(long, help_heading = DAEMON)]
    pub stand_by: bool,

    /// Log level: error, warn, info, debug or trace
    #[arg(long, help_heading = DAEMON, value_name = "LEVEL", default_value = "info")]
    #[arg(value_parser = PossibleValuesParser::new(["error", "warn", "info", "debug", "trace"])
        .try_map(|text| text.parse::<tracing::Level>()))]
    pub log_level: tracing::Level,

    /// The exits that the ConfigMap of a cluster declares.
    #[arg(skip)]
    pub exits: Vec<weft_api::networks::DeclaredExit>,

    /// Whether a source contains `ipalloc_range`.
    #[arg(skip)]
    pub is_range_given: bool,

    /// The settings as their sources spell them.
    #[arg(skip)]
    pub values: Values,

    /// Remarks about this configuration, one line each, for the log and `weft status`.
    #[arg(skip)]
    pub warnings: Vec<String>,
}

impl Config {
    /// Returns the name of this node's Node object in the Kubernetes API.
    pub fn node_object(&self) -> &str {
        self.kubernetes_node.as_deref().unwrap_or(&self.nickname)
    }

    /// Returns the domain of the DNS server for Pods, or `None` if there is none.
    pub fn served_domain(&self) -> Option<&weft_dns::Domain> {
        let is_on = match self.dns {
            DnsMode::Auto => !self.kubernetes,
            DnsMode::On => true,
            DnsMode::Off => false,
        };
        is_on.then_some(&self.dns_domain)
    }
}
