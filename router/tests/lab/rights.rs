//! The rights of members in a locked mesh: policies outlive their writers, tokens end with their sponsors, and other nodes
//! enforce the limits of a certificate.

use serde_json::{Value, json};

use crate::harness::{Lab, PATIENCE, Promise, eventually};
use crate::members::{Locked, await_peers};
use crate::policies::{pod, policy};
use crate::waits::{CONNECTIONS, await_text};

const DENY: &str = "{podSelector: {matchLabels: {app: db}}, policyTypes: [Ingress]}";
const ALLOW: &str = "{podSelector: {}, ingress: [{}]}";

/// Returns the names of the policies that a host has.
fn names(lab: &Lab, host: usize) -> Result<Vec<Value>, String> {
    let list = lab.json(host, &["policy", "get", "-o", "json"])?;
    let items = list["items"].as_array().into_iter().flatten();
    Ok(items.map(|item| item["metadata"]["name"].clone()).collect())
}

/// Waits until a host enforces exactly these policies.
#[track_caller]
fn await_names(lab: &Lab, host: usize, wanted: &[&str]) {
    eventually(&format!("the policies {wanted:?} on h{host}"), PATIENCE, || {
        let (names, policy) = (names(lab, host)?, lab.status(host)?["policy"].clone());
        let is_enforced = policy["enforcing"] == true && policy["policies"] == wanted.len();
        (names == wanted && is_enforced).then_some(()).ok_or(format!("{names:?}, {policy}"))
    });
}

fn full_name(lab: &Lab, host: usize) -> String {
    let status = lab.status(host).expect("the daemon runs");
    status["router"]["name"].as_str().expect("it has a name").to_owned()
}

#[test]
fn policies_stay_in_force_when_their_writer_is_revoked() {
    let mesh = Locked::new("keeppol", 3);
    let lab = &mesh.lab;
    let db = pod(lab, 2, "db", &["app=db"]);
    lab.weft_ok(
        1,
        &["policy", "apply", "-f", "-"],
        &(policy("deny", DENY) + &policy("open", ALLOW)),
    );
    await_names(lab, 2, &["deny", "open"]);
    lab.await_ping(2, "a", &db);
    lab.weft_ok(1, &["policy", "delete", "x/open"], "");
    await_names(lab, 2, &["deny"]);
    lab.settle(2);
    lab.assert_ping_denied(2, (2, "a"), &db);

    let listed = mesh.signed_on(2, &["revoke", "h1"], "");
    let has_row =
        |words: [&str; 2]| listed.lines().any(|it| words.iter().all(|word| it.contains(word)));
    assert!(has_row(["x/deny", "applied"]) && has_row(["x/open", "deleted"]), "{listed}");
    Promise::Durability.check(|| assert_eq!(names(lab, 2), Ok(vec![json!("deny")])));
    lab.assert_ping_denied(2, (2, "a"), &db);

    // A node that has never seen the writer gets them too, also from a node that has restarted.
    lab.ok(["kill", "2", "-9"]);
    lab.launch(2, &[]);
    lab.launch(3, &["--join", &mesh.token_on(2, &[])]);
    await_names(lab, 3, &["deny"]);
    lab.assert_ping_denied(2, (2, "a"), &db);
}

#[test]
fn policies_are_written_with_the_right_or_with_the_secret() {
    let mesh = Locked::new("polright", 2);
    let (lab, apply) = (&mesh.lab, ["policy", "apply", "-f", "-"]);
    await_text("is a member", || lab.weft(2, &["log"]).stdout);
    let file = lab.dir().join("deny.yaml").display().to_string();
    std::fs::write(&file, policy("deny", DENY)).unwrap();
    let refused = lab.weft(2, &["policy", "apply", "-f", &file]);
    Promise::Isolation.check(|| assert_eq!(refused.code, 1, "{}", refused.stdout));
    assert!(refused.stderr.contains("--secret-file") && refused.stderr.contains("weft member set"));
    Promise::Isolation.check(|| assert_eq!(names(lab, 2), Ok(Vec::new())));

    mesh.signed_on(2, &apply, &policy("deny", DENY));
    await_names(lab, 1, &["deny"]);
    Promise::Isolation.check(|| {
        assert_eq!(lab.weft(2, &["policy", "delete", "x/deny"]).code, 1);
    });
    mesh.signed_on(2, &["policy", "delete", "x/deny"], "");
    await_names(lab, 1, &[]);

    mesh.signed_on(2, &["member", "set", "h2", "--policies", "on"], "");
    lab.weft_ok(2, &apply, &policy("own", DENY));
    await_names(lab, 1, &["own"]);
    let listed = mesh.signed_on(1, &["member", "set", "h2", "--policies", "off"], "");
    assert!(listed.contains("x/own"), "{listed}");
    lab.await_json(2, &["member", "list", "--json"], "one writer", |members| {
        members.as_array().unwrap().iter().filter(|it| it["policies"] == true).count() == 1
    });
    Promise::Isolation.check(|| {
        assert_eq!(lab.weft(2, &["policy", "delete", "x/own"]).code, 1);
    });
    for host in [1, 2] {
        await_names(lab, host, &["own"]);
    }
}

#[test]
fn policy_that_was_deleted_before_the_lock_stays_deleted() {
    let lab = Lab::up("revive", 3);
    lab.launch(1, &["--ipalloc-init", "founder"]);
    (2..=3).for_each(|host| lab.launch(host, &["h1"]));
    lab.await_mesh(PATIENCE);
    lab.weft_ok(
        1,
        &["policy", "apply", "-f", "-"],
        &(policy("deny", DENY) + &policy("open", ALLOW)),
    );
    await_names(&lab, 2, &["deny", "open"]);
    lab.weft_ok(2, &["policy", "delete", "x/open"], "");
    (1..=3).for_each(|host| await_names(&lab, host, &["deny"]));

    let mesh = Locked::of(lab, 3);
    let lab = &mesh.lab;
    await_text("is a member", || lab.weft(3, &["log"]).stdout);
    lab.ok(["kill", "3"]);
    lab.launch(3, &["h1"]);
    Promise::Durability.check(|| assert_eq!(names(lab, 3), Ok(vec![json!("deny")])));
    await_peers(lab, 3, 3);
    await_names(lab, 3, &["deny"]);
}

#[test]
fn policy_that_the_revoking_node_never_saw_stays_where_it_is_and_is_reported() {
    let mesh = Locked::new("retained", 3);
    let lab = &mesh.lab;
    let token = mesh.token_on(2, &[]);
    lab.launch(3, &["--join", &token]);
    await_peers(lab, 3, 3);
    lab.ok(["partition", "1,3", "2"]);
    lab.weft_ok(1, &["policy", "apply", "-f", "-"], &policy("late", DENY));
    await_names(lab, 3, &["late"]);
    mesh.signed_on(2, &["revoke", "h1"], "");
    lab.ok(["heal"]);

    lab.await_warning(3, "NetworkPolicy x/late by");
    lab.await_warning(2, "enforce different policies");
    lab.ok(["kill", "3"]);
    lab.launch(3, &["--join", &token]);
    Promise::Durability.check(|| {
        assert_eq!((names(lab, 3), names(lab, 2)), (Ok(vec![json!("late")]), Ok(Vec::new())));
    });
    mesh.signed_on(3, &["policy", "apply", "-f", "-"], &policy("late", DENY));
    await_names(lab, 2, &["late"]);
    for host in [2, 3] {
        lab.await_status(host, "agreement", |it| !it["warnings"].to_string().contains("policies"));
    }
}

#[test]
fn revoked_sponsor_admits_nobody_and_its_earlier_members_stay() {
    let mesh = Locked::new("sponsor", 4);
    let lab = &mesh.lab;
    await_text("is a member", || lab.weft(2, &["log"]).stdout);
    lab.launch(3, &["--join", &mesh.token_on(2, &[])]);
    await_peers(lab, 1, 3);
    await_text("(h3) joined with a token", || lab.weft(1, &["log"]).stdout);
    let unused = mesh.token_on(2, &[]);

    // The sponsor does not learn of its revocation, and redeems the token.
    lab.ok(["partition", "1,3", "2,4"]);
    let text = mesh.signed_on(1, &["revoke", "h2"], "");
    assert!(text.contains("stay members") && text.contains("(h3)"), "{text}");
    lab.launch(4, &["--join", &unused]);
    let late = full_name(lab, 4);
    lab.ok(["kill", "2"]);
    lab.ok(["heal"]);
    lab.weft_ok(4, &["connect", "--replace", "203.0.113.1"], "");
    lab.await_json(4, &CONNECTIONS, "the refusal", |it| it.to_string().contains("revoked"));
    for host in [1, 3] {
        await_peers(lab, host, 2);
        Promise::Isolation.check(|| {
            assert!(!lab.weft(host, &["member", "list"]).stdout.contains("h4"));
        });
    }
    let text = mesh.signed_on(1, &["revoke", &late], "");
    assert!(text.contains("did not know it"), "{text}");
}

#[test]
fn other_nodes_enforce_the_limits_of_a_certificate() {
    let mesh = Locked::new("limits", 3);
    let lab = &mesh.lab;
    let db = pod(lab, 1, "db", &["app=db"]);
    let rules = "{podSelector: {matchLabels: {app: db}}, ingress: [{from: [{ipBlock: {cidr: 192.0.2.7/32}}, \
                 {namespaceSelector: {}, podSelector: {matchLabels: {role: admin}}}]}]}";
    lab.weft_ok(1, &["policy", "apply", "-f", "-"], &policy("db", rules));
    let token = mesh.token_on(1, &["--namespaces", "shop,edge", "--name", "kiosk"]);
    lab.launch(3, &["--join", &token]);
    let admin = |pod, namespace, name| {
        let label = ["--label", "role=admin"];
        lab.attach(
            3,
            pod,
            &[["--pod", pod], ["--namespace", namespace], ["--name", name], label].concat(),
        )
    };
    admin("claimed", "billing", "claimed.billing");
    admin("thief", "edge", "web.billing");
    admin("allowed", "shop", "web.shop");
    lab.await_ping(3, "allowed", &db);
    lab.assert_ping_denied(1, (3, "claimed"), &db);
    lab.await_warning(1, "(kiosk) has a Pod in the namespace");
    lab.await_warning(3, "ignore the name web.billing");
    await_text("web.shop.", || lab.weft(1, &["dns", "list"]).stdout);
    Promise::Isolation.check(|| {
        assert!(!lab.weft(1, &["dns", "list"]).stdout.contains("billing"));
    });

    // The host sends from the address that the policy admits.
    let spoofed = || {
        lab.exec(3, &["ping", "-n", "-c", "1", "-W", "0.2", "-I", "192.0.2.7", &db]);
    };
    let received = || lab.podexec(1, "db", &["nstat", "-asz", "IcmpInEchos"]).stdout;
    lab.weft_ok(3, &["expose"], "");
    assert_eq!(lab.exec(3, &["ip", "address", "add", "192.0.2.7/32", "dev", "lo"]).code, 0);
    let before = received();
    spoofed();
    lab.await_metric(1, "weft_dataplane_drops_total{reason=\"spoofed\"", 1.0);
    Promise::Isolation.check(|| assert_eq!(received(), before));

    mesh.signed_on(
        1,
        &["member", "set", "kiosk", "--namespaces", "*", "--outside-sources", "on"],
        "",
    );
    lab.await_ping(3, "claimed", &db);
    await_text("web.billing.", || lab.weft(1, &["dns", "list"]).stdout);
    let before = received();
    eventually("a packet from outside the mesh", PATIENCE, || {
        spoofed();
        (received() != before).then_some(()).ok_or(before.clone())
    });

    // A member from before the lock is free until an operator limits it, and a new secret does not free it again.
    pod(lab, 2, "old", &["role=admin"]);
    lab.await_ping(2, "old", &db);
    mesh.signed_on(1, &["member", "set", "h2", "--namespaces", "default", "--name", "two"], "");
    lab.settle(1);
    lab.assert_ping_denied(1, (2, "old"), &db);
    await_text("two.node.", || lab.weft(1, &["dns", "list"]).stdout);
    // A change of a path refreshes the names in DNS too, so a single new name could arrive by chance.
    let names = ["two", "three", "four", "five", "six", "seven", "eight", "nine", "ten"];
    for (old, new) in names.into_iter().zip(names.into_iter().skip(1)) {
        mesh.signed_on(1, &["member", "set", old, "--name", new], "");
        for host in [1, 2] {
            await_text(&format!("{new}.node."), || lab.weft(host, &["dns", "list"]).stdout);
        }
    }
    // A new name keeps the limits.
    lab.assert_ping_denied(1, (2, "old"), &db);
    let rights =
        || lab.json(1, &["member", "list", "--json"]).unwrap().as_array().cloned().unwrap();
    let limits = |it: Value| json!([it["nickname"], it["namespaces"], it["outside_sources"]]);
    let before: Vec<_> = rights().into_iter().map(limits).collect();
    mesh.signed_on(1, &["secret", "lock", &mesh.new_secret("next")], "");
    Promise::Isolation.check(|| {
        assert_eq!(rights().into_iter().map(limits).collect::<Vec<_>>(), before);
    });
}

#[test]
fn member_joins_only_the_networks_of_its_namespaces() {
    let mesh = Locked::new("netright", 2);
    let lab = &mesh.lab;
    let set =
        |namespaces| mesh.signed_on(1, &["member", "set", "h2", "--namespaces", namespaces], "");
    let db = lab.attach(1, "db", &["--network", "billing_back"]).swap_remove(0);
    set("default,billing");
    lab.attach(2, "client", &["--network", "billing_back"]);
    lab.await_ping(2, "client", &db);

    // The Pod stays a member on its own node, but not for the others.
    set("default");
    lab.await_warning(2, "may not join the network billing_back");
    lab.settle(1);
    lab.assert_ping_denied(1, (2, "client"), &db);
    let netns = format!("/run/netns/{}", lab.pod_namespace(2, "client"));
    let refused = lab
        .weft(2, &["attach", "--netns", &netns, "--ifname", "eth1", "--network", "billing_front"]);
    assert!(
        refused.code == 1 && refused.stderr.contains("the namespace billing"),
        "{}",
        refused.stderr
    );
}

#[test]
fn locked_mesh_says_that_its_new_rules_wait_for_an_older_node() {
    let lab = Lab::up("oldrules", 3);
    lab.launch(1, &["--ipalloc-init", "founder"]);
    lab.launch(2, &["h1", "--feature-level", "1"]);
    lab.pod(2, "a");
    lab.weft_ok(2, &["policy", "apply", "-f", "-"], &policy("deny", DENY));
    await_names(&lab, 1, &["deny"]);
    let mesh = Locked::of(lab, 2);
    let lab = &mesh.lab;
    await_text("limits of members wait for", || lab.weft(1, &["status"]).stdout);
    let refused =
        mesh.signed(&["token", "new", "--address", "203.0.113.1", "--namespaces", "shop"]);
    assert!(refused.code == 1 && refused.stderr.contains("(h2)"), "{}", refused.stderr);
    let token = mesh.token();
    lab.launch(3, &["--join", &token]);
    await_names(lab, 3, &["deny"]);
    lab.pod(3, "a");
    // Only the node with the right can keep the policies for the older one.
    let refused = lab.weft(3, &["revoke", "h1", "--secret-file", &mesh.secret]);
    assert!(refused.code == 1 && refused.stderr.contains("lose policies"), "{}", refused.stderr);

    lab.ok(["kill", "2"]);
    lab.launch(2, &["h1"]);
    await_text("weft member confirm", || lab.weft(1, &["status"]).stdout);
    mesh.signed_on(1, &["member", "confirm"], "");
    for host in 1..=3 {
        lab.await_status(host, "the new rules", |status| {
            status["upgrade"]["pending"].is_null() && status["upgrade"]["feature_level"] == 2
        });
    }
    lab.ok(["kill", "3"]);
    lab.launch(3, &["--join", &token]);
    await_peers(lab, 3, 3);
}
