//! The other commands, and the response to invalid input.

use std::process::{Command, Stdio};

use serde_json::json;

use crate::fixture::{DONE, Fixture, failed, feed};

#[test]
#[ignore = "needs root"]
fn check_compares_with_the_daemons_state() {
    let fixture = Fixture::new("cmp");
    let config = Fixture::config("1.1.0");
    assert_eq!(
        failed(&fixture.run("CHECK", &config, &[]), 7),
        "prevResult is missing: CHECK compares with it"
    );
    let added = fixture.run("ADD", &config, &[]);
    let config = Fixture::with_previous("1.1.0", &added.json);
    assert_eq!(fixture.run("CHECK", &config, &[]), DONE);

    let key = ("c1".to_owned(), "eth0".to_owned());
    let other = "10.32.9.9/12".parse().unwrap();
    let mine = {
        let mut state = fixture.stub.state();
        std::mem::replace(&mut state.attachments.get_mut(&key).unwrap().ips[0], other)
    };
    assert_eq!(
        failed(&fixture.run("CHECK", &config, &[]), 102),
        "address 10.32.9.9/12 is missing in prevResult"
    );
    fixture.stub.state().attachments.get_mut(&key).unwrap().ips[0] = mine;
    assert_eq!(fixture.run("CHECK", &config, &[]), DONE);
    fixture.stub.state().attachments.clear();
    assert_eq!(
        failed(&fixture.run("CHECK", &config, &[]), 102),
        "the weft daemon has no interface \"eth0\" of container c1"
    );
}

#[test]
#[ignore = "needs root"]
fn runtime_is_asked_to_retry_if_the_daemon_is_down() {
    let fixture = Fixture::new("off");
    let mut config = Fixture::config("1.1.0");
    assert_eq!(fixture.run("ADD", &config, &[]).code, 0);
    config["socket"] = "/run/weft-never-was.sock".into();
    let text = "the weft daemon is not reachable at /run/weft-never-was.sock: start it with \
                `systemctl start weft` or `weft launch`";
    let down = fixture.run("DEL", &config, &[]);
    assert_eq!(failed(&down, 11), text);
    assert_eq!(fixture.stub.state().attachments.len(), 1, "the address is not lost");
    assert_eq!(failed(&fixture.run("ADD", &config, &[("CNI_CONTAINERID", "c2")]), 11), text);
    assert_eq!(failed(&fixture.run("STATUS", &config, &[]), 51), text);
    assert_eq!(fixture.run("DEL", &Fixture::config("1.1.0"), &[]), DONE);
    assert!(fixture.stub.state().attachments.is_empty());

    fixture.stub.state().hang_up = true;
    assert!(
        failed(&fixture.run("ADD", &Fixture::config("1.1.0"), &[]), 11)
            .starts_with("the weft daemon closed the connection before it answered")
    );
}

#[test]
#[ignore = "needs root"]
fn status_reports_whether_an_add_would_succeed() {
    let fixture = Fixture::new("sta");
    let config = Fixture::config("1.1.0");
    assert_eq!(fixture.run("STATUS", &config, &[]), DONE);
    fixture.stub.state().ready = false;
    let outcome = fixture.run("STATUS", &config, &[]);
    assert_eq!(
        failed(&outcome, 50),
        "weft is not ready to assign addresses: ipam is waiting for a ring"
    );
    assert_eq!(outcome.json["details"], "the stub warns");
    assert_eq!(
        failed(&fixture.run("STATUS", &Fixture::config("1.0.0"), &[]), 1),
        "CNI version 1.0.0 has no STATUS"
    );
}

#[test]
#[ignore = "needs root"]
fn invalid_input_is_reported_and_changes_nothing() {
    let fixture = Fixture::new("inp");
    let config = Fixture::config("1.0.0");
    let none: [(&str, &str); 0] = [];
    let bad = fixture.run("ADD", &config, &[("CNI_CONTAINERID", "a b"), ("CNI_IFNAME", "")]);
    assert_eq!(failed(&bad, 4), "invalid CNI_CONTAINERID \"a b\"; CNI_IFNAME is missing");
    assert_eq!(bad.json["cniVersion"], "1.0.0");
    let gone = fixture.run("ADD", &config, &[("CNI_NETNS", "/run/netns/weft-never-was")]);
    assert!(failed(&gone, 4).starts_with("invalid CNI_NETNS: cannot enter the network namespace"));
    let own = fixture.host.path();
    let own = fixture.run("ADD", &config, &[("CNI_NETNS", own.to_str().unwrap())]);
    assert!(failed(&own, 4).ends_with("is the network namespace of the host, not of a Pod"));
    assert_eq!(failed(&fixture.run("GO", &config, &none), 4), "unknown CNI_COMMAND \"GO\"");
    assert!(
        failed(&fixture.run_raw("ADD", b"{\"cniVersion\":", &none), 6)
            .starts_with("the network configuration is not JSON: ")
    );
    let old = fixture.run("ADD", &Fixture::config("0.2.0"), &none);
    assert_eq!(failed(&old, 1), "CNI version \"0.2.0\" is not supported");
    assert_eq!(old.json["details"], "supported versions: 0.3.1, 0.4.0, 1.0.0, 1.1.0");
    let previous = Fixture::with_previous("1.0.0", &json!({"ips": 7}));
    assert!(failed(&fixture.run("ADD", &previous, &none), 7).starts_with("invalid prevResult: "));
    assert!(fixture.stub.state().requests.is_empty(), "the daemon was not asked");
}

#[test]
fn version_needs_no_root_and_no_configuration() {
    let plugin = || Command::new(env!("CARGO_BIN_EXE_weft-net"));
    let mut command = plugin();
    command.env_clear().env("CNI_COMMAND", "VERSION");
    let answer = feed(command, b"");
    assert_eq!(answer.code, 0);
    assert_eq!(
        answer.json,
        json!({
            "cniVersion": "1.1.0",
            "supportedVersions": ["0.3.1", "0.4.0", "1.0.0", "1.1.0"],
        })
    );
    let mut bare = plugin();
    let output = bare.env_clear().stdin(Stdio::null()).output().unwrap();
    assert_eq!(output.status.code(), Some(4));
    let text = String::from_utf8(output.stderr).unwrap();
    assert!(text.starts_with("weft-net: CNI_COMMAND is not set\n"), "{text}");
    let output = plugin().arg("--version").output().unwrap();
    assert!(output.status.success());
    assert!(String::from_utf8(output.stdout).unwrap().starts_with("weft-net "));
}
