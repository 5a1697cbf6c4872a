//! The plugin `loopback`, which is `weft-net` under another name.

use std::os::unix::fs::symlink;

use serde_json::json;

use crate::fixture::{DONE, failed, feed};
use crate::netns::Netns;

#[test]
#[ignore = "needs root"]
fn loopback_interface_is_brought_up_and_reported() {
    let pod = Netns::new("lo");
    let dir = std::env::temp_dir().join(format!("weft-loopback-{}", std::process::id()));
    std::fs::create_dir_all(&dir).unwrap();
    let program = dir.join("loopback");
    symlink(env!("CARGO_BIN_EXE_weft-net"), &program).unwrap();
    let run = |verb: &str, config: &serde_json::Value| {
        let mut command = std::process::Command::new(&program);
        command
            .env("CNI_COMMAND", verb)
            .env("CNI_CONTAINERID", "c1")
            .env("CNI_NETNS", pod.path())
            .env("CNI_IFNAME", "lo");
        feed(command, config.to_string().as_bytes())
    };
    let mut config = json!({"cniVersion": "1.0.0", "name": "cni-loopback", "type": "loopback"});
    let added = run("ADD", &config);
    assert_eq!(
        added.json["interfaces"],
        json!([{"name": "lo", "mac": "00:00:00:00:00:00", "sandbox": pod.path()}])
    );
    let ips = [
        json!({"address": "127.0.0.1/8", "interface": 0}),
        json!({"address": "::1/128", "interface": 0}),
    ];
    assert_eq!(added.json["ips"], json!(ips));
    pod.exec("ping", &["-c", "1", "127.0.0.1"]);
    config["prevResult"] = added.json;
    assert_eq!(run("CHECK", &config), DONE);
    pod.ip(&["link", "set", "lo", "down"]);
    assert!(failed(&run("CHECK", &config), 102).starts_with("interface \"lo\" is down"));
    assert_eq!(run("DEL", &config), DONE);
    std::fs::remove_dir_all(dir).unwrap();
}
