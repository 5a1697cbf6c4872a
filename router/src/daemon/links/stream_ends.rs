//! Dials and accepts streams. QUIC's handshake on a new stream shows which node is at its other end.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use tokio::task::JoinHandle;
use weft_config::{PeerAddr, ProxySetting};
use weft_crypto::{AuthorityKey, PeerName, Role};
use weft_engine::{CloseCode, stream_address};
use weft_gossip::Endpoint;
use weft_stream::{Connection, Dial, Listener};

use super::handshake::{self, Admitted, HandshakeError, error_code};
use super::{ControlLinks, LinkEvent, SharedState, dial_tag, endpoint};

/// Returns the request to dial a URL that the operator has named.
pub(in crate::daemon) fn dial_for(url: PeerAddr, authorities: &BTreeSet<AuthorityKey>) -> Dial {
    Dial { url, pass: dial_tag::pass(authorities), is_allowed: Box::new(|_| true) }
}

/// Runs a future on the runtime of the streams.
pub(in crate::daemon) async fn on_streams<T: Send + 'static>(
    future: impl Future<Output = Result<T, String>> + Send + 'static,
) -> Result<T, String> {
    let task = weft_stream::runtime().map_err(|error| error.to_string())?.spawn(future);
    task.await.map_err(|error| error.to_string())?
}

/// Opens a stream through the proxy, or else directly. Must run on the runtime of the streams.
pub(super) async fn open(dial: &Dial, proxy: &ProxySetting) -> Result<Connection, String> {
    dial.open(proxy.get()).await.map_err(|error| match proxy {
        ProxySetting::Unusable(why) => format!("{error}; {why}"),
        _ => error.to_string(),
    })
}

/// Returns whether an address is loopback, link-local or unspecified. A member must not make other nodes dial such an
/// address, because it would lead to their own host or link.
fn is_local(address: IpAddr) -> bool {
    let is_link_local = match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    is_link_local || address.is_loopback() || address.is_unspecified()
}

/// Starts to accept streams.
pub(super) fn serve(
    listener: Listener,
    shared: &Arc<SharedState>,
) -> std::io::Result<JoinHandle<()>> {
    let (gate, shared) = (shared.clone(), shared.clone());
    Ok(weft_stream::runtime()?.spawn(listener.serve(
        move |pass| dial_tag::is_pass(pass, &gate.local.trust.load().authorities),
        move |connection| shared.streams.start(connection, shared.receivers.clone()).settled(),
    )))
}

impl ControlLinks {
    /// Dials a listener. The result is reported as an event.
    pub(in crate::daemon) fn dial_stream(&mut self, url: String, is_target: bool) {
        self.dials += 1;
        let (endpoint, shared, number) = (self.endpoint.clone(), self.shared.clone(), self.dials);
        tokio::spawn(async move {
            let dialled = dial(&endpoint, &shared, &url, is_target, number).await;
            let ended = |result| LinkEvent::StreamDialled { url, result };
            let (new, peer, admitted) = match dialled {
                Ok(dialled) => dialled,
                Err(error) => return shared.report(ended(Err(error))).await,
            };
            if let Some(admitted) = admitted {
                let dialled = Endpoint::Address(admitted.address, peer);
                shared.report(LinkEvent::Admitted(shared.new_link(admitted, Some(dialled)))).await;
            }
            shared.report(ended(Ok((peer, new.stream())))).await;
            new.settled().await;
        });
    }
}

/// Returns the stream, the node at its end, and a new control connection unless there is a link to that node.
async fn dial(
    endpoint: &endpoint::Endpoint,
    shared: &Arc<SharedState>,
    url: &str,
    is_target: bool,
    number: u64,
) -> Result<(super::streams::NewStream, PeerName, Option<Admitted>), String> {
    let url = url.parse().map_err(|why| format!("the URL is invalid: {why}"))?;
    let (owner, ranges) = (shared.clone(), shared.ranges.clone());
    let is_allowed = move |address| {
        (is_target || !is_local(address)) && !ranges.iter().any(|it| it.contains(&address))
    };
    let mut request = dial_for(url, &shared.local.trust.load().authorities);
    request.is_allowed = Box::new(is_allowed);
    let new = on_streams(async move {
        let connection = open(&request, &owner.proxy).await?;
        Ok(owner.streams.start(connection, owner.receivers.clone()))
    })
    .await?;
    let exchange = async {
        let address = stream_address(new.stream().id);
        let connection = endpoint.connect(address).await.map_err(|it| it.explain(None))?;
        let peer = handshake::peer_of(&connection)?;
        if shared.remotes().contains_key(&peer) {
            connection.close(error_code(CloseCode::Duplicate), b"");
            return Ok((peer, None));
        }
        let admitted = handshake::run(connection, Role::Client, number, &shared.local).await;
        Ok((peer, Some(admitted.map_err(|it| it.explain(Some(peer)))?)))
    };
    match tokio::time::timeout(handshake::DEADLINE, exchange).await {
        Ok(Ok((peer, admitted))) => Ok((new, peer, admitted)),
        Ok(Err(error)) => {
            if let HandshakeError::Copy { boot_id } = error {
                shared.report(LinkEvent::Copy { boot_id }).await;
            }
            Err(error.to_string())
        }
        Err(_) => Err(NO_WEFT.to_owned()),
    }
}

/// The error if QUIC gets no answer on a stream.
pub(super) const NO_WEFT: &str =
    "a WebSocket answers at this URL, but no Weft: check the URL, and tcp-listen there";
