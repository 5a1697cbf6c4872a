//! Accepts streams. To anybody without a pass, the listener is a web server without content.

use std::convert::Infallible;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use hyper::body::Incoming;
use hyper::header::{
    AUTHORIZATION, CONNECTION, HeaderValue, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY, UPGRADE,
};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use socket2::{Domain, Socket, Type};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tracing::debug;
use weft_server_limits::{STREAMS, Slots};

use crate::tcp::Tcp;
use crate::{COUNTERS, Connection, accept_value, tls};

/// The maximum length of a request's header, in bytes.
const MAX_HEADER: usize = 16 << 10;

/// A bound port.
pub struct Listener {
    socket: TcpListener,
    acceptor: TlsAcceptor,
}

/// Binds a port. The unspecified address of IPv6 stands for all addresses, also in a kernel without IPv6.
///
/// # Errors
/// The port is in use, or the host lacks the address.
pub fn bind(address: SocketAddr) -> io::Result<Listener> {
    let open = |address| {
        Socket::new(Domain::for_address(address), Type::STREAM, None).map(|it| (it, address))
    };
    let (socket, address) = match open(address) {
        Err(_) if address.ip().is_unspecified() => {
            open((Ipv4Addr::UNSPECIFIED, address.port()).into())?
        }
        opened => opened?,
    };
    if address.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(1024)?;
    let runtime = crate::runtime()?;
    let _context = runtime.enter();
    Ok(Listener { socket: TcpListener::from_std(socket.into())?, acceptor: tls::acceptor()? })
}

impl Listener {
    /// Returns the bound address.
    ///
    /// # Errors
    /// The kernel does not tell it.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    /// Accepts streams for ever. Must run on [`crate::runtime`].
    ///
    /// `is_pass` checks the pass of a request. The future of `on_stream` must end when the caller has proved to be a member. Until
    /// then, the stream counts towards the limits of the listener, which may drop that future.
    pub async fn serve<F: Future<Output = ()> + Send>(
        self,
        is_pass: impl Fn(&str) -> bool + Send + Sync + 'static,
        on_stream: impl Fn(Connection) -> F + Send + Sync + 'static,
    ) {
        let (mut slots, handlers) = (Slots::new(&STREAMS), Arc::new((is_pass, on_stream)));
        loop {
            let (socket, remote) = weft_server_limits::accept(|| self.socket.accept()).await;
            let remote = weft_netio::udp::canonical(remote);
            let slot = slots.take().await;
            let (acceptor, handlers, activity) =
                (self.acceptor.clone(), handlers.clone(), slot.activity());
            tokio::spawn(slot.run(async move {
                if let Some(connection) = handshake(socket, remote, acceptor, &handlers.0).await {
                    activity.idle();
                    (handlers.1)(connection).await;
                }
            }));
        }
    }
}

async fn handshake(
    socket: TcpStream,
    remote: SocketAddr,
    acceptor: TlsAcceptor,
    is_pass: &(impl Fn(&str) -> bool + Sync),
) -> Option<Connection> {
    let secured = acceptor.accept(Tcp::new(socket)).await.inspect_err(|error| {
        COUNTERS.no_tls.fetch_add(1, Ordering::Relaxed);
        debug!(%remote, %error, "a caller on TCP speaks no TLS");
    });
    let upgrade = OnceLock::new();
    let service = service_fn(|request: Request<Incoming>| {
        let response = respond(&request, is_pass);
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            let _ = upgrade.set(hyper::upgrade::on(request));
        }
        async { Ok::<_, Infallible>(response) }
    });
    let mut server = http1::Builder::new();
    let served =
        server.max_buf_size(MAX_HEADER).serve_connection(TokioIo::new(secured.ok()?), service);
    let outcome = served.with_upgrades().await;
    let Some(upgrade) = upgrade.into_inner() else {
        COUNTERS.strangers.fetch_add(1, Ordering::Relaxed);
        debug!(%remote, error = outcome.err().map(|it| it.to_string()), "a caller on TCP is no member");
        return None;
    };
    Some(Connection::accepted(upgrade.await.ok()?, remote))
}

fn respond(request: &Request<Incoming>, is_pass: impl Fn(&str) -> bool) -> Response<String> {
    let text = |name| request.headers().get(name)?.to_str().ok();
    let is_member =
        text(AUTHORIZATION).and_then(|it| it.strip_prefix("Bearer ")).is_some_and(is_pass);
    let is_upgrade = text(UPGRADE).is_some_and(|it| it.eq_ignore_ascii_case("websocket"));
    let accept = text(SEC_WEBSOCKET_KEY).and_then(|key| accept_value(key.as_bytes()).parse().ok());
    let mut response = Response::new(String::new());
    *response.status_mut() = match accept.filter(|_| is_upgrade) {
        _ if !is_member => StatusCode::NOT_FOUND,
        None => StatusCode::UPGRADE_REQUIRED,
        Some(accept) => {
            let fixed = HeaderValue::from_static;
            let headers = [
                (CONNECTION, fixed("upgrade")),
                (UPGRADE, fixed("websocket")),
                (SEC_WEBSOCKET_ACCEPT, accept),
            ];
            response.headers_mut().extend(headers);
            StatusCode::SWITCHING_PROTOCOLS
        }
    };
    response
}
