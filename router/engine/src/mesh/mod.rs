//! The part of the engine that keeps this node connected: gossip, the links to peers, and their paths.
//!
//! | module | content |
//! |---|---|
//! | `peers`, `link_use` | the links to connected peers, and the purpose of each |
//! | `neighbours`, `growth` | which nodes this one is connected to, and for what |
//! | `paths` | the paths to each peer |
//! | `uplink` | this node's addresses and uplinks |
//! | `avoidance` | the paths that the operator has excluded |
//! | `claims` | tests the addresses in this host's LANs that limited members announce |
//! | `streams` | dials listeners on TCP while UDP is blocked |
//! | `presence` | nodes that may be restarting |
//! | `rejoin` | finds peers again |
//! | `seeking` | the budget for dials that get no answer |
//! | `shared_settings` | compares the settings of peers |
//! | `shut_out` | nodes that a limit of connections keeps out of the mesh |
//! | `vacated` | targets whose node is gone |
//! | `quarantine` | members that violate the protocol |
//! | `connections`, `nodes`, `ping` | what operators see of all this |

mod avoidance;
mod claims;
mod connections;
mod growth;
mod link_use;
mod neighbours;
mod nodes;
pub(super) mod paths;
mod peers;
mod ping;
mod presence;
mod quarantine;
mod rejoin;
mod seeking;
mod shared_settings;
mod shut_out;
mod streams;
mod uplink;
mod vacated;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use tracing::info;
use weft_api::problem::{Code, Problem};
use weft_crypto::PeerName;
use weft_desired::kernel_paths::KernelFailures;
use weft_forwarding::PeerGroups;
use weft_gossip::{Connector, ConnectorConfig, Groups, Node, Time};

use super::output::Output;
use super::settings::Settings;
use crate::link::{CloseCode, LinkId};
use crate::saved::SavedPeers;
pub use claims::SavedClaims;
pub(super) use connections::RttLookup;
#[cfg(test)]
pub(super) use link_use::Need;
use neighbours::Neighbourhood;
use nodes::Reachability;
use paths::Paths;
pub use paths::PeerPaths;
pub use peers::{LinkDecision, LinkInfo, PeerLink};
use peers::{OverLimit, Peers};
use ping::Pings;
use presence::Absences;
pub use presence::Presence;
pub use quarantine::Fault;
use quarantine::Quarantine;
use rejoin::Rejoin;
pub use shared_settings::SharedSettings;
use shut_out::Refusals;
use streams::Streams;
#[cfg(test)]
pub(super) use uplink::Underlay;

/// The state machine of this node's place in the mesh.
pub struct Mesh {
    settings: Arc<Settings>,
    /// Gossip and the address ring. The other parts of the engine publish their records through it.
    pub(crate) node: Node,
    /// The choice of the peers to dial.
    pub(super) connector: Connector,
    pub(super) peers: Peers,
    neighbourhood: Neighbourhood,
    reachability: Reachability,
    paths: Paths,
    absences: Absences,
    pings: Pings,
    rejoin: Rejoin,
    /// The peers whose last working path was inside QUIC, so that a firewall may drop knocks to them.
    tunnelled: BTreeSet<PeerName>,
    streams: Streams,
    pub(super) claims: SavedClaims,
    /// The targets whose node has left the mesh or was removed.
    pub(super) vacated: BTreeSet<String>,
    quarantine: Quarantine,
    /// The nodes that this one has refused at its limit of connections, and those that have refused it at theirs.
    refused: Refusals,
    refused_by: Refusals,
    /// Those of the latter that did so before the link had a path, even if they are in the mesh.
    without_room: Refusals,
    /// The reasons why kernel paths cannot be used, if a network is trusted.
    kernel_failures: KernelFailures,
    tables_changed: bool,
    members_generation: u64,
    outputs: VecDeque<Output>,
}

impl Mesh {
    /// Creates the mesh of a node without links. `saved` are the peers of its last run.
    pub(super) fn new(
        settings: Arc<Settings>,
        node: Node,
        saved: SavedPeers,
        seed: [u8; 32],
    ) -> Self {
        let connector = ConnectorConfig { name: settings.name, discovery: settings.discovery };
        Self {
            connector: Connector::new(connector, seed),
            peers: Peers::new(settings.name, settings.conn_limit),
            neighbourhood: Neighbourhood::new(settings.conn_limit, seed),
            reachability: Reachability::default(),
            paths: Paths::new(&settings, seed),
            absences: Absences::default(),
            pings: Pings::default(),
            rejoin: Rejoin::new(saved),
            tunnelled: BTreeSet::new(),
            streams: Streams::default(),
            claims: SavedClaims::new(),
            vacated: BTreeSet::new(),
            quarantine: Quarantine::default(),
            refused: Refusals::default(),
            refused_by: Refusals::default(),
            without_room: Refusals::default(),
            kernel_failures: KernelFailures::default(),
            tables_changed: false,
            members_generation: 0,
            outputs: VecDeque::new(),
            node,
            settings,
        }
    }

    /// Adds an output behind those of the mesh itself.
    pub(super) fn push_output(&mut self, output: Output) {
        self.outputs.push_back(output);
    }

    /// Returns the next output.
    pub(super) fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Returns the time at which [`Mesh::handle_timeout`] is due.
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        let timeouts = [
            self.node.poll_timeout(),
            self.connector.poll_timeout(),
            self.neighbourhood.poll_timeout(),
            self.paths.poll_timeout(),
            self.absences.poll_timeout(),
            self.pings.poll_timeout(),
            self.quarantine.poll_timeout(),
            self.rejoin.poll_timeout(),
            self.streams.poll_timeout(),
        ];
        timeouts.into_iter().flatten().min()
    }

    /// Handles everything that is due at `now`.
    pub(super) fn handle_timeout(&mut self, now: Time) {
        // Most timeouts are those of probes. The gossip node's work grows with the mesh.
        if self.node.poll_timeout().is_some_and(|due| due <= now) {
            self.node.handle_timeout(now);
        }
        self.end_quarantines(now);
        self.handle_rejoin_timeout(now);
        self.handle_neighbours_timeout(now);
        self.paths.handle_timeout(&self.node, now);
        self.handle_streams_timeout(now);
        self.handle_presence_timeout(now);
        self.end_pings(now);
    }

    /// Carries out the events of the paths. They can change the records of the gossip node.
    pub(super) fn settle_paths(&mut self, now: Time) {
        self.paths.settle(&self.node, now);
        while let Some((peer, event)) = self.paths.poll_event() {
            self.handle_path_event(peer, event, now);
        }
        if self.paths.take_tables_changed() {
            self.tables_changed = true;
            for peer in self.links().map(|(peer, _)| peer).collect::<Vec<_>>() {
                self.update_presence(peer, now);
                self.note_tunnel(peer);
            }
        }
    }

    /// Returns whether [`Mesh::settle_paths`] has work to do.
    pub(super) fn is_unsettled(&self) -> bool {
        self.paths.is_unsettled()
    }

    /// Sends the messages of the gossip node.
    pub(super) fn send_gossip(&mut self) {
        while let Some(transmit) = self.node.poll_transmit() {
            for link in self.peers.gossip_links(transmit.to) {
                let bytes = transmit.bytes.clone();
                self.outputs.push_back(Output::Send { link, bytes });
            }
        }
    }

    /// Handles a change of a member's records.
    pub(super) fn handle_member_changed(&mut self, member: PeerName, now: Time) {
        self.members_generation += 1;
        self.check_rights(member, now);
        self.update_presence(member, now);
        if self.reachability.update(&self.node, member, now) {
            self.neighbourhood.handle_reachable_changed();
        }
    }

    /// Returns a number that changes whenever the nickname or the rights of a member may have changed.
    pub fn members_generation(&self) -> u64 {
        self.members_generation
    }

    /// Handles a change of the links that the nodes have published.
    pub(super) fn handle_links_changed(&mut self) {
        self.neighbourhood.handle_links_changed();
        self.invalidate_streams();
    }

    /// Handles a change of the addresses that nodes announce, or of those that are metered.
    pub(super) fn handle_uplinks_changed(&mut self) {
        self.streams.invalidate();
        self.neighbourhood.handle_reachable_changed();
    }

    /// Checks all connected peers against the changed trust.
    pub(super) fn handle_trust_changed(&mut self, now: Time) {
        self.members_generation += 1;
        for peer in self.peers.iter().map(|(peer, _)| peer).collect::<Vec<_>>() {
            self.check_rights(peer, now);
        }
    }

    /// Closes the link to a peer that is no longer a member, and applies the rights of one that is.
    fn check_rights(&mut self, peer: PeerName, now: Time) {
        let Some(link) = self.peers.link_mut(peer) else { return };
        match self.node.rights_of_peer(peer, &link.credentials).map(|it| it.outside_sources) {
            Ok(allowed) => {
                self.tables_changed |=
                    std::mem::replace(&mut link.outside_sources, allowed) != allowed;
            }
            Err(why) => {
                let link = link.id;
                self.outputs.push_back(Output::Close { link, code: CloseCode::of_stranger(why) });
                self.remove_link(link, "it is no longer a member of the mesh", now);
            }
        }
    }

    /// Closes the links to nodes that lack the feature level which this node uses now. They were removed from the mesh.
    pub(super) fn handle_level_changed(&mut self, now: Time) {
        let levels = self.node.levels();
        let mismatch =
            |(_, link): (_, &PeerLink)| Some((link.id, levels.check(link.levels).err()?));
        for (link, why) in self.peers.iter().filter_map(mismatch).collect::<Vec<_>>() {
            self.outputs.push_back(Output::Close { link, code: CloseCode::Level });
            self.remove_link(link, &why.to_string(), now);
        }
    }

    /// Handles a gossip message. An invalid message is counted, and the link stays open.
    pub fn handle_message(&mut self, link: LinkId, bytes: &[u8], now: Time) {
        // A former neighbour may not know yet that this node has chosen others.
        let is_accepted =
            |peer: &PeerName| self.is_neighbour(*peer) && !self.quarantine.is_quarantined(*peer);
        if let Some(peer) = self.peers.peer_of_link(link).filter(is_accepted)
            && let Err(error) = self.node.handle_message(peer, bytes, now)
        {
            self.record_invalid_message(peer, &error, now);
        }
    }

    /// Returns the link to each connected peer.
    pub fn links(&self) -> impl Iterator<Item = (PeerName, &PeerLink)> {
        self.peers.iter()
    }

    /// Returns the link to a peer.
    pub fn link_to(&self, peer: PeerName) -> Option<&PeerLink> {
        self.peers.link_to(peer)
    }

    /// Returns the broadcast and multicast traffic that a peer receives.
    pub fn groups_of(&self, peer: PeerName) -> PeerGroups {
        match self.node.groups(peer) {
            Groups::NoPods => PeerGroups::NoPods,
            Groups::Joined(groups) => PeerGroups::Joined(groups.iter().copied().collect()),
            Groups::All => PeerGroups::All,
        }
    }

    /// Returns whether this node has any link.
    pub(super) fn is_connected(&self) -> bool {
        self.peers.iter().next().is_some()
    }

    /// Returns whether this node knows any address at which it could find a peer.
    pub(super) fn may_have_peers(&self) -> bool {
        !self.connector.targets().is_empty()
            || !self.rejoin.is_empty()
            || self.settings.kubernetes.is_some()
    }

    /// Returns whether the forwarding tables must be built again, and resets this flag.
    pub(super) fn take_tables_changed(&mut self) -> bool {
        std::mem::take(&mut self.tables_changed) | self.paths.take_tables_changed()
    }

    /// Returns the warnings about links and paths.
    pub(super) fn warnings(&self, now: Time) -> Vec<Problem> {
        let mut all: Vec<_> = Code::Overloaded.each(self.paths.overload_warning()).collect();
        all.extend(Code::ConnectionLimit.each(self.limit_warning(now)));
        all.extend(Code::ConnectionLimit.each(self.refusal_warnings()));
        all.extend(Code::PacketsLost.each(self.loss_warnings(now)));
        all.extend(Code::PacketsLost.each(self.batch_warning()));
        all.extend(Code::Setting.each(self.announce_warning()));
        all.extend(Code::Setting.each(self.avoidance_warning()));
        all.extend(Code::KernelPath.each(self.kernel_failures.iter().cloned()));
        all.extend(Code::SettingsDiffer.each(self.setting_warnings()));
        all.extend(Code::WrongSecret.each(self.wrong_secret_warning(now)));
        all.extend(Code::CannotConnect.each(self.mismatch_warnings(now)));
        all.extend(Code::FaultyNode.each(self.quarantine_warnings(now)));
        all
    }

    /// Returns the number of new connections that exceeded the limit.
    pub fn over_limit(&self) -> OverLimit {
        self.peers.over_limit
    }

    /// Returns the counters of the gossip node.
    pub fn gossip_stats(&self) -> &weft_gossip::Stats {
        self.node.stats()
    }

    /// Returns the nickname with which this node has started.
    pub(crate) fn own_nickname(&self) -> &str {
        &self.settings.nickname
    }

    fn log_peer(&self, peer: PeerName, message: &str) {
        info!(peer = self.label(peer), "{message}");
    }

    /// Returns a node's name for people: the short name and the nickname, `a1b2c3d4e5(h1)`.
    pub fn label(&self, peer: PeerName) -> String {
        self.node.label(peer)
    }
}
