//! Control messages in the kernel's layout (cmsg(3)): what a datagram has besides its content and its far end.

use std::net::{IpAddr, Ipv6Addr};

/// The length of the header of a control message: length (`size_t`), level and type (`int` each).
const HEADER: usize = 16;

// This layout is only valid on 64-bit machines.
const _: () = assert!(size_of::<libc::cmsghdr>() == HEADER);

/// The room for all control messages of a datagram: a local end, and three numbers.
pub(super) const ROOM: usize = HEADER + 24 + 3 * (HEADER + 8);

/// This host's end of a datagram.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LocalEnd {
    /// The address. An IPv4 address never has the mapped form.
    pub address: IpAddr,
    /// The index of the interface. With 0, routing chooses it.
    pub interface: u32,
}

/// The control messages of one datagram.
#[derive(Clone, Copy, Debug)]
#[repr(C, align(8))]
pub(super) struct Controls {
    pub(super) bytes: [u8; ROOM],
    pub(super) len: usize,
}

impl Controls {
    pub(super) const EMPTY: Self = Self { bytes: [0; ROOM], len: 0 };

    /// Appends a control message, unless there is no room for it.
    pub(super) fn push(&mut self, level: libc::c_int, kind: libc::c_int, value: &[u8]) {
        let len = HEADER + value.len();
        let Some(room) = self.bytes.get_mut(self.len..self.len + len) else { return };
        let (length, rest) = room.split_at_mut(8);
        let (names, rest) = rest.split_at_mut(8);
        length.copy_from_slice(&len.to_ne_bytes());
        names.copy_from_slice([level.to_ne_bytes(), kind.to_ne_bytes()].as_flattened());
        rest.copy_from_slice(value);
        self.len += len.next_multiple_of(8);
    }

    /// Appends the source of a datagram (`struct in_pktinfo`, `struct in6_pktinfo`).
    pub(super) fn push_source(&mut self, from: LocalEnd) {
        let interface = from.interface.to_ne_bytes();
        match from.address {
            IpAddr::V4(address) => {
                let value = [interface, address.octets(), [0; 4]];
                self.push(libc::SOL_IP, libc::IP_PKTINFO, value.as_flattened());
            }
            IpAddr::V6(address) => {
                let [a, b, c, d] = [0, 1, 2, 3].map(|word| {
                    address.octets().as_chunks::<4>().0.get(word).copied().unwrap_or_default()
                });
                self.push(
                    libc::SOL_IPV6,
                    libc::IPV6_PKTINFO,
                    [a, b, c, d, interface].as_flattened(),
                );
            }
        }
    }

    /// Appends the byte with DSCP and ECN.
    pub(super) fn push_tos(&mut self, tos: u8, is_ipv4: bool) {
        let (level, kind) = if is_ipv4 {
            (libc::SOL_IP, libc::IP_TOS)
        } else {
            (libc::SOL_IPV6, libc::IPV6_TCLASS)
        };
        self.push(level, kind, &libc::c_int::from(tos).to_ne_bytes());
    }

    /// Reads the control messages that the kernel has written.
    pub(super) fn read(&self) -> Received {
        let mut read = Received::default();
        let mut rest = self.bytes.get(..self.len).unwrap_or_default();
        while let Some((header, _)) = rest.split_first_chunk::<HEADER>() {
            let [length @ .., a, b, c, d, e, f, g, h] = *header;
            let len = usize::from_ne_bytes(length);
            let Some(value) = rest.get(HEADER..len) else { break };
            let word = |at: usize| value.get(at..)?.first_chunk::<4>().copied();
            let number = |at| word(at).map(u32::from_ne_bytes);
            match (i32::from_ne_bytes([a, b, c, d]), i32::from_ne_bytes([e, f, g, h])) {
                (libc::SOL_UDP, libc::UDP_GRO) => read.each = number(0).filter(|each| *each > 0),
                (libc::SOL_IP, libc::IP_TOS) => read.tos = value.first().copied().unwrap_or(0),
                (libc::SOL_IPV6, libc::IPV6_TCLASS) => {
                    read.tos = number(0).and_then(|tos| tos.try_into().ok()).unwrap_or(0);
                }
                (libc::SOL_IP, libc::IP_PKTINFO) => {
                    read.to = word(8).zip(number(0)).map(|(address, interface)| LocalEnd {
                        address: address.into(),
                        interface,
                    });
                }
                (libc::SOL_IPV6, libc::IPV6_PKTINFO) => {
                    let address =
                        value.first_chunk::<16>().map(|it| Ipv6Addr::from(*it).to_canonical());
                    read.to = address
                        .zip(number(16))
                        .map(|(address, interface)| LocalEnd { address, interface });
                }
                _ => {}
            }
            rest = rest.get(len.next_multiple_of(8)..).unwrap_or_default();
        }
        read
    }
}

/// The control messages of a received message.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Received {
    /// The length of the datagrams that the kernel has joined.
    pub(super) each: Option<u32>,
    pub(super) tos: u8,
    pub(super) to: Option<LocalEnd>,
}
