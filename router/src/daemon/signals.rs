//! The signals of the daemon. None may be lost between the end of a node and the start of the next one.

use std::io;
use std::os::fd::AsFd;

use nix::sys::signal::{SIGHUP, SigSet};
use nix::sys::signalfd::{SfdFlags, SignalFd, siginfo};
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe::Receiver;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Keeps SIGHUP pending until a node is ready for it. Call this before any other thread exists. Child processes inherit
/// the mask, so they survive a signal to the whole process group.
pub(super) fn hold_hangups() -> io::Result<()> {
    Ok(SigSet::from(SIGHUP).thread_block()?)
}

/// The receiver of SIGHUP.
pub(super) struct Hangups(Receiver);

impl Hangups {
    pub(super) fn new() -> io::Result<Self> {
        let flags = SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC;
        let file = SignalFd::with_flags(&SIGHUP.into(), flags)?;
        // It is read like a pipe, one record for each signal.
        Receiver::from_owned_fd_unchecked(file.as_fd().try_clone_to_owned()?).map(Self)
    }

    pub(super) async fn next(&mut self) -> io::Result<()> {
        self.0.read_exact(&mut [0; size_of::<siginfo>()]).await.map(drop)
    }
}

/// The receiver of SIGTERM and SIGINT. It outlasts the runtime on which it was created.
pub(super) struct Stops {
    terminate: Signal,
    interrupt: Signal,
}

impl Stops {
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
        })
    }

    pub(super) async fn next(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}
