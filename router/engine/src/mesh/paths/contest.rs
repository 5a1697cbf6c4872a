//! Compares the direct path with another address of the peer, its *rival*, by what each delivers.
//!
//! Probes on both show delay and loss. Only data shows how much a path carries, so a path that data has strained gives
//! way to an untried rival, and the rate of each is remembered. Decision 59 has the reasons.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use weft_gossip::Time;

use super::throughput::{Sample, Strain};

/// The number of probes for each side, and the time between two of either side.
const ROUNDS: usize = 64;
const INTERVAL: Duration = Duration::from_millis(35);

/// The same until the rival has replied. Both NATs may have to open first.
const KNOCKS: usize = 6;
const KNOCK_INTERVAL: Duration = Duration::from_millis(500);

/// The number of its probes that a lossy side has lost at least, and the factor by which the other one must lose fewer.
const LOSSY: usize = 8;
const GAIN: usize = 4;

/// A side is nearer if it saves a third of the round trip, and this time.
const MARGIN: Duration = Duration::from_millis(5);

/// The first and the longest pause between two contests.
const PAUSES: [Duration; 2] = [Duration::from_secs(4), Duration::from_secs(300)];

/// The time without trouble after which new trouble ends a long pause.
const CALM: Duration = Duration::from_secs(60);

/// The time for which a rate is remembered, and the most addresses with one.
const MEMORY: Duration = Duration::from_secs(3600);
const MAX_KNOWN: usize = 8;

/// The probes to one address.
#[derive(Debug, Default)]
struct Side {
    sent: usize,
    pending: BTreeMap<u32, Time>,
    shortest: Option<Duration>,
}

#[derive(Debug)]
struct Race {
    rival: SocketAddr,
    /// The direct path, and the rival.
    sides: [Side; 2],
    due: Time,
}

/// The next step of a contest.
pub(super) enum Move {
    /// A probe is due, to the rival or on the direct path.
    Probe(Option<SocketAddr>),
    /// The rival has won.
    To(SocketAddr),
}

/// The comparisons of one peer's addresses.
#[derive(Debug, Default)]
pub(super) struct Contest {
    race: Option<Race>,
    /// The last rival.
    last: Option<SocketAddr>,
    /// The address that has just lost.
    left: Option<IpAddr>,
    /// The end of the last contest, and the pause after it.
    ended: Time,
    pause: Duration,
    troubled: Option<Time>,
    /// The last sample of the direct path.
    present: Option<Sample>,
    /// The rate of each address: the last one that strained it, unless it has carried more since.
    known: BTreeMap<IpAddr, (Sample, Time)>,
}

impl Contest {
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.race.as_ref().map(|race| race.due)
    }

    /// Handles the recent data on the direct path.
    pub(super) fn handle_sample(&mut self, address: IpAddr, sample: Sample, now: Time) {
        self.known.retain(|_, (_, at)| now.since(*at) < MEMORY);
        // If the data needs no more here, it has not filled the queue of the last path either.
        if let Some((left, _)) = self.left.take().and_then(|left| self.known.get_mut(&left)) {
            let is_modest = sample.strain.is_none() && !sample.exceeds(*left);
            left.strain.take_if(|strain| *strain == Strain::Queue && is_modest);
        }
        let is_news = match self.known.get(&address) {
            Some((known, _)) => sample.strain.is_some() || sample.exceeds(*known),
            None => self.known.len() < MAX_KNOWN,
        };
        self.known.extend(is_news.then_some((address, (sample, now))));
        self.present = Some(sample);
    }

    /// Handles a move of the direct path. After one that no contest has caused, the next contest follows soon.
    pub(super) fn handle_move(&mut self, to: SocketAddr, was_won: bool, now: Time) {
        (self.race, self.present, self.ended) = (None, None, now);
        if !was_won || !self.known.contains_key(&to.ip()) {
            self.pause = PAUSES[0];
        }
    }

    /// Returns whether a contest should begin. `is_lossy` and `rtt` come from the regular probes of the direct path.
    pub(super) fn is_due(&mut self, is_lossy: bool, rtt: Duration, now: Time) -> bool {
        // A few packets are not worth the probes.
        let Some(sample) = self.present else { return false };
        let has_trouble = is_lossy || sample.strain.is_some();
        if has_trouble && self.troubled.replace(now).is_none_or(|at| now.since(at) >= CALM) {
            self.pause = self.pause.min(PAUSES[0]);
        }
        (has_trouble || rtt > MARGIN) && self.race.is_none() && now.since(self.ended) >= self.pause
    }

    /// Begins a contest with the next of these rivals. Returns whether there is one.
    pub(super) fn begin(&mut self, rivals: &[SocketAddr], now: Time) -> bool {
        let next = rivals.iter().filter(|rival| Some(**rival) > self.last).min();
        if next.is_none() {
            self.pause = (2 * self.pause).clamp(PAUSES[0], PAUSES[1]);
        }
        (self.last, self.ended) = (next.or(rivals.iter().min()).copied(), now);
        self.race = self.last.map(|rival| Race { rival, sides: Default::default(), due: now });
        self.race.is_some()
    }

    pub(super) fn cancel(&mut self) {
        self.race = None;
    }

    /// Returns the next step if it is due. `direct` is the present address, whose replies take up to `reply_time`.
    pub(super) fn poll(
        &mut self,
        token: u32,
        direct: IpAddr,
        reply_time: Duration,
        now: Time,
    ) -> Option<Move> {
        let Race { rival, sides: [own, other], due } =
            self.race.as_mut().filter(|race| race.due <= now)?;
        let is_open = other.shortest.is_some();
        if other.sent >= if is_open { ROUNDS } else { KNOCKS } {
            self.ended = now;
            let race = self.race.take().filter(|race| self.is_won(race, direct, now))?;
            self.left = Some(direct);
            return Some(Move::To(race.rival));
        }
        let (side, to) =
            if is_open && own.sent <= other.sent { (own, None) } else { (other, Some(*rival)) };
        side.sent += 1;
        side.pending.insert(token, now);
        *due = now
            + match to {
                _ if !is_open => KNOCK_INTERVAL,
                Some(_) if side.sent == ROUNDS => KNOCK_INTERVAL + reply_time,
                _ => INTERVAL,
            };
        Some(Move::Probe(to))
    }

    pub(super) fn handle_reply(&mut self, token: u32, now: Time) {
        let Some(Race { sides: [own, other], due, .. }) = &mut self.race else { return };
        let was_open = other.shortest.is_some();
        for side in [own, &mut *other] {
            let rtt = side.pending.remove(&token).map(|sent| now.since(sent));
            side.shortest = side.shortest.into_iter().chain(rtt).min();
        }
        if !was_open && other.shortest.is_some() {
            (*other, *due) = (Side { shortest: other.shortest, ..Side::default() }, now);
        }
    }

    fn is_won(
        &self,
        Race { rival, sides: [own, other], .. }: &Race,
        direct: IpAddr,
        now: Time,
    ) -> bool {
        let Some((own_rtt, other_rtt)) = own.shortest.zip(other.shortest) else { return false };
        let (own_lost, other_lost) = (own.pending.len(), other.pending.len());
        let loses_less = own_lost >= LOSSY && GAIN * other_lost <= own_lost;
        let is_sound = other_lost < LOSSY / 2;
        let is_nearer = is_sound && other_rtt * 3 / 2 + MARGIN < own_rtt;
        let [own_rate, other_rate] = [direct, rival.ip()].map(|ip| Some(self.known.get(&ip)?.0));
        let exceeds = |one: Option<Sample>, other| {
            one.zip(other).is_some_and(|(one, other)| one.exceeds(other))
        };
        let has_limit = other_rate.is_some_and(|sample| sample.strain.is_some());
        match self.present.and_then(|sample| sample.strain) {
            _ if has_limit && exceeds(own_rate, other_rate) => false,
            Some(_) if is_sound && exceeds(other_rate, own_rate) => true,
            // The data itself causes this delay and loss, and would do so there too.
            Some(Strain::Queue) => !has_limit && (is_nearer || loses_less),
            Some(Strain::Loss) => loses_less || !has_limit && is_sound,
            None => {
                let is_unfit = |(sample, at): &(Sample, Time)| match sample.strain {
                    // Probes do not show whether a path still loses data.
                    Some(Strain::Loss) => now.since(*at) < PAUSES[1],
                    // A queue that never empties comes to look like distance.
                    Some(Strain::Queue) => {
                        self.present.is_some_and(|present| !sample.exceeds(present))
                    }
                    None => false,
                };
                loses_less || is_nearer && !self.known.get(&rival.ip()).is_some_and(is_unfit)
            }
        }
    }
}
