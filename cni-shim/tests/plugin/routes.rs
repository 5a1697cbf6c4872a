//! Default routes and configured routes.

use serde_json::json;
use weft_layout::host_ifname;

use crate::fixture::{DONE, Fixture, failed};

#[test]
#[ignore = "needs root"]
fn pod_gets_a_default_route_through_the_host_unless_it_has_one() {
    let fixture = Fixture::new("out");
    fixture.stub.state().gateways =
        vec!["10.32.0.9".parse().unwrap(), "fd00:32::9".parse().unwrap()];
    let mut config = Fixture::config("1.0.0");
    config["routes"] =
        json!([{"dst": "192.0.2.0/24"}, {"dst": "198.51.100.0/24", "gw": "10.32.0.8"}]);
    let added = fixture.run("ADD", &config, &[]);
    assert_eq!(added.code, 0, "{added:?}");
    let requested = fixture.stub.state().last_attach.clone().unwrap();
    assert_eq!(requested.network.as_deref(), Some("weft"));
    assert!(requested.outbound.is_some_and(|outbound| !outbound.masquerade));
    assert_eq!(added.json["ips"][0]["gateway"], "10.32.0.9");
    assert_eq!(added.json["ips"][1]["gateway"], "fd00:32::9");
    assert_eq!(
        added.json["routes"],
        json!([
            {"dst": "0.0.0.0/0", "gw": "10.32.0.9"},
            {"dst": "::/0", "gw": "fd00:32::9"},
            {"dst": "192.0.2.0/24", "gw": "10.32.0.9"},
            {"dst": "198.51.100.0/24", "gw": "10.32.0.8"},
        ])
    );
    let routes = fixture.pod.ip(&["route"]) + &fixture.pod.ip(&["-6", "route"]);
    assert!(routes.contains("default via 10.32.0.9 dev eth0"), "{routes}");
    assert!(routes.contains("default via fd00:32::9 dev eth0"), "{routes}");
    assert!(routes.contains("192.0.2.0/24 via 10.32.0.9 dev eth0"), "{routes}");

    // A second interface keeps the existing default route, and CHECK reports nothing missing.
    let plain = Fixture::config("1.0.0");
    let second = fixture.run("ADD", &plain, &[("CNI_IFNAME", "net1")]);
    assert_eq!(second.code, 0, "{second:?}");
    assert_eq!(second.json.get("routes"), None);
    let routes = fixture.pod.ip(&["route"]);
    assert_eq!(routes.matches("default").count(), 1, "{routes}");
    let with = Fixture::with_previous("1.0.0", &second.json);
    assert_eq!(fixture.run("CHECK", &with, &[("CNI_IFNAME", "net1")]), DONE);

    config["prevResult"] = added.json;
    assert_eq!(fixture.run("CHECK", &config, &[]), DONE);
    fixture.pod.ip(&["-6", "route", "del", "default"]);
    let checked = fixture.run("CHECK", &config, &[]);
    assert!(failed(&checked, 102).starts_with("the route to ::/0 through interface \"eth0\""));

    let mut closed = Fixture::config("1.0.0");
    closed["defaultRoute"] = false.into();
    closed["hairpinMode"] = true.into();
    let third = fixture.run("ADD", &closed, &[("CNI_IFNAME", "net2")]);
    assert_eq!(third.code, 0, "{third:?}");
    assert_eq!(fixture.stub.state().last_attach.clone().unwrap().outbound, None);
    closed["prevResult"] = third.json;
    assert_eq!(fixture.run("CHECK", &closed, &[("CNI_IFNAME", "net2")]), DONE);
    let port = host_ifname("c1", "net2");
    assert!(
        fixture.host.exec("bridge", &["-d", "link", "show", "dev", &port]).contains("hairpin on")
    );
    fixture.host.exec("bridge", &["link", "set", "dev", &port, "hairpin", "off"]);
    assert_eq!(
        failed(&fixture.run("CHECK", &closed, &[("CNI_IFNAME", "net2")]), 102),
        format!("hairpin mode of interface \"{port}\" is off")
    );
}

#[test]
#[ignore = "needs root"]
fn route_settings_of_version_1_1_0_are_applied() {
    let fixture = Fixture::new("rts");
    fixture.stub.state().gateways =
        vec!["10.32.0.9".parse().unwrap(), "fd00:32::9".parse().unwrap()];
    let mut config = Fixture::config("1.1.0");
    config["routes"] = json!([
        {"dst": "192.0.2.0/24", "mtu": 1300, "advmss": 1200, "priority": 7},
        {"dst": "198.51.100.0/24", "scope": 253},
        {"dst": "0.0.0.0/0", "gw": "10.32.0.8", "table": 1000},
        {"dst": "2001:db8::/32", "mtu": 1290, "advmss": 1210, "priority": 8, "table": 0},
    ]);
    let added = fixture.run("ADD", &config, &[]);
    assert_eq!(added.code, 0, "{added:?}");
    let all = fixture.pod.ip(&["route", "show", "table", "all"])
        + &fixture.pod.ip(&["-6", "route", "show", "table", "all"]);
    let line = |start: &str| {
        let mut lines = all.lines().filter(|line| line.starts_with(start));
        lines.next().unwrap_or_else(|| panic!("no {start} in {all}")).to_owned()
    };
    let has = |line: String, parts: &[&str]| {
        for part in parts {
            assert!(line.contains(part), "no {part} in {line}");
        }
    };
    has(line("192.0.2.0/24"), &["via 10.32.0.9", "metric 7", "mtu 1300", "advmss 1200"]);
    has(line("198.51.100.0/24"), &["dev eth0", "scope link"]);
    has(line("default via 10.32.0.8"), &["table 1000"]);
    has(line("2001:db8::/32"), &["via fd00:32::9", "metric 8", "mtu 1290", "advmss 1210"]);
    // A default route in another table does not count as the Pod's default route.
    has(line("default via 10.32.0.9"), &["dev eth0"]);
    let expected = json!([
        {"dst": "0.0.0.0/0", "gw": "10.32.0.9"},
        {"dst": "::/0", "gw": "fd00:32::9"},
        {"dst": "192.0.2.0/24", "gw": "10.32.0.9", "mtu": 1300, "advmss": 1200, "priority": 7},
        {"dst": "198.51.100.0/24", "scope": 253},
        {"dst": "0.0.0.0/0", "gw": "10.32.0.8", "table": 1000},
        {"dst": "2001:db8::/32", "gw": "fd00:32::9", "mtu": 1290, "advmss": 1210, "priority": 8,
            "table": 0},
    ]);
    assert_eq!(added.json["routes"], expected);

    config["prevResult"] = added.json;
    assert_eq!(fixture.run("CHECK", &config, &[]), DONE);
    let route = |words: &str| drop(fixture.pod.ip(&words.split(' ').collect::<Vec<_>>()));
    let kept = "route replace 192.0.2.0/24 via 10.32.0.9 metric 7 mtu 1300 advmss 1200";
    for (missing, change, back) in [
        (
            "192.0.2.0/24",
            &["route replace 192.0.2.0/24 via 10.32.0.9 metric 7 mtu 1299 advmss 1200"][..],
            &[kept][..],
        ),
        (
            "192.0.2.0/24",
            &["route replace 192.0.2.0/24 via 10.32.0.9 metric 7 mtu 1300 advmss 1199"],
            &[kept],
        ),
        (
            "192.0.2.0/24",
            &[
                "route del 192.0.2.0/24 metric 7",
                "route add 192.0.2.0/24 via 10.32.0.9 metric 9 mtu 1300 advmss 1200",
            ],
            &["route del 192.0.2.0/24 metric 9", kept],
        ),
        (
            "0.0.0.0/0",
            &["route del default table 1000", "route add default via 10.32.0.8 table 1001"],
            &["route add default via 10.32.0.8 table 1000"],
        ),
    ] {
        change.iter().copied().for_each(route);
        let checked = fixture.run("CHECK", &config, &[]);
        let expected = format!("the route to {missing} through interface");
        assert!(failed(&checked, 102).starts_with(&expected), "{checked:?}");
        back.iter().copied().for_each(route);
        assert_eq!(fixture.run("CHECK", &config, &[]), DONE);
    }

    let bad = |route: serde_json::Value, code| {
        let mut config = Fixture::config("1.1.0");
        config["routes"] = json!([route]);
        let added = fixture.run("ADD", &config, &[("CNI_IFNAME", "net1")]);
        failed(&added, code).to_owned()
    };
    assert_eq!(
        bad(json!({"dst": "192.0.2.0/24", "gw": "10.32.0.9", "scope": 253}), 7),
        "the route to 192.0.2.0/24 has a gateway, but its scope allows none"
    );
    assert!(bad(json!({"dst": "192.0.2.0/24", "priority": -1}), 7).contains("invalid value"));
    assert!(bad(json!({"dst": "192.0.2.0/24", "scope": 256}), 7).contains("invalid value"));
    assert_eq!(
        fixture.stub.state().attachments.len(),
        1,
        "the addresses of failed ADDs are released"
    );
}
