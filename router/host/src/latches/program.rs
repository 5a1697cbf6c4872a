//! The latches as programs of classic BPF, which need no capability besides `CAP_NET_ADMIN`.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use weft_layout::marks::PASSED;
use weft_policy::nft::pod_number;

/// The mask and the value of the marks that have a way, but lack [`PASSED`]. In a flush, the rules that choose ways
/// outlast the policies.
pub(crate) const BARE_WAY: [u32; 2] = [0xf800_0000 | PASSED, 0x6000_0000];

/// The numbers of some Pods, which are the ends of their MAC addresses.
pub(super) type Senders = Arc<BTreeSet<u32>>;

/// Returns the last four bytes of an address. Another sender that shares them merely pauses in a flush.
pub(super) fn address_end(address: IpAddr) -> u32 {
    match address {
        IpAddr::V4(ip) => ip.to_bits(),
        IpAddr::V6(ip) => {
            let [.., a, b, c, d] = ip.octets();
            u32::from_be_bytes([a, b, c, d])
        }
    }
}

/// The frames that a filter drops.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Latch {
    /// All without [`PASSED`].
    All,
    /// Those of them from these Pods.
    From(Senders),
    /// The same, and those whose source address has one of these [ends](address_end). A routed frame has a host's MAC address.
    FromAfar(Senders, Arc<BTreeSet<u32>>),
    /// Those from these Pods without any mark, or with a [bare way](BARE_WAY).
    ToHost(Senders),
    /// Those from another MAC address, which the other latches would not recognise.
    OtherThan([u8; 6]),
}

/// An instruction: its code, the lengths of its jumps if true and if false, and its operand (`linux/filter.h`).
type Instruction = (u16, u8, u8, u32);

const WORD: u16 = 0x20;
const HALF: u16 = 0x28;
const BYTE: u16 = 0x30;
const AND: u16 = 0x54;
const JUMP: u16 = 0x05;
const EQUALS: u16 = 0x15;
const HAS_BITS: u16 = 0x45;
const LENGTH: Instruction = (0x80, 0, 0, 0);
const MARK: Instruction = (WORD, 0, 0, 0xffff_f014);
const SENDER: Instruction = (WORD, 0, 0, 8);
/// The end of the source address in IPv6, or else in IPv4.
const SOURCE_END: [Instruction; 5] =
    [(HALF, 0, 0, 12), (EQUALS, 0, 2, 0x86dd), (WORD, 0, 0, 34), (JUMP, 0, 0, 1), (WORD, 0, 0, 26)];
/// `TC_ACT_UNSPEC` leaves the frame to later filters.
const CONTINUE: Instruction = (0x06, 0, 0, u32::MAX);
const DROP: Instruction = (0x06, 0, 0, 2);

/// Returns the instructions that pass a bare TCP reset. `reject` in nftables sends it straight to the port, without a mark.
fn pass_reset(ether_type: u32, header_length: u32, protocol_offset: u32) -> [Instruction; 9] {
    const ETHERNET: u32 = 14;
    [
        LENGTH,
        (EQUALS, 0, 7, ETHERNET + header_length + 20),
        (HALF, 0, 0, 12),
        (EQUALS, 0, 5, ether_type),
        (BYTE, 0, 0, ETHERNET + protocol_offset),
        (EQUALS, 0, 3, 6),
        (BYTE, 0, 0, ETHERNET + header_length + 13),
        (HAS_BITS, 0, 1, 0x04),
        CONTINUE,
    ]
}

/// The instructions that pass ARP and neighbour discovery. The host would otherwise queue packets that no rule has seen,
/// and deliver them after the repair.
const PASS_NEIGHBOURS: [Instruction; 9] = [
    (HALF, 0, 0, 12),
    (EQUALS, 6, 0, 0x0806),
    (EQUALS, 0, 6, 0x86dd),
    (BYTE, 0, 0, 20),
    (EQUALS, 0, 4, 58),
    (BYTE, 0, 0, 54),
    (EQUALS, 1, 0, 135),
    (EQUALS, 0, 1, 136),
    CONTINUE,
];

impl Latch {
    fn instructions(&self) -> Vec<Instruction> {
        let [mask, bare_way] = BARE_WAY;
        let pass_opened = [MARK, (HAS_BITS, 0, 1, PASSED), CONTINUE];
        let pass_marked =
            [MARK, (EQUALS, 3, 0, 0), (AND, 0, 0, mask), (EQUALS, 1, 0, bare_way), CONTINUE];
        let at_port = || {
            [
                &pass_opened[..],
                &PASS_NEIGHBOURS,
                &pass_reset(0x0800, 20, 9),
                &pass_reset(0x86dd, 40, 6),
            ]
            .concat()
        };
        let drop_any = |numbers: &BTreeSet<u32>| {
            Vec::from_iter(numbers.iter().flat_map(|number| [(EQUALS, 0, 1, *number), DROP]))
        };
        let drop_from = |senders| [vec![SENDER], drop_any(senders), vec![CONTINUE]].concat();
        match self {
            Self::All => [at_port(), vec![DROP]].concat(),
            Self::From(senders) => [at_port(), drop_from(senders)].concat(),
            Self::FromAfar(senders, ends) => {
                let (by_mac, by_address) = (drop_any(senders), drop_any(ends));
                [&at_port()[..], &[SENDER], &by_mac, &SOURCE_END, &by_address, &[CONTINUE]].concat()
            }
            Self::ToHost(senders) => {
                [&pass_marked[..], &PASS_NEIGHBOURS, &drop_from(senders)].concat()
            }
            Self::OtherThan(mac) => vec![SENDER, (EQUALS, 0, 1, pod_number(*mac)), CONTINUE, DROP],
        }
    }

    /// Returns the program as the kernel reads it, with eight bytes for each instruction.
    pub(super) fn encode(&self) -> Vec<u8> {
        let encode = |(code, yes, no, operand): Instruction| {
            [&code.to_ne_bytes()[..], &[yes, no], &operand.to_ne_bytes()].concat()
        };
        self.instructions().into_iter().flat_map(encode).collect()
    }
}
