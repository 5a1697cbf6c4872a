//! The header of relayed datagrams (`docs/dev/protocol/data.md`, section 5.1).

use weft_forwarding::{MAX_RELAYS, ShortId, relay_header_len};

use crate::frame::part;
use crate::reassembly::Fragment;

/// The maximum number of relays in a header. The first relay is not in it, because the datagram is sealed for that
/// relay.
pub(crate) const MAX_NAMED: usize = MAX_RELAYS - 1;

/// The header of a relayed datagram. It follows the byte with the payload's kind.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct RelayHeader {
    pub(crate) fragment: Fragment,
    /// Identifies the datagram to which a fragment belongs.
    pub(crate) id: u32,
    pub(crate) origin: ShortId,
    pub(crate) destination: ShortId,
    /// The number of relays after the first one that have forwarded the datagram.
    passed: usize,
    /// The number of relays after the first one.
    count: usize,
    /// The relays after the first one. Each relay that forwards the datagram replaces its successor's entry with its
    /// own.
    named: [ShortId; MAX_NAMED],
}

impl RelayHeader {
    /// Creates the header of a datagram that this node sends. `then` are the relays after the first one. Surplus relays
    /// are left out, so that such a datagram never arrives.
    pub(crate) fn new(
        origin: ShortId,
        destination: ShortId,
        then: impl Iterator<Item = ShortId>,
    ) -> Self {
        let mut named = [ShortId::default(); MAX_NAMED];
        let mut count = 0;
        for (place, id) in named.iter_mut().zip(then) {
            *place = id;
            count += 1;
        }
        Self { fragment: Fragment::ONLY, id: 0, origin, destination, passed: 0, count, named }
    }

    /// Returns the header for a fragment of the datagram `id`.
    pub(crate) fn for_fragment(self, fragment: Fragment, id: u32) -> Self {
        Self { fragment, id, ..self }
    }

    pub(crate) fn len(&self) -> usize {
        relay_header_len(self.count)
    }

    /// Returns whether no relay has forwarded the datagram yet. The node that sent it must then be its origin.
    pub(crate) fn is_at_first_relay(&self) -> bool {
        self.passed == 0
    }

    /// Parses a header, and returns it with the datagram that follows.
    pub(crate) fn parse(body: &mut [u8]) -> Option<(Self, &mut [u8])> {
        let fragment = Fragment { index: *body.first()?, count: *body.get(1)? };
        if fragment.index >= fragment.count {
            return None;
        }
        let counts = *body.get(2)?;
        let (passed, count) = (usize::from(counts >> 4), usize::from(counts & 0x0f));
        if count > MAX_NAMED || passed > count {
            return None;
        }
        let mut named = [ShortId::default(); MAX_NAMED];
        for (index, place) in named.iter_mut().enumerate().take(count) {
            *place = ShortId(part(body, relay_header_len(index))?);
        }
        let header = Self {
            fragment,
            id: u32::from_le_bytes(part(body, 3)?),
            origin: ShortId(part(body, 7)?),
            destination: ShortId(part(body, 7 + ShortId::LEN)?),
            passed,
            count,
            named,
        };
        let rest = body.get_mut(header.len()..)?;
        (!rest.is_empty()).then_some((header, rest))
    }

    /// Writes the header to the start of `place`, and returns the rest for the datagram. Returns `None` if `place` is
    /// too short.
    pub(crate) fn write<'a>(&self, place: &'a mut [u8]) -> Option<&'a mut [u8]> {
        let (head, rest) = place.split_at_mut_checked(self.len())?;
        let counts = u8::try_from(self.passed << 4 | self.count).ok()?;
        let (start, head) = head.split_first_chunk_mut()?;
        *start = [self.fragment.index, self.fragment.count, counts];
        let (id, head) = head.split_first_chunk_mut()?;
        *id = self.id.to_le_bytes();
        let ([origin, destination, named @ ..], _) = head.as_chunks_mut() else { return None };
        (*origin, *destination) = (self.origin.0, self.destination.0);
        named.iter_mut().zip(&self.named).for_each(|(place, id)| *place = id.0);
        Some(rest)
    }

    /// Returns the header with which the relay `us` forwards the datagram, and the next node. Each relay increases the
    /// number of relays passed, so datagrams cannot circulate.
    pub(crate) fn forward_from(mut self, us: ShortId) -> (Self, ShortId) {
        let next = match self.named.get_mut(self.passed) {
            Some(place) if self.passed < self.count => {
                self.passed += 1;
                std::mem::replace(place, us)
            }
            _ => self.destination,
        };
        (self, next)
    }

    /// Returns the header of a reply from the destination. The reply first goes to the node from which the datagram
    /// came.
    pub(crate) fn for_reply(&self) -> Self {
        let had = self.named.iter().take(self.passed).rev().copied();
        Self::new(self.destination, self.origin, had)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(n: u8) -> ShortId {
        ShortId([n; 8])
    }

    #[test]
    fn header_has_the_specified_layout_and_survives_a_round_trip() {
        let header = RelayHeader::new(id(1), id(9), [id(3), id(4)].into_iter());
        let header = header.for_fragment(Fragment { index: 2, count: 5 }, 0x0403_0201);
        let mut bytes = vec![0; header.len() + 2];
        header.write(&mut bytes).unwrap().copy_from_slice(b"ab");
        let mut expected = vec![2, 5, 0x02, 1, 2, 3, 4];
        for n in [1, 9, 3, 4] {
            expected.extend([n; 8]);
        }
        expected.extend(b"ab");
        assert_eq!(bytes, expected);
        let (parsed, rest) = RelayHeader::parse(&mut bytes).unwrap();
        assert_eq!((parsed, &*rest), (header, &b"ab"[..]));
        for len in 0..=header.len() {
            assert_eq!(RelayHeader::parse(&mut expected[..len].to_vec()), None, "{len}");
        }
        for (at, bad) in [(0, 5), (1, 0), (1, 2), (2, 0x03), (2, 0x32), (2, 0x10)] {
            let mut bytes = expected.clone();
            bytes[at] = bad;
            assert_eq!(RelayHeader::parse(&mut bytes), None);
        }
    }

    #[test]
    fn reply_takes_the_same_relays_in_reverse_order() {
        let header = RelayHeader::new(id(1), id(9), [id(3), id(4)].into_iter());
        let (header, next) = header.forward_from(id(2));
        assert_eq!(next, id(3));
        let (header, next) = header.forward_from(id(3));
        assert_eq!(next, id(4));
        let (header, next) = header.forward_from(id(4));
        assert_eq!(next, id(9));
        assert!(!header.is_at_first_relay());
        // The datagram came from node 4, so that is the first relay of the reply.
        let back = header.for_reply();
        assert_eq!(back, RelayHeader::new(id(9), id(1), [id(3), id(2)].into_iter()));
        let (back, next) = back.forward_from(id(4));
        assert_eq!(next, id(3));
        let (back, next) = back.forward_from(id(3));
        assert_eq!(next, id(2));
        assert_eq!(back.forward_from(id(2)).1, id(1));
    }
}
