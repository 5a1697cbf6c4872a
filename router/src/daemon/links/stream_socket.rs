//! A socket for QUIC on a single stream, for programs without a data plane.

use std::io::{self, IoSliceMut};
use std::net::{Ipv6Addr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};

use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use weft_engine::stream_address;
use weft_forwarding::StreamId;
use weft_stream::{Class, Connection, Queue};

/// The maximum number of datagrams that wait for QUIC.
const QUEUE: usize = 64;

/// The socket. The stream ends with it.
#[derive(Debug)]
pub(super) struct StreamSocket {
    queue: Arc<Queue>,
    arrived: Mutex<mpsc::Receiver<Vec<u8>>>,
    task: JoinHandle<()>,
}

impl StreamSocket {
    /// Returns the address by which QUIC knows the other end.
    pub(super) fn remote() -> SocketAddr {
        stream_address(StreamId(0))
    }

    pub(super) fn start(connection: Connection) -> Self {
        let (queue, (sender, arrived)) = (Arc::new(Queue::default()), mpsc::channel(QUEUE));
        let outgoing = queue.clone();
        let task = tokio::spawn(async move {
            connection
                .run(&outgoing, |all| all.for_each(|it| drop(sender.try_send(it.to_vec()))))
                .await;
        });
        Self { queue, arrived: Mutex::new(arrived), task }
    }
}

impl Drop for StreamSocket {
    fn drop(&mut self) {
        self.task.abort();
    }
}

#[derive(Debug)]
struct AlwaysWritable;

impl UdpPoller for AlwaysWritable {
    fn poll_writable(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

impl AsyncUdpSocket for StreamSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(AlwaysWritable)
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.queue.push(transmit.contents, Class::Control);
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let mut arrived = self.arrived.lock().unwrap_or_else(PoisonError::into_inner);
        // After the end of the stream, the caller's deadline ends the handshake.
        let Some(datagram) = ready!(arrived.poll_recv(cx)) else { return Poll::Pending };
        let len = datagram.len();
        let Some((room, meta)) =
            bufs.first_mut().and_then(|it| it.get_mut(..len)).zip(meta.first_mut())
        else {
            return Poll::Ready(Ok(0));
        };
        room.copy_from_slice(&datagram);
        *meta = RecvMeta { addr: Self::remote(), len, stride: len, ecn: None, dst_ip: None };
        Poll::Ready(Ok(1))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok((Ipv6Addr::UNSPECIFIED, 0).into())
    }
}
