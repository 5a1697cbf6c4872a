//! Waiting for file descriptors, and waking up waiting threads.

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::time::Duration;

use nix::sys::eventfd::{EfdFlags, EventFd};

/// A flag that many threads can wait for. It stays raised.
#[derive(Debug)]
pub struct Waker(EventFd);

impl Waker {
    /// Creates a flag that is not raised.
    ///
    /// # Errors
    /// Fails if the process has no free file descriptors.
    pub fn new() -> io::Result<Self> {
        let flags = EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK;
        Ok(Self(EventFd::from_value_and_flags(0, flags)?))
    }

    /// Raises the flag. All current and future waits for it return at once.
    pub fn raise(&self) {
        // Writing fails only if the counter is full, and then the flag is already raised.
        let _ = self.0.write(1);
    }
}

impl AsFd for Waker {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// A wake-up event for one thread. It stays set until that thread has seen it.
#[derive(Debug)]
pub struct WakeEvent(EventFd);

impl WakeEvent {
    /// Creates an event that is not set.
    ///
    /// # Errors
    /// Fails if the process has no free file descriptors.
    pub fn new() -> io::Result<Self> {
        let flags = EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK;
        Ok(Self(EventFd::from_value_and_flags(0, flags)?))
    }

    /// Sets the event, from any thread.
    pub fn set(&self) {
        // Writing fails only if the counter is full, and then the event is already set.
        let _ = self.0.write(1);
    }

    /// Resets the event. Only the thread that waits for it does this.
    pub fn reset(&self) {
        // Reading fails only if the event is not set.
        let _ = self.0.read();
    }
}

impl AsFd for WakeEvent {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// Blocks until one of the sources that are present is readable, or the time is over. Returns for each whether it is.
///
/// # Errors
/// The error of `poll`. A signal does not end the wait.
pub fn readable<const N: usize>(
    sources: [Option<BorrowedFd<'_>>; N],
    timeout: Option<Duration>,
) -> io::Result<[bool; N]> {
    // The kernel skips negative descriptors.
    let mut fds = sources.map(|source| libc::pollfd {
        fd: source.map_or(-1, |it| it.as_raw_fd()),
        events: libc::POLLIN,
        revents: 0,
    });
    let millis = timeout.map_or(-1, |time| time.as_millis().try_into().unwrap_or(libc::c_int::MAX));
    // SAFETY: the kernel uses the `N` entries of `fds`, which outlive the call, as do the borrowed descriptors.
    while unsafe { libc::poll(fds.as_mut_ptr(), N as libc::nfds_t, millis) } < 0 {
        let error = io::Error::last_os_error();
        if error.kind() != io::ErrorKind::Interrupted {
            return Err(error);
        }
    }
    // `poll` always reports errors and hang-ups. They count as ready too.
    Ok(fds.map(|fd| fd.revents != 0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::UdpSocket;

    #[test]
    fn raised_waker_ends_all_waits() {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let waker = Waker::new().unwrap();
        std::thread::scope(|scope| {
            let waiter = scope
                .spawn(|| readable([Some(socket.as_fd()), Some(waker.as_fd())], None).unwrap());
            waker.raise();
            assert_eq!(waiter.join().unwrap(), [false, true]);
        });
        socket.send_to(b"x", socket.local_addr().unwrap()).unwrap();
        let ready = readable([Some(socket.as_fd()), Some(waker.as_fd())], None).unwrap();
        assert_eq!(ready, [true, true]);
    }

    #[test]
    fn wake_event_is_readable_until_it_is_reset() {
        let event = WakeEvent::new().unwrap();
        event.set();
        event.set();
        assert_eq!(readable([None, Some(event.as_fd())], None).unwrap(), [false, true]);
        event.reset();
        assert_eq!(readable([Some(event.as_fd())], Some(Duration::ZERO)).unwrap(), [false]);
    }
}
