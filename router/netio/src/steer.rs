//! The filters that distribute the datagrams for one port over several sockets: QUIC and data packets
//! by their content, others by their source.

use std::io;
use std::num::NonZeroU8;
use std::os::fd::{AsFd, AsRawFd};

/// The bit of the first payload byte that is set in every QUIC packet (the "fixed bit", RFC 9000,
/// section 17) and clear in every packet of Weft's own.
const QUIC_BIT: u32 = 0x40;

/// The offset of the session index in a data packet: 32 bits that the receiver chose at random.
const SESSION: u32 = 4;

/// The bit of an IP packet's first byte that is set in version 6 and clear in version 4.
const IPV6_BIT: u32 = 0x20;

/// The criterion by which a socket is selected for a data packet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Steering {
    /// All packets of a session with the same hop limit go to one socket. The sender marks buckets by
    /// the hop limit ([`crate::batch::Buckets`]), and neighbouring ones go to different sockets.
    BySession,
    /// Packets go to a socket according to the processor that receives them. The socket's index is
    /// the processor's number modulo the number of sockets.
    ByProcessor,
    /// All packets go to the first socket.
    First,
}

/// Attaches a classic BPF program to the `SO_REUSEPORT` group of `socket`, and replaces the
/// previous one. Datagrams whose first payload byte has `QUIC_BIT` go to the socket that was
/// bound first. All others go to the `data` sockets after it.
///
/// An empty datagram goes to the first socket, because a load beyond the end makes the program
/// return 0. A datagram that is too short for a session index goes to the second socket.
///
/// # Errors
/// The kernel's error; then the previous program stays in force.
pub fn steer(socket: &impl AsFd, data: NonZeroU8, steering: Steering) -> io::Result<()> {
    let load = |size, offset: i32| {
        instruction(libc::BPF_LD | size | libc::BPF_ABS, 0, 0, offset.cast_unsigned())
    };
    let choice = match steering {
        Steering::BySession => vec![
            // A = the hop limit (RFC 791, section 3.1; RFC 8200, section 3). The version tells where it is.
            load(libc::BPF_B, libc::SKF_NET_OFF)?,
            instruction(libc::BPF_JMP | libc::BPF_JSET | libc::BPF_K, 2, 0, IPV6_BIT)?,
            load(libc::BPF_B, libc::SKF_NET_OFF + 8)?,
            instruction(libc::BPF_JMP | libc::BPF_JA, 0, 0, 1)?,
            load(libc::BPF_B, libc::SKF_NET_OFF + 7)?,
            // A += session
            instruction(libc::BPF_MISC | libc::BPF_TAX, 0, 0, 0)?,
            load(libc::BPF_W, SESSION.cast_signed())?,
            instruction(libc::BPF_ALU | libc::BPF_ADD | libc::BPF_X, 0, 0, 0)?,
        ],
        Steering::ByProcessor => vec![load(libc::BPF_W, libc::SKF_AD_OFF + libc::SKF_AD_CPU)?],
        Steering::First => vec![instruction(libc::BPF_LD | libc::BPF_IMM, 0, 0, 0)?],
    };
    let checks = [
        // A = payload[0]. The UDP header has already been removed.
        instruction(libc::BPF_LD | libc::BPF_B | libc::BPF_ABS, 0, 0, 0)?,
        // if A & QUIC_BIT, continue, else skip 1
        instruction(libc::BPF_JMP | libc::BPF_JSET | libc::BPF_K, 0, 1, QUIC_BIT)?,
        instruction(libc::BPF_RET | libc::BPF_K, 0, 0, 0)?,
        // if len >= SESSION + 4, skip 1, else continue
        instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_LEN, 0, 0, 0)?,
        instruction(libc::BPF_JMP | libc::BPF_JGE | libc::BPF_K, 1, 0, SESSION + 4)?,
        instruction(libc::BPF_RET | libc::BPF_K, 0, 0, 1)?,
    ];
    let result = [
        // return A % data + 1
        instruction(libc::BPF_ALU | libc::BPF_MOD | libc::BPF_K, 0, 0, data.get().into())?,
        instruction(libc::BPF_ALU | libc::BPF_ADD | libc::BPF_K, 0, 0, 1)?,
        instruction(libc::BPF_RET | libc::BPF_A, 0, 0, 0)?,
    ];
    attach(socket, &mut [&checks[..], &choice, &result].concat())
}

/// Attaches a classic BPF program to the `SO_REUSEPORT` group of `socket`, which has `sockets` sockets.
/// All datagrams from one address go to the same socket: the last 32 bits of the address modulo the
/// number of sockets.
///
/// # Errors
/// The kernel's error.
pub(crate) fn steer_by_source(socket: &impl AsFd, sockets: NonZeroU8, v6: bool) -> io::Result<()> {
    // The last four bytes of the source in the IP header (RFC 791, section 3.1; RFC 8200, section 3).
    let source = libc::SKF_NET_OFF + if v6 { 20 } else { 12 };
    let mut program = [
        instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0, source.cast_unsigned())?,
        instruction(libc::BPF_ALU | libc::BPF_MOD | libc::BPF_K, 0, 0, sockets.get().into())?,
        instruction(libc::BPF_RET | libc::BPF_A, 0, 0, 0)?,
    ];
    attach(socket, &mut program)
}

fn attach(socket: &impl AsFd, program: &mut [libc::sock_filter]) -> io::Result<()> {
    let filter = libc::sock_fprog {
        len: libc::c_ushort::try_from(program.len()).map_err(io::Error::other)?,
        filter: program.as_mut_ptr(),
    };
    let len = libc::socklen_t::try_from(size_of_val(&filter)).map_err(io::Error::other)?;
    // SAFETY: the kernel copies `len` bytes of `filter` and the `filter.len` instructions it points to;
    // both outlive the call.
    let result = unsafe {
        libc::setsockopt(
            socket.as_fd().as_raw_fd(),
            libc::SOL_SOCKET,
            libc::SO_ATTACH_REUSEPORT_CBPF,
            (&raw const filter).cast(),
            len,
        )
    };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// Creates one instruction. `yes` and `no` are the numbers of instructions that a jump skips.
fn instruction(code: u32, yes: u8, no: u8, operand: u32) -> io::Result<libc::sock_filter> {
    let code = u16::try_from(code).map_err(io::Error::other)?;
    Ok(libc::sock_filter { code, jt: yes, jf: no, k: operand })
}
