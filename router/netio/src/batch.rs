//! Sends and receives many datagrams with one system call (`recvmmsg`, `sendmmsg`), and many
//! datagrams in one message (`UDP_SEGMENT`, `UDP_GRO`).
//!
//! Both batches allocate their buffers once. Filling, sending and receiving allocate nothing. A
//! buffer occupies physical memory only as far as datagrams have filled it.

mod buckets;
mod control;
mod name;
mod recv;
mod send;

pub use buckets::Buckets;
pub use control::LocalEnd;
pub use recv::{Envelope, RecvBatch};
pub use send::{Marks, SendBatch, send_one};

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
