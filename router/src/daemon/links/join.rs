//! Joining a mesh with a token: the new node asks a member for a certificate.
//!
//! The new node dials the permit's sponsor, and sends the public part of the token's one-time key with a signature. The
//! sponsor admits it, writes that to disk, and replies with the certificate. Both parts end there; the new node then
//! dials like any other member. If UDP gets no answer, it also tries the URLs in the token.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quinn::Connection;
use tokio::time::{sleep, timeout};
use tracing::info;
use weft_api::diagnosis::Diagnosis;
use weft_config::ProxySetting;
use weft_crypto::{AuthorityKey, Certificate, Identity, JoinToken};
use weft_engine::CloseCode;
use weft_netio::udp::canonical;

use super::frame::{self, FrameType, MAX_BEFORE_ADMISSION};
use super::handshake::{Answer, HandshakeError, error_code, within_deadline};
use super::stream_ends::{NO_WEFT, dial_for, on_streams, open};
use super::{dial_tag, endpoint, handshake};

/// The time after which an address that did not answer is tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// The time that UDP has before TCP is tried too.
const HEAD_START: Duration = Duration::from_secs(2);

/// The time for which a new node tries to reach the members that its token names.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);

/// The time by which each address is dialled before the next one. Hosts that start together then ask the same sponsor.
const STAGGER: Duration = Duration::from_millis(500);

/// The refusals that say nothing about the other sponsors of a token, and the time that those get afterwards.
pub(in crate::daemon) const UNKNOWN_TOKEN: &str = "this member does not know the token: it has expired, was cancelled, or was created \
    on another member; create a new one";
pub(in crate::daemon) const NO_MEMBER: &str =
    "the node that created the token is no member any more: create a new token on another one";
const OTHERS_TIME: Duration = Duration::from_secs(6);

/// Redeems a join token. Returns this node's certificate.
///
/// # Errors
/// No member answers, or the member refuses the token.
pub(in crate::daemon) async fn redeem(
    identity: &Identity,
    token: &JoinToken,
    proxy: &ProxySetting,
) -> Result<Certificate, Diagnosis> {
    let authorities = BTreeSet::from([token.authority]);
    let tagged = authorities.clone();
    let ids = Arc::new(move || dial_tag::connection_id(&tagged));
    let dialler = Dialler { identity, proxy, authorities, ids };
    let endpoint = endpoint::client(identity, dialler.ids.clone()).map_err(|it| it.to_string())?;
    let (mut urls, mut addresses): (Vec<_>, Vec<_>) =
        token.peers.iter().partition(|it| it.contains("://"));
    let (mut udp_error, mut tcp_error) = (None, None);
    info!(peers = token.peers.join(", "), "joining with a token");
    let attempts = async {
        let mut refusal = None;
        loop {
            let over_udp =
                repeat(&addresses, Duration::ZERO, &mut udp_error, |it| over_udp(&endpoint, it));
            let over_tcp = repeat(&urls, HEAD_START, &mut tcp_error, |it| dialler.over_tcp(it));
            let (peer, connection) = tokio::select! {
                () = sleep(OTHERS_TIME), if refusal.is_some() => return Err(refusal.unwrap_or_default()),
                connection = over_udp => connection,
                connection = over_tcp => connection,
            };
            let answer = within_deadline(exchange(&connection, identity, token)).await;
            connection.close(error_code(CloseCode::Shutdown), b"");
            match answer {
                Ok(Err(why))
                    if [UNKNOWN_TOKEN, NO_MEMBER].contains(&why.as_str())
                        && urls.len() + addresses.len() > 1 =>
                {
                    for others in [&mut urls, &mut addresses] {
                        others.retain(|other| *other != peer);
                    }
                    refusal = Some(why);
                    continue;
                }
                Ok(answer) => return answer,
                Err(error) => udp_error = Some(error.to_string()),
            }
            sleep(RETRY_INTERVAL).await;
        }
    };
    if let Ok(answer) = timeout(JOIN_TIMEOUT, attempts).await {
        return answer.map_err(|why| format!("the mesh refused the join token: {why}").into());
    }
    let errors: Vec<_> =
        udp_error.into_iter().chain(tcp_error.map(|it| format!("over TCP, {it}"))).collect();
    let last = if errors.is_empty() { "it has no address".to_owned() } else { errors.join("; ") };
    Err(Diagnosis::new(format!("no member answered at {}: {last}", token.peers.join(", ")))
        .advise("check the address and the firewalls")
        .advise(
            "create a new token there, with --address if that host has another one from outside",
        ))
}

/// Dials all peers until one answers. `last` gets the errors.
async fn repeat<'a, F: Future<Output = Result<Connection, String>>>(
    peers: &[&'a String],
    delay: Duration,
    last: &mut Option<String>,
    dial: impl Fn(&'a str) -> F,
) -> (&'a String, Connection) {
    sleep(delay).await;
    loop {
        let dial = &dial;
        let dials = (0..).zip(peers).map(|(place, peer)| async move {
            sleep(STAGGER * place).await;
            (*peer, dial(peer).await)
        });
        let mut dials: FuturesUnordered<_> = dials.collect();
        while let Some((peer, result)) = dials.next().await {
            match result {
                Ok(connection) => return (peer, connection),
                Err(error) if last.as_ref() == Some(&error) => {}
                Err(error) => {
                    info!(peer, error, "no connection yet");
                    *last = Some(error);
                }
            }
        }
        sleep(RETRY_INTERVAL).await;
    }
}

async fn over_udp(endpoint: &endpoint::Endpoint, peer: &str) -> Result<Connection, String> {
    let addresses = tokio::net::lookup_host(peer)
        .await
        .map_err(|error| format!("cannot resolve {peer}: {error}"))?;
    let mut last = HandshakeError::NoAddress;
    for address in addresses {
        match within_deadline(endpoint.connect(canonical(address))).await {
            Ok(connection) => return Ok(connection),
            Err(error) => last = error,
        }
    }
    // The caller gives the advice.
    Err(match last {
        HandshakeError::TimedOut => "no answer over UDP".to_owned(),
        last => last.to_string(),
    })
}

/// The parts that a dial over TCP needs.
struct Dialler<'a> {
    identity: &'a Identity,
    proxy: &'a ProxySetting,
    authorities: BTreeSet<AuthorityKey>,
    ids: endpoint::DialIds,
}

impl Dialler<'_> {
    async fn over_tcp(&self, url: &str) -> Result<Connection, String> {
        let url = url.parse().map_err(|why| format!("{url} is invalid: {why}"))?;
        let (dial, proxy) = (dial_for(url, &self.authorities), self.proxy.clone());
        let stream = on_streams(async move { open(&dial, &proxy).await }).await?;
        let (endpoint, address) = endpoint::client_on(stream, self.identity, self.ids.clone())
            .map_err(|it| it.to_string())?;
        let connected = timeout(handshake::DEADLINE, endpoint.connect(address)).await;
        connected.map_err(|_| NO_WEFT)?.map_err(|error| error.to_string())
    }
}

async fn exchange(
    connection: &Connection,
    identity: &Identity,
    token: &JoinToken,
) -> Result<Answer, HandshakeError> {
    let name = identity.name();
    let (mut send, mut recv) = connection.open_bi().await?;
    let mut request = token.key.public().as_bytes().to_vec();
    request.extend_from_slice(token.key.redeem(name).as_bytes());
    frame::write(&mut send, FrameType::REDEEM, &request).await?;
    let (kind, body) = frame::read(&mut recv, MAX_BEFORE_ADMISSION).await?;
    match (kind, body.split_first()) {
        (FrameType::CERTIFICATES, Some((1, bytes))) => {
            let is_ours = |certificate: &Certificate| {
                certificate.verify(name).is_ok()
                    && certificate.permit().authority() == token.authority
            };
            let certificate = Certificate::decode(bytes).filter(is_ours);
            certificate.map(Ok).ok_or(HandshakeError::Protocol("an invalid certificate"))
        }
        (FrameType::CERTIFICATES, Some((0, why))) => {
            let why = String::from_utf8_lossy(why);
            Ok(Err(why.chars().filter(|c| !c.is_control()).collect()))
        }
        _ => Err(HandshakeError::Protocol("no answer to the join token")),
    }
}
