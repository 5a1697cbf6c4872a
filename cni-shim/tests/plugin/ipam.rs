//! The plugin `weft-ipam`.

use serde_json::{Value, json};

use crate::fixture::{DONE, Fixture, failed, feed};

#[test]
#[ignore = "needs root"]
fn ipam_assigns_addresses_and_creates_no_interface() {
    let fixture = Fixture::new("ipm");
    fixture.stub.state().gateways = vec!["10.32.0.9".parse().unwrap()];
    fixture.pod.ip(&["link", "add", "eth0", "address", "02:00:00:00:00:07", "type", "bridge"]);
    let before = (fixture.host.state(), fixture.pod.state());
    let mut config = json!({"cniVersion": "1.1.0", "name": "lan", "type": "bridge",
        "ipam": {"type": "weft-ipam", "defaultRoute": true, "retrySeconds": 0,
            "routes": [{"dst": "192.0.2.0/24"}]}});
    let run = |verb: &str, config: &Value, env: &[(&str, &str)]| {
        let mut command = fixture.command(verb, env);
        // Sets the same variables for the other program.
        let mut ipam = fixture.host.command(env!("CARGO_BIN_EXE_weft-ipam"));
        let set = command.get_envs().filter_map(|(name, value)| Some((name, value?)));
        ipam.envs(set.map(|(name, value)| (name.to_owned(), value.to_owned())).collect::<Vec<_>>());
        command = ipam;
        feed(command, config.to_string().as_bytes())
    };
    let added = run("ADD", &config, &[]);
    assert_eq!(
        added.json,
        json!({
            "cniVersion": "1.1.0",
            "ips": [
                {"address": "10.32.0.1/12", "gateway": "10.32.0.9"},
                {"address": "fd00:32::1/64"},
            ],
            "routes": [
                {"dst": "0.0.0.0/0", "gw": "10.32.0.9"},
                {"dst": "192.0.2.0/24", "gw": "10.32.0.9"},
            ],
        })
    );
    let requested = fixture.stub.state().last_attach.clone().unwrap();
    assert_eq!(requested.network.as_deref(), Some("lan"));
    assert_eq!(
        requested.mac.as_deref(),
        Some("02:00:00:00:00:07"),
        "the MAC address of the existing interface"
    );
    assert_eq!((fixture.host.state(), fixture.pod.state()), before);
    assert!(failed(&run("ADD", &config, &[]), 101).contains("already has addresses"));
    assert_eq!(fixture.stub.state().attachments.len(), 1, "the first ADD keeps its addresses");

    config["prevResult"] = added.json;
    assert_eq!(run("CHECK", &config, &[]), DONE);
    config["prevResult"]["ips"] = json!([]);
    assert_eq!(
        failed(&run("CHECK", &config, &[]), 102),
        "address 10.32.0.1/12 is missing in prevResult"
    );
    assert_eq!(run("STATUS", &config, &[]), DONE);
    assert_eq!(run("ADD", &config, &[("CNI_CONTAINERID", "c2")]).code, 0);
    config["cni.dev/valid-attachments"] = json!([{"containerID": "c2", "ifname": "eth0"}]);
    assert_eq!(run("GC", &config, &[]), DONE);
    let left: Vec<_> = fixture.stub.state().attachments.keys().cloned().collect();
    assert_eq!(left, [("c2".to_owned(), "eth0".to_owned())]);
    for _ in 0..2 {
        assert_eq!(run("DEL", &config, &[("CNI_CONTAINERID", "c2"), ("CNI_NETNS", "")]), DONE);
    }
    assert!(fixture.stub.state().attachments.is_empty());
    assert_eq!((fixture.host.state(), fixture.pod.state()), before);
}
