//! Dials peers.

use std::net::SocketAddr;

use weft_crypto::{PeerName, Role};
use weft_engine::{CloseCode, Knock, is_virtual};
use weft_gossip::{DialError, Endpoint, Retry};
use weft_netio::udp::{canonical, has_ipv6};

use super::handshake::{self, Admitted, HandshakeError, error_code};
use super::socket_paths::SharedPaths;
use super::{ControlLinks, Counters, LinkEvent, SharedState, endpoint};

impl ControlLinks {
    /// Binds another fresh port, unless the present one is new or a dial uses it.
    pub(in crate::daemon) fn renew_fresh_port(&mut self) {
        self.fresh_port.renew();
    }

    /// Dials an endpoint from the usual port or the fresh one. The result is reported as an event.
    pub(in crate::daemon) fn dial(&mut self, to: Endpoint, is_fresh: bool, knock: Option<Knock>) {
        let paths = self.paths.clone();
        if is_fresh {
            self.fresh_port
                .keep(handshake::DEADLINE + Knock::INTERVAL * knock.map_or(0, |it| it.count));
        }
        self.dials += 1;
        let (endpoint, shared, number) = (self.endpoint.clone(), self.shared.clone(), self.dials);
        tokio::spawn(async move {
            let event = match dial(&endpoint, &shared, &to, number, (&paths, is_fresh), knock).await
            {
                Ok(admitted) => {
                    let mut new = shared.new_link(admitted, Some(to));
                    // The peer may still need the hello, and drops it if it comes from another port.
                    new.info.local = paths.lock().end_of_dial(canonical(new.info.address));
                    LinkEvent::Admitted(new)
                }
                Err(e) => {
                    if let HandshakeError::Copy { boot_id } = e {
                        shared.report(LinkEvent::Copy { boot_id }).await;
                    }
                    let retry = match e {
                        HandshakeError::Ourselves => Retry::Never,
                        HandshakeError::WrongSecret { .. }
                        | HandshakeError::Revoked { .. }
                        | HandshakeError::WeAreRevoked => Retry::Slow,
                        HandshakeError::TimedOut => Retry::Silence,
                        _ => Retry::Backoff,
                    };
                    let error = DialError { text: e.to_string(), retry };
                    LinkEvent::DialFailed { endpoint: to, error }
                }
            };
            shared.report(event).await;
        });
    }
}

async fn dial(
    endpoint: &endpoint::Endpoint,
    shared: &SharedState,
    to: &Endpoint,
    number: u64,
    (paths, is_fresh): (&SharedPaths, bool),
    knock: Option<Knock>,
) -> Result<Admitted, HandshakeError> {
    let (addresses, expected) = match to {
        Endpoint::Address(address, peer) => (vec![*address], Some(*peer)),
        Endpoint::Target(target) => {
            let addresses = weft_stream::lookup(target)
                .await
                .map_err(|e| HandshakeError::Resolve { target: target.clone(), source: e })?;
            (addresses, None)
        }
    };
    let mut last = HandshakeError::NoAddress;
    let knock = knock.map(|it| if addresses.len() > 1 { Knock { count: 1, ..it } } else { it });
    for address in addresses {
        paths.set_fresh(canonical(address), is_fresh);
        let result = match knock {
            Some(knock) if !endpoint.socket.knock(address, knock).await => {
                Err(HandshakeError::TimedOut)
            }
            _ => {
                handshake::within_deadline(dial_address(
                    endpoint, shared, address, expected, number,
                ))
                .await
            }
        };
        match result {
            Ok(admitted) => return Ok(admitted),
            Err(e) => last = e,
        }
        paths.set_fresh(canonical(address), false);
    }
    Err(last)
}

async fn dial_address(
    endpoint: &endpoint::Endpoint,
    shared: &SharedState,
    address: SocketAddr,
    expected: Option<PeerName>,
    number: u64,
) -> Result<Admitted, HandshakeError> {
    if canonical(address).is_ipv6() && !is_virtual(&address) && !has_ipv6() {
        return Err(quinn::ConnectError::InvalidRemoteAddress(address).into());
    }
    let connection = endpoint.connect(address).await.map_err(|e| e.explain(expected))?;
    let peer = handshake::peer_of(&connection).ok();
    // If the dial took long, for example because of a NAT, the peer may have connected in the meantime. Without a proof
    // from this node, the peer does not admit the new connection, so the existing one is not replaced.
    if peer.is_some_and(|peer| expected == Some(peer) && shared.remotes().contains_key(&peer)) {
        connection.close(error_code(CloseCode::Duplicate), b"");
        return Err(HandshakeError::Duplicate);
    }
    let result = handshake::run(connection, Role::Client, number, &shared.local).await;
    let result = result.map_err(|e| e.explain(peer));
    if matches!(result, Err(HandshakeError::WrongSecret { .. })) {
        Counters::add(&shared.counters.admission_failures, 1);
    }
    result
}
