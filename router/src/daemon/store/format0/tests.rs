//! Tests of the migration, with the data directories that commit c26744c wrote for `tests/lab/stored_data.rs`.

use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use weft_crypto::MeshSecret;
use weft_gossip::ipam::Init;
use weft_gossip::{Config, Level, Node, Time, Trust};

use super::*;

fn secret() -> MeshSecret {
    MeshSecret::from_entropy([0; 32])
}

/// Returns a copy of a host's data directory, and the directory that contains it.
fn unpack(host: u8) -> (Store, tempfile::TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/releases/c26744c/simple.tar.gz");
    let mut tar = Command::new("tar");
    let status = tar.args(["--no-same-owner", "-xzf", archive, "-C"]).arg(dir.path()).status();
    assert!(status.unwrap().success());
    (Store::open(&dir.path().join(format!("h{host}/data"))).unwrap(), dir)
}

/// Migrates a directory and starts its node. Also returns the attachments.
fn start(store: &Store, init: Init) -> (Node, Vec<u8>) {
    migrate(store, Some(&secret().authority())).unwrap();
    let mut recovered = store.recover().unwrap().1;
    let identity = Arc::new(store.identity().unwrap());
    let config = Config {
        nickname: String::new(),
        version: String::new(),
        level: Level::LATEST,
        boot_id: 1,
        port: 6783,
        ranges: vec!["10.32.0.0/12".parse().unwrap(), "fd00:77::/48".parse().unwrap()],
        init,
        targets: 0,
        cool_down: Duration::ZERO,
        trust: Trust::from_secrets(&secret().into(), identity.name()),
    };
    let saved = recovered.saved.get(&Kind::Gossip);
    let node = Node::new(config, identity, [0; 32], saved, Time::START).unwrap();
    (node, recovered.saved.remove(&Kind::Attachments).unwrap().snapshot)
}

/// Migrates a directory, and describes all that it contains then.
fn outcome(store: &Store) -> String {
    let (node, attachments) = start(store, Init::Auto);
    let allocations: Vec<_> = node.allocations().collect();
    let objects: Vec<_> = node.objects(Time::START).collect();
    assert!(!allocations.is_empty() && objects.len() == 2, "{allocations:?} {objects:?}");
    let names = fs::read_dir(store.dir()).unwrap().map(|entry| entry.unwrap().file_name());
    let mut names: Vec<_> = names.filter(|name| !name.to_string_lossy().starts_with('.')).collect();
    names.sort();
    format!("{:?}", (node.name(), allocations, objects, node.routes(), attachments, names))
}

/// Leaves what a crash in the middle of a step does. Returns false if there is no such state with this number.
fn interrupt(step: &Step, dir: &Path, state: usize) -> bool {
    let header: &[u8] = b"weft-journal 2\nmarker";
    let (file, bytes) = match (step, state) {
        (_, 0) => return true,
        (Step::CreateJournal(generation), 1..=4) => {
            (name(JOURNAL, *generation), [&[], &header[..13], header, &[0; 31]][state - 1])
        }
        (Step::WriteCheckpoint(generation, _), 1) => {
            (format!(".{}.x", name(CHECKPOINT, *generation)), &b"weft-file 1"[..])
        }
        _ => return false,
    };
    fs::write(dir.join(file), bytes).unwrap();
    true
}

#[test]
fn crash_at_any_write_loses_nothing() {
    for host in 1..=3 {
        let (store, _dir) = unpack(host);
        let steps = plan(&store, Some(&secret().authority())).unwrap();
        assert!(steps.len() >= 4, "{steps:?}");
        let expected = outcome(&store);
        assert!(plan(&store, None).unwrap().is_empty());
        for (done, next) in steps.iter().enumerate() {
            for state in 0.. {
                let (store, _dir) = unpack(host);
                steps[..done].iter().for_each(|step| step.execute(store.dir()).unwrap());
                if !interrupt(next, store.dir(), state) {
                    break;
                }
                assert_eq!(outcome(&store), expected, "h{host}, step {done}, state {state}");
            }
        }
    }
}

#[test]
fn one_node_founds_the_ring_and_reserves_the_addresses_of_the_others() {
    let [first, second, third] = [1, 2, 3].map(|host| start(&unpack(host).0, Init::Auto).0);
    assert_eq!([&first, &second, &third].map(Node::knows_ring), [true, false, false]);
    for node in [&first, &second] {
        let addresses: Vec<_> = node.allocations().flat_map(|(_, nets)| nets).collect();
        assert!(addresses.iter().all(|net| first.owner_of(net.addr()) == Some(node.name())));
    }
}

#[test]
fn operator_can_name_another_founder() {
    let (node, _) = start(&unpack(2).0, Init::Founder);
    assert!(node.ready() && node.ipam().carried().is_empty() && node.active() == 1);
}

#[test]
fn damaged_directory_is_reported_and_not_changed() {
    let (store, _dir) = unpack(2);
    let path = store.dir().join(name(JOURNAL, 1));
    let mut bytes = fs::read(&path).unwrap();
    bytes[60] ^= 1;
    fs::write(&path, &bytes).unwrap();
    assert!(matches!(migrate(&store, None), Err(StoreError::Damaged { .. })));
    assert_eq!(fs::read(&path).unwrap(), bytes);
    assert!(!store.dir().join(name(JOURNAL, 2)).exists());
}
