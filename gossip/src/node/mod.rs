//! The node: its knowledge of the mesh, and its messages to neighbours.

mod advice;
mod agreement;
mod cache;
mod catch_up;
mod clocks;
mod concerns;
pub(crate) mod condition;
mod copies;
mod custody;
mod decoded;
mod deletions;
mod disputes;
pub(crate) mod ephemeral;
mod exchange;
mod fetch;
mod forgotten;
mod host;
pub(crate) mod inheritance;
mod joins;
mod levels;
mod links;
mod listeners;
mod members;
mod missed;
pub(crate) mod networks;
mod objects;
mod orders;
mod own_pods;
mod own_records;
mod permanent;
mod plan;
mod query;
pub(crate) mod reach;
pub mod rehearsal;
mod rights;
mod room;
mod rounds;
mod saved;
mod settle;
mod spread;
#[cfg(test)]
mod tests;
mod uplink;

use std::{
    collections::{BTreeMap, VecDeque},
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use ipnet::IpNet;
use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use weft_crypto::{Identity, PeerName};
use weft_rate::Allowance;

pub use self::concerns::Concern;
pub use self::orders::MergePlan;
pub use self::plan::{MembershipChange, Plan};
pub use self::room::host_of;
use self::{
    agreement::Agreement,
    cache::PeerCache,
    catch_up::{Backlog, CatchUp},
    copies::Copies,
    decoded::DecodedRecords,
    disputes::Disputes,
    fetch::Fetches,
    forgotten::Forgotten,
    levels::Features,
    links::PublishedLinks,
    missed::{Missed, Timing},
    objects::SharedState,
    own_records::OwnRecords,
    rights::MemberRights,
    rounds::Rounds,
    spread::Spread,
};
use crate::{
    Config, Event, MessageError, Persist, RecordPool, RestoreError, Saved, Stats, Time, Transmit,
    ipam::{AllocateError, Ipam, IpamConfig, Request, RequestId},
    limits::{CROWD_LINK_DELAY, LOST_LINK_DELAY, PENDING_LINK_DELAY, RTT_DELAY},
    membership::{LinkState, canonical},
    message::Message,
    store::Store,
    topology::Topology,
};

/// One node of the mesh: the record store, the state derived from it, and the address ring.
///
/// # Contract
///
/// A node does no I/O. Its state changes only in the calls below, each of which takes the current time. Inputs are the
/// `handle_*` methods, [`Self::allocate`], [`Self::cancel`], [`Self::release`] and [`Self::persisted`]. After each
/// input, drain the outputs **in this order**, each until it returns `None`:
///
/// 1. [`Self::poll_persist`]: write the data to disk in this order, and call [`Self::persisted`] once it is durable.
///    Nothing else has to wait for the write.
/// 2. [`Self::poll_transmit`]: send the message to the neighbour, in order. The node holds back every message that
///    depends on a write until that is durable, so returned messages can be sent at once.
/// 3. [`Self::poll_event`]: handle the event. Results of allocations are also held back until they are durable.
///
/// Then wait for the next input, or until the time that [`Self::poll_timeout`] returns, and call
/// [`Self::handle_timeout`]. The time must never decrease.
///
/// After a crash, [`Self::new`] with the data on disk creates a node that keeps all promises of the previous one.
/// Writes that [`Self::persisted`] did not confirm may be missing. When the written data has grown long, replace it
/// with a [`Self::snapshot`].
pub struct Node {
    name: PeerName,
    identity: Arc<Identity>,
    config: Config,
    rng: ChaCha8Rng,
    store: Store,
    decoded: DecodedRecords,
    rights: MemberRights,
    own: OwnRecords,
    copies: Copies,
    features: Features,
    ipam: Ipam,
    /// The shared objects and the Pods of all nodes.
    shared: SharedState,
    cache: PeerCache,
    catch_up: CatchUp,
    missed: Missed,
    /// The time of the last input, which is also that of the messages that it causes.
    last_input: Time,
    neighbours: BTreeMap<PeerName, Neighbour>,
    topology: Topology,
    /// The generation of `topology` at the last [`Event::LinksChanged`].
    links_generation: u64,
    links: PublishedLinks,
    rounds: Rounds,
    pool: Option<RecordPool>,
    spread: Spread,
    fetches: Fetches,
    /// Results of allocations, each with the token of the write that it depends on.
    outcomes: VecDeque<(u64, RequestId, Result<Vec<IpNet>, AllocateError>)>,
    transmits: VecDeque<Transmit>,
    events: VecDeque<Event>,
    routes_generation: u64,
    forgotten: Forgotten,
    disputes: Disputes,
    inheriting: Option<inheritance::Inheriting>,
    stats: Stats,
}

/// A node with a control connection to this one.
#[derive(Clone, Debug)]
struct Neighbour {
    address: SocketAddr,
    outbound: bool,
    state: LinkState,
    /// Whether it has chosen this node as its parent in the tree.
    is_child: bool,
    /// The records that this node sent because the neighbour lacked them.
    replies: Allowance,
    /// The versions up to which it has restored the origins in its next request.
    restored: BTreeMap<PeerName, u64>,
    /// The number of milliseconds by which its clock is ahead of this node's, if it has told its time.
    clock: Option<i128>,
    agreement: Agreement,
    /// The records that may be missing; `None` unless the link is behind.
    backlog: Option<Backlog>,
    /// The number of summaries to which it has not replied.
    unanswered: u32,
    timing: Timing,
}

impl Node {
    /// Creates a node. `seed` must differ between nodes and between starts. `restored` is the saved state of the
    /// previous run, if any.
    ///
    /// # Errors
    /// The saved state is unusable or belongs to another node, or the address space is invalid. See [`RestoreError`].
    pub fn new(
        config: Config,
        identity: Arc<Identity>,
        seed: [u8; 32],
        restored: Option<&Saved>,
        now: Time,
    ) -> Result<Self, RestoreError> {
        let name = identity.name();
        let mut rng = ChaCha8Rng::from_seed(seed);
        let mut ipam_seed = [0; 32];
        rng.fill_bytes(&mut ipam_seed);
        let restored = restored.map(|it| saved::restore(it, name, config.level)).transpose()?;
        let (own, ceiling, records, ipam) = match restored {
            Some(restored) => {
                let own = OwnRecords::restored(&restored, &config.version);
                (own, restored.ceiling, restored.records, Some(restored.ipam))
            }
            None => (OwnRecords::new(&config.version), 0, Vec::new(), None),
        };
        let transfers = own_records::transfers(&records);
        let ipam_config = IpamConfig {
            name,
            pools: config.ranges.clone(),
            init: config.init.clone(),
            targets: config.targets,
            cool_down: config.cool_down,
            confirmed_only: config.trust.signers().next().is_none(),
        };
        let mut node = Self {
            rights: MemberRights::new(name, config.trust.clone()),
            copies: Copies::new(config.boot_id),
            name,
            identity,
            config,
            rng,
            store: Store::default(),
            decoded: DecodedRecords::default(),
            own,
            ipam: Ipam::new(ipam_config, ipam, transfers, ipam_seed, now)?,
            features: Features::default(),
            shared: SharedState::new(ceiling),
            cache: PeerCache::default(),
            catch_up: CatchUp::default(),
            missed: Missed::default(),
            last_input: now,
            neighbours: BTreeMap::new(),
            topology: Topology::new(name),
            links_generation: 0,
            links: PublishedLinks::new(now),
            rounds: Rounds::default(),
            pool: None,
            spread: Spread::default(),
            fetches: Fetches::default(),
            outcomes: VecDeque::new(),
            transmits: VecDeque::new(),
            events: VecDeque::new(),
            routes_generation: 0,
            forgotten: Forgotten::default(),
            disputes: Disputes::default(),
            inheriting: None,
            stats: Stats::default(),
        };
        node.update_ledger_room();
        node.restore_own(records, now);
        node.forgotten.update(&node.ipam, name);
        node.drop_forgotten(now);
        node.restore_custody(now)?;
        node.retire_authorities();
        node.sign_orders_again(now);
        node.publish_node();
        node.publish_levels();
        node.publish_links(now);
        node.rounds.schedule(&mut node.rng, now);
        node.settle(now);
        Ok(node)
    }

    /// Shares all records that arrive from now on with other nodes in this process.
    pub fn share_records(&mut self, pool: RecordPool) {
        self.pool = Some(pool);
    }

    /// Handles a new control connection to `peer`. A second call for the same peer means that a new connection has
    /// replaced the old one. `address` is the peer's address as this node sees it.
    pub fn handle_connected(
        &mut self,
        peer: PeerName,
        address: SocketAddr,
        outbound: bool,
        now: Time,
    ) {
        if peer == self.name {
            return;
        }
        let address = canonical(address);
        let (state, replies) = (LinkState::Pending, Allowance::default());
        self.spread.parent.take_if(|parent| *parent == peer);
        let agreement = Agreement::default();
        let neighbour = Neighbour {
            address,
            outbound,
            state,
            is_child: false,
            replies,
            restored: BTreeMap::new(),
            clock: None,
            agreement,
            backlog: Some(Backlog::default()),
            unanswered: 0,
            timing: Timing::default(),
        };
        self.last_input = now;
        self.neighbours.insert(peer, neighbour);
        self.store.accept(peer);
        self.rights.add_neighbour(peer);
        self.link_added(state, now);
        self.announce_joining(peer);
        self.send_urgent_statements(peer);
        self.send_clock(peer, now);
        self.send_uptime(peer);
        // A comparison may not mention this node for a long time if the neighbour knows thousands of others.
        self.offer_own_records(peer);
        // Only one side starts, because one comparison is enough.
        if outbound {
            self.send_summary(peer);
        }
        self.settle(now);
    }

    /// Handles a change in the path of data packets to `peer`. A link in the state [`LinkState::Dead`] does not count
    /// for reachability, even if the control connection still exists.
    pub fn handle_link_state(&mut self, peer: PeerName, state: LinkState, now: Time) {
        let Some(neighbour) = self.neighbours.get_mut(&peer) else { return };
        match (std::mem::replace(&mut neighbour.state, state), state) {
            (before, after) if before == after => return,
            (LinkState::Direct(_), LinkState::Direct(_)) => {
                self.publish_links_after(RTT_DELAY, now)
            }
            // Other nodes must not choose a relay that has lost its direct path.
            (LinkState::Direct(_), _) | (_, LinkState::Dead) => {
                self.publish_links_after(LOST_LINK_DELAY, now);
            }
            _ => self.link_added(state, now),
        }
        if state == LinkState::Dead {
            self.mark_behind(peer);
        }
        self.settle(now);
    }

    /// Handles the loss of the control connection to `peer`.
    pub fn handle_disconnected(&mut self, peer: PeerName, now: Time) {
        self.remove_neighbour(peer, LOST_LINK_DELAY, now);
    }

    /// Ends the gossip with `peer`, although the control connection still works.
    pub fn end_gossip(&mut self, peer: PeerName, now: Time) {
        self.remove_neighbour(peer, self.links.delay(self.decoded.nodes.len(), now), now);
    }

    /// Removes a neighbour, and publishes that after a delay.
    fn remove_neighbour(&mut self, peer: PeerName, delay: Duration, now: Time) {
        if self.neighbours.remove(&peer).is_some() {
            self.rounds.forget_neighbour(peer);
            self.spread.parent.take_if(|parent| *parent == peer);
            self.transmits.retain(|transmit| transmit.to != peer);
            self.forget_unproven(peer, now);
            self.publish_links_after(delay, now);
            self.settle(now);
        }
    }

    /// Handles a change of the peer's address on an existing control connection.
    pub fn handle_address(&mut self, peer: PeerName, address: SocketAddr, now: Time) {
        let address = canonical(address);
        if let Some(neighbour) = self.neighbours.get_mut(&peer)
            && neighbour.address != address
        {
            neighbour.address = address;
            self.publish_links_after(LOST_LINK_DELAY, now);
            self.settle(now);
        }
    }

    /// Handles a message from a neighbour.
    ///
    /// # Errors
    /// The message was invalid, in whole or in part. The error has been counted, valid records have been stored, and
    /// the link stays open.
    pub fn handle_message(
        &mut self,
        from: PeerName,
        bytes: &[u8],
        now: Time,
    ) -> Result<(), MessageError> {
        self.last_input = now;
        self.stats.messages_received += 1;
        let result = self.dispatch(from, bytes, now);
        self.drop_forgotten(now);
        self.settle(now);
        result
    }

    /// Handles everything that is due at `now`. Calling it early is harmless.
    pub fn handle_timeout(&mut self, now: Time) {
        self.last_input = now;
        if self.rounds.is_due(now) {
            self.rounds.schedule(&mut self.rng, now);
            self.store.forget_refusals(now);
            self.fetches.expire(now);
            self.features.check_again();
            self.store.accept_declined(|origin| self.ipam.needs_transfers_of(origin));
            if let Some(peer) = self.next_turn(now) {
                if self.spread.parent == Some(peer) {
                    // A full queue may have dropped the first message.
                    self.send(peer, &Message::Parent(true));
                }
                self.announce_joining(peer);
                self.send_summary(peer);
            }
            self.remind_senders();
            self.compare_objects(now);
        }
        if self.links.poll_timeout().is_some_and(|at| at <= now) {
            self.publish_links(now);
        }
        for peer in self.rounds.take_extra(now) {
            self.send_summary(peer);
        }
        self.spread_timeout(now);
        self.fetch_timeout(now);
        if self.ipam.poll_timeout().is_some_and(|at| at <= now) {
            self.ipam.handle_timeout(now);
        }
        self.cache.handle_timeout(now);
        self.shared_timeout(now);
        self.settle(now);
    }

    /// Returns the time at which [`Self::handle_timeout`] is due.
    pub fn poll_timeout(&self) -> Option<Time> {
        let timers = [
            self.rounds.poll_timeout(!self.neighbours.is_empty()),
            self.links.poll_timeout(),
            self.ipam.poll_timeout(),
            self.shared.accept_at,
            self.missed.until,
            self.cache.poll_timeout(),
            self.spread.poll_timeout(),
            self.fetches.poll_timeout(),
        ];
        timers.into_iter().flatten().min()
    }

    /// Returns the next write to disk.
    pub fn poll_persist(&mut self) -> Option<Persist> {
        self.own.poll_persist(self.name, &self.store, &mut self.ipam)
    }

    /// Returns the complete state to save. It may replace all earlier data from [`Self::poll_persist`]; append later
    /// data to it. Nothing waits for this write.
    pub fn snapshot(&self) -> Vec<u8> {
        self.own.snapshot(self.name, &self.store, &self.ipam)
    }

    /// Confirms that the write with this token, and all with lower tokens, are durable.
    pub fn persisted(&mut self, token: u64, now: Time) {
        self.own.persisted(token);
        self.settle(now);
    }

    /// Returns the next message to send.
    pub fn poll_transmit(&mut self) -> Option<Transmit> {
        if self.transmits.is_empty() {
            // New records of several inputs are pushed together.
            self.push_new_records();
        }
        let transmit = self.transmits.pop_front()?;
        self.stats.messages_sent += 1;
        self.stats.bytes_sent += transmit.bytes.len() as u64;
        Some(transmit)
    }

    /// Returns the next event.
    pub fn poll_event(&mut self) -> Option<Event> {
        let event = self.events.pop_front()?;
        // Repetitions of these events carry no information.
        if matches!(
            event,
            Event::LinksChanged
                | Event::RoutesChanged
                | Event::GroupsChanged
                | Event::HostsChanged
                | Event::UplinksChanged
                | Event::NetworksChanged
                | Event::ObjectsChanged
                | Event::PodsChanged
        ) {
            self.events.retain(|later| *later != event);
        }
        Some(event)
    }

    /// Requests addresses for `key`. The result arrives as an [`Event::Allocated`], at `deadline` at the latest. A key
    /// that already has addresses gets the same ones again.
    pub fn allocate(
        &mut self,
        key: &str,
        request: Request,
        deadline: Time,
        now: Time,
    ) -> RequestId {
        let id = self.ipam.allocate(key, request, deadline, now);
        self.settle(now);
        id
    }

    /// Returns the requests that are decided but not yet durable, with their results. Callers can save dependent state
    /// in the same write. Do not report a result before its [`Event::Allocated`], because it may still change.
    pub fn decided(&self) -> impl Iterator<Item = (RequestId, &Result<Vec<IpNet>, AllocateError>)> {
        self.outcomes.iter().map(|(_, id, result)| (*id, result))
    }

    /// Cancels a request. It has no [`Event::Allocated`], unless that was already returned.
    pub fn cancel(&mut self, id: RequestId, now: Time) {
        self.ipam.cancel(id);
        self.outcomes.retain(|(_, other, _)| *other != id);
        self.settle(now);
    }

    /// Releases and returns the addresses of `key`. They are not assigned again until they have cooled down. If the
    /// node crashes before the release is durable, the key still has them after the restart.
    pub fn release(&mut self, key: &str, now: Time) -> Vec<IpAddr> {
        let freed = self.ipam.release(key, now);
        self.settle(now);
        freed
    }

    /// Sets the free addresses that are kept for Pods, each with its Pod's namespace. They are granted only to members that
    /// may use this namespace.
    pub fn set_kept<'a>(&mut self, kept: impl Iterator<Item = (IpAddr, &'a str)>) {
        self.ipam.set_kept(kept);
    }

    /// Sets the number of other nodes, for counting the majority that founds a ring; `None` if it is not known. See
    /// [`Ipam::set_targets`]. To make a node wait from its start, configure it with at least one target and pass `None`
    /// first.
    pub fn set_targets(&mut self, targets: Option<usize>, now: Time) {
        self.ipam.set_targets(targets, now);
        self.settle(now);
    }

    /// See [`Ipam::expect_callers`].
    pub fn expect_callers(&mut self, until: Time) {
        self.ipam.expect_callers(until);
    }

    /// Returns whether this node is in a ring or knows a node that is.
    pub fn knows_ring(&self) -> bool {
        self.ipam.knows_ring()
    }

    /// Leaves the ring for good. Once no address is in use any more, another node takes over all ranges. Keep the node
    /// running until [`Self::leaving`] reports that it is done. This cannot be undone, and the identity cannot be used
    /// again.
    pub fn leave(&mut self, now: Time) {
        self.ipam.leave(now);
        self.settle(now);
    }

    /// Schedules the publication of a new link.
    fn link_added(&mut self, state: LinkState, now: Time) {
        // The first reply on a new link usually follows at once, and would change the record again.
        let shortest =
            if state == LinkState::Pending { PENDING_LINK_DELAY } else { LOST_LINK_DELAY };
        let delay = self.links.delay(self.decoded.nodes.len(), now);
        self.publish_links_after(delay.max(shortest), now);
    }

    fn publish_links_after(&mut self, delay: Duration, now: Time) {
        self.topology.set_links(self.name, self.own_links().into());
        let can_wait = delay > LOST_LINK_DELAY && self.is_crowded(now);
        self.links.schedule(now + if can_wait { delay.max(CROWD_LINK_DELAY) } else { delay });
    }
}
