//! What users stored with a release opens, whole, in this one.
//!
//! `tests/releases/RELEASE/` has an archive for a simple mesh, and one for a locked mesh. Each contains the data directories
//! of three nodes, what these nodes reported before they stopped, and a secret that nothing else uses. [`archive`] writes
//! them.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod archive;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::{Map, Value};
use weft_lab::namespace::run;

use crate::harness::{DUAL_STACK, Lab, PATIENCE, Promise, eventually};
use crate::releases::{numbers, recorded, releases};

/// The release whose nodes create their address ring again, so that its owners change.
const FORMAT_0: &str = "c26744c";

/// A command or a route, the field of its output with a list, and the fields of each row.
type List = (&'static str, &'static str, &'static [&'static str]);

/// The lists that must survive.
const LISTS: [List; 14] = [
    (
        "ps --json",
        "",
        &["container", "ifname", "namespace", "pod", "labels", "ports", "mac", "ips", "fenced"],
    ),
    ("policy get -o json", "/items", &["kind", "metadata", "spec"]),
    ("status targets --json", "", &["target"]),
    ("status ipam --json", "", &["peer", "addresses"]),
    ("status --json", "/ipam/removals", &["peer", "at", "complete"]),
    ("status policy --json", "", &["namespace", "name", "pods"]),
    ("log --json", "", &["time", "by", "authority", "action", "subject"]),
    (
        "/v1/attachments",
        "",
        &[
            "container",
            "network",
            "gateways",
            "masqueraded",
            "published",
            "allowed_addresses",
            "exposed",
        ],
    ),
    ("/v1/attachments/kept", "", &["address", "namespace", "pod", "network"]),
    ("route list --json", "", &["prefix", "network", "pod", "masquerade"]),
    ("exit list --json", "", &["name", "namespace", "labels", "nodes/0/peer"]),
    (
        "/v1/members",
        "/members",
        &["peer", "policies", "namespaces", "outside_sources", "networks", "sponsor"],
    ),
    ("/v1/attachments?ifname=eth0", "", &["pod", "networks"]),
    ("/v1/exits", "", &["name", "also_to", "local_dns"]),
];

/// Returns those of the lists that the archives of a release have.
fn lists(release: &str) -> &'static [List] {
    match release {
        FORMAT_0 => &LISTS[..3],
        "0.1.0" => &LISTS[..7],
        "0.3.0" => &LISTS[..12],
        _ => &LISTS,
    }
}

/// Returns whether the archives of a release have a gateway, an exit and containers.
fn has_networks(release: &str) -> bool {
    numbers(release) >= numbers("0.3.0")
}

/// Returns what a node of a release must not forget.
fn facts(lab: &Lab, host: usize, release: &str) -> Result<Value, String> {
    let mut facts = Map::new();
    facts.insert("name".into(), lab.status(host)?["router"]["name"].clone());
    for (command, list, fields) in lists(release) {
        let output = if command.starts_with('/') {
            lab.request(host, command, None)?
        } else {
            lab.json(host, &command.split(' ').collect::<Vec<_>>())?
        };
        let rows = output.pointer(list).and_then(Value::as_array).ok_or(output.to_string())?;
        let field =
            |row: &Value, name| row.pointer(&format!("/{name}")).cloned().unwrap_or_default();
        let row = |row: &Value| fields.iter().map(|name| field(row, name)).collect();
        let mut rows: Vec<Value> = rows.iter().map(row).collect();
        rows.sort_by_key(Value::to_string);
        facts.insert((*command).into(), rows.into());
    }
    Ok(facts.into())
}

/// Starts a node. The first one has no targets.
fn launch(lab: &Lab, host: usize, arguments: &[&str]) {
    // A node that finds itself on another machine assigns no addresses at first.
    fs::write(lab.host_dir(host).join("machine-id"), format!("{host:032}\n")).unwrap();
    let target = if host == 1 { &[][..] } else { &["h1"] };
    lab.launch(host, &[target, &DUAL_STACK, arguments].concat());
}

/// The nodes of an archive in a lab.
struct Stored {
    lab: Lab,
    release: String,
    is_locked: bool,
}

impl Stored {
    fn unpack(archive: &Path) -> Self {
        let lab = Lab::on_lan("stored", 3);
        lab.add_lan(2);
        let mut tar = Command::new("tar");
        run(tar.args(["--no-same-owner", "-xzf"]).arg(archive).arg("-C").arg(lab.dir()), "")
            .unwrap();
        let release = archive.parent().and_then(Path::file_name).unwrap().to_str().unwrap().into();
        Self { lab, release, is_locked: archive.ends_with("locked.tar.gz") }
    }

    /// Starts a node, and waits until it reports what it did before.
    fn start(&self, host: usize) {
        // The directory must look restored at each start. Otherwise the node rightly releases the Pods without an interface.
        let identity = self.lab.host_dir(host).join("data/identity");
        run(Command::new("touch").arg(identity), "").unwrap();
        if self.is_locked && host > 1 {
            // These nodes have no secret, and ignore a token after their first start. The first still has the old secret.
            let token = fs::read_to_string(self.lab.dir().join("token")).unwrap();
            launch(&self.lab, host, &["--join", &token]);
        } else {
            launch(&self.lab, host, &[]);
        }
        self.await_facts(host);
    }

    fn stored_facts(&self, host: usize) -> Value {
        serde_json::from_slice(&fs::read(self.lab.host_dir(host).join("facts.json")).unwrap())
            .unwrap()
    }

    fn await_facts(&self, host: usize) {
        let stored = self.stored_facts(host);
        Promise::Durability.check(|| {
            eventually(&format!("the data of {} on h{host}", self.release), PATIENCE, || {
                let found = facts(&self.lab, host, &self.release)?;
                if found == stored { Ok(()) } else { Err(format!("{found}\ninstead of\n{stored}")) }
            })
        });
    }

    /// Returns the addresses of the stored Pods and hosts.
    fn addresses(&self) -> BTreeSet<String> {
        let rows = (1..=3)
            .flat_map(|host| self.stored_facts(host)["ps --json"].as_array().unwrap().clone());
        let ips = rows.flat_map(|row| row[7].as_array().unwrap().clone());
        ips.map(|ip| ip.as_str().unwrap().split('/').next().unwrap().to_owned()).collect()
    }
}

fn check(archive: &Path) {
    let stored = Stored::unpack(archive);
    let lab = &stored.lab;
    // Each node starts alone first, so that gossip cannot replace what its disk has lost.
    for host in [3, 2] {
        stored.start(host);
        lab.ok(["kill", &host.to_string()]);
    }
    stored.start(1);
    // The addresses of absent nodes are not free.
    let owners = lab.json(1, &["status", "ipam", "--json"]).unwrap();
    let is_owner =
        |host| owners.to_string().contains(stored.stored_facts(host)["name"].as_str().unwrap());
    Promise::Durability.check(|| assert!(is_owner(1) && is_owner(2), "{owners}"));
    stored.start(2);
    stored.start(3);
    lab.await_mesh(PATIENCE);
    for host in 1..=3 {
        lab.await_status(host, "no warning but that the stored interfaces are gone", |status| {
            let is_expected = |text: &Value| text.to_string().contains("weft ipam check");
            status["warnings"].as_array().unwrap().iter().all(is_expected)
        });
        stored.await_facts(host);
    }

    // New Pods get other addresses, and the stored policies apply to them.
    let pod = |host, app: &str| {
        lab.attach(
            host,
            app,
            &[
                "--namespace",
                "shop",
                "--pod",
                &format!("new-{app}"),
                "--label",
                &format!("app={app}"),
            ],
        )
    };
    let (web, db, other) = (pod(1, "web"), pod(2, "db"), pod(3, "other"));
    let mut used = stored.addresses();
    Promise::Durability.check(|| {
        assert!(
            [&web, &db, &other].into_iter().flatten().all(|ip| used.insert(ip.clone())),
            "{used:?}"
        )
    });
    for (db, web) in db.iter().zip(&web) {
        lab.await_ping(1, "web", db);
        lab.await_ping(3, "other", web);
        lab.assert_ping_denied(2, (3, "other"), db);
    }
    let exposed = stored.stored_facts(3)["ps --json"][0][7][0].as_str().unwrap().to_owned();
    lab.await_ping(1, "web", exposed.split('/').next().unwrap());
    if has_networks(&stored.release) {
        // The gateway and the published port are in force, and a container gets its address back.
        lab.await_ping(1, "web", "10.201.7.1");
        let nat = lab.shell(1, "nft list table inet weft_nat");
        assert!(nat.contains("8080"), "{nat}");
        let returned = archive::start_container(lab, "stopped")["attachment"]["ips"][0].clone();
        let address = returned.as_str().unwrap().split('/').next().unwrap();
        let kept = &stored.stored_facts(1)["/v1/attachments/kept"];
        assert!(kept.as_array().unwrap().iter().any(|row| row[0] == address), "{address}: {kept}");
    }
    if numbers(&stored.release) >= numbers("0.4.0") {
        // Other nodes know a gateway's priority only while it runs.
        lab.await_json(1, &["route", "list", "--json"], "the priority", |it| {
            it[0]["priority"] == 10
        });
    }
}

/// Checks the archives of one kind, or writes that of a new release.
fn check_all(kind: &str) {
    if let Ok(release) = std::env::var("WEFT_WRITE_RELEASE") {
        return archive::write(&release, kind);
    }
    for release in recorded().iter().filter(|it| *it != FORMAT_0 || kind == "simple") {
        println!("{release}");
        check(&releases().join(release).join(format!("{kind}.tar.gz")));
    }
}

#[test]
fn simple_meshes_of_all_releases_open_whole() {
    check_all("simple");
}

#[test]
fn locked_meshes_of_all_releases_open_whole() {
    check_all("locked");
}

#[test]
fn tables_of_format_0_are_replaced() {
    let lab = Lab::on_lan("former", 1);
    let tables = "add table inet weft-policy; add table bridge weft-port; add table inet other";
    lab.ok(["exec", "1", "nft", tables]);
    lab.launch(1, &["--ipalloc-init", "founder"]);
    lab.pod(1, "a");
    let tables = lab.ok(["exec", "1", "nft", "list", "tables"]);
    assert!(!tables.contains("weft-") && tables.contains("inet other"), "{tables}");
}
