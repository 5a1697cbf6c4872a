//! Tests of the handshake, on a real connection.

use std::sync::Arc;

use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use weft_crypto::{Identity, MeshSecret, SuitePolicy};

use super::*;

fn node(seed: u8) -> (quinn::Endpoint, LocalNode) {
    let identity = Identity::from_seed([seed; 32]);
    let server = QuicServerConfig::try_from(weft_crypto::server_config(&identity).unwrap());
    let client = QuicClientConfig::try_from(weft_crypto::client_config(&identity).unwrap());
    let server = quinn::ServerConfig::with_crypto(Arc::new(server.unwrap()));
    let mut endpoint = quinn::Endpoint::server(server, ([127, 0, 0, 1], 0).into()).unwrap();
    endpoint.set_default_client_config(quinn::ClientConfig::new(Arc::new(client.unwrap())));
    let trust = Trust::from_secrets(&MeshSecret::from_entropy([0; 32]).into(), identity.name());
    let local = LocalNode {
        name: identity.name(),
        boot_id: 1,
        trust: ArcSwap::from_pointee(trust),
        levels: ArcSwap::default(),
        offer: SuitePolicy::Auto.offer_on(true),
        settings: SharedSettings::default(),
        rekey: RekeyTimes::default(),
    };
    (endpoint, local)
}

#[tokio::test]
async fn open_connection_does_not_yield_the_first_keys() {
    let [(near, dialler), (far, answerer)] = [1, 2].map(node);
    let dial = near.connect(far.local_addr().unwrap(), weft_crypto::SERVER_NAME).unwrap();
    let (dialled, answered) = tokio::join!(dial, async { far.accept().await.unwrap().await });
    let both = tokio::try_join!(
        run(dialled.unwrap(), Role::Client, 1, &dialler),
        run(answered.unwrap(), Role::Server, 0, &answerer),
    );
    let (client, server) = both.unwrap();
    let mut packet = [0; 64];
    client.keys.sealer(server.receiver, client.suite).seal(&mut packet).unwrap();
    let opens = |keys: &SessionKeys| keys.opener(server.suite).open(&mut { packet }).is_ok();
    assert!(opens(&server.keys));
    let exported = export(&server.connection, DATA_EXPORTER_LABEL).unwrap();
    assert!(!opens(&SessionKeys::derive(&exported, Role::Server)));
}
