//! Accepts incoming connections and limits the number of concurrent handshakes.

use std::sync::Arc;

use quinn::Incoming;
use tracing::debug;
use weft_crypto::Role;
use weft_engine::host_at;

use super::handshake::{self, HandshakeError};
use super::slots::{Caller, Refusal, Slot, Slots};
use super::{Counters, LinkEvent, SharedState, canonical, dial_tag};

/// Accepts connections until the endpoint is closed.
pub(super) async fn run(endpoint: quinn::Endpoint, shared: Arc<SharedState>) {
    let slots = Slots::default();
    while let Some(incoming) = endpoint.accept().await {
        let host = host_at(&canonical(incoming.remote_address()));
        let trust = shared.local.trust.load_full();
        let caller = Caller {
            is_tagged: dial_tag::is_valid(&incoming.orig_dst_cid(), &trust.authorities),
            host: incoming.remote_address_validated().then_some(host),
        };
        let refused = match slots.take(caller) {
            Ok(slot) => {
                tokio::spawn(accept(incoming, shared.clone(), slot));
                continue;
            }
            Err(Refusal::Validate) => {
                // This fails only if the address is validated.
                let _ = incoming.retry();
                Counters::add(&shared.counters.handshakes_validated, 1);
                continue;
            }
            Err(Refusal::All) => &shared.counters.refused_all,
            Err(Refusal::Host) => &shared.counters.refused_host,
            Err(Refusal::Strangers) => &shared.counters.refused_strangers,
        };
        Counters::add(refused, 1);
        incoming.refuse();
    }
}

async fn accept(incoming: Incoming, shared: Arc<SharedState>, slot: Slot) {
    let address = canonical(incoming.remote_address());
    let handshake = async {
        let connection = incoming.await?;
        let peer = handshake::peer_of(&connection).ok();
        let result = handshake::run(connection, Role::Server, 0, &shared.local).await;
        Ok((peer, result.map_err(|e| e.explain(peer))))
    };
    let outcome = handshake::within_deadline(handshake).await;
    drop(slot);
    let event = match outcome {
        Ok((_, Ok(admitted))) => LinkEvent::Admitted(shared.new_link(admitted, None)),
        Ok((Some(peer), Err(HandshakeError::WrongSecret { .. }))) => {
            Counters::add(&shared.counters.admission_failures, 1);
            LinkEvent::WrongSecret { peer, address }
        }
        Ok((_, Err(HandshakeError::Copy { boot_id }))) => LinkEvent::Copy { boot_id },
        Ok((_, Err(HandshakeError::Redemption(redemption)))) => {
            LinkEvent::Redeem { redemption: *redemption }
        }
        // At this point both nodes have shown that they are members.
        Ok((Some(peer), Err(e @ (HandshakeError::Suite(_) | HandshakeError::Level(_))))) => {
            LinkEvent::Mismatch { peer, address, why: e.to_string() }
        }
        Ok((_, Err(e))) | Err(e) => {
            Counters::add(&shared.counters.handshakes_failed, 1);
            debug!(%address, error = %e, "incoming connection failed");
            return;
        }
    };
    shared.report(event).await;
}
