//! A child process that opens sockets in other network namespaces, so that its parent can give up `CAP_SYS_ADMIN`.
//!
//! A request is one byte with the [`Kind`], and the namespace as a file descriptor. The reply is one byte with the error number,
//! and the socket.

use std::io::{self, ErrorKind, IoSlice, IoSliceMut};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, IntoRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, PoisonError};

use nix::sched::{CloneFlags, setns};
use nix::sys::socket::{ControlMessage, ControlMessageOwned, MsgFlags, recvmsg, sendmsg};
use socket2::{Domain, Socket, Type};

use crate::netns::Netns;

/// A kind of socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// UDP over IPv4.
    Udp,
    /// TCP over IPv4.
    Tcp,
    /// Netlink, for netfilter.
    Netfilter,
    /// Netlink, for interfaces and routes.
    Route,
}

/// The parent's handle. The child ends when it is dropped, or when the parent ends.
#[derive(Debug)]
pub struct Opener {
    channel: Mutex<UnixStream>,
    child: Child,
}

impl Opener {
    /// Starts a command that calls [`serve`].
    ///
    /// # Errors
    /// The command cannot be started.
    pub fn start(mut command: Command) -> io::Result<Self> {
        let (own, other) = UnixStream::pair()?;
        command.stdin(OwnedFd::from(other)).stdout(Stdio::null()).stderr(Stdio::null());
        Ok(Self { channel: Mutex::new(own), child: command.spawn()? })
    }

    /// Returns a new socket in a namespace.
    ///
    /// # Errors
    /// [`ErrorKind::BrokenPipe`] if the child has ended. `EINVAL` if the file is not a network namespace.
    pub fn open(&self, namespace: &Netns, kind: Kind) -> io::Result<Socket> {
        let channel = self.channel.lock().unwrap_or_else(PoisonError::into_inner);
        send(channel.as_fd(), kind as u8, Some(namespace.as_fd()))?;
        match receive(channel.as_fd())? {
            (0, Some(socket)) => Ok(socket.into()),
            // The kernel drops a descriptor for which the receiver has no room.
            (0, None) => Err(io::Error::from_raw_os_error(libc::EMFILE)),
            (code, _) => Err(io::Error::from_raw_os_error(code.into())),
        }
    }
}

impl Drop for Opener {
    fn drop(&mut self) {
        // The child may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Converts a socket to a type that can be created only from a raw descriptor, as those for netlink.
pub fn convert<T: FromRawFd>(socket: Socket) -> T {
    // SAFETY: The descriptor is open, and the new value is its only owner.
    unsafe { T::from_raw_fd(socket.into_raw_fd()) }
}

/// Answers the requests on standard input until the parent has ended.
///
/// # Errors
/// Standard input is not the parent's channel, or the process cannot return to its own namespace.
pub fn serve() -> io::Result<()> {
    let (channel, home) = (io::stdin(), Netns::current()?);
    loop {
        let (kind, namespace) = match receive(channel.as_fd()) {
            Err(error) if error.kind() == ErrorKind::BrokenPipe => return Ok(()),
            received => received?,
        };
        let entered =
            namespace.ok_or(nix::Error::EBADF).and_then(|it| setns(it, CloneFlags::CLONE_NEWNET));
        let socket = entered.map_err(io::Error::from).and_then(|()| create(kind));
        // A process keeps its namespace alive, with all its interfaces.
        entered.map_or(Ok(()), |()| setns(&home, CloneFlags::CLONE_NEWNET))?;
        let code = |error: &io::Error| {
            error.raw_os_error().and_then(|it| it.try_into().ok()).unwrap_or(u8::MAX)
        };
        send(
            channel.as_fd(),
            socket.as_ref().map_or_else(code, |_| 0),
            socket.as_ref().ok().map(AsFd::as_fd),
        )?;
    }
}

fn create(kind: u8) -> io::Result<Socket> {
    let netlink =
        |protocol: i32| Socket::new(libc::AF_NETLINK.into(), Type::RAW, Some(protocol.into()));
    match [Kind::Udp, Kind::Tcp, Kind::Netfilter, Kind::Route].get(usize::from(kind)) {
        Some(Kind::Udp) => Socket::new(Domain::IPV4, Type::DGRAM, None),
        Some(Kind::Tcp) => Socket::new(Domain::IPV4, Type::STREAM, None),
        Some(Kind::Netfilter) => netlink(libc::NETLINK_NETFILTER),
        Some(Kind::Route) => netlink(libc::NETLINK_ROUTE),
        None => Err(io::Error::from_raw_os_error(libc::EINVAL)),
    }
}

fn send(channel: BorrowedFd<'_>, byte: u8, file: Option<BorrowedFd<'_>>) -> io::Result<()> {
    let files = file.map(|it| [it.as_raw_fd()]);
    let control = Vec::from_iter(files.as_ref().map(|it| ControlMessage::ScmRights(it)));
    sendmsg::<()>(
        channel.as_raw_fd(),
        &[IoSlice::new(&[byte])],
        &control,
        MsgFlags::MSG_NOSIGNAL,
        None,
    )?;
    Ok(())
}

fn receive(channel: BorrowedFd<'_>) -> io::Result<(u8, Option<OwnedFd>)> {
    let (mut byte, mut space) = ([0], nix::cmsg_space!(libc::c_int));
    let mut parts = [IoSliceMut::new(&mut byte)];
    let message = loop {
        match recvmsg::<()>(
            channel.as_raw_fd(),
            &mut parts,
            Some(&mut space),
            MsgFlags::MSG_CMSG_CLOEXEC,
        ) {
            Err(nix::Error::EINTR) => {}
            Err(nix::Error::ECONNRESET) => return Err(ErrorKind::BrokenPipe.into()),
            received => break received?,
        }
    };
    let mut files = Vec::new();
    for control in message.cmsgs().into_iter().flatten() {
        if let ControlMessageOwned::ScmRights(numbers) = control {
            // SAFETY: The kernel has just created these descriptors for this process, and nothing else knows them.
            files.extend(numbers.into_iter().map(|it| unsafe { OwnedFd::from_raw_fd(it) }));
        }
    }
    if message.bytes == 0 {
        return Err(ErrorKind::BrokenPipe.into());
    }
    Ok((byte[0], files.pop()))
}
