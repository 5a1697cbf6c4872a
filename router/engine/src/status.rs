//! Collects the data for `weft status` and its tables.

use std::collections::BTreeMap;

use tracing::error;
use weft_api::diagnosis::Diagnosis;
use weft_api::members::Membership;
use weft_api::problem::{Code, Problem, Severity};
use weft_api::status::{
    ConnectionCounts, ConnectionState, Ipam, IpamOwner, ObservedAddress, Router, Status, Uplink,
};
use weft_gossip::{Concern, Time};

use super::membership::{describe_membership, removal_list};
use super::{Engine, upgrade};

/// The maximum number of warnings of one kind. A member can cause thousands.
const MAX_WARNINGS: usize = 50;

impl Engine {
    /// Handles the current problems of the DNS server, of Docker's drivers and of the configuration file.
    pub fn handle_service_problems(&mut self, problems: Vec<Problem>) {
        for problem in problems.iter().filter(|it| !self.service_problems.contains(it)) {
            tracing::warn!("{problem}");
        }
        self.service_problems = problems;
    }

    /// Returns the data for `weft status`.
    pub fn status(&self, now: Time) -> Status {
        let members = self.mesh.members();
        let mut counts = ConnectionCounts::default();
        for connection in self.mesh.connections(&|_| None, now) {
            match connection.state {
                ConnectionState::Established => counts.established += 1,
                ConnectionState::Pending => counts.pending += 1,
                ConnectionState::Retrying => counts.retrying += 1,
                ConnectionState::Failed => counts.failed += 1,
                ConnectionState::Connecting => counts.connecting += 1,
                ConnectionState::Unknown => {}
            }
        }
        let problems = self.problems(now);
        Status {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            ready: self.ready(now),
            why_not_ready: self.why_not_ready(now),
            router: Router {
                name: self.settings.name.to_string(),
                nickname: self.settings.nickname.clone(),
                port: self.settings.port,
                listeners: self.mesh.own_urls().to_vec(),
                is_listener_named: matches!(
                    self.settings.listening,
                    Some(crate::Listening::Url(_))
                ),
                outside_addresses: self
                    .mesh
                    .outside_addresses()
                    .iter()
                    .map(ToString::to_string)
                    .collect(),
                locked: self.mesh.node.trust().is_locked(),
                discovery: self.settings.discovery,
                targets: self.mesh.targets().cloned().collect(),
                peers: members.len(),
                connections: counts,
                mesh_established: members
                    .iter()
                    .map(|m| m.links.iter().filter(|l| l.state.is_established()).count())
                    .sum(),
                cipher: self.settings.cipher.clone(),
                mtu: self.settings.mtu,
                offload: self.settings.offload.clone(),
                observed_addresses: self
                    .mesh
                    .node
                    .observed()
                    .into_iter()
                    .map(|(address, peers)| ObservedAddress { address: address.to_string(), peers })
                    .collect(),
                scheduling: self.settings.scheduling.clone(),
                workers: self.settings.workers,
                uplink: Some(Uplink {
                    interfaces: self.mesh.uplinks(),
                    metered: self.mesh.is_metered(),
                    own_bytes_today: 0,
                }),
            },
            ipam: Ipam {
                state: self.mesh.node.ipam_state(),
                ranges: self.settings.ranges.iter().map(ToString::to_string).collect(),
                owned: self.mesh.node.owned(),
                active: self.mesh.node.active(),
                removals: removal_list(&self.mesh.node),
            },
            policy: self.policy.status(),
            networks: self.networks.summary(),
            kubernetes: self
                .kubernetes
                .as_ref()
                .map(|it| it.status(self.why_not_serving().is_none())),
            upgrade: Some(upgrade::describe(&self.mesh.node, &members)),
            warnings: problems.iter().map(Problem::to_string).collect(),
            problems,
            notes: self.notes(),
        }
    }

    /// Returns the recent drops that the operator may have intended.
    fn notes(&self) -> Vec<Problem> {
        shorten(self.policy.notes().iter().cloned().chain(self.drops.notes()).collect())
    }

    /// Returns what an operator needs to sign statements. The caller adds what only it knows.
    pub fn membership(&self) -> Membership {
        describe_membership(&self.mesh.node, &self.settings)
    }

    /// Handles the failure of the data plane in one direction. It does not recover.
    pub fn handle_data_failure(&mut self, failure: Diagnosis) {
        error!("{failure}");
        self.data_failure = Some(failure);
    }

    /// Returns whether the data plane runs.
    pub fn has_data_plane(&self) -> bool {
        self.data_failure.is_none()
    }

    pub(super) fn problems(&self, now: Time) -> Vec<Problem> {
        let node = &self.mesh.node;
        let mut all = self.settings.warnings.clone();
        all.extend(node.concerns().into_iter().map(|(concern, text)| code_of(concern).with(text)));
        all.extend(Code::DataPlaneStopped.each(self.data_failure.clone()));
        all.extend(self.drops.warnings());
        all.extend(Code::RouteConflict.each(self.route_conflict.clone()));
        all.extend(self.service_problems.iter().cloned());
        all.extend(Code::CannotSave.each(self.saving.failure()));
        all.extend(self.mesh.warnings(now));
        all.extend(self.catch_up.warning(node, now));
        all.extend(Code::Clock.each(node.clock_warnings(now)));
        all.extend(self.policy.warnings(node));
        all.extend(self.kubernetes.iter().flat_map(|kubernetes| kubernetes.warnings(node)));
        all.extend(Code::KubernetesPolicies.each(match &self.kubernetes {
            Some(kubernetes) => kubernetes.mirror_warning(now),
            None => self.policy.lack_of_cluster_policies(node),
        }));
        all.extend(self.networks.warnings(&self.mesh));
        for (kubernetes, pod) in
            self.kubernetes.iter().flat_map(|it| self.pods.connected().map(move |pod| (it, pod)))
        {
            all.extend(Code::NetworkIgnored.each(kubernetes.annotated(pod, &self.settings).1));
        }
        all.extend(self.membership.warnings(node));
        all.extend(self.pods.warnings(node, now));
        all.extend(self.policy.container_warnings(self.pods.connected(), node));
        all.extend(Code::CopiedData.each(self.copies.warnings(node, now)));
        if let Some(why) = &self.host_problems.failure {
            // Without the bridge or the TAP, no packet can pass.
            all.retain(|problem| !problem.is(Code::PodsBlocked));
            // If the host's own address was being configured, the warning about that names this failure already.
            let is_new = !all.iter().any(|problem| problem.is(Code::HostDamaged));
            all.extend(is_new.then(|| Code::HostDamaged.with(why.clone())));
        }
        all.extend(self.host_problems.warnings.clone());
        shorten(all)
    }

    /// Returns the rows of `weft status ipam`: the owners, beginning with this node.
    pub fn ipam_owners(&self) -> Vec<IpamOwner> {
        let members = self.mesh.node.members();
        let mut owners: Vec<_> = self.mesh.node.owners();
        owners.sort_by_key(|owner| (owner.name != self.settings.name, owner.name));
        let pending: Vec<_> =
            removal_list(&self.mesh.node).into_iter().filter(|r| !r.complete).collect();
        let views = owners.into_iter().map(|owner| IpamOwner {
            peer: owner.name.to_string(),
            nickname: self.mesh.node.nickname(owner.name).unwrap_or("").to_owned(),
            addresses: owner.addresses,
            share: owner.share,
            active: owner.active,
            reachable: members.iter().any(|m| m.name == owner.name && m.reachable),
            removal: pending.iter().find(|r| r.node.peer == owner.name.to_string()).cloned(),
        });
        views.collect()
    }
}

fn code_of(concern: Concern) -> Code {
    match concern {
        Concern::OtherRing => Code::OtherRing,
        Concern::OtherRanges => Code::OtherRanges,
        Concern::FaultyNode => Code::FaultyNode,
        Concern::Level => Code::FeatureLevel,
        Concern::ObjectsDiffer => Code::PoliciesDiffer,
        Concern::IrregularMember => Code::IrregularMember,
        Concern::Namespace => Code::ForbiddenNamespace,
        Concern::LostWrites => Code::DamagedData,
        Concern::Full => Code::StateFull,
    }
}

/// Leaves out the warnings of each kind that exceed the limit, and adds their number.
fn shorten(mut problems: Vec<Problem>) -> Vec<Problem> {
    let mut counts = BTreeMap::<String, usize>::new();
    problems.retain(|problem| {
        let count = counts.entry(problem.code.clone()).or_default();
        *count += 1;
        *count <= MAX_WARNINGS
    });
    for (code, count) in counts.into_iter().filter(|(_, count)| *count > MAX_WARNINGS) {
        let message = format!("{} similar warnings are not shown", count - MAX_WARNINGS);
        problems.push(Problem { code, severity: Severity::Warn, diagnosis: message.into() });
    }
    problems
}
