//! Gateways, exits, and what containers need: labels, published ports, kept addresses and the drivers for Docker.

use super::shape::describe_text;
use super::survey::{Survey, input_fact, probe};

pub(super) fn survey(survey: &mut Survey<'_>) {
    routes(survey);
    exits(survey);
    containers(survey);
    docker(survey);
}

fn routes(survey: &mut Survey<'_>) {
    const ADD: &str = r#"{"add": [{"network": "192.168.7.0/24", "alias": "10.201.7.0/24", "keep_addresses": true}]}"#;
    const PINNED: [&str; 4] = [".prefix", ".network", ".masquerade", ".state"];
    let lab = survey.lab;
    lab.add_lan(1);
    survey.change(probe("weft route add 192.168.7.0/24"));
    lab.await_routes(1, &["active"]);
    survey.read(probe("weft route list --json").pin(&PINNED));
    survey.change(probe("weft route remove 192.168.7.0/24"));
    survey.change(probe("weft route remove 192.168.7.0/24").when("no such route"));
    survey.change(probe("POST /v1/networks").input(ADD));
    lab.await_routes(1, &["active"]);
    survey.read(probe("GET /v1/networks").pin(&PINNED));
    survey.read(probe("weft status --json").when("gateway").pin(&[".own[]"]));
    let remove = r#"{"remove": ["10.201.7.0/24"]}"#;
    survey.change(probe("POST /v1/networks").when("remove").input(remove));
    survey.read(probe("weft route list --json").when("none"));
    survey.change(probe("DELETE /v1/expose/outside").pin(&[".exposed"]));
    survey.change(probe("weft hide --keep-address"));
}

fn exits(survey: &mut Survey<'_>) {
    const ADD: &str = r#"{"name": "out", "exit": {"namespace": "shop", "labels": {"tier": "db"}, "via": ["h2"]}}"#;
    const PINNED: [&str; 6] = [".name", ".namespace", ".labels", ".nickname", ".state", ".pods"];
    let lab = survey.lab;
    // The evidence is null until the exit's node has judged its uplink, and null has no type.
    let await_evidence = || {
        lab.await_json(1, &["exit", "list", "--json"], "evidence from h2", |exits| {
            let health = &exits[0]["nodes"][0]["health"];
            ["IPv4", "IPv6"].iter().all(|family| health[family]["evidence"].is_string())
        })
    };
    survey.change(probe("weft exit add out --via h2 --namespace shop --label tier=db"));
    await_evidence();
    survey.read(probe("weft exit list --json").pin(&PINNED));
    survey.change(probe("weft exit remove out"));
    survey.change(probe("POST /v1/exits").input(ADD).pin(&[".outcome"]));
    await_evidence();
    survey.read(probe("GET /v1/exits").pin(&PINNED));
    let remove = probe("POST /v1/exits").when("remove").input(r#"{"name": "out", "exit": null}"#);
    survey.change(remove.pin(&[".outcome"]));
}

fn containers(survey: &mut Survey<'_>) {
    const CHANGE: &str = r#"{"pod": "shop/spare", "labels": {"a": null, "c": "d"}, "aliases": ["extra"], "published": []}"#;
    const PREVIEW: &str = r#"{"objects": [{"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
        "metadata": {"name": "closed", "namespace": "shop"}, "spec": {"podSelector": {}}}]}"#;
    let attach = "weft attach --netns <netns> --namespace shop --pod spare --publish 8080:80/udp \
                  --allowed-addresses 192.0.2.0/28 --json";
    survey.change(probe(attach).pin(&["port", ".protocol", ".allowed_addresses[]"]));
    survey.change(probe("weft label shop/spare a=b --json").pin(&[".labels"]));
    survey.change(probe("POST /v1/attachments/change").input(CHANGE).pin(&[".labels"]));
    survey.read(probe("POST /v1/objects/preview").input(PREVIEW).pin(&[".outcome", ".allowed"]));
    survey.change(probe("weft detach --netns <netns>").when("published"));
    survey.read(probe("GET /v1/attachments/kept"));
    survey.read(probe("weft flows --namespace shop --json"));
    survey.read(probe("POST /v1/flows").input(r#"{"since_s": 3600}"#));
    survey.read(probe("POST /v1/policy/suggest").input(r#"{"namespace": "shop"}"#));
    survey.read(probe("weft policy suggest shop"));
}

/// Docker stores these replies with its networks, and sends them back to the drivers of later releases.
fn docker(survey: &mut Survey<'_>) {
    let socket = survey.lab.host_dir(1).join("weft-docker.sock").display().to_string();
    for (call, situation, body) in [
        ("NetworkDriver.GetCapabilities", "any", "{}"),
        ("IpamDriver.GetDefaultAddressSpaces", "any", "{}"),
        ("IpamDriver.RequestPool", "IPv4", r#"{"AddressSpace": "weft"}"#),
        ("IpamDriver.RequestPool", "IPv6", r#"{"AddressSpace": "weft", "V6": true}"#),
        ("IpamDriver.RequestPool", "subnet", r#"{"AddressSpace": "weft", "Pool": "10.32.5.0/24"}"#),
        ("NetworkDriver.CreateNetwork", "any", r#"{"IPv4Data": [{"AddressSpace": "weft"}]}"#),
        (
            "IpamDriver.ReleaseAddress",
            "any",
            r#"{"PoolID": "10.32.5.0/24", "Address": "10.32.5.9"}"#,
        ),
    ] {
        let url = format!("http://localhost/{call}");
        let (status, reply) = survey.http(1, &["--unix-socket", &socket, "--data-raw", body, &url]);
        let mut facts = describe_text(&reply, &["Scope", "AddressSpace", ".PoolID", ".Pool"]);
        let outcome = if reply.contains("\"Err\"") { "refused" } else { "accepted" };
        facts.extend([format!("status {status}"), outcome.to_owned(), input_fact(body)]);
        survey.record(&format!("docker {call} ({situation})"), facts);
    }
}
