//! Replaces the keys of a session while the session continues. Each set of keys belongs to one epoch.
//!
//! ```text
//! initiator                                   responder
//!  keys are due       -- Offer(index, key) ---->  can open packets of the new epoch
//!  opens and seals    <--- Answer(index, key) --
//!  in the new epoch   -- Confirm -------------->  seals in the new epoch, drops the old one soon
//!  drops the old one  <--- Done ----------------
//! ```
//!
//! A node seals in an epoch only when the other end can open its packets. A node drops an old epoch only when the other
//! end has stopped sealing in it, and packets in flight have had time to arrive. A key change therefore loses no
//! packets.

mod message;

use std::sync::Arc;
use std::time::Duration;

use zeroize::Zeroizing;

use crate::exchange::{Ephemeral, PUBLIC_LEN};
use crate::{Opener, ReceiverIndex, Role, Sealer, SessionKeys, Suite};
use message::{KeyShare, Message, Step};

/// The time for which packets of an old epoch are still accepted after the last one was sealed.
const GRACE: Duration = Duration::from_secs(10);

/// The maximum number of old epochs. If the peer changes keys so fast that more than this would be within their
/// [`GRACE`], further changes are refused. This bounds the memory and computation that a peer can cause.
const MAX_OLD: usize = 8;

/// The number of packets after which a key is due for replacement at any age. It is so far below
/// [`MAX_PACKETS`](crate::MAX_PACKETS) that the key cannot run out before the change completes.
const MANY_PACKETS: u64 = 1 << 59;

/// The times at which keys are replaced.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RekeyTimes {
    max_age: Duration,
}

impl RekeyTimes {
    /// Replaces keys in use before they reach the age `max_age`. If a change is due but cannot complete, the
    /// session expires after another half of that time.
    pub const fn with_max_age(max_age: Duration) -> Self {
        Self { max_age }
    }

    /// Returns the age at which a key change begins: between 3/4 and 9/10 of the maximum. The spread keeps sessions
    /// that began together from changing keys together.
    fn due(self, jitter: u16) -> Duration {
        let spread = self.max_age.saturating_mul(3) / 20;
        let part = spread.saturating_mul(jitter.into()) / (u32::from(u16::MAX) + 1);
        self.max_age.saturating_mul(3) / 4 + part
    }

    /// Returns the interval at which idle keys are checked for new use.
    fn check_interval(self) -> Duration {
        self.max_age / 12
    }

    /// Returns the time after which an unanswered message is sent again.
    fn retry(self) -> Duration {
        self.max_age / 24
    }

    /// Returns how long keys stay in use after a change became due but could not complete.
    fn extension(self) -> Duration {
        self.max_age / 2
    }
}

impl Default for RekeyTimes {
    /// Returns the times for keys that are replaced at least every two minutes.
    fn default() -> Self {
        Self::with_max_age(Duration::from_secs(120))
    }
}

/// The input that a new epoch needs: random numbers, and an index from the session table.
pub struct EpochSeed {
    /// The receiver index of the new epoch: random, and not used by any other session of this node.
    pub index: ReceiverIndex,
    /// The private key for the exchange: 32 random bytes.
    pub secret: Zeroizing<[u8; 32]>,
    /// A random number that spreads the times of key changes.
    pub jitter: u16,
}

/// The receiver indices in packets of one epoch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReceiverIndices {
    /// The index in packets to this node.
    pub ours: ReceiverIndex,
    /// The index in packets to the peer.
    pub theirs: ReceiverIndex,
}

/// The keys of one session, replaced after a time or a number of packets.
///
/// `now` is the time since an origin that the caller chooses. After each call of a `handle_*` method, do the following
/// in this order:
///
/// 1. If [`Epochs::take_changed`] returns true, publish [`Epochs::sealer`] and [`Epochs::openers`] to the data plane.
/// 2. Send the messages from [`Epochs::poll_message`]. **Never send one before step 1 is complete**, because it tells
///    the peer that it may rely on the new keys.
/// 3. Schedule [`Epochs::handle_timeout`] for the time that [`Epochs::poll_timeout`] returns.
///
/// Messages may be lost, but the transport must keep their order and authenticate the peer.
pub struct Epochs {
    role: Role,
    suite: Suite,
    times: RekeyTimes,
    /// The epoch in which this node seals. The connection begins with epoch 0.
    number: u64,
    current: Epoch,
    /// The number of packets sealed in all earlier epochs, without probes and similar packets.
    used_before: u64,
    /// The start of the current epoch.
    since: Duration,
    /// The age at which the current epoch is due for replacement.
    due: Duration,
    /// The time at which the session expires. Set once the epoch is due for replacement and in use.
    expires: Option<Duration>,
    state: State,
    /// Epochs in which neither side seals any more, and the times at which they are dropped.
    old: Vec<(Duration, Receiving)>,
    /// The time of the next check whether a key change is due.
    next_check: Duration,
    outgoing: Vec<Message>,
    changed: bool,
}

/// The keys of one epoch.
struct Epoch {
    chain: Zeroizing<[u8; 32]>,
    sealer: Arc<Sealer>,
    receiving: Receiving,
}

/// The receiver index and the key that open packets of one epoch.
#[derive(Clone)]
struct Receiving {
    index: ReceiverIndex,
    opener: Arc<Opener>,
}

/// The progress of a key change.
enum State {
    /// No key change is in progress.
    Settled,
    /// This node has offered the next epoch.
    Offered { key: Ephemeral, share: KeyShare, jitter: u16, resend_at: Duration },
    /// This node has answered an offer of the next epoch, and can open packets of it.
    Answered { offer: KeyShare, answer: KeyShare, next: Box<Epoch>, jitter: u16 },
    /// This node seals in the current epoch, which it offered. The peer may still seal in the previous one.
    Confirming { before: Receiving, resend_at: Duration },
}

impl Epochs {
    /// Begins epoch 0 with the keys of a new connection. `jitter` is a random number.
    pub fn new(
        keys: &SessionKeys,
        role: Role,
        suite: Suite,
        indices: ReceiverIndices,
        times: RekeyTimes,
        jitter: u16,
        now: Duration,
    ) -> Self {
        let due = times.due(jitter);
        Self {
            role,
            suite,
            times,
            number: 0,
            current: Epoch::new(keys, suite, indices),
            used_before: 0,
            since: now,
            due,
            expires: None,
            state: State::Settled,
            old: Vec::new(),
            next_check: now.saturating_add(due),
            outgoing: Vec::new(),
            changed: true,
        }
    }

    /// Returns the key that seals packets to the peer.
    pub fn sealer(&self) -> &Arc<Sealer> {
        &self.current.sealer
    }

    /// Returns the keys that open the peer's packets, each with the receiver index that its packets carry: one for
    /// every epoch in which the peer may seal.
    pub fn openers(&self) -> impl Iterator<Item = (ReceiverIndex, &Arc<Opener>)> {
        let other = match &self.state {
            State::Settled | State::Offered { .. } => None,
            State::Answered { next, .. } => Some(&next.receiving),
            State::Confirming { before, .. } => Some(before),
        };
        let old = self.old.iter().map(|(_, receiving)| receiving);
        std::iter::once(&self.current.receiving)
            .chain(other)
            .chain(old)
            .map(|receiving| (receiving.index, &receiving.opener))
    }

    /// Returns the number of packets sealed to the peer in all epochs, without those of [`Sealer::seal_upkeep`].
    pub fn used(&self) -> u64 {
        self.used_before.saturating_add(self.current.sealer.used())
    }

    /// Returns the number of the current epoch, which is also the number of key changes.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// Returns whether the sealer or the openers changed since the last call.
    pub fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.changed)
    }

    /// Returns the next message to send to the peer.
    pub fn poll_message(&mut self) -> Option<Vec<u8>> {
        (!self.outgoing.is_empty()).then(|| self.outgoing.remove(0).encode())
    }

    /// Returns the time at which [`Epochs::handle_timeout`] is due.
    pub fn poll_timeout(&self) -> Duration {
        let resend_at = match &self.state {
            State::Settled | State::Answered { .. } => None,
            State::Offered { resend_at, .. } | State::Confirming { resend_at, .. } => {
                Some(*resend_at)
            }
        };
        let old = self.old.iter().map(|(until, _)| *until).min();
        [resend_at, old, self.expires].into_iter().flatten().fold(self.next_check, Duration::min)
    }

    /// Handles everything that is due at `now`. Calls `seed` if a key change begins.
    ///
    /// # Errors
    /// [`KeysExpired`]: close the session.
    pub fn handle_timeout(
        &mut self,
        seed: &mut dyn FnMut() -> EpochSeed,
        now: Duration,
    ) -> Result<(), KeysExpired> {
        let before = self.old.len();
        self.old.retain(|(until, _)| *until > now);
        self.changed |= self.old.len() != before;
        if self.expires.is_some_and(|expires| now >= expires) {
            return Err(KeysExpired);
        }
        if now >= self.next_check {
            self.next_check = now.saturating_add(self.times.check_interval());
            self.start_if_due(seed, now);
        }
        let retry = self.times.retry();
        match &mut self.state {
            State::Offered { share, resend_at, .. } if now >= *resend_at => {
                *resend_at = now.saturating_add(retry);
                let step = Step::Offer(*share);
                self.send(self.number.saturating_add(1), step);
            }
            State::Confirming { resend_at, .. } if now >= *resend_at => {
                *resend_at = now.saturating_add(retry);
                self.send(self.number, Step::Confirm);
            }
            State::Settled
            | State::Offered { .. }
            | State::Answered { .. }
            | State::Confirming { .. } => {}
        }
        Ok(())
    }

    /// Handles a message from the peer. Calls `seed` if the message begins a key change.
    ///
    /// # Errors
    /// [`RekeyError`]: the peer is at fault. The session continues with its current keys.
    pub fn handle_message(
        &mut self,
        bytes: &[u8],
        seed: &mut dyn FnMut() -> EpochSeed,
        now: Duration,
    ) -> Result<(), RekeyError> {
        let Message { epoch, step } = Message::decode(bytes)?;
        match step {
            Step::Offer(share) => self.handle_offer(epoch, share, seed, now),
            Step::Answer(share) => self.handle_answer(epoch, share, now),
            Step::Confirm => self.handle_confirm(epoch, now),
            Step::Done => {
                if epoch == self.number {
                    self.settle(now);
                }
                Ok(())
            }
        }
    }

    /// Begins a key change if the keys are old enough and in use, or have sealed too many packets.
    fn start_if_due(&mut self, seed: &mut dyn FnMut() -> EpochSeed, now: Duration) {
        let sealer = &self.current.sealer;
        let aged = now.saturating_sub(self.since) >= self.due && sealer.used() > 0;
        if !aged && sealer.sealed() < MANY_PACKETS {
            return;
        }
        if self.expires.is_none() {
            self.expires = Some(now.saturating_add(self.times.extension()));
        }
        if let State::Settled = self.state {
            let EpochSeed { index, secret, jitter } = seed();
            let key = Ephemeral::new(&secret);
            let share = KeyShare { index, public: key.public() };
            self.state = State::Offered { key, share, jitter, resend_at: now };
        }
    }

    fn handle_offer(
        &mut self,
        epoch: u64,
        offer: KeyShare,
        seed: &mut dyn FnMut() -> EpochSeed,
        now: Duration,
    ) -> Result<(), RekeyError> {
        let next = self.number.saturating_add(1);
        // A retransmission of an earlier offer.
        if epoch <= self.number {
            return Ok(());
        }
        if epoch != next {
            return Err(RekeyError::Misplaced { epoch, ours: self.number });
        }
        match &self.state {
            // When two offers cross, the client's counts.
            State::Offered { .. } if self.role == Role::Client => return Ok(()),
            State::Answered { offer: known, answer, .. } => {
                if *known != offer {
                    return Err(RekeyError::Misplaced { epoch, ours: self.number });
                }
                let step = Step::Answer(*answer);
                self.send(epoch, step);
                return Ok(());
            }
            // The peer offers the next epoch, so it seals in the current one.
            State::Confirming { .. } => self.settle(now),
            State::Settled | State::Offered { .. } => {}
        }
        if self.old.len() >= MAX_OLD {
            return Err(RekeyError::TooOften);
        }
        let EpochSeed { index, secret, jitter } = seed();
        let key = Ephemeral::new(&secret);
        let answer = KeyShare { index, public: key.public() };
        let epoch_keys = self.derive(&key, epoch, offer, answer, answer.index, offer)?;
        self.state = State::Answered { offer, answer, next: Box::new(epoch_keys), jitter };
        self.changed = true;
        self.send(epoch, Step::Answer(answer));
        Ok(())
    }

    fn handle_answer(
        &mut self,
        epoch: u64,
        answer: KeyShare,
        now: Duration,
    ) -> Result<(), RekeyError> {
        let State::Offered { key, share, jitter, .. } = &self.state else {
            // A retransmission, or an answer to an offer that was dropped in favour of the peer's own.
            return Ok(());
        };
        let (offer, jitter) = (*share, *jitter);
        if epoch != self.number.saturating_add(1) {
            return Ok(());
        }
        let next = self.derive(key, epoch, offer, answer, offer.index, answer)?;
        let before = self.enter(next, jitter, now);
        let resend_at = now.saturating_add(self.times.retry());
        self.state = State::Confirming { before, resend_at };
        self.send(epoch, Step::Confirm);
        Ok(())
    }

    fn handle_confirm(&mut self, epoch: u64, now: Duration) -> Result<(), RekeyError> {
        match std::mem::replace(&mut self.state, State::Settled) {
            State::Answered { next, jitter, .. } if epoch == self.number.saturating_add(1) => {
                let before = self.enter(*next, jitter, now);
                self.old.push((now.saturating_add(GRACE), before));
            }
            state => {
                self.state = state;
                if epoch != self.number || epoch == 0 {
                    return Err(RekeyError::Misplaced { epoch, ours: self.number });
                }
            }
        }
        self.send(epoch, Step::Done);
        Ok(())
    }

    /// Ends the key change: the peer seals in the current epoch, so the previous one has no new packets.
    fn settle(&mut self, now: Duration) {
        match std::mem::replace(&mut self.state, State::Settled) {
            State::Confirming { before, .. } => {
                self.old.push((now.saturating_add(GRACE), before));
            }
            state => self.state = state,
        }
    }

    /// Makes `next` the current epoch. Returns the key that opens packets of the previous epoch; its other keys are
    /// dropped.
    fn enter(&mut self, next: Epoch, jitter: u16, now: Duration) -> Receiving {
        self.number = self.number.saturating_add(1);
        self.used_before = self.used();
        self.since = now;
        self.due = self.times.due(jitter);
        self.next_check = now.saturating_add(self.due);
        self.expires = None;
        self.changed = true;
        std::mem::replace(&mut self.current, next).receiving
    }

    /// Derives the keys of an epoch. Both key shares are part of the input, so the keys match only if both ends saw the
    /// same shares.
    fn derive(
        &self,
        key: &Ephemeral,
        epoch: u64,
        offer: KeyShare,
        answer: KeyShare,
        ours: ReceiverIndex,
        theirs: KeyShare,
    ) -> Result<Epoch, RekeyError> {
        let shared = key.agree(&theirs.public).ok_or(RekeyError::WeakKey)?;
        let mut input = Zeroizing::new(Vec::with_capacity(32 + 8 + 2 * PUBLIC_LEN));
        input.extend_from_slice(shared.as_slice());
        input.extend_from_slice(&epoch.to_le_bytes());
        input.extend_from_slice(&offer.public);
        input.extend_from_slice(&answer.public);
        let keys = SessionKeys::next(&self.current.chain, &input, self.role);
        Ok(Epoch::new(&keys, self.suite, ReceiverIndices { ours, theirs: theirs.index }))
    }

    fn send(&mut self, epoch: u64, step: Step) {
        self.outgoing.push(Message { epoch, step });
    }
}

impl Epoch {
    fn new(
        keys: &SessionKeys,
        suite: Suite,
        ReceiverIndices { ours, theirs }: ReceiverIndices,
    ) -> Self {
        Self {
            chain: keys.chain(),
            sealer: Arc::new(keys.sealer(theirs, suite)),
            receiving: Receiving { index: ours, opener: Arc::new(keys.opener(suite)) },
        }
    }
}

/// The session's keys are too old and could not be replaced. Close the session and connect again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the session keys are too old and the peer did not agree to new ones")]
pub struct KeysExpired;

/// The reason why a rekeying message was refused. The sender is always at fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RekeyError {
    /// The bytes are not a complete message of a known kind.
    #[error("rekeying message of {len} bytes is malformed")]
    Malformed {
        /// The length in bytes.
        len: usize,
    },
    /// The message is for an epoch that is not the next one, or contradicts an earlier message.
    #[error("a rekeying message for epoch {epoch} does not fit epoch {ours}")]
    Misplaced {
        /// The epoch in the message.
        epoch: u64,
        /// The epoch in which this node seals.
        ours: u64,
    },
    /// The peer changes keys so often that old epochs accumulate.
    #[error("the peer changes keys faster than old ones can be dropped")]
    TooOften,
    /// A public key has small order, which would make the shared secret a constant.
    #[error("the public key in a rekeying message is of small order")]
    WeakKey,
}

#[cfg(test)]
mod tests;
