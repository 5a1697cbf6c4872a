//! Reads what a reset keeps of the mesh from the data directory of a node that has stopped.

use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use tracing::subscriber::NoSubscriber;
use weft_api::diagnosis::Diagnosis;
use weft_engine::{Kind, reset_notes};
use weft_gossip::ipam::Init;
use weft_gossip::{Config, Inheritance, Level, Node, Time, Trust};

use super::clock::Clock;
use super::random::random;
use super::store::{Store, read_inheritance, saved_trust};

/// The range of a node that is in no ring, and so can be restored with any.
const ANY_RANGE: &str = "10.32.0.0/12";

/// Returns the inheritance of the next node, and the notes for the operator. Damage is a reason for a reset, so it
/// only causes a note.
pub(super) fn collect(store: &Store) -> (Option<Inheritance>, Vec<String>) {
    let earlier = read_inheritance(store.dir()).unwrap_or_default();
    let Ok((mut node, ranges)) = restore(store) else {
        let note = "the saved policies and exits cannot be read: unless another node has them, apply them again";
        return (earlier, vec![note.to_owned()]);
    };
    let inheritance = node.bequeath(earlier.unwrap_or_default(), Time::START);
    let networks = store.load_json(Kind::Networks).ok().flatten().unwrap_or_default();
    (Some(inheritance), reset_notes(&node, &ranges, &networks, Time::START))
}

/// Restores the node in memory, without its settings, which may have changed already. Returns it with its ranges.
fn restore(store: &Store) -> Result<(Node, Vec<IpNet>), Diagnosis> {
    let identity = Arc::new(store.identity()?);
    let mut saved = store.recover()?.1.saved;
    let (own, others) =
        (saved.remove(&Kind::Gossip), saved.remove(&Kind::PeerRecords).unwrap_or_default());
    let ranges = own.as_ref().and_then(|own| own.ranges(identity.name()));
    let ranges = ranges.as_deref().unwrap_or(ANY_RANGE).split(',');
    let ranges: Vec<IpNet> = ranges.filter_map(|range| range.parse().ok()).collect();
    // A node that knows the secret saves its trust only when that changes.
    let trust = saved_trust(store.dir(), None, &identity)?;
    let config = Config {
        nickname: String::new(),
        version: String::new(),
        level: Level::LATEST,
        boot_id: 0,
        port: 0,
        ranges: ranges.clone(),
        init: Init::Observer,
        targets: 0,
        cool_down: Duration::ZERO,
        trust: trust.unwrap_or_else(|| Trust::new(others.authorities(), Vec::new())),
    };
    // Nothing that this node would log really happens.
    let _silent = tracing::subscriber::set_default(NoSubscriber::default());
    let mut node = Node::new(config, identity, random(), own.as_ref(), Time::START)
        .map_err(|error| error.diagnosis())?;
    node.set_clock(Clock::unix_millis(), Time::START);
    let parts = std::iter::once(&others.snapshot).chain(&others.appended);
    let parts: Vec<_> = parts.filter(|part| !part.is_empty()).collect();
    node.restore_peer_records(&parts, Time::START).map_err(|error| error.to_string())?;
    Ok((node, ranges))
}
