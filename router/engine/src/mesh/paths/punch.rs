//! Searches for a direct path to peers that are only reachable through relays, with hole punching.
//!
//! Link records contain the addresses at which other nodes see a peer. If the peer is behind a NAT, these are its
//! public addresses. In a *round*, both nodes probe all such addresses of each other, one after the other. Their probes
//! open their own NATs for the probes of the other node (RFC 5128, section 3.3; RFC 8445). This works only if both do
//! it at the same time, so the node that starts a round asks the other one to join.
//!
//! Some NATs use a different port for each destination. Then the records do not contain the right address. But if the
//! other node's NAT accepts packets from unknown addresses, the peer's probe arrives there and reveals the address.
//!
//! The pauses between unsuccessful rounds increase, so that a hopeless search costs little. They end while no Pod
//! sends to the peer. A new address of the peer starts a new round at once.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use weft_gossip::Time;

use super::monitor::PathEnd;

/// The number of times that each address is probed in a round. A NAT may reject probes until the peer behind it has
/// sent its own first probe.
const TURNS: usize = 2;

/// The pause after the first round, and the maximum pause.
const MIN_PAUSE: Duration = Duration::from_secs(15);
const MAX_PAUSE: Duration = Duration::from_secs(300);

/// The minimum time between two rounds at the request of the peer.
const MIN_REQUESTED_PAUSE: Duration = Duration::from_secs(5);

/// The search for a direct path to one peer.
#[derive(Debug, Clone, Default)]
pub(super) struct Punch {
    /// The addresses of the peer that other nodes report.
    addresses: BTreeSet<SocketAddr>,
    /// The number of probes that remain in this round.
    turns_left: usize,
    last: Option<SocketAddr>,
    pause: Duration,
    /// The time at which this node starts the next round.
    next_round: Option<Time>,
    round_started: Option<Time>,
}

impl Punch {
    /// Replaces the known addresses, and starts a round if it is due or `requested` by the peer. `used` is the time of
    /// the last packet to the peer. Returns whether the peer must be asked to join the round.
    pub(super) fn update(
        &mut self,
        addresses: BTreeSet<SocketAddr>,
        end: PathEnd,
        requested: bool,
        used: Time,
        now: Time,
    ) -> bool {
        let has_new = !addresses.is_subset(&self.addresses);
        self.addresses = addresses;
        if self.turns_left > 0 || self.addresses.is_empty() {
            return false;
        }
        // The node with the lower name starts the rounds. The other node does so only if it knows a new address, or
        // if it sends packets and the peer has missed its turn.
        let is_used = self.round_started.is_none_or(|started| used > started);
        let is_due = match end {
            PathEnd::Low => {
                (is_used || self.pause <= MIN_PAUSE)
                    && self.next_round.is_none_or(|next| next <= now)
            }
            PathEnd::High => {
                is_used && self.next_round.is_some_and(|next| next + MIN_REQUESTED_PAUSE <= now)
            }
        };
        let joins =
            requested && self.round_started.is_none_or(|at| now.since(at) >= MIN_REQUESTED_PAUSE);
        if !(has_new || is_due || joins) {
            return false;
        }
        self.turns_left = TURNS * self.addresses.len();
        self.round_started = Some(now);
        self.pause = (2 * self.pause).clamp(MIN_PAUSE, MAX_PAUSE);
        self.next_round = Some(now + self.pause);
        !joins
    }

    /// Returns the next address to probe in this round.
    pub(super) fn next_address(&mut self) -> Option<SocketAddr> {
        self.turns_left = self.turns_left.checked_sub(1)?;
        let later = self.addresses.iter().find(|address| Some(**address) > self.last);
        self.last = later.or_else(|| self.addresses.first()).copied();
        self.last
    }
}
