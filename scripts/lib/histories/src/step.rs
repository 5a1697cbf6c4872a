//! The actions of operators and hosts.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::world::{EDGE, Host, OUTSIDE, SPARE};
use crate::{Filter, TierPolicy};

/// The properties of a mesh that no step changes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Mesh {
    /// Whether the edge is behind a NAT. Its uplink has no IPv6 then.
    pub nat: bool,
    /// Whether the router of that NAT also blocks Weft's UDP.
    pub tcp_only: bool,
    /// Whether h1 is behind the 1:1 NAT of a cloud, and announces its public address. Only real hosts play this.
    pub cloud_hub: bool,
    /// Whether the spare is behind such a NAT, and announces nothing. Only real hosts play this.
    pub cloud_spare: bool,
    /// Whether a slow VPN with private addresses links h2 and the spare too. Only real hosts play this.
    pub second_vpn: bool,
    /// Whether the edge is metered.
    pub metered: bool,
    /// Whether the edge has a slow line, and the mesh many policies that select no Pod.
    pub slow_line: bool,
    /// Whether all hosts but the edge trust the network between them. It is then a LAN instead of the Internet.
    pub trusted: bool,
    /// Whether Pods have IPv6 addresses too.
    pub dual_stack: bool,
    /// Whether the mesh is locked. The edge then writes no policies, and has only [`Namespace::Shop`].
    pub locked: bool,
    /// Whether further nodes make the mesh larger than the limit of connections.
    pub low_limit: bool,
    /// Whether some Pods are on isolated networks.
    pub networks: bool,
    /// Whether operators write ClusterNetworkPolicies, and Pods connect to hosts.
    pub tiers: bool,
    /// Whether the hosts have the server on the Internet as their health target.
    pub targets: bool,
    /// Whether the spare announces its LAN with a better priority than others.
    pub priority: bool,
    /// Whether the spare is metered.
    pub metered_spare: bool,
    /// Whether the direct path between h1 and the spare loses packets. Only the simulator plays this.
    pub lossy: bool,
    /// Whether the hosts that can be removed are ephemeral, so that no operator removes them. Only the simulator plays this.
    pub ephemeral: bool,
    /// Whether each Pod is behind two Services. Only real hosts play this.
    pub services: bool,
    /// Whether servers outside the mesh keep sending to fixed ports of Pods. Only real hosts play this.
    pub partners: bool,
    /// The host that has other software, and machines around it that have nothing to do with the mesh.
    pub bystanders: Option<Host>,
    /// The number that decides which flows are watched, and in which address family.
    pub salt: u32,
}

impl Mesh {
    /// Returns for each address family whether it is IPv6.
    pub fn families(self) -> impl Iterator<Item = bool> {
        [false].into_iter().chain(self.dual_stack.then_some(true))
    }

    /// Returns whether a host is behind a 1:1 NAT.
    pub fn is_in_cloud(self, host: Host) -> bool {
        self.cloud_hub && host == 1 || self.cloud_spare && host == SPARE
    }

    /// Returns whether a host is metered.
    pub fn is_metered(self, host: Host) -> bool {
        self.metered && host == EDGE || self.metered_spare && host == SPARE
    }

    /// Returns the priority with which a host announces its LAN, if it states one.
    pub fn priority_of(self, host: Host) -> Option<u8> {
        (self.priority && host == SPARE).then_some(10)
    }

    /// Returns the manifests of the policies that only take time to arrive.
    pub fn ballast(self) -> Vec<String> {
        let rule = |port: u16| json!({"from": [{"podSelector": selector(Some(0))}], "ports": [{"port": port}]});
        let spec = json!({"podSelector": {}, "ingress": (1..9).map(rule).collect::<Vec<_>>()});
        (0..60).filter(|_| self.slow_line).map(|number| manifest("unused", number, &spec)).collect()
    }
}

/// The number of a Pod. Pod 3 has the name `p3`, and so has its successor.
pub type PodId = u8;

/// A namespace of Pods and policies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Namespace {
    /// `office`.
    Office,
    /// `shop`.
    Shop,
}

impl Namespace {
    /// Returns its name.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Office => "office",
            Self::Shop => "shop",
        }
    }
}

/// A Pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pod {
    /// Its host.
    pub host: Host,
    /// Its namespace.
    pub namespace: Namespace,
    /// The value of its label `app`.
    pub app: u8,
    /// Whether it has the name `web.NAMESPACE`.
    pub is_web: bool,
    /// Whether its host is its default gateway, and masquerades it.
    pub has_gateway: bool,
    /// Whether it publishes the port of its host.
    pub publishes: bool,
    /// Whether it has further addresses.
    pub is_router: bool,
    /// Its isolated networks, with one bit for each of `NETWORKS`.
    #[serde(default)]
    pub networks: u8,
}

/// The isolated networks, each with whether it is internal. All belong to [`Namespace::Shop`].
const NETWORKS: [(&str, bool); 3] =
    [("shop_front", false), ("shop_back", false), ("shop_vault", true)];

impl Pod {
    /// Returns a plain Pod with a gateway, for histories that are written out.
    pub fn on(host: Host) -> Self {
        Self {
            host,
            namespace: Namespace::Shop,
            app: 0,
            is_web: false,
            has_gateway: true,
            publishes: false,
            is_router: false,
            networks: 0,
        }
    }

    /// Returns the names of its networks, each with whether it is internal.
    pub fn networks(self) -> impl Iterator<Item = (&'static str, bool)> {
        (0..).zip(NETWORKS).filter(move |(bit, _)| self.networks >> bit & 1 == 1).map(|(_, it)| it)
    }

    pub(crate) fn is_internal(self) -> bool {
        self.networks != 0 && self.networks().all(|(_, is_internal)| is_internal)
    }
}

/// A NetworkPolicy with at most one rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// The label of the Pods that it selects; `None` selects the whole namespace.
    pub app: Option<u8>,
    /// Whether it is about egress instead of ingress.
    pub is_egress: bool,
    /// The peers that it allows.
    pub allows: Peer,
}

/// The peers of a rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Peer {
    /// The policy has no rule.
    Nobody,
    /// The Pods of all namespaces with this label.
    App(u8),
    /// The Pods of the policy's namespace.
    Namespace,
    /// All Pods.
    Pods,
    /// The networks outside the mesh.
    Outside,
}

impl Policy {
    /// Returns the manifest. Policy 3 has the name `n3`.
    pub fn manifest(self, namespace: Namespace, number: u8) -> String {
        let (kind, list, end) = if self.is_egress {
            ("Egress", "egress", "to")
        } else {
            ("Ingress", "ingress", "from")
        };
        let pods = |app| json!([{end: [{"namespaceSelector": {}, "podSelector": selector(app)}]}]);
        let rules = match self.allows {
            Peer::Nobody => json!([]),
            Peer::App(app) => pods(Some(app)),
            Peer::Pods => pods(None),
            Peer::Namespace => json!([{end: [{"podSelector": {}}]}]),
            Peer::Outside => json!([{end: OUTSIDE.map(|cidr| json!({"ipBlock": {"cidr": cidr}}))}]),
        };
        let spec = json!({"podSelector": selector(self.app), "policyTypes": [kind], list: rules});
        manifest(namespace.as_str(), number, &spec)
    }
}

pub(crate) fn selector(app: Option<u8>) -> Value {
    app.map_or(json!({}), |app| json!({"matchLabels": {"app": app.to_string()}}))
}

fn manifest(namespace: &str, number: u8, spec: &Value) -> String {
    let metadata = json!({"namespace": namespace, "name": format!("n{number}")});
    json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": metadata, "spec": spec}).to_string()
}

/// The options of `weft route add`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mode {
    /// None.
    Masquerade,
    /// `--keep-addresses`.
    Keep,
    /// `--as`.
    Alias,
}

/// An exit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exit {
    /// The label of its Pods.
    pub app: u8,
    /// Their namespace, if it matters.
    pub namespace: Option<Namespace>,
    /// Its nodes.
    pub via: Vec<Host>,
}

/// The end of a daemon.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum End {
    /// SIGTERM.
    Clean,
    /// SIGKILL.
    Crash,
    /// The host loses everything but its disk. Its Pods start again with the next daemon.
    PowerCut,
}

/// A change of a host by other software.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Damage {
    /// A reload of the firewall flushes nftables.
    Firewall,
    /// A reload of the firewall restores the rules that were saved after the host's last damage, including those of Weft.
    SavedRules,
    /// One of Weft's tables is deleted. The number selects it.
    Table(u8),
    /// Sysctls that keep the packets of the bridge away from nftables are set.
    BridgeFilter,
    /// Forwarding is disabled.
    Forwarding,
    /// A network manager deletes the routes through the bridge from tables that it does not know.
    Routes,
    /// A network manager deletes the routing rules that it does not know.
    Rules,
    /// The host's addresses in the mesh are deleted.
    Addresses,
    /// The bridge is deleted or set down.
    Bridge(Harm),
    /// The TAP is deleted, set down, or taken from the bridge.
    Tap(Harm),
    /// The ports of all Pods are set down, or taken from the bridge.
    Ports(Harm),
    /// Another firewall drops the packets of Pods until `weft status` reports it.
    Blockade,
}

impl Damage {
    /// Returns whether nftables rules are missing or ineffective until the repair.
    pub fn lifts_rules(self) -> bool {
        matches!(self, Self::Firewall | Self::SavedRules | Self::Table(_) | Self::BridgeFilter)
    }
}

/// The way in which an interface is damaged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Harm {
    /// It is deleted.
    Delete,
    /// It is set down.
    Down,
    /// It is taken from the bridge.
    Detach,
}

/// An action of other software, which must have the same effect on bystanders as on a host without Weft.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Software {
    /// Docker starts, with a container that publishes port 53.
    Docker,
    /// Podman connects a container to the mesh. The model does not watch it.
    Podman,
    /// The operator enables forwarding.
    Router,
    /// The operator enables forwarding for the packets from one interface.
    OneInterface,
    /// The operator sends the packets of all bridges through the firewall.
    BridgeFilter,
    /// The firewall drops forwarded packets except those of Pods, or accepts all.
    Firewall(bool),
    /// A VPN starts or ends.
    Vpn(Option<Vpn>),
    /// A name server starts on port 53 of all addresses, or ends.
    NameServer,
}

/// The routing rules with which a VPN takes all packets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Vpn {
    /// Rules without a priority, which the kernel puts before all others.
    WgQuick,
    /// Rules with priorities before those of Weft.
    Tailscale,
}

/// One step of a history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// A Pod starts.
    Attach(PodId, Pod),
    /// A Pod that has ended starts on another host, and asks for its former addresses.
    Move(PodId, Pod),
    /// A Pod ends.
    Detach(PodId),
    /// A Pod's namespace is deleted without a detach.
    Vanish(PodId),
    /// A Pod gets another label.
    Label(PodId, u8),
    /// A Pod gets or loses the name `web.NAMESPACE`.
    Name(PodId, bool),
    /// An operator on a host applies or deletes the policy with a namespace and a number.
    Policy(Host, Namespace, u8, Option<Policy>),
    /// An operator on a host applies or deletes the ClusterNetworkPolicy with a number.
    Tier(Host, u8, Option<TierPolicy>),
    /// A host announces its LAN, or ceases to.
    Route(Host, Option<Mode>),
    /// An operator on a host sets or removes the exit.
    Exit(Host, Option<Exit>),
    /// A host is exposed, or hidden with its address.
    Expose(Host, bool),
    /// The interface of a host in its LAN goes up or down.
    Cable(Host, bool),
    /// The switch of a LAN passes the packets of a host again, or ceases to. The host's interface stays up.
    Switch(Host, bool),
    /// A host reaches the server on the Internet again, or ceases to. It still reaches the other hosts.
    Internet(Host, bool),
    /// The host of a Pod joins the mesh, and starts the Pod at once.
    Join(PodId, Pod),
    /// A host is switched off for good, and its node is removed.
    Remove(Host),
    /// A daemon ends, and starts again at once.
    Restart(Host, End),
    /// A daemon ends.
    Stop(Host, End),
    /// The stopped daemon starts.
    Start(Host),
    /// A host loses the other hosts, but not the Internet.
    Partition(Host),
    /// The partition ends.
    Heal(Host),
    /// Other software changes a host.
    Damage(Host, Damage),
    /// Other software acts on the host with bystanders.
    Software(Host, Software),
    /// Other software drops some packets until `weft trace` has named its rule. Only real hosts play this.
    Filter(Filter),
    /// A host loses all entries of its connection tracking. Only real hosts play this.
    Forget(Host),
}

impl Step {
    /// Returns the host at which the step itself interrupts traffic.
    pub(crate) fn disturbed_host(&self) -> Option<Host> {
        match *self {
            Self::Cable(host, _)
            | Self::Remove(host)
            | Self::Restart(host, _)
            | Self::Stop(host, _)
            | Self::Partition(host)
            | Self::Damage(host, _)
            | Self::Software(host, Software::Vpn(_)) => Some(host),
            _ => None,
        }
    }
}
