//! The kernel's notifications about qdiscs and filters that other software has deleted or written.

use std::collections::BTreeSet;
use std::io;

use netlink_sys::Socket;
use netlink_sys::protocols::NETLINK_ROUTE;
use nix::libc::{MSG_DONTWAIT, RTM_DELQDISC, RTM_DELTFILTER, RTM_NEWTFILTER, RTNLGRP_TC};

/// The length of a notification up to the end of the interface's index (`nlmsghdr` and `tcmsg`).
const HEAD: usize = 24;
/// The place of the port that has requested the change (`nlmsg_pid`).
const REQUESTER: usize = 12;

#[derive(Debug, Default)]
pub(super) struct Changes {
    notifications: Option<Socket>,
    /// The socket for Weft's own requests, and its port.
    own: Option<(Socket, u32)>,
}

impl Changes {
    /// Returns the interfaces that have changed since the last call; `None` if any may have.
    pub(super) fn take(&mut self) -> Option<BTreeSet<u32>> {
        let changed = self.read();
        if changed.is_none() {
            self.notifications = subscribe().ok();
        }
        changed
    }

    /// Returns a socket whose changes are not reported.
    pub(super) fn own_socket(&mut self) -> io::Result<&Socket> {
        let own = self.own.take().map_or_else(open, Ok)?;
        Ok(&self.own.insert(own).0)
    }

    fn read(&self) -> Option<BTreeSet<u32>> {
        let socket = self.notifications.as_ref()?;
        let (mut changed, mut head) = (BTreeSet::new(), [0; HEAD]);
        loop {
            if let Err(error) = socket.recv(&mut &mut head[..], MSG_DONTWAIT) {
                return (error.kind() == io::ErrorKind::WouldBlock).then_some(changed);
            }
            let kind = u16::from_ne_bytes([head[4], head[5]]);
            let requester = u32::from_ne_bytes(*head[REQUESTER..].first_chunk()?);
            if [RTM_DELQDISC, RTM_DELTFILTER, RTM_NEWTFILTER].contains(&kind)
                && self.own.as_ref().is_none_or(|(_, port)| *port != requester)
            {
                changed.insert(u32::from_ne_bytes(*head.last_chunk()?));
            }
        }
    }
}

fn open() -> io::Result<(Socket, u32)> {
    let mut socket = Socket::new(NETLINK_ROUTE)?;
    let port = socket.bind_auto()?.port_number();
    Ok((socket, port))
}

fn subscribe() -> io::Result<Socket> {
    let (socket, _) = open()?;
    socket.add_membership(RTNLGRP_TC)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use weft_netio::netns::Netns;

    use super::super::{Latch, filter};
    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn only_filters_that_others_write_are_reported() {
        let test = || {
            let (mut changes, latches) = (Changes::default(), [None, Some(Latch::All)]);
            assert_eq!(changes.take(), None);
            filter::set(changes.own_socket().unwrap(), 1, &latches).unwrap();
            assert_eq!(changes.take(), Some([].into()));
            assert!(filter::renew(&open().unwrap().0, 1, &latches));
            assert_eq!(changes.take(), Some([1].into()));
        };
        Netns::unshared().unwrap().run(test).unwrap();
    }
}
