//! The warnings of `weft status`, each with a code. `docs/reference/warnings.md` explains the codes.

use serde::{Deserialize, Serialize};

use crate::diagnosis::Diagnosis;

/// A warning. It is displayed as its diagnosis.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Json", into = "Json")]
pub struct Problem {
    /// The text of a [`Code`]. A newer daemon may have more codes.
    pub code: String,
    /// The effect on the node.
    pub severity: Severity,
    /// The cause and the fixes.
    pub diagnosis: Diagnosis,
}

/// The effect of a problem.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Weft works, but something else does not, or soon will not.
    #[default]
    Warn,
    /// Weft, or the network of Pods, does not work.
    Fail,
}

/// A warning as programs read it.
#[derive(Serialize, Deserialize)]
struct Json {
    code: String,
    /// Absent up to 0.3.0.
    severity: Option<Severity>,
    /// The cause and the fixes, in one line for people.
    message: String,
    /// The same in parts, if the fixes are known apart from the cause.
    #[serde(flatten)]
    parts: Option<Diagnosis>,
}

impl From<Problem> for Json {
    fn from(Problem { code, severity, diagnosis }: Problem) -> Self {
        let message = diagnosis.to_string();
        let parts = Some(diagnosis).filter(|it| !it.fixes.is_empty());
        Self { code, severity: Some(severity), message, parts }
    }
}

impl From<Json> for Problem {
    fn from(Json { code, severity, message, parts }: Json) -> Self {
        let known = Code::ALL.iter().find(|known| known.as_str() == code);
        let severity = severity.or(known.map(|known| known.severity())).unwrap_or_default();
        Self { code, severity, diagnosis: parts.unwrap_or_else(|| Diagnosis::new(message)) }
    }
}

impl std::fmt::Display for Problem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.diagnosis.fmt(f)
    }
}

impl Problem {
    /// Returns whether it has this code.
    pub fn is(&self, code: Code) -> bool {
        self.code == code.as_str()
    }
}

macro_rules! codes {
    ($($(#[doc = $doc:literal])* $name:ident = $text:literal,)*) => {
        /// The kind of a warning. The texts are part of JSON and of metrics, and never change.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Code { $($(#[doc = $doc])* $name,)* }

        impl Code {
            /// All codes.
            pub const ALL: &[Self] = &[$(Self::$name),*];

            /// Returns the code as text.
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }
        }
    };
}

codes! {
    /// A setting has no effect, or is unsafe.
    Setting = "setting",
    /// The configuration file differs from the running settings.
    SettingsChanged = "settings-changed",
    /// A peer has another value of a setting that must be equal.
    SettingsDiffer = "settings-differ",
    /// A node has other address ranges.
    OtherRanges = "other-ranges",
    /// A node has another ring.
    OtherRing = "other-ring",
    /// A new node still lacks records of the mesh.
    CatchingUp = "catching-up",
    /// Hosts with another secret try to connect.
    WrongSecret = "wrong-secret",
    /// A change of the secret is not complete.
    TwoSecrets = "two-secrets",
    /// A member has no cipher suite or feature level in common with this node.
    CannotConnect = "cannot-connect",
    /// Nodes lack a feature that the mesh uses.
    FeatureLevel = "feature-level",
    /// Pods talk with more nodes than this one may connect to.
    ConnectionLimit = "connection-limit",
    /// VXLAN or plain routes cannot be used.
    KernelPath = "kernel-path",
    /// A clock is wrong.
    Clock = "clock",
    /// A node violates the protocol.
    FaultyNode = "faulty-node",
    /// A node has joined, or owns addresses, against the rules of a locked mesh.
    IrregularMember = "irregular-member",
    /// A node has a Pod in a namespace that it may not use.
    ForbiddenNamespace = "forbidden-namespace",
    /// The shared state is full, or nearly so.
    StateFull = "state-full",
    /// The removal of a node waits for others.
    RemovalPending = "removal-pending",
    /// This node was removed from the ring, or is leaving it.
    NodeRemoved = "node-removed",
    /// Other software has changed something on the host, and Weft has restored it.
    HostRepaired = "host-repaired",
    /// An interface, address or sysctl is not as it should be.
    HostDamaged = "host-damaged",
    /// The kernel lacks or forbids something that a feature in use needs.
    HostLimited = "host-limited",
    /// Packets between Pods do not pass this host.
    PodsBlocked = "pods-blocked",
    /// The host's firewall drops the DNS queries of Pods.
    DnsBlocked = "dns-blocked",
    /// The host's firewall drops packets from Pods to other networks.
    OutsideBlocked = "outside-blocked",
    /// The host's firewall judges the connections of other Nodes differently because they take the mesh.
    NodeFirewall = "node-firewall",
    /// The host has dropped new connections that the policies allow. This is only ever a note.
    ConnectionsDropped = "connections-dropped",
    /// A route of the host overlaps the mesh's ranges.
    RouteConflict = "route-conflict",
    /// An announced network, or an exit, cannot be reached.
    NetworkDown = "network-down",
    /// A target of the setting `health-targets` is ignored.
    HealthTarget = "health-target",
    /// The announcement of a network is not allowed, or collides with another network.
    NetworkIgnored = "network-ignored",
    /// Connection tracking is nearly full.
    ConntrackFull = "conntrack-full",
    /// The kernel's table of neighbours has overflowed.
    NeighboursFull = "neighbours-full",
    /// The DNS server cannot listen.
    DnsServer = "dns-server",
    /// Docker has asked for a name that several of its projects have.
    AmbiguousName = "ambiguous-name",
    /// A thread of the data plane has ended.
    DataPlaneStopped = "data-plane-stopped",
    /// Packets to a peer get lost, although it answers probes.
    PacketsLost = "packets-lost",
    /// The data plane keeps dropping packets.
    SteadyDrops = "steady-drops",
    /// The daemon has to wait for the CPU.
    Overloaded = "overloaded",
    /// A fault of the kernel makes connections slower.
    OldKernel = "old-kernel",
    /// The data directory cannot be written.
    CannotSave = "cannot-save",
    /// The disk has lost data that the node could do without.
    DamagedData = "damaged-data",
    /// A data directory was copied or moved.
    CopiedData = "copied-data",
    /// A Pod has lost its address or its gateway.
    PodDisconnected = "pod-disconnected",
    /// A Pod's address waits for its owner after a merge.
    PodUnconfirmed = "pod-unconfirmed",
    /// Pods on this node have different MTUs.
    PodMtu = "pod-mtu",
    /// Other nodes do not learn of a Pod.
    PodUnpublished = "pod-unpublished",
    /// Addresses belong to Pods that no longer exist.
    LeakedAddresses = "leaked-addresses",
    /// Pods have joined too many multicast groups.
    ManyGroups = "many-groups",
    /// The rules of policies may be missing in the kernel.
    NotEnforced = "not-enforced",
    /// A Pod has a namespace, label or port that no policy can name, or a name that DNS cannot have.
    InvalidPod = "invalid-pod",
    /// A network of containers has another isolation on another host.
    NetworksDiffer = "networks-differ",
    /// Containers of several networks reach each other, because these lack the option `isolate`.
    OpenNetworks = "open-networks",
/// Containers on two hosts have the same name in one network.
SameContainer = "same-container",
    /// A published port is not reserved, or does not answer over IPv6.
    PublishedPort = "published-port",
    /// A policy cannot be read, or is not in force here.
    InvalidPolicy = "invalid-policy",
    /// A node has a release that ignores ClusterNetworkPolicies.
    PolicyIgnored = "policy-ignored",
    /// Other nodes may enforce other policies.
    PoliciesDiffer = "policies-differ",
    /// The Kubernetes API is unreachable, or returns errors.
    KubernetesApi = "kubernetes-api",
    /// This node reaches no other one, although Kubernetes says that they run.
    Isolated = "isolated",
    /// The Nodes of Kubernetes and the nodes of the mesh do not match.
    KubernetesNode = "kubernetes-node",
    /// The mesh's ranges contain addresses that the cluster uses otherwise, or lack those of Pods.
    KubernetesRange = "kubernetes-range",
    /// A member outside the cluster lacks the cluster's policies.
    KubernetesPolicies = "kubernetes-policies",
    /// The daemon of a Node of Kubernetes has ended with an error.
    CannotStart = "cannot-start",
}

impl Code {
    /// Returns a warning of this kind.
    pub fn with(self, diagnosis: impl Into<Diagnosis>) -> Problem {
        let code = self.as_str().to_owned();
        Problem { code, severity: self.severity(), diagnosis: diagnosis.into() }
    }

    fn severity(self) -> Severity {
        match self {
            // Each of these also keeps the node from being ready.
            Self::PodsBlocked
            | Self::DataPlaneStopped
            | Self::CannotSave
            | Self::CannotStart
            | Self::NotEnforced
            | Self::Isolated => Severity::Fail,
            _ => Severity::Warn,
        }
    }

    /// Returns a warning of this kind for each diagnosis.
    pub fn each(
        self,
        all: impl IntoIterator<Item: Into<Diagnosis>>,
    ) -> impl Iterator<Item = Problem> {
        all.into_iter().map(move |diagnosis| self.with(diagnosis))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_keeps_the_message_and_adds_the_fixes() {
        let plain = Code::Clock.with("it is late");
        let fix = crate::diagnosis::Fix::run(["a", "b"]);
        let fixed = Code::Clock.with(Diagnosis::new("it is late").fix(fix));
        let parts =
            r#""cause":"it is late","fixes":[{"text":"run `a` and `b`","command":"a && b"}]"#;
        for (problem, text) in [
            (plain, r#"{"code":"clock","severity":"warn","message":"it is late"}"#.to_owned()),
            (
                fixed,
                format!(
                    r#"{{"code":"clock","severity":"warn","message":"it is late: run `a` and `b`",{parts}}}"#
                ),
            ),
        ] {
            assert_eq!(serde_json::to_string(&problem).unwrap(), text);
            assert_eq!(serde_json::from_str::<Problem>(&text).unwrap(), problem);
        }
    }

    #[test]
    fn missing_severity_follows_from_the_code() {
        let severity = |code| {
            let json = serde_json::json!({"code": code, "message": "text"});
            serde_json::from_value::<Problem>(json).unwrap().severity
        };
        let severities = ["pods-blocked", "dns-blocked", "newer"].map(severity);
        assert_eq!(severities, [Severity::Fail, Severity::Warn, Severity::Warn]);
    }

    #[test]
    fn reference_has_a_section_for_each_code_and_no_other() {
        let page = include_str!("../../../docs/reference/warnings.md");
        let headings = page.lines().filter_map(|line| line.strip_prefix("## `")?.strip_suffix('`'));
        let codes = Code::ALL.iter().map(|code| code.as_str());
        assert_eq!(headings.collect::<Vec<_>>(), codes.collect::<Vec<_>>());
    }
}
