//! Every command in every version with every kind of error, one row per error.

use serde_json::{Value, json};
use weft_layout::host_ifname;

use crate::fixture::{DONE, Fixture, failed};
use crate::netns::Netns;

const VERBS: [&str; 6] = ["ADD", "DEL", "CHECK", "GC", "STATUS", "VERSION"];
const VERSIONS: [&str; 4] = ["0.3.1", "0.4.0", "1.0.0", "1.1.0"];

/// Returns whether a version has a command.
fn has(version: &str, verb: &str) -> bool {
    match verb {
        "CHECK" => version >= "0.4.0",
        "GC" | "STATUS" => version >= "1.1.0",
        _ => true,
    }
}

/// A kind of error, and the response of each command to it.
struct Row {
    name: &'static str,
    /// The error code of each command; 0 is success.
    codes: [u32; 6],
    /// Whether an earlier ADD created the interface, for commands that need one.
    attached: bool,
    env: &'static [(&'static str, &'static str)],
    /// A change to the configuration.
    config: fn(&mut Value),
    /// Whether the plugin detects the error before it checks that the version has the command.
    early: bool,
    /// Replaces the whole standard input.
    input: Option<&'static str>,
    /// Whether the plugin can read the version, so that errors use it. Otherwise they use the
    /// newest.
    versioned: bool,
    /// Changes to the environment before the command, and their reversal.
    before: fn(&Fixture),
    after: fn(&Fixture),
}

const ROW: Row = Row {
    name: "",
    codes: [0; 6],
    attached: true,
    env: &[],
    config: |_| {},
    early: false,
    input: None,
    versioned: true,
    before: |_| {},
    after: |_| {},
};

/// The codes are those of ADD, DEL, CHECK, GC, STATUS and VERSION, in this order.
const ROWS: &[Row] = &[
    Row { name: "no error", ..ROW },
    Row {
        name: "unknown keys",
        config: |c| {
            c["disableGC"] = true.into();
            c["cniVersions"] = json!(["1.0.0", "1.1.0"]);
            c["whatever"] = json!({"deep": [1]});
        },
        ..ROW
    },
    Row { name: "no container", codes: [4, 4, 4, 0, 0, 0], env: &[("CNI_CONTAINERID", "")], ..ROW },
    Row {
        name: "an invalid container",
        codes: [4, 4, 4, 0, 0, 0],
        env: &[("CNI_CONTAINERID", "../c1")],
        ..ROW
    },
    Row { name: "no interface", codes: [4, 4, 4, 0, 0, 0], env: &[("CNI_IFNAME", "")], ..ROW },
    Row {
        name: "an invalid interface",
        codes: [4, 4, 4, 0, 0, 0],
        env: &[("CNI_IFNAME", "sixteen-is-a-lot")],
        ..ROW
    },
    Row { name: "no namespace", codes: [4, 0, 4, 0, 0, 0], env: &[("CNI_NETNS", "")], ..ROW },
    Row {
        name: "a namespace that does not exist",
        codes: [4, 0, 102, 0, 0, 0],
        env: &[("CNI_NETNS", "/run/netns/weft-never-was")],
        ..ROW
    },
    Row {
        name: "a file instead of a namespace",
        codes: [4, 0, 102, 0, 0, 0],
        env: &[("CNI_NETNS", "/dev/null")],
        ..ROW
    },
    Row {
        name: "the host's namespace",
        codes: [4, 0, 102, 0, 0, 0],
        env: &[("CNI_NETNS", "/proc/self/ns/net")],
        ..ROW
    },
    Row {
        name: "unknown arguments",
        codes: [4, 0, 4, 0, 0, 0],
        env: &[("CNI_ARGS", "COLOUR=blue")],
        ..ROW
    },
    Row { name: "known arguments", env: &[("CNI_ARGS", "IgnoreUnknown=1;COLOUR=blue")], ..ROW },
    Row {
        name: "invalid JSON",
        codes: [6; 6],
        input: Some("{"),
        versioned: false,
        early: true,
        ..ROW
    },
    Row {
        name: "not a JSON object",
        codes: [6; 6],
        input: Some("[1]"),
        versioned: false,
        early: true,
        ..ROW
    },
    Row {
        name: "nothing on standard input",
        codes: [6, 6, 6, 6, 6, 0],
        input: Some(""),
        versioned: false,
        early: true,
        ..ROW
    },
    Row {
        name: "an old version",
        codes: [1, 1, 1, 1, 1, 0],
        config: |c| c["cniVersion"] = "0.2.0".into(),
        versioned: false,
        early: true,
        ..ROW
    },
    Row {
        name: "a future version",
        codes: [1, 1, 1, 1, 1, 0],
        config: |c| c["cniVersion"] = "2.0.0".into(),
        versioned: false,
        early: true,
        ..ROW
    },
    Row {
        name: "no version",
        codes: [1, 1, 1, 1, 1, 0],
        config: |c| c["cniVersion"] = Value::Null,
        versioned: false,
        early: true,
        ..ROW
    },
    Row {
        name: "a network without a name",
        codes: [7, 7, 7, 7, 7, 0],
        config: |c| c["name"] = "".into(),
        early: true,
        ..ROW
    },
    Row {
        name: "an invalid value",
        codes: [7, 0, 7, 7, 7, 0],
        config: |c| c["mtu"] = "big".into(),
        early: true,
        ..ROW
    },
    Row {
        name: "another IPAM plugin",
        codes: [2, 0, 2, 2, 2, 0],
        config: |c| c["ipam"] = json!({"type": "host-local"}),
        early: true,
        ..ROW
    },
    Row {
        name: "a MAC address",
        codes: [2, 0, 2, 2, 2, 0],
        config: |c| c["runtimeConfig"] = json!({"mac": "02:00:00:00:00:01"}),
        early: true,
        ..ROW
    },
    Row {
        name: "an invalid previous result",
        codes: [7, 0, 7, 0, 0, 0],
        config: |c| c["prevResult"] = json!({"ips": 7}),
        ..ROW
    },
    Row {
        name: "an MTU above the overlay's",
        codes: [7, 0, 0, 0, 0, 0],
        config: |c| c["mtu"] = 9000.into(),
        ..ROW
    },
    Row {
        name: "a route that the kernel refuses",
        codes: [5, 0, 102, 0, 0, 0],
        config: |c| c["routes"] = json!([{"dst": "192.0.2.0/24", "gw": "203.0.113.1"}]),
        ..ROW
    },
    Row {
        name: "no list of valid attachments",
        codes: [0, 0, 0, 7, 0, 0],
        config: |c| drop(c.as_object_mut().unwrap().remove("cni.dev/valid-attachments")),
        ..ROW
    },
    Row {
        name: "a foreign interface of that name",
        codes: [101, 0, 102, 0, 0, 0],
        attached: false,
        before: |fixture| drop(fixture.pod.ip(&["link", "add", "eth0", "type", "bridge"])),
        after: |fixture| drop(fixture.pod.ip(&["link", "del", "eth0"])),
        ..ROW
    },
    Row {
        name: "a stale host end",
        codes: [101, 0, 102, 0, 0, 0],
        attached: false,
        before: |fixture| {
            drop(fixture.host.ip(&["link", "add", &host_ifname("c1", "eth0"), "type", "bridge"]));
        },
        after: |fixture| {
            let _ = fixture
                .host
                .command("ip")
                .args(["link", "del", &host_ifname("c1", "eth0")])
                .output();
        },
        ..ROW
    },
    Row { name: "no earlier ADD", codes: [0, 0, 102, 0, 0, 0], attached: false, ..ROW },
    Row {
        name: "a full range",
        codes: [11, 0, 0, 0, 0, 0],
        before: |fixture| fixture.stub.state().refuse = Some((503, "not_ready")),
        after: |fixture| fixture.stub.state().refuse = None,
        ..ROW
    },
    Row {
        name: "an address in use",
        codes: [100, 0, 0, 0, 0, 0],
        before: |fixture| fixture.stub.state().refuse = Some((409, "conflict")),
        after: |fixture| fixture.stub.state().refuse = None,
        ..ROW
    },
    Row {
        name: "an address outside the ranges",
        codes: [7, 0, 0, 0, 0, 0],
        before: |fixture| fixture.stub.state().refuse = Some((400, "invalid")),
        after: |fixture| fixture.stub.state().refuse = None,
        ..ROW
    },
    Row {
        name: "no daemon",
        codes: [11, 11, 11, 11, 51, 0],
        config: |c| c["socket"] = "/run/weft-never-was.sock".into(),
        ..ROW
    },
    Row {
        name: "a daemon that hangs up",
        codes: [11, 11, 11, 11, 51, 0],
        before: |fixture| fixture.stub.state().hang_up = true,
        after: |fixture| fixture.stub.state().hang_up = false,
        ..ROW
    },
    Row {
        name: "a daemon that is not ready",
        codes: [0, 0, 0, 0, 50, 0],
        before: |fixture| fixture.stub.state().ready = false,
        after: |fixture| fixture.stub.state().ready = true,
        ..ROW
    },
    Row {
        name: "no bridge",
        codes: [11, 0, 11, 0, 0, 0],
        before: |fixture| drop(fixture.host.ip(&["link", "set", "weft", "name", "other"])),
        after: |fixture| drop(fixture.host.ip(&["link", "set", "other", "name", "weft"])),
        ..ROW
    },
];

/// The versions run at the same time, because most of the time goes to waiting for the kernel to remove interfaces.
#[test]
#[ignore = "needs root"]
fn every_command_in_every_version_returns_the_expected_code() {
    std::thread::scope(|scope| {
        for version in VERSIONS {
            scope.spawn(move || every_command_returns_the_expected_code(version));
        }
    });
}

fn every_command_returns_the_expected_code(version: &str) {
    let fixture = Fixture::new(&format!("tab-{version}"));
    let plain = Fixture::config(version);
    for row in ROWS {
        let added = fixture.run("ADD", &plain, &[]);
        assert_eq!(added.code, 0, "{added:?}");
        let mut config = plain.clone();
        config["cni.dev/valid-attachments"] = json!([{"containerID": "c1", "ifname": "eth0"}]);
        let mut with_previous = config.clone();
        with_previous["prevResult"] = added.json;
        for (verb, code) in VERBS.into_iter().zip(row.codes) {
            // The first ADD's interface exists until here.
            if verb == "ADD" || !row.attached {
                assert_eq!(fixture.run("DEL", &plain, &[]).code, 0);
            }
            let mut config = if verb == "CHECK" { &with_previous } else { &config }.clone();
            (row.config)(&mut config);
            run(&fixture, row, version, verb, code, &config);
            // The previous result must describe the current interface for the next command too.
            if verb == "ADD" || verb == "DEL" {
                assert_eq!(fixture.run("DEL", &plain, &[]).code, 0);
                let added = fixture.run("ADD", &plain, &[]);
                assert_eq!(added.code, 0, "{added:?}");
                with_previous["prevResult"] = added.json;
            }
        }
        assert_eq!(fixture.run("DEL", &plain, &[]).code, 0);
    }
}

/// Runs one command in one version for one row.
fn run(fixture: &Fixture, row: &Row, version: &str, verb: &str, code: u32, config: &Value) {
    let cell = format!("{verb} {version}: {}", row.name);
    let code = if has(version, verb) || row.early { code } else { 1 };
    (row.before)(fixture);
    let observe = || {
        let reserved = fixture.stub.state().attachments.len();
        (fixture.host.interfaces(), fixture.pod.interfaces(), reserved)
    };
    let before = observe();
    let input = row.input.map_or_else(|| config.to_string(), str::to_owned);
    let outcome = fixture.run_raw(verb, input.as_bytes(), row.env);
    let after = observe();
    (row.after)(fixture);
    if code == 0 {
        assert_eq!(outcome.code, 0, "{cell}: {outcome:?}");
        match verb {
            "ADD" => assert_eq!(outcome.json["cniVersion"], version, "{cell}"),
            "VERSION" => assert_eq!(outcome.json["supportedVersions"], json!(VERSIONS), "{cell}"),
            _ => assert_eq!(outcome.json, Value::Null, "{cell}"),
        }
    } else {
        println!("{cell}");
        assert!(!failed(&outcome, code).is_empty(), "{cell}");
        let reported = if row.versioned { version } else { "1.1.0" };
        assert_eq!(outcome.json["cniVersion"], reported, "{cell}");
        // DEL removes the interface even if no daemon is there to release its addresses.
        if (verb, code) != ("DEL", 11) {
            assert_eq!(after, before, "{cell}: a failure changes nothing");
        }
    }
    match (verb, code) {
        ("ADD", 0) => assert_eq!(after.2, 1, "{cell}"),
        ("DEL", 0) => {
            assert_eq!(after.2, 0, "{cell}: the address is free");
            assert!(!after.0.contains(&host_ifname("c1", "eth0")), "{cell}: {}", after.0);
        }
        _ => {}
    }
}

#[test]
#[ignore = "needs root"]
fn deleted_namespace_does_not_prevent_cleanup() {
    for version in VERSIONS {
        let mut fixture = Fixture::new("van");
        let mut config = Fixture::config(version);
        let added = fixture.run("ADD", &config, &[]);
        assert_eq!(added.code, 0, "{added:?}");
        config["cni.dev/valid-attachments"] = json!([{"containerID": "c1", "ifname": "eth0"}]);
        config["prevResult"] = added.json;
        let path = fixture.pod.path();
        let netns = [("CNI_NETNS", path.to_str().unwrap())];
        fixture.pod = Netns::new("van-q");
        let text =
            format!("invalid CNI_NETNS: cannot enter the network namespace {}", path.display());
        for verb in ["ADD", "CHECK", "GC", "DEL", "DEL"] {
            let outcome = fixture.run(verb, &config, &netns);
            match verb {
                _ if !has(version, verb) => drop(failed(&outcome, 1)),
                "ADD" | "CHECK" => assert!(failed(&outcome, 4).starts_with(&text), "{outcome:?}"),
                _ => assert_eq!(outcome, DONE, "{verb} {version}"),
            }
            let left = usize::from(verb != "DEL");
            assert_eq!(fixture.stub.state().attachments.len(), left, "{verb} {version}");
        }
    }
}

#[test]
#[ignore = "needs root"]
fn interfaces_of_one_container_are_independent() {
    let fixture = Fixture::new("two");
    for version in VERSIONS {
        let env = |ifname| [("CNI_IFNAME", ifname)];
        let mut configs = ["eth0", "net1"].map(|ifname| {
            let mut config = Fixture::config(version);
            let added = fixture.run("ADD", &config, &env(ifname));
            assert_eq!(added.code, 0, "{added:?}");
            config["prevResult"] = added.json;
            config
        });
        assert_ne!(configs[0]["prevResult"]["ips"], configs[1]["prevResult"]["ips"]);
        if has(version, "CHECK") {
            assert_eq!(fixture.run("CHECK", &configs[0], &env("eth0")), DONE);
            assert_eq!(fixture.run("CHECK", &configs[1], &env("net1")), DONE);
            // The result for one interface is not valid for the other.
            failed(&fixture.run("CHECK", &configs[0], &env("net1")), 102);
        }
        assert_eq!(fixture.run("DEL", &configs[0], &env("eth0")), DONE);
        let left: Vec<_> = fixture.stub.state().attachments.keys().cloned().collect();
        assert_eq!(left, [("c1".to_owned(), "net1".to_owned())]);
        assert!(fixture.pod.ip(&["link"]).contains("net1"));
        if has(version, "CHECK") {
            assert_eq!(fixture.run("CHECK", &configs[1], &env("net1")), DONE);
        }
        if has(version, "GC") {
            configs[1]["cni.dev/valid-attachments"] = json!([]);
            assert_eq!(fixture.run("GC", &configs[1], &[]), DONE);
        }
        assert_eq!(fixture.run("DEL", &configs[1], &env("net1")), DONE);
        assert!(fixture.stub.state().attachments.is_empty());
    }
}

/// A change that other software makes to an attachment, and the error that CHECK reports.
struct Tampering {
    what: &'static str,
    apply: fn(&Fixture, &str),
    error: &'static str,
}

const TAMPERINGS: [Tampering; 13] = [
    Tampering {
        what: "the IPv4 address",
        apply: |fixture, _| drop(fixture.pod.ip(&["addr", "del", "10.32.0.1/12", "dev", "eth0"])),
        error: "address 10.32.0.1/12 is missing on interface \"eth0\"",
    },
    Tampering {
        what: "the IPv6 address",
        apply: |fixture, _| drop(fixture.pod.ip(&["addr", "del", "fd00:32::1/64", "dev", "eth0"])),
        error: "address fd00:32::1/64 is missing on interface \"eth0\"",
    },
    Tampering {
        what: "the default route",
        apply: |fixture, _| drop(fixture.pod.ip(&["route", "del", "default"])),
        error: "the route to 0.0.0.0/0 through interface \"eth0\" is missing",
    },
    Tampering {
        what: "a route of the configuration",
        apply: |fixture, _| drop(fixture.pod.ip(&["route", "del", "192.0.2.0/24"])),
        error: "the route to 192.0.2.0/24 through interface \"eth0\" is missing",
    },
    Tampering {
        what: "the route of multicast",
        apply: |fixture, _| drop(fixture.pod.ip(&["route", "del", "224.0.0.0/4"])),
        error: "the route to 224.0.0.0/4 through interface \"eth0\" is missing",
    },
    Tampering {
        what: "the veth",
        apply: |fixture, port| drop(fixture.host.ip(&["link", "del", port])),
        error: "interface \"eth0\" is missing in ",
    },
    Tampering {
        what: "the link",
        apply: |fixture, _| drop(fixture.pod.ip(&["link", "set", "eth0", "down"])),
        error: "interface \"eth0\" is down in ",
    },
    Tampering {
        what: "the MAC address",
        apply: |fixture, _| {
            drop(fixture.pod.ip(&["link", "set", "eth0", "address", "02:00:00:00:00:01"]));
        },
        error: "interface \"eth0\" has MAC address 02:00:00:00:00:01 instead of ",
    },
    Tampering {
        what: "the bridge port",
        apply: |fixture, port| drop(fixture.host.ip(&["link", "set", port, "nomaster"])),
        error: "interface \"wv",
    },
    Tampering {
        what: "the bridge's entry",
        apply: |fixture, port| {
            let entry = ["fdb", "del", "0a:58:0a:20:00:01", "dev", port, "master"];
            drop(fixture.host.exec("bridge", &entry));
        },
        error: "bridge \"weft\" has no entry for 0a:58:0a:20:00:01",
    },
    Tampering {
        what: "the hairpin mode",
        apply: |fixture, port| {
            drop(fixture.host.exec("bridge", &["link", "set", "dev", port, "hairpin", "off"]));
        },
        error: "hairpin mode of interface \"wv",
    },
    Tampering {
        what: "a policy rule for the Pod's port",
        apply: |fixture, _| {
            for attachment in fixture.stub.state().attachments.values_mut() {
                attachment.unprotected = Some("the port is closed".to_owned());
            }
        },
        error: "the policy rules for the Pod's port are not installed: the port is closed",
    },
    Tampering {
        what: "the address at the daemon",
        apply: |fixture, _| fixture.stub.state().attachments.clear(),
        error: "the weft daemon has no interface \"eth0\" of container c1",
    },
];

#[test]
#[ignore = "needs root"]
fn check_detects_every_kind_of_tampering() {
    let fixture = Fixture::new("thf");
    fixture.stub.state().gateways = vec!["10.32.0.9".parse().unwrap()];
    let port = host_ifname("c1", "eth0");
    for version in VERSIONS.into_iter().filter(|version| has(version, "CHECK")) {
        for Tampering { what, apply, error } in TAMPERINGS {
            let mut config = Fixture::config(version);
            config["hairpinMode"] = true.into();
            config["routes"] = json!([{"dst": "192.0.2.0/24"}]);
            let added = fixture.run("ADD", &config, &[]);
            assert_eq!(added.code, 0, "{added:?}");
            config["prevResult"] = added.json;
            assert_eq!(fixture.run("CHECK", &config, &[]), DONE);
            apply(&fixture, &port);
            let checked = fixture.run("CHECK", &config, &[]);
            let reported = failed(&checked, 102);
            assert!(reported.starts_with(error), "{what}: {reported}");
            assert_eq!(fixture.run("DEL", &config, &[]), DONE, "{what}");
        }
    }
}
