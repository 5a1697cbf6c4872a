//! A TAP device with virtio-net headers.

use std::fs::{File, OpenOptions};
use std::io::{self, IoSlice, Read, Write};
use std::num::NonZeroU8;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd};
use std::os::unix::fs::OpenOptionsExt;

/// The length in bytes of the virtio-net header before each frame (`struct virtio_net_hdr`,
/// little-endian).
pub const VNET_HEADER_LEN: usize = 10;

/// The kernel's device for creating TUN and TAP interfaces.
const CLONE_DEVICE: &str = "/dev/net/tun";

/// A TAP device, or one of its queues. The device exists as long as any of its queues.
///
/// Reads and writes never block; instead they fail with [`io::ErrorKind::WouldBlock`]. Each
/// transfers one frame: a [virtio-net header](VNET_HEADER_LEN), then the Ethernet frame.
/// [`Tap::offload`] lists the work that the header may leave to the receiver.
#[derive(Debug)]
pub struct Tap {
    file: File,
    name: String,
    offload: TapOffload,
}

/// The offloads of a TAP device: work that the kernel does not do in frames that are read, and that
/// is not required in frames that are written.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct TapOffload {
    /// Computing the checksums of TCP and UDP. The other offloads require this one.
    pub checksum: bool,
    /// Splitting TCP streams into segments, for IPv4 and IPv6.
    pub tcp: bool,
    /// Splitting UDP messages into datagrams, for IPv4 and IPv6 (Linux 6.2).
    pub udp: bool,
}

impl TapOffload {
    /// The supported combinations, from most to least.
    const STEPS: [TapOffload; 4] = [
        TapOffload { checksum: true, tcp: true, udp: true },
        TapOffload { checksum: true, tcp: true, udp: false },
        TapOffload { checksum: true, tcp: false, udp: false },
        TapOffload { checksum: false, tcp: false, udp: false },
    ];

    /// Returns the kernel's flags for the offloads.
    fn features(self) -> libc::c_uint {
        let TapOffload { checksum, tcp, udp } = self;
        let tso = libc::TUN_F_TSO4 | libc::TUN_F_TSO6 | libc::TUN_F_TSO_ECN;
        let parts =
            [(checksum, libc::TUN_F_CSUM), (tcp, tso), (udp, libc::TUN_F_USO4 | libc::TUN_F_USO6)];
        parts.into_iter().filter(|(on, _)| *on).fold(0, |features, (_, part)| features | part)
    }
}

/// The reason that a TAP device could not be created. Nothing is left behind.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TapError {
    /// The name is empty, longer than 15 bytes, or has characters that are invalid in device names.
    #[error("{name:?} is not a valid device name: use 1 to 15 letters, digits, '-', '_' or '.'")]
    BadName {
        /// The requested name.
        name: String,
    },
    /// A device of this name already exists.
    #[error(
        "the device {name} already exists: stop the daemon that uses it, or remove it with `ip link del {name}`"
    )]
    Exists {
        /// The requested name.
        name: String,
    },
    /// The kernel's TUN/TAP driver is missing.
    #[error(
        "{CLONE_DEVICE} is missing: load the kernel module with `modprobe tun`, or make the device available to the container"
    )]
    NoDriver,
    /// The process may not create devices.
    #[error("not permitted to create the device {name}: run weft as root or with CAP_NET_ADMIN")]
    Denied {
        /// The requested name.
        name: String,
    },
    /// Any other failure.
    #[error("cannot create the device {name}: {step}: {source}")]
    Io {
        /// The requested name.
        name: String,
        /// The system call that failed.
        step: &'static str,
        /// The kernel's error.
        source: io::Error,
    },
}

impl Tap {
    /// Creates the device `name` in the network namespace of the calling thread.
    ///
    /// The device is down and has no address. It disappears when the value is dropped or the
    /// process dies. It uses all offloads that the kernel supports.
    ///
    /// # Errors
    /// See [`TapError`]. An existing device is never taken over.
    pub fn open(name: &str) -> Result<Tap, TapError> {
        Tap::open_as(name, libc::IFF_TUN_EXCL)
    }

    /// Creates the device `name` like [`Tap::open`], with 1 to 256 queues. 256 is the kernel's
    /// limit.
    ///
    /// The kernel puts all frames of a flow into one queue: the queue to which the flow's opposite
    /// direction was last written (`tun_automq_select_queue`).
    ///
    /// # Errors
    /// See [`TapError`]. An existing device is never taken over.
    pub fn open_queues(name: &str, queues: NonZeroU8) -> Result<Vec<Tap>, TapError> {
        if queues == NonZeroU8::MIN {
            return Ok(vec![Tap::open(name)?]);
        }
        let first = Tap::open_as(name, libc::IFF_TUN_EXCL | libc::IFF_MULTI_QUEUE)?;
        let others = (1..queues.get()).map(|_| Tap::open_as(name, libc::IFF_MULTI_QUEUE));
        std::iter::once(Ok(first)).chain(others).collect()
    }

    /// Creates the device of these queues again, after it was deleted. All clones of the queues then belong to the new
    /// device, which is down.
    ///
    /// # Errors
    /// See [`TapError`]. It also fails if the old device still exists, for example in another network namespace.
    pub fn create_again(queues: &[Tap]) -> Result<(), TapError> {
        let shared = if queues.len() > 1 { libc::IFF_MULTI_QUEUE } else { 0 };
        for (place, Tap { file, name, .. }) in queues.iter().enumerate() {
            bind(file, name, shared | if place == 0 { libc::IFF_TUN_EXCL } else { 0 })?;
        }
        Ok(())
    }

    /// Returns another handle of the same queue.
    ///
    /// # Errors
    /// The process has no more file descriptors.
    pub fn try_clone(&self) -> io::Result<Tap> {
        Ok(Tap { file: self.file.try_clone()?, name: self.name.clone(), offload: self.offload })
    }

    fn open_as(name: &str, flags: libc::c_int) -> Result<Tap, TapError> {
        device_name(name)?;
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .custom_flags(libc::O_NONBLOCK)
            .open(CLONE_DEVICE)
            .map_err(|source| match source.raw_os_error() {
                Some(libc::ENOENT | libc::ENODEV | libc::ENXIO) => TapError::NoDriver,
                _ => failed(name, "open", source),
            })?;
        let offload = bind(&file, name, flags)?;
        Ok(Tap { file, name: name.to_owned(), offload })
    }

    /// Returns the offloads that are in use.
    pub fn offload(&self) -> TapOffload {
        self.offload
    }

    /// Returns the device's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the index of the interface with the device's name, in the namespace of the calling thread.
    ///
    /// # Errors
    /// There is no such interface.
    pub fn ifindex(&self) -> io::Result<u32> {
        index_of(device_name(&self.name).map_err(io::Error::other)?)
    }

    /// Reads one frame with its virtio-net header into `buf`. Returns the total length.
    ///
    /// A frame that is longer than `buf` is truncated without notice, so `buf` must have room for
    /// the longest one.
    ///
    /// # Errors
    /// [`io::ErrorKind::WouldBlock`] if there is no frame. Any other error means that the device
    /// was removed.
    pub fn recv(&self, buf: &mut [u8]) -> io::Result<usize> {
        (&self.file).read(buf)
    }

    /// Writes one frame, preceded by its virtio-net header. Returns the number of bytes written.
    ///
    /// # Errors
    /// The kernel's error: `EIO` while the device is down, `EINVAL` for an invalid frame or header.
    pub fn send(&self, buf: &[u8]) -> io::Result<usize> {
        (&self.file).write(buf)
    }

    /// Writes one frame like [`Tap::send`], from several buffers. The first starts with the
    /// virtio-net header.
    ///
    /// # Errors
    /// The same as [`Tap::send`], and `EINVAL` for more than 1,024 buffers.
    pub fn send_parts(&self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        (&self.file).write_vectored(parts)
    }
}

impl AsFd for Tap {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

/// Makes an open clone device a queue of the device `name`. Returns the offloads that the kernel has accepted.
fn bind(file: &File, name: &str, flags: libc::c_int) -> Result<TapOffload, TapError> {
    let (fd, io_error) = (file.as_raw_fd(), |step| move |source| failed(name, step, source));
    set_interface(fd, device_name(name)?, flags).map_err(io_error("TUNSETIFF"))?;
    let header_len = libc::c_int::try_from(VNET_HEADER_LEN).unwrap_or(libc::c_int::MAX);
    set_header_len(fd, header_len).map_err(io_error("TUNSETVNETHDRSZ"))?;
    set_little_endian(fd).map_err(io_error("TUNSETVNETLE"))?;
    let taken = |offload: &TapOffload| set_offload(fd, offload.features().into()).is_ok();
    Ok(TapOffload::STEPS.into_iter().find(taken).unwrap_or_default())
}

fn failed(name: &str, step: &'static str, source: io::Error) -> TapError {
    match source.raw_os_error() {
        Some(libc::EBUSY) => TapError::Exists { name: name.to_owned() },
        Some(libc::EPERM | libc::EACCES) => TapError::Denied { name: name.to_owned() },
        _ => TapError::Io { name: name.to_owned(), step, source },
    }
}

/// Validates a device name and pads it with zero bytes for the kernel.
fn device_name(name: &str) -> Result<[u8; libc::IFNAMSIZ], TapError> {
    let mut raw = [0; libc::IFNAMSIZ];
    let good = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.');
    // The last byte stays zero, because the kernel reads a C string.
    match raw.get_mut(..name.len()) {
        Some(room)
            if (1..libc::IFNAMSIZ).contains(&name.len())
                && name.bytes().all(good)
                && name != "."
                && name != ".." =>
        {
            room.copy_from_slice(name.as_bytes());
            Ok(raw)
        }
        _ => Err(TapError::BadName { name: name.to_owned() }),
    }
}

/// `TUNSETIFF`: makes the file descriptor a TAP device `name`, or a queue of it, depending on
/// `flags`.
fn set_interface(fd: RawFd, name: [u8; libc::IFNAMSIZ], flags: libc::c_int) -> io::Result<()> {
    let flags = libc::IFF_TAP | libc::IFF_NO_PI | libc::IFF_VNET_HDR | flags;
    let mut request = libc::ifreq {
        ifr_name: name.map(|byte| libc::c_char::from_ne_bytes([byte])),
        ifr_ifru: libc::__c_anonymous_ifr_ifru {
            // The kernel reads the flags as 16 bits; `IFF_TUN_EXCL` is the highest of them.
            ifru_flags: u16::try_from(flags).map_err(io::Error::other)?.cast_signed(),
        },
    };
    // SAFETY: `request` is a whole `struct ifreq` that outlives the call, which is what this request reads
    // and writes.
    check(unsafe { libc::ioctl(fd, libc::TUNSETIFF, &raw mut request) })
}

/// `TUNSETVNETHDRSZ`: sets the length of the header before each frame.
fn set_header_len(fd: RawFd, len: libc::c_int) -> io::Result<()> {
    // SAFETY: this request reads one `int`, and `len` outlives the call.
    check(unsafe { libc::ioctl(fd, libc::TUNSETVNETHDRSZ, &raw const len) })
}

/// `TUNSETVNETLE`: makes the header little-endian on all machines.
fn set_little_endian(fd: RawFd) -> io::Result<()> {
    let on: libc::c_int = 1;
    // SAFETY: this request reads one `int`, and `on` outlives the call.
    check(unsafe { libc::ioctl(fd, libc::TUNSETVNETLE, &raw const on) })
}

/// `TUNSETOFFLOAD`: sets the work (`TUN_F_*`) that the kernel may leave to the reader of a frame.
fn set_offload(fd: RawFd, features: libc::c_ulong) -> io::Result<()> {
    // SAFETY: this request takes its argument by value and touches no memory of ours.
    check(unsafe { libc::ioctl(fd, libc::TUNSETOFFLOAD, features) })
}

/// Returns the interface index of `name` in the calling thread's namespace.
fn index_of(name: [u8; libc::IFNAMSIZ]) -> io::Result<u32> {
    // SAFETY: `device_name` leaves the last byte zero, so `name` is a C string that outlives the call.
    match unsafe { libc::if_nametoindex(name.as_ptr().cast()) } {
        0 => Err(io::Error::last_os_error()),
        index => Ok(index),
    }
}

/// Converts the result of a system call.
fn check(result: libc::c_int) -> io::Result<()> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_device_names_are_rejected() {
        for name in ["", ".", "..", "a/b", "weft tap", "weft%d", "sixteen-letters-", "é"] {
            assert!(matches!(device_name(name), Err(TapError::BadName { .. })), "{name:?}");
        }
        for name in ["w", "weft-tap", "fifteen-letters", "v0.1_x"] {
            let raw = device_name(name).unwrap();
            assert_eq!(&raw[..name.len()], name.as_bytes());
            assert_eq!(raw[libc::IFNAMSIZ - 1], 0);
        }
    }
}
