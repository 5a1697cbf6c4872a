//! Membership of a locked mesh: hosts join by token, and a captured node is expelled. Only the operators have the secret.

use std::os::unix::fs::PermissionsExt;

use serde_json::Value;

use crate::harness::{Lab, Outcome, Promise};
use crate::waits::CONNECTIONS;

/// A mesh of two nodes whose secret only the operators have.
pub(crate) struct Locked {
    pub(crate) lab: Lab,
    /// The file with the secret.
    pub(crate) secret: String,
}

impl Locked {
    pub(crate) fn new(name: &str, hosts: usize) -> Self {
        let lab = Lab::up(name, hosts);
        lab.launch(1, &["--ipalloc-init", "founder"]);
        lab.launch(2, &["h1"]);
        for host in [1, 2] {
            lab.pod(host, "a");
        }
        await_peers(&lab, 1, 2);
        Self::of(lab, 2)
    }

    /// Locks a running mesh with this number of nodes, on host 1.
    pub(crate) fn of(lab: Lab, members: usize) -> Self {
        let mut mesh = Self { lab, secret: String::new() };
        mesh.secret = mesh.new_secret("operators");
        let locked = mesh.lab.weft_ok(1, &["secret", "lock", &mesh.secret], "");
        assert!(locked.contains(&format!("locked, with {members} members")), "{locked}");
        mesh
    }

    /// Writes a new secret into a file with this name. Returns its path.
    pub(crate) fn new_secret(&self, name: &str) -> String {
        let file = self.lab.dir().join(name);
        std::fs::write(&file, self.lab.weft(1, &["secret", "new"]).stdout).expect("it is writable");
        std::fs::set_permissions(&file, PermissionsExt::from_mode(0o600)).expect("it is ours");
        file.display().to_string()
    }

    /// Creates a join token on host 1.
    pub(crate) fn token(&self) -> String {
        self.token_on(1, &[])
    }

    /// Creates a join token on a host.
    pub(crate) fn token_on(&self, host: usize, options: &[&str]) -> String {
        let address = self.lab.address(host);
        let new = [&["token", "new", "--address", &address], options].concat();
        let line = self.signed_on(host, &new, "");
        line.split_whitespace().last().expect("the output is a command").to_owned()
    }

    /// Runs a command that the operators sign, and that must succeed. Returns its output.
    pub(crate) fn signed_on(&self, host: usize, command: &[&str], input: &str) -> String {
        self.lab.weft_ok(host, &[command, &["--secret-file", &self.secret]].concat(), input)
    }

    /// Runs a command on host 1 that the operators sign.
    pub(crate) fn signed(&self, command: &[&str]) -> Outcome {
        self.lab.weft(1, &[command, &["--secret-file", &self.secret]].concat())
    }
}

/// Waits until a host has established connections to all nodes of a mesh of this size.
#[track_caller]
pub(crate) fn await_peers(lab: &Lab, host: usize, nodes: usize) {
    let established = |status: &Value| status["router"]["connections"]["established"].clone();
    lab.await_status(host, "all connections", |status| established(status) == nodes - 1);
}

#[test]
fn host_joins_a_locked_mesh_by_one_token() {
    let mesh = Locked::new("locked", 4);
    let lab = &mesh.lab;
    await_peers(lab, 2, 2);

    // The former secret opens nothing any more.
    lab.launch(3, &["h1"]);
    lab.await_json(3, &CONNECTIONS, "the refusal of the former secret", |connections| {
        connections.to_string().contains("secret")
    });
    lab.ok(["kill", "3", "-9"]);
    std::fs::remove_dir_all(lab.host_dir(3).join("data")).expect("the lab's files are ours");

    let token = mesh.token();
    lab.launch(3, &["--join", &token]);
    await_peers(lab, 3, 3);
    let address = lab.pod(3, "a");
    lab.await_ping(2, "a", &address);

    // The token admits no other node, and the node that used it can start again with the same command.
    let second = lab.run(4, &["--join", &token]);
    Promise::Isolation.check(|| assert_eq!(second.code, 1, "{}", second.stdout));
    assert!(second.stderr.contains("used before"), "{}", second.stderr);
    lab.ok(["kill", "3", "-9"]);
    lab.launch(3, &["--join", &token]);
    await_peers(lab, 3, 3);
    lab.await_ping(2, "a", &address);
}

#[test]
fn cancelled_token_admits_no_host_and_a_used_one_names_its_node() {
    let mesh = Locked::new("tokens", 3);
    let lab = &mesh.lab;
    let list = || -> Vec<Value> {
        serde_json::from_str(&lab.weft_ok(1, &["token", "list", "--json"], "")).unwrap()
    };
    let tokens = ["by-id", "by-text", "kept"].map(|name| mesh.token_on(1, &["--nickname", name]));
    let ids: Vec<_> = list().iter().map(|it| it["id"].as_str().unwrap()[..10].to_owned()).collect();
    let table = lab.weft_ok(1, &["token", "list"], "");
    assert!(
        table.lines().any(|it| it.starts_with(&ids[2]) && it.contains("unused  kept")),
        "{table}"
    );

    let elsewhere = lab.weft(2, &["token", "cancel", &tokens[1]]);
    assert!(
        elsewhere.code == 1 && elsewhere.stderr.contains("on which it was created"),
        "{}",
        elsewhere.stderr
    );
    lab.weft_ok(1, &["token", "cancel", &ids[0], &tokens[1]], "");
    lab.ok(["kill", "1", "-9"]);
    lab.launch(1, &[]);
    await_peers(lab, 1, 2);
    for token in &tokens[..2] {
        let refused = lab.run(3, &["--join", token]);
        Promise::Isolation.check(|| assert_eq!(refused.code, 1, "{}", refused.stdout));
        assert!(refused.stderr.contains("was cancelled"), "{}", refused.stderr);
    }

    lab.launch(3, &["--join", &tokens[2]]);
    await_peers(lab, 3, 3);
    let joined = lab.status(3).unwrap();
    assert_eq!(
        list().iter().map(|it| &it["used_by"]).collect::<Vec<_>>(),
        [&joined["router"]["name"]]
    );
    let late = lab.weft(1, &["token", "cancel", &ids[2]]);
    assert!(late.code == 1 && late.stderr.contains("`weft member revoke "), "{}", late.stderr);
}

#[test]
fn revoked_node_is_expelled_and_cannot_return() {
    let mesh = Locked::new("revoke", 3);
    let lab = &mesh.lab;
    lab.launch(3, &["--join", &mesh.token()]);
    await_peers(lab, 3, 3);
    let address = lab.pod(3, "a");
    lab.await_ping(2, "a", &address);

    let unsigned = lab.weft(3, &["revoke", "h1"]);
    Promise::Isolation.check(|| assert_eq!(unsigned.code, 2, "{}", unsigned.stderr));
    let revoked = mesh.signed(&["revoke", "h3"]);
    assert_eq!(revoked.code, 0, "{}", revoked.stderr);
    for host in [1, 2] {
        await_peers(lab, host, 2);
        let owners = ["status", "ipam", "--json"];
        lab.await_json(host, &owners, "the end of the revoked node's ownership", |owners| {
            !owners.to_string().contains("h3")
        });
    }
    let ping = lab.podexec(2, "a", &["ping", "-n", "-c", "1", "-W", "1", &address]);
    Promise::Isolation.check(|| assert_ne!(ping.code, 0, "{}", ping.stdout));
    lab.await_json(3, &CONNECTIONS, "the reason on the revoked node", |connections| {
        connections.to_string().contains("revoked")
    });
    // Only the operators can remove a dead node.
    lab.ok(["kill", "2", "-9"]);
    let refused = lab.weft(1, &["rmpeer", "h2"]);
    Promise::Isolation.check(|| assert_eq!(refused.code, 1, "{}", refused.stdout));
    assert!(refused.stderr.contains("the mesh is locked"), "{}", refused.stderr);
    let removed = mesh.signed(&["rmpeer", "h2"]);
    assert_eq!(removed.code, 0, "{}", removed.stderr);
    assert!(removed.stdout.contains("was removed"), "{}", removed.stdout);
    let members = lab.weft_ok(1, &["member", "list"], "");
    let is_marked = |name| members.lines().any(|it| it.contains(name) && it.contains("removed"));
    assert!(is_marked("(h2)") && !is_marked("(h1)"), "{members}");

    // The revoked node stays out after a restart of all nodes.
    for host in [1, 3] {
        lab.ok(["kill", &host.to_string(), "-9"]);
    }
    lab.launch(1, &[]);
    lab.launch(3, &["h1"]);
    await_peers(lab, 1, 1);
    let log = lab.weft(1, &["log"]);
    assert!(log.stdout.contains("is no longer a member"), "{}", log.stdout);
}

#[test]
fn reusable_token_works_without_its_creator_within_its_limit_until_it_is_cancelled() {
    let mesh = Locked::new("reusable", 5);
    let lab = &mesh.lab;
    let refused = |token: &str, why: &str| {
        let outcome = lab.run(5, &["--join", token]);
        Promise::Isolation.check(|| {
            assert!(outcome.code == 1 && outcome.stderr.contains(why), "{}", outcome.stderr)
        });
    };
    lab.weft_ok(1, &["wait"], "");
    let token = mesh.token_on(1, &["--reusable", "--max-nodes", "2", "--namespaces", "shop"]);
    lab.weft_ok(1, &["wait"], "");
    lab.ok(["kill", "1", "-9"]);
    for host in [3, 4] {
        lab.launch(host, &["--join", &token]);
        lab.ok(["ready", &host.to_string()]);
    }
    refused(&token, "limit of 2 hosts");
    let joined = || {
        let members = lab.json(2, &["member", "list", "--json"]).expect("it answers");
        let members = members.as_array().expect("a list").iter();
        members.filter(|it| it["token"].is_string() && it["namespaces"][0] == "shop").count()
    };
    assert_eq!(joined(), 2);
    assert!(!lab.weft(2, &["status"]).stdout.contains("compromised"));

    assert_eq!(lab.weft(2, &["token", "cancel", &token]).code, 2);
    mesh.signed_on(2, &["token", "cancel", &token], "");
    refused(&token, "cancelled");
    assert_eq!(joined(), 2);
    mesh.signed_on(2, &["member", "revoke", "--token", &token], "");
    Promise::Isolation.check(|| assert_eq!(joined(), 0));
}

#[test]
fn first_token_of_a_mesh_has_limited_rights() {
    let lab = Lab::up("firsttoken", 1);
    lab.launch(1, &[]);
    lab.weft_ok(1, &["token", "new", "--address", "h1"], "");
    let tokens = lab.json(1, &["token", "list", "--json"]).expect("it answers");
    assert_eq!(tokens[0]["namespaces"][0], "default");
}
