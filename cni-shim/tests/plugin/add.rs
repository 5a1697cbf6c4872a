//! ADD: the interface, the request to the daemon, and cleaning up after failures.

use std::process::Stdio;
use std::time::Duration;

use serde_json::{Value, json};
use weft_api::dns::DnsSettings;
use weft_layout::host_ifname;

use crate::fixture::{DONE, Fixture, failed};

#[test]
#[ignore = "needs root"]
fn add_check_and_del_work_in_every_version() {
    let fixture = Fixture::new("ver");
    let port = host_ifname("c1", "eth0");
    let empty = (fixture.host.state(), fixture.pod.state());
    for version in ["0.3.1", "0.4.0", "1.0.0", "1.1.0"] {
        let added = fixture.run("ADD", &Fixture::config(version), &[]);
        assert_eq!(added.code, 0, "{added:?}");
        let result = &added.json;
        assert_eq!(result["cniVersion"], version);
        let interfaces = result["interfaces"].as_array().unwrap();
        assert_eq!(interfaces.len(), 3);
        assert_eq!(interfaces[0]["name"], "weft");
        assert_eq!(interfaces[1]["name"], port.as_str());
        assert_eq!(interfaces[1].get("sandbox"), None);
        assert_eq!(interfaces[2]["name"], "eth0");
        assert_eq!(interfaces[2]["mac"], "0a:58:0a:20:00:01");
        assert_eq!(interfaces[2]["sandbox"], fixture.pod.path().to_str().unwrap());
        assert_eq!(interfaces[2].get("mtu").is_some(), version == "1.1.0");
        let family = version < "1.0.0";
        let mut ips = json!([
            {"address": "10.32.0.1/12", "interface": 2},
            {"address": "fd00:32::1/64", "interface": 2},
        ]);
        if family {
            ips[0]["version"] = "4".into();
            ips[1]["version"] = "6".into();
        }
        assert_eq!(result["ips"], ips);
        assert!(fixture.pod.ip(&["addr", "show", "eth0"]).contains("10.32.0.1/12"));

        let checked = fixture.run("CHECK", &Fixture::with_previous(version, result), &[]);
        if version == "0.3.1" {
            assert_eq!(failed(&checked, 1), "CNI version 0.3.1 has no CHECK");
        } else {
            assert_eq!(checked, DONE);
        }

        // DEL runs twice, because runtimes repeat a call whose outcome they do not know.
        let config = Fixture::with_previous(version, result);
        assert_eq!(fixture.run("DEL", &config, &[]), DONE);
        assert_eq!(fixture.run("DEL", &config, &[]), DONE);
        assert!(fixture.stub.state().attachments.is_empty());
        assert!(!fixture.host.ip(&["link"]).contains(&port));
        assert!(!fixture.pod.ip(&["link"]).contains("eth0"));
    }
    assert_eq!(fixture.host.state(), empty.0);
    assert_eq!(fixture.pod.ip(&["-br", "addr"]).lines().count(), 1, "only lo is left");
}

#[test]
#[ignore = "needs root"]
fn add_passes_the_runtimes_parameters_to_the_daemon() {
    let fixture = Fixture::new("say");
    let mut config = Fixture::config("1.0.0");
    config["mtu"] = 1280.into();
    config["routes"] = json!([{"dst": "0.0.0.0/0", "gw": "10.32.0.99"}]);
    config["dns"] = json!({"nameservers": ["10.32.0.53"]});
    config["args"] = json!({"cni": {"labels": [{"key": "app", "value": "web"}]}});
    config["runtimeConfig"] = json!({"ips": ["10.32.0.1"]});
    config["subnet"] = json!(["10.32.0.0/24", "fd00:32::/96"]);
    config["prevResult"] = json!({
        "cniVersion": "1.0.0",
        "interfaces": [{"name": "lo", "sandbox": "/x"}],
        "ips": [{"address": "127.0.0.1/8", "interface": 0}],
    });
    let args = "IgnoreUnknown=1;K8S_POD_NAMESPACE=shop;K8S_POD_NAME=web-0;Z=1";
    let added = fixture.run("ADD", &config, &[("CNI_ARGS", args)]);
    assert_eq!(added.code, 0, "{added:?}");

    let request = fixture.stub.state().last_attach.clone().unwrap();
    assert_eq!((request.container.as_str(), request.ifname.as_str()), ("c1", "eth0"));
    assert_eq!(request.namespace.as_deref(), Some("shop"));
    assert_eq!(request.pod.as_deref(), Some("web-0"));
    assert_eq!(request.labels.get("app").map(String::as_str), Some("web"));
    assert_eq!(request.ips, ["10.32.0.1/32".parse().unwrap()]);
    let subnets = ["10.32.0.0/24", "fd00:32::/96"].map(|subnet| subnet.parse().unwrap());
    assert_eq!(request.subnets, subnets);

    // The new entries follow those of the previous plugins, and the indexes are adjusted.
    assert_eq!(added.json["interfaces"][3]["name"], "eth0");
    assert_eq!(added.json["ips"][0], json!({"address": "127.0.0.1/8", "interface": 0}));
    assert_eq!(added.json["ips"][1]["interface"], 3);
    assert_eq!(added.json["routes"], json!([{"dst": "0.0.0.0/0", "gw": "10.32.0.99"}]));
    assert_eq!(added.json["dns"], json!({"nameservers": ["10.32.0.53"]}));
    assert!(fixture.pod.ip(&["route"]).contains("default via 10.32.0.99 dev eth0"));
    assert!(fixture.pod.ip(&["link", "show", "eth0"]).contains("mtu 1280"));

    config["prevResult"] = added.json;
    assert_eq!(fixture.run("CHECK", &config, &[]), DONE);
    fixture.pod.ip(&["route", "del", "default"]);
    let checked = fixture.run("CHECK", &config, &[]);
    assert!(failed(&checked, 102).starts_with("the route to 0.0.0.0/0 through interface \"eth0\""));
}

#[test]
#[ignore = "needs root"]
fn result_contains_the_dns_server_unless_there_is_another() {
    let fixture = Fixture::new("dns");
    fixture.stub.state().dns = Some(DnsSettings {
        servers: vec!["10.32.0.9".parse().unwrap()],
        search: vec!["weft.internal".into()],
    });
    let own = json!({"nameservers": ["10.32.0.9"], "search": ["weft.internal"]});
    let other = json!({"nameservers": ["192.0.2.1"]});
    for (configured, previous, expected) in [
        (Value::Null, json!({}), &own),
        (other.clone(), json!({}), &other),
        (json!({}), other.clone(), &other),
    ] {
        let mut config = Fixture::config("1.0.0");
        config["dns"] = configured;
        config["prevResult"] = json!({"cniVersion": "1.0.0", "ips": [], "dns": previous});
        let added = fixture.run("ADD", &config, &[]);
        assert_eq!(added.json["dns"], *expected, "{added:?}");
        assert_eq!(fixture.run("DEL", &config, &[]), DONE);
    }
}

#[test]
#[ignore = "needs root"]
fn second_add_fails_and_keeps_the_first_attachment() {
    let fixture = Fixture::new("twi");
    let config = Fixture::config("1.0.0");
    let added = fixture.run("ADD", &config, &[]);
    assert_eq!(added.code, 0, "{added:?}");
    let before = (fixture.host.state(), fixture.pod.state());
    let again = fixture.run("ADD", &config, &[]);
    assert!(failed(&again, 101).starts_with("interface \"eth0\" already exists in "));
    assert_eq!((fixture.host.state(), fixture.pod.state()), before);
    assert_eq!(fixture.stub.state().attachments.len(), 1, "the address is still reserved");
    assert_eq!(fixture.run("CHECK", &Fixture::with_previous("1.0.0", &added.json), &[]), DONE);
}

#[test]
#[ignore = "needs root"]
fn failed_add_releases_the_address() {
    let fixture = Fixture::new("giv");
    let before = (fixture.host.state(), fixture.pod.state());
    let failed_add = |config: &Value, code| {
        let outcome = fixture.run("ADD", config, &[]);
        let text = failed(&outcome, code).to_owned();
        assert!(fixture.stub.state().attachments.is_empty(), "{text}");
        assert_eq!((fixture.host.state(), fixture.pod.state()), before, "{text}");
        text
    };
    let mut config = Fixture::config("1.0.0");
    config["mtu"] = 9000.into();
    assert_eq!(
        failed_add(&config, 7),
        "mtu 9000 in the configuration exceeds the overlay's MTU of 1400"
    );
    config["mtu"] = 1000.into();
    // IPv6 needs an MTU of 1280, so the kernel refuses the IPv6 address after the pair was created.
    assert!(
        failed_add(&config, 5)
            .starts_with("cannot add address fd00:32::1/64 to interface \"eth0\"")
    );
    fixture.stub.state().bridge = "nobr".into();
    assert_eq!(
        failed_add(&Fixture::config("1.0.0"), 11),
        "bridge \"nobr\" does not exist: start the weft daemon, which creates it"
    );
    fixture.stub.state().refuse = Some((503, "not_ready"));
    assert_eq!(failed_add(&Fixture::config("1.0.0"), 11), "refused by the stub");
    fixture.stub.state().refuse = Some((409, "conflict"));
    assert_eq!(failed_add(&Fixture::config("1.0.0"), 100), "refused by the stub");
}

#[test]
#[ignore = "needs root"]
fn add_waits_for_a_restarting_daemon() {
    let fixture = Fixture::new("wai");
    fixture.stub.state().hang_up = true;
    let mut config = Fixture::config("1.0.0");
    config["retrySeconds"] = 60.into();
    std::thread::scope(|scope| {
        let adding = scope.spawn(|| fixture.run("ADD", &config, &[]));
        // The daemon comes back after the plugin failed to reach it.
        let deadline = std::time::Instant::now() + Duration::from_secs(30);
        while fixture.stub.state().requests.len() < 3 {
            assert!(std::time::Instant::now() < deadline, "the plugin does not try again");
            std::thread::sleep(Duration::from_millis(5));
        }
        fixture.stub.state().hang_up = false;
        let added = adding.join().unwrap();
        assert_eq!(added.code, 0, "{added:?}");
    });
}

#[test]
#[ignore = "needs root"]
fn add_announces_the_addresses_of_the_pod() {
    let fixture = Fixture::new("ann");
    // The bridge belongs to the same segment, so it receives what other hosts receive.
    let mut listener = fixture.host.command("tcpdump");
    listener.args(["-n", "-l", "-i", "weft", "-c", "2"]).arg(
        "(arp and arp[14:4] == arp[24:4]) or (icmp6 and ip6[40] == 136 and ip6[48:2] == 0xfd00)",
    );
    let mut listener = listener.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut ready = std::io::BufReader::new(listener.stderr.take().unwrap());
    let mut line = String::new();
    while !line.contains("listening on") {
        line.clear();
        assert_ne!(std::io::BufRead::read_line(&mut ready, &mut line).unwrap(), 0);
    }
    assert_eq!(fixture.run("ADD", &Fixture::config("1.0.0"), &[]).code, 0);
    let deadline = std::time::Instant::now() + Duration::from_secs(20);
    while listener.try_wait().unwrap().is_none() && std::time::Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(20));
    }
    let _ = listener.kill();
    let packets = String::from_utf8(listener.wait_with_output().unwrap().stdout).unwrap();
    assert!(packets.contains("ARP, Request who-has 10.32.0.1"), "{packets}");
    assert!(packets.contains("neighbor advertisement, tgt is fd00:32::1"), "{packets}");
}
