//! A second UDP port, for flows that get no answer on the usual one.
//!
//! A router that forwards packets before it has its NAT rules keeps a connection-tracking entry without translation,
//! for as long as packets refresh that entry. Any other source port works at once. A tokio task receives on the second
//! port, which is slower than the data plane's workers, so paths return to the usual port when that works again.

use std::time::Duration;

use tokio::net::UdpSocket;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tracing::debug;
use weft_dataplane::{PairSender, TunnelReceiver};
use weft_netio::udp::bind_free_port;

use super::canonical;
use super::socket_paths::SharedPaths;

/// The time for which a new port is kept, so that its probes can get replies.
const MIN_LIFE: Duration = Duration::from_millis(3500);

/// The port, which is bound when it is first needed.
pub(super) struct FreshPort {
    sender: PairSender,
    receiver: TunnelReceiver,
    paths: SharedPaths,
    task: Option<JoinHandle<()>>,
    kept_until: Instant,
}

impl FreshPort {
    pub(super) fn new(sender: PairSender, receiver: TunnelReceiver, paths: SharedPaths) -> Self {
        Self { sender, receiver, paths, task: None, kept_until: Instant::now() }
    }

    /// Keeps the present port for at least this time.
    pub(super) fn keep(&mut self, time: Duration) {
        self.kept_until = self.kept_until.max(Instant::now() + time);
    }

    /// Replaces the port, unless it must be kept. Must be called inside the runtime.
    pub(super) fn renew(&mut self) {
        if Instant::now() >= self.kept_until {
            self.keep(MIN_LIFE);
            self.bind().unwrap_or_else(|error| debug!(%error, "cannot bind a second port"));
        }
    }

    fn bind(&mut self) -> std::io::Result<()> {
        let socket = bind_free_port().map_err(std::io::Error::other)?;
        let incoming = UdpSocket::from_std(socket.try_clone()?)?;
        self.sender.set_fresh_port(socket);
        let task = tokio::spawn(receive(incoming, self.receiver.clone(), self.paths.clone()));
        self.task.replace(task).iter().for_each(JoinHandle::abort);
        Ok(())
    }
}

impl Drop for FreshPort {
    fn drop(&mut self) {
        self.task.iter().for_each(JoinHandle::abort);
    }
}

async fn receive(socket: UdpSocket, data: TunnelReceiver, control: SharedPaths) {
    let mut buffer = vec![0; u16::MAX.into()];
    while let Ok((len, from)) = socket.recv_from(&mut buffer).await {
        let datagram = buffer.get(..len).unwrap_or_default().to_vec();
        match weft_forwarding::is_quic(&datagram) {
            true => control.deliver_fresh(canonical(from), datagram),
            false => data.deliver_fresh(datagram, canonical(from)),
        }
    }
}
