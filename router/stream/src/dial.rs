//! Opens a stream, directly or through an HTTP proxy.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::Ordering;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use hyper::body::Incoming;
use hyper::header::{
    AUTHORIZATION, CONNECTION, HOST, LOCATION, PROXY_AUTHORIZATION, SEC_WEBSOCKET_ACCEPT,
    SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_VERSION, UPGRADE,
};
use hyper::{Request, Response, StatusCode, Uri};
use hyper_util::client::proxy::matcher::Matcher;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpSocket, TcpStream, lookup_host};
use tokio::time::timeout;
use weft_config::{PeerAddr, Proxy};

use crate::connection::tune;
use crate::{COUNTERS, Connection, accept_value, tls};

/// The time for one address to accept the connection, and for all of a dial.
const CONNECT_TIME: Duration = Duration::from_secs(4);
const DEADLINE: Duration = Duration::from_secs(12);

/// The order to open a stream.
pub struct Dial {
    /// The URL of the listener.
    pub url: PeerAddr,
    /// The text that shows the listener that this node knows the mesh.
    pub pass: String,
    /// Returns whether the listener may have an address.
    pub is_allowed: Box<dyn Fn(IpAddr) -> bool + Send + Sync>,
}

/// The reason why no stream was opened. The text has the cause and the fix, and never the proxy's password.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct DialError(String);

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
    /// Neither way works.
    pub async fn open(&self, proxy: Option<&Proxy>) -> Result<Connection, DialError> {
        let Some(proxy) = proxy.and_then(|it| self.applicable(it)) else {
            return self.open_by(None).await;
        };
        match self.open_by(Some(proxy)).await {
            Ok(connection) => Ok(connection),
            Err(error) => self.open_by(None).await.map_err(|_| error),
        }
    }

    /// Opens the stream in one way. Must run on [`crate::runtime`].
    ///
    /// # Errors
    /// It does not work.
    pub async fn open_by(&self, proxy: Option<&Proxy>) -> Result<Connection, DialError> {
        let attempt = async {
            let Some(proxy) = proxy else {
                let (socket, remote) = connect(&self.url, &self.is_allowed).await?;
                return self.upgrade(socket, remote).await;
            };
            if self.url.host.parse().is_ok_and(|address| !(self.is_allowed)(address)) {
                return Err(forbidden(&self.url));
            }
            let connected = connect(&proxy.address, &|_| true).await;
            let (socket, remote) =
                connected.map_err(|why| format!("cannot reach the proxy: {why}"))?;
            self.upgrade(self.tunnel(socket, proxy).await?, remote).await
        };
        let way = proxy.map(|it| format!(" through the proxy {}", it.address)).unwrap_or_default();
        let late = |_| {
            Err(format!(
                "no answer{way} within {} s: check the address, and the firewalls",
                DEADLINE.as_secs()
            ))
        };
        timeout(DEADLINE, attempt).await.unwrap_or_else(late).map_err(|why| {
            COUNTERS.failed_dials.fetch_add(1, Ordering::Relaxed);
            DialError(why)
        })
    }

    /// Asks a proxy for a connection to the listener.
    async fn tunnel(
        &self,
        socket: TcpStream,
        proxy: &Proxy,
    ) -> Result<impl AsyncRead + AsyncWrite + Send + Unpin + use<>, String> {
        let (to, name) = (self.url.authority(), &proxy.address);
        let mut request = Request::connect(&to).header(HOST, &to);
        if let Some(credentials) = proxy.credentials() {
            request = request.header(
                PROXY_AUTHORIZATION,
                format!("Basic {}", BASE64_STANDARD.encode(credentials)),
            );
        }
        let no_proxy = |why| {
            format!("{name} is no HTTP proxy ({why}): correct the setting proxy, or HTTPS_PROXY")
        };
        let response = exchange(socket, request).await.map_err(no_proxy)?;
        let status = response.status();
        let why = match status.as_u16() {
            200..300 => {
                return hyper::upgrade::on(response)
                    .await
                    .map(TokioIo::new)
                    .map_err(|it| no_proxy(it.to_string()));
            }
            401 | 407 if proxy.credentials().is_some() => {
                "refuses the user name or the password: correct them".to_owned()
            }
            401 | 407 => "wants a password: set proxy to http://USER:PASSWORD@HOST:PORT".to_owned(),
            500.. if status != StatusCode::NETWORK_AUTHENTICATION_REQUIRED => format!(
                "cannot reach {to} ({status}): check the address, and that the listener runs"
            ),
            300..=399 | 511 => portal(&response),
            _ => format!("refuses connections to {to} ({status}): ask its operator to allow them"),
        };
        Err(format!("the proxy {name} {why}"))
    }

    /// Runs the handshakes of TLS and WebSocket.
    async fn upgrade(
        &self,
        socket: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        remote: SocketAddr,
    ) -> Result<Connection, String> {
        let to = self.url.authority();
        let no_tls = |error: &dyn std::fmt::Display| {
            format!(
                "{to} does not answer with TLS ({error}): check the port, and log in if this network has a captive portal"
            )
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
            format!(
                "{to} is no listener of this mesh ({why}): check the URL, the secret, and tcp-listen there"
            )
        };
        let response = exchange(secured, request).await.map_err(no_weft)?;
        let is_accepted = response
            .headers()
            .get(SEC_WEBSOCKET_ACCEPT)
            .is_some_and(|it| *it == accept_value(key.as_bytes()));
        let status = response.status();
        match status.as_u16() {
            101 if is_accepted => match hyper::upgrade::on(response).await {
                Ok(io) => Ok(Connection::dialled(io, remote)),
                Err(error) => Err(no_weft(error.to_string())),
            },
            300..400 | 511 => Err(format!("{to} {}", portal(&response))),
            426 => Err(format!(
                "a proxy in front of {to} does not pass WebSockets: let it forward the headers Upgrade and Connection"
            )),
            502..=504 => Err(format!(
                "the web server at {to} does not reach the listener ({status}): start Weft there, and check tcp-listen"
            )),
            _ => Err(no_weft(format!("it answers {status}"))),
        }
    }
}

fn portal(response: &Response<Incoming>) -> String {
    let location =
        response.headers().get(LOCATION).and_then(|it| it.to_str().ok()?.parse::<Uri>().ok());
    let place = location
        .as_ref()
        .and_then(Uri::host)
        .map_or("a login page".into(), weft_input::for_terminal);
    format!(
        "sends callers to {place:.100}: log in if this network has a captive portal, or else correct the URL"
    )
}

fn forbidden(url: &PeerAddr) -> String {
    format!("{} has only addresses that cannot be those of another host: correct the URL", url.host)
}

/// Sends one request, and returns the head of the response.
async fn exchange(
    socket: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    request: hyper::http::request::Builder,
) -> Result<Response<Incoming>, String> {
    let request = request.body(String::new()).map_err(|it| it.to_string())?;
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
) -> Result<(TcpStream, SocketAddr), String> {
    let addresses = lookup_host(to.authority())
        .await
        .map_err(|error| format!("cannot resolve {}: {error}", to.host))?;
    let mut last = forbidden(to);
    for address in addresses.filter(|it| is_allowed(it.ip().to_canonical())) {
        let port = address.port();
        last = match timeout(CONNECT_TIME, connect_to(address)).await {
            Ok(Ok(socket)) => return Ok((socket, address)),
            Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => {
                format!(
                    "{address} refuses TCP connections: check that it listens there, and the firewalls"
                )
            }
            Ok(Err(error)) => format!("cannot connect to {address}: {error}"),
            Err(_) => format!(
                "{address} does not answer on TCP: allow port {port}, or set proxy if this network has one"
            ),
        };
    }
    Err(last)
}

async fn connect_to(address: SocketAddr) -> io::Result<TcpStream> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    // Only root may set the mark, and only a daemon needs it.
    let _ = SockRef::from(&socket).set_mark(weft_layout::rules::DIVERTED_MARK);
    socket.connect(address).await.inspect(tune)
}
