//! A thread that reads netfilter's unsolicited messages: notifications and logged packets.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::thread::JoinHandle;

use tracing::warn;

use super::netlink::Netfilter;

/// The handle of the thread. Dropping it ends the thread and closes the socket.
#[derive(Debug)]
pub(crate) struct Listener(Option<(io::PipeWriter, JoinHandle<()>)>);

impl Listener {
    /// Starts a thread with this name. `each` gets the type and the attributes of each message, or `None` if some were lost
    /// because the socket's buffer has overflowed.
    pub(crate) fn start(
        name: &'static str,
        socket: Netfilter,
        mut each: impl FnMut(Option<(u8, &[u8])>) + Send + 'static,
    ) -> io::Result<Self> {
        Self::run(name, move |stop| {
            loop {
                match socket.receive(stop, |kind, message| each(Some((kind, message)))) {
                    Ok(true) => {}
                    Ok(false) => return,
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    Err(error) if error.raw_os_error() == Some(nix::libc::ENOBUFS) => each(None),
                    Err(error) => {
                        return warn!(%error, thread = name, "cannot read the kernel's messages");
                    }
                }
            }
        })
    }

    /// Starts a thread that reads by itself. It must end when the other end of the pipe that it gets is closed.
    pub(crate) fn run(
        name: &str,
        read: impl FnOnce(BorrowedFd<'_>) + Send + 'static,
    ) -> io::Result<Self> {
        let (stop, running) = io::pipe()?;
        let thread =
            std::thread::Builder::new().name(name.to_owned()).spawn(move || read(stop.as_fd()))?;
        Ok(Self(Some((running, thread))))
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        if let Some((running, thread)) = self.0.take() {
            drop(running);
            // A panic has been logged.
            let _ = thread.join();
        }
    }
}
