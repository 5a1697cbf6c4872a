//! The kernel's notifications about deleted qdiscs and filters.

use std::collections::BTreeSet;
use std::io;

use netlink_sys::Socket;
use netlink_sys::protocols::NETLINK_ROUTE;
use nix::libc::{MSG_DONTWAIT, RTM_DELQDISC, RTM_DELTFILTER, RTNLGRP_TC};

/// The length of a notification up to the end of the interface's index (`nlmsghdr` and `tcmsg`).
const HEAD: usize = 24;

#[derive(Debug, Default)]
pub(super) struct Changes(Option<Socket>);

impl Changes {
    /// Returns the interfaces that have changed since the last call; `None` if any may have.
    pub(super) fn take(&mut self) -> Option<BTreeSet<u32>> {
        let changed = self.0.as_ref().and_then(read);
        if changed.is_none() {
            self.0 = subscribe().ok();
        }
        changed
    }
}

fn subscribe() -> io::Result<Socket> {
    let mut socket = Socket::new(NETLINK_ROUTE)?;
    socket.bind_auto()?;
    socket.add_membership(RTNLGRP_TC)?;
    Ok(socket)
}

fn read(socket: &Socket) -> Option<BTreeSet<u32>> {
    let (mut changed, mut head) = (BTreeSet::new(), [0; HEAD]);
    loop {
        if let Err(error) = socket.recv(&mut &mut head[..], MSG_DONTWAIT) {
            return (error.kind() == io::ErrorKind::WouldBlock).then_some(changed);
        }
        if [RTM_DELQDISC, RTM_DELTFILTER].contains(&u16::from_ne_bytes([head[4], head[5]])) {
            changed.insert(u32::from_ne_bytes(*head.last_chunk()?));
        }
    }
}
