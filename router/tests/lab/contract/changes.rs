//! The commands, routes and fields that only special states show. Host 3 first runs on Kubernetes, and then has a ring
//! of its own. The rings are merged, host 2 is removed, the mesh is locked, and host 1 is reset.

use serde_json::{Value, json};

use super::survey::{Survey, probe};
use super::{cni, monitor};
use crate::harness::DUAL_STACK;
use crate::waits::await_text;

pub(super) fn survey(survey: &mut Survey<'_>) {
    kubernetes(survey);
    merge(survey);
    removal(survey);
    lock(survey);
    reset(survey);
}

fn rows(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Starts a daemon whose API server does not exist. It never becomes ready.
fn kubernetes(survey: &mut Survey<'_>) {
    let lab = survey.lab;
    let config = json!({
        "clusters": [{"name": "lab", "cluster": {"server": "http://127.0.0.1:6443"}}],
        "contexts": [{"name": "lab", "context": {"cluster": "lab"}}],
        "current-context": "lab",
    });
    let [file, data] = ["<dir>/kubeconfig", "<dir>/kubernetes"].map(|it| survey.expand(it));
    std::fs::write(&file, config.to_string()).expect("the lab's directory is writable");
    lab.launch(3, &["--kubeconfig", &file, "--data-dir", &data]);
    lab.await_status(3, "a failed watch", |status| status["kubernetes"]["detail"].is_string());
    let situation = "no API server";
    survey.read(probe("weft status --json").on(3).when(situation).pin(&[".ready"]));
    survey.read(probe("weft status --wait=0").on(3).when(situation));
    let request = probe("POST /v1/heal").input(r#"{"peer": "h3"}"#);
    survey.read(request.on(3).when("own name").pin(&[".code"]));
    monitor::survey(survey, 3, situation, "weft_kubernetes_");
    cni::unready(survey, 3);
    survey.change(probe("weft reload").on(3));
    survey.change(probe("POST /v1/settings/reload").on(3).input("{}"));
    lab.ok(["kill", "3"]);
}

/// Merges the ring of host 3 into the other one. A Pod of host 3 loses its address. Hosts 1 and 3 need a relay.
fn merge(survey: &mut Survey<'_>) {
    let lab = survey.lab;
    lab.ok(["cut", "1", "3"]);
    lab.launch(3, &[&["--ipalloc-init", "founder"], &DUAL_STACK[..]].concat());
    let taken = survey.expand("<db>/12");
    lab.attach(3, "twin", &["--namespace", "shop", "--pod", "twin", "--ip", &taken]);
    survey.change(probe("weft connect <host2>").on(3).when("another ring"));
    let plan = ["merge", "h1", "--join", "--dry-run"];
    await_text("shop/twin", || lab.weft(3, &plan).stdout);
    let dry_run = r#"{"peer": "h1", "join": true, "dry_run": true}"#;
    survey.read(probe("POST /v1/heal").on(3).when("dry run").input(dry_run).pin(&[".moves"]));
    let orders = r#"{"remove": null, "merge": {"peer": "h1", "join": true, "dry_run": false}}"#;
    survey.read(probe("POST /v1/members/orders").on(3).when("merge").input(orders));
    survey.change(probe("weft merge h1 --join").on(3));
    lab.await_json(3, &["ps", "--json"], "a disconnected Pod", |pods| {
        rows(pods).any(|pod| pod["fenced"].is_string())
    });
    survey.read(probe("weft ps --json").on(3).when("after a merge"));

    // With addresses of its own, host 3 must acknowledge removals.
    let late = lab.attach(3, "late", &["--namespace", "shop", "--pod", "late"]).remove(0);
    lab.await_ping(1, "db", &late);
    lab.await_json(1, &["ping", "h3", "--json"], "a relay", |it| it[0]["via"].is_object());
    survey.read(probe("weft ping h3 --json").when("relayed").pin(&[".path"]));
    lab.ok(["heal"]);
}

/// Removes host 2. The removal waits while host 3 is down.
fn removal(survey: &mut Survey<'_>) {
    let lab = survey.lab;
    let owners = ["status", "ipam", "--json"];
    lab.await_json(1, &owners, "three owners", |owners| rows(owners).count() == 3);
    lab.ok(["kill", "3"]);
    lab.ok(["kill", "2"]);
    let request = probe("POST /v1/remove").input(r#"{"peers": ["h2"], "force": false}"#);
    survey.change(request.pin(&[".forced", ".complete"]));
    lab.await_json(1, &["status", "nodes", "--json"], "unreachable nodes", |nodes| {
        rows(nodes).filter(|node| node["state"] == "unreachable").count() == 2
    });
    let situation = "a removal waits";
    survey.read(probe("weft status --json").when(situation).pin(&[".complete", ".warnings"]));
    survey.read(probe("GET /v1/status").when(situation).pin(&[".problems"]));
    survey.read(probe("weft status ipam --json").when(situation));
    survey.read(probe("GET /v1/at/h3/status").when("unreachable").pin(&[".code"]));
    lab.launch(3, &DUAL_STACK.iter().copied().chain(["h1"]).collect::<Vec<_>>());
    lab.await_json(1, &owners, "two owners", |owners| rows(owners).count() == 2);
    survey.change(probe("weft rmpeer h2"));
}

/// Locks the mesh, and revokes host 3.
fn lock(survey: &mut Survey<'_>) {
    let secret = survey.lab.weft_ok(1, &["secret", "new"], "");
    std::fs::write(survey.expand("<dir>/lock"), secret).expect("the lab's directory is writable");
    survey.change(probe("weft secret lock <dir>/lock"));
    let set = "weft member set h3 --policies off --namespaces shop --outside-sources off \
               --networks 192.168.7.0/24 --secret-file <dir>/lock";
    survey.change(probe(set));
    survey.read(probe("weft member list --json").pin(&[
        ".policies",
        ".namespaces[]",
        ".networks[]",
    ]));
    let reusable =
        "weft token new --reusable --max-nodes 5 --address <host1> --secret-file <dir>/lock";
    survey.change(probe(reusable));
    survey.read(probe("weft token list --json").when("reusable").pin(&[".max_nodes"]));
    survey.change(probe("weft revoke h3 --secret-file <dir>/lock"));
    survey.read(probe("weft log --json").pin(&[".action"]));
    survey.read(probe("weft member log --json").pin(&[".action"]));
    survey.read(probe("GET /v1/members").when("locked").pin(&[".knows_secret"]));
}

/// Resets host 1, which is alone by now. With a successor, it would first wait for its addresses to cool down.
fn reset(survey: &mut Survey<'_>) {
    survey.change(probe("POST /v1/reset").input(r#"{"force": true}"#));
}
