//! Sends and receives many datagrams with one system call (`recvmmsg`, `sendmmsg`), and many
//! datagrams in one message (`UDP_SEGMENT`, `UDP_GRO`).
//!
//! Both batches allocate their buffers once. Filling, sending and receiving allocate nothing. A
//! buffer occupies physical memory only as far as datagrams have filled it.

mod buckets;
mod name;
mod recv;
mod send;

pub use buckets::Buckets;
pub use recv::RecvBatch;
pub use send::SendBatch;

/// The maximum number of messages in a batch. With this number, the cost of the system call per
/// message is already small.
pub const MAX_BATCH: usize = 64;

const EMPTY_IOVEC: libc::iovec = libc::iovec { iov_base: std::ptr::null_mut(), iov_len: 0 };

const EMPTY_MESSAGE: libc::mmsghdr = libc::mmsghdr {
    msg_hdr: libc::msghdr {
        msg_name: std::ptr::null_mut(),
        msg_namelen: 0,
        msg_iov: std::ptr::null_mut(),
        msg_iovlen: 0,
        msg_control: std::ptr::null_mut(),
        msg_controllen: 0,
        msg_flags: 0,
    },
    msg_len: 0,
};

/// A control message with a value of at most eight bytes, in the kernel's layout: `struct cmsghdr`
/// (16 bytes on 64-bit machines), then the value. `u64` provides the required alignment.
type Control = [u64; 3];

const EMPTY_CONTROL: Control = [0; 3];

/// The length of the header of a control message: length (`size_t`), level and type (`int` each).
const CONTROL_HEADER: usize = 16;

// The layout of `Control` is only valid on 64-bit machines.
const _: () = assert!(size_of::<libc::cmsghdr>() == CONTROL_HEADER);

/// Creates a control message. Only the first eight bytes of the value count.
fn control(level: libc::c_int, kind: libc::c_int, value: &[u8]) -> Control {
    let word = |bytes: &mut dyn Iterator<Item = u8>| {
        u64::from_ne_bytes(std::array::from_fn(|_| bytes.next().unwrap_or(0)))
    };
    let level_and_kind = word(&mut level.to_ne_bytes().into_iter().chain(kind.to_ne_bytes()));
    [(CONTROL_HEADER + value.len().min(8)) as u64, level_and_kind, word(&mut value.iter().copied())]
}
