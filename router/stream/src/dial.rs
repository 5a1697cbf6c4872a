//! Opens a stream, directly or through an HTTP proxy.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::Ordering;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use hyper::body::Incoming;
use hyper::header::{
    AUTHORIZATION, CONNECTION, HOST, LOCATION, PROXY_AUTHORIZATION, SEC_WEBSOCKET_ACCEPT,
    SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_VERSION, UPGRADE, USER_AGENT,
};
use hyper::{Request, Response, Uri};
use hyper_util::client::proxy::matcher::Matcher;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{sleep, timeout};
use weft_config::{PeerAddr, Proxy};
use weft_diagnosis::Diagnosis;

use crate::tcp::Tcp;
use crate::{COUNTERS, Connection, accept_value, tls};

/// The time for one address to accept the connection, and for all of a dial.
const CONNECT_TIME: Duration = Duration::from_secs(4);
const DEADLINE: Duration = Duration::from_secs(12);

/// The time after which the next address is tried as well (RFC 8305, section 5).
const HEAD_START: Duration = Duration::from_millis(250);

/// The `User-Agent`. The firewalls of some providers refuse requests without one.
const AGENT: &str = concat!("weft/", env!("CARGO_PKG_VERSION"));

/// A request to open a stream.
pub struct Dial {
    /// The URL of the listener.
    pub url: PeerAddr,
    /// The bearer token, which shows the listener that this node knows the mesh's authority.
    pub pass: String,
    /// Returns whether an IP address of the listener may be dialled.
    pub is_allowed: Box<dyn Fn(IpAddr) -> bool + Send + Sync>,
}

impl Dial {
    /// Returns the proxy, unless its exceptions name the listener.
    pub fn applicable<'a>(&self, proxy: &'a Proxy) -> Option<&'a Proxy> {
        let matcher = Matcher::builder().https("http://proxy").no(&proxy.exceptions).build();
        let uri: Uri = self.url.to_string().parse().ok()?;
        matcher.intercept(&uri).map(|_| proxy)
    }

    /// Opens the stream through the proxy, or else directly. Must run on [`crate::runtime`].
    ///
    /// # Errors
    /// Both attempts fail. The error never contains the proxy's password.
    pub async fn open(&self, proxy: Option<&Proxy>) -> Result<Connection, Diagnosis> {
        let Some(proxy) = proxy.and_then(|it| self.applicable(it)) else {
            return self.open_by(None).await;
        };
        match self.open_by(Some(proxy)).await {
            Ok(connection) => Ok(connection),
            Err(error) => self.open_by(None).await.map_err(|_| error),
        }
    }

    /// Opens the stream through `proxy`, or directly if it is `None`. Must run on [`crate::runtime`].
    ///
    /// # Errors
    /// The attempt fails. The error never contains the proxy's password.
    pub async fn open_by(&self, proxy: Option<&Proxy>) -> Result<Connection, Diagnosis> {
        let attempt = async {
            let Some(proxy) = proxy else {
                let (socket, remote) = connect(&self.url, &self.is_allowed).await?;
                return self.upgrade(Tcp::new(socket), remote).await;
            };
            if self.url.host.parse().is_ok_and(|address| !(self.is_allowed)(address)) {
                return Err(forbidden(&self.url));
            }
            let connected = connect(&proxy.address, &|_| true).await;
            let (socket, remote) =
                connected.map_err(|error| error.context("cannot reach the proxy"))?;
            self.upgrade(self.tunnel(Tcp::new(socket), proxy).await?, remote).await
        };
        let via = proxy.map(|it| format!(" through the proxy {}", it.address)).unwrap_or_default();
        let late = |_| {
            let cause = format!("no answer{via} within {} s", DEADLINE.as_secs());
            Err(Diagnosis::new(cause).advise("check the address, and the firewalls"))
        };
        timeout(DEADLINE, attempt).await.unwrap_or_else(late).inspect_err(|_| {
            COUNTERS.failed_dials.fetch_add(1, Ordering::Relaxed);
        })
    }

    /// Asks a proxy for a connection to the listener.
    async fn tunnel(
        &self,
        socket: Tcp,
        proxy: &Proxy,
    ) -> Result<impl AsyncRead + AsyncWrite + Send + Unpin + use<>, Diagnosis> {
        let (to, name) = (self.url.authority(), &proxy.address);
        let mut request = Request::connect(&to).header(HOST, &to);
        if let Some(credentials) = proxy.credentials() {
            let basic = format!("Basic {}", BASE64_STANDARD.encode(credentials));
            request = request.header(PROXY_AUTHORIZATION, basic);
        }
        let no_proxy = |why| {
            Diagnosis::new(format!("{name} is no HTTP proxy ({why})"))
                .advise("correct the setting proxy, or HTTPS_PROXY")
        };
        let response = exchange(socket, request).await.map_err(no_proxy)?;
        let status = response.status();
        let refused = |how: &str| Diagnosis::new(format!("the proxy {name} {how}"));
        Err(match status.as_u16() {
            200..300 => {
                let upgraded = hyper::upgrade::on(response).await;
                return upgraded.map(TokioIo::new).map_err(|it| no_proxy(it.to_string()));
            }
            401 | 407 if proxy.credentials().is_some() => {
                refused("refuses the user name or the password").advise("correct them")
            }
            401 | 407 => {
                refused("wants a password").advise("set proxy to http://USER:PASSWORD@HOST:PORT")
            }
            300..=399 | 511 => portal(&format!("the proxy {name}"), &response),
            500.. => refused(&format!("cannot reach {to} ({status})"))
                .advise("check the address, and that the listener runs"),
            _ => refused(&format!("refuses connections to {to} ({status})"))
                .advise("ask its operator to allow them"),
        })
    }

    /// Runs the handshakes of TLS and WebSocket.
    async fn upgrade(
        &self,
        socket: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        remote: SocketAddr,
    ) -> Result<Connection, Diagnosis> {
        let to = self.url.authority();
        let no_tls = |error: &dyn std::fmt::Display| {
            Diagnosis::new(format!("{to} does not answer with TLS ({error})"))
                .advise("check the port, and log in if this network has a captive portal")
        };
        let name = ServerName::try_from(self.url.host.clone()).map_err(|it| no_tls(&it))?;
        let connector = tls::connector().map_err(|it| no_tls(&it))?;
        let secured = connector.connect(name, socket).await.map_err(|it| no_tls(&it))?;
        let mut key = [0; 16];
        aws_lc_rs::rand::fill(&mut key).map_err(|it| it.to_string())?;
        let key = BASE64_STANDARD.encode(key);
        let request =
            Request::get(self.url.path.as_deref().filter(|it| !it.is_empty()).unwrap_or("/"))
                .header(HOST, to.strip_suffix(":443").unwrap_or(&to))
                .header(CONNECTION, "upgrade")
                .header(UPGRADE, "websocket")
                .header(SEC_WEBSOCKET_VERSION, "13")
                .header(SEC_WEBSOCKET_KEY, &key)
                .header(AUTHORIZATION, format!("Bearer {}", self.pass));
        let no_weft = |why| {
            Diagnosis::new(format!("{to} is no listener of this mesh ({why})"))
                .advise("check the URL, the secret, and tcp-listen there")
        };
        let response = exchange(secured, request).await.map_err(no_weft)?;
        let accept = response.headers().get(SEC_WEBSOCKET_ACCEPT);
        let is_accepted = accept.is_some_and(|it| *it == accept_value(key.as_bytes()));
        let status = response.status();
        match status.as_u16() {
            101 if is_accepted => match hyper::upgrade::on(response).await {
                Ok(io) => Ok(Connection::dialled(io, remote)),
                Err(error) => Err(no_weft(error.to_string())),
            },
            300..400 | 511 => Err(portal(&to, &response)),
            426 => {
                let cause = format!("a proxy in front of {to} does not pass WebSockets");
                Err(Diagnosis::new(cause)
                    .advise("let it forward the headers Upgrade and Connection"))
            }
            502..=504 => {
                let cause =
                    format!("the web server at {to} does not reach the listener ({status})");
                Err(Diagnosis::new(cause).advise("start Weft there, and check tcp-listen"))
            }
            _ => Err(no_weft(format!("it answers {status}"))),
        }
    }
}

/// Returns the diagnosis for a `server` that answers with a redirection or a login page.
fn portal(server: &str, response: &Response<Incoming>) -> Diagnosis {
    let location =
        response.headers().get(LOCATION).and_then(|it| it.to_str().ok()?.parse::<Uri>().ok());
    let host = location.as_ref().and_then(Uri::host);
    let place = host.map_or("a login page".into(), weft_input::for_terminal);
    Diagnosis::new(format!("{server} sends callers to {place:.100}"))
        .advise("log in if this network has a captive portal, or else correct the URL")
}

fn forbidden(url: &PeerAddr) -> Diagnosis {
    let cause = format!("{} has only addresses that cannot be those of another host", url.host);
    Diagnosis::new(cause).advise("correct the URL")
}

/// Sends one request, and returns the head of the response.
async fn exchange(
    socket: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    request: hyper::http::request::Builder,
) -> Result<Response<Incoming>, String> {
    let request =
        request.header(USER_AGENT, AGENT).body(String::new()).map_err(|it| it.to_string())?;
    let mut client = hyper::client::conn::http1::Builder::new();
    // Some proxies know only this spelling.
    let started =
        client.title_case_headers(true).max_buf_size(64 << 10).handshake(TokioIo::new(socket));
    let (mut sender, connection) = started.await.map_err(|it| it.to_string())?;
    // The task ends with the upgrade, or when the sender and the response are dropped.
    tokio::spawn(connection.with_upgrades());
    sender.send_request(request).await.map_err(|it| it.to_string())
}

/// Connects to the first address of a host that accepts.
async fn connect(
    to: &PeerAddr,
    is_allowed: &(impl Fn(IpAddr) -> bool + Sync),
) -> Result<(TcpStream, SocketAddr), Diagnosis> {
    let addresses = crate::lookup(&to.authority())
        .await
        .map_err(|error| format!("cannot resolve {}: {error}", to.host))?;
    let allowed = addresses.into_iter().filter(|it| is_allowed(it.ip().to_canonical()));
    first_connected(alternating(allowed.collect()), forbidden(to)).await
}

/// Returns the addresses with alternating families, beginning with the first one's (RFC 8305, section 4).
fn alternating(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let mut counts = [0_usize; 2];
    let with_turn = |address: SocketAddr| {
        let count = &mut counts[usize::from(address.is_ipv6())];
        *count += 1;
        (*count, address)
    };
    let mut turns: Vec<_> = addresses.into_iter().map(with_turn).collect();
    turns.sort_by_key(|(turn, _)| *turn);
    turns.into_iter().map(|(_, address)| address).collect()
}

/// Returns the first connection that is accepted, or else the last error. `last` is the error if there is no address.
async fn first_connected(
    addresses: Vec<SocketAddr>,
    mut last: Diagnosis,
) -> Result<(TcpStream, SocketAddr), Diagnosis> {
    let (mut waiting, mut attempts) = (addresses.into_iter(), FuturesUnordered::new());
    loop {
        attempts.extend(waiting.next().map(attempt));
        tokio::select! {
            result = attempts.next() => match result {
                Some(Ok(connected)) => return Ok(connected),
                Some(Err(error)) => last = error,
                None => return Err(last),
            },
            () = sleep(HEAD_START), if waiting.len() > 0 => {}
        }
    }
}

async fn attempt(address: SocketAddr) -> Result<(TcpStream, SocketAddr), Diagnosis> {
    Err(match timeout(CONNECT_TIME, connect_to(address)).await {
        Ok(Ok(socket)) => return Ok((socket, address)),
        Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => {
            Diagnosis::new(format!("{address} refuses TCP connections"))
                .advise("check that it listens there, and the firewalls")
        }
        Ok(Err(error)) => format!("cannot connect to {address}: {error}").into(),
        Err(_) => Diagnosis::new(format!("{address} does not answer on TCP"))
            .advise(format!("allow port {}", address.port()))
            .advise("set proxy if this network has one"),
    })
}

async fn connect_to(address: SocketAddr) -> io::Result<TcpStream> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    // Only root may set the mark, and only a daemon needs it.
    let _ = SockRef::from(&socket).set_mark(weft_layout::marks::OWN_STREAM);
    socket.connect(address).await
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::io::{AsyncReadExt, duplex};

    use super::*;

    #[test]
    fn address_families_take_turns() {
        let all = |text: &str| text.split(' ').map(|it| it.parse().unwrap()).collect::<Vec<_>>();
        let sorted = alternating(all("[::1]:1 [::2]:1 [::3]:1 127.0.0.1:1 127.0.0.2:1"));
        assert_eq!(sorted, all("[::1]:1 127.0.0.1:1 [::2]:1 127.0.0.2:1 [::3]:1"));
    }

    #[tokio::test]
    async fn silent_addresses_do_not_use_up_the_deadline() {
        let listen = |backlog| {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
            let listener = socket.listen(backlog).unwrap();
            (listener.local_addr().unwrap(), listener)
        };
        let ((silent, _full), (open, _listener)) = (listen(0), listen(8));
        // The kernel ignores further attempts while the queue is full.
        let _queued = TcpStream::connect(silent).await.unwrap();
        let addresses = vec![silent, silent, silent, silent, open];
        let connected = timeout(DEADLINE, first_connected(addresses, "no address".into())).await;
        assert_eq!(connected.unwrap().unwrap().1, open);
    }

    #[tokio::test]
    async fn requests_name_the_program() {
        let (near, mut far) = duplex(4096);
        let mut head = [0; 4096];
        let len = tokio::select! {
            read = far.read(&mut head) => read.unwrap(),
            () = exchange(near, Request::get("/")).map(drop) => 0,
        };
        assert!(String::from_utf8_lossy(&head[..len]).contains("\r\nUser-Agent: weft/"));
    }
}
