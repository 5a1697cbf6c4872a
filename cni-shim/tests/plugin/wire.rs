//! Connecting Pods with real network namespaces, bridges and veth pairs. Needs root.
//!
//! Each test has its own host: a namespace with a bridge, in which the code under test runs. Pods
//! are further namespaces. Guards remove all of them.

use std::path::PathBuf;

use weft_layout::Mac;
use weft_wiring::{InterfacePlan, PodRoute, WireError};

use crate::netns::{BridgeNetns, Netns};

fn plan(pod: &Netns, last: u8) -> InterfacePlan {
    InterfacePlan {
        reaches_networks: false,
        netns: pod.path(),
        ifname: "eth0".into(),
        host_ifname: weft_layout::host_ifname(pod.name(), "eth0"),
        bridge: "weft".into(),
        mac: Mac::new([0x0a, 0x58, 10, 32, 0, last]),
        ips: vec![
            format!("10.32.0.{last}/12").parse().unwrap(),
            format!("fd00:32::{last}/64").parse().unwrap(),
        ],
        mtu: 1400,
        routes: vec![],
        default_via: vec![],
        hairpin: false,
        publishes: false,
        multicast_route: true,
    }
}

#[test]
#[ignore = "needs root"]
fn pods_on_one_bridge_reach_each_other() {
    let host = BridgeNetns::new("pair");
    let (one, two) = (Netns::new("pair-p1"), Netns::new("pair-p2"));
    let (first, second) = (plan(&one, 1), plan(&two, 2));
    let outcome = host.run({
        let first = first.clone();
        async move {
            let outcome = weft_wiring::attach(&first).await.unwrap();
            weft_wiring::attach(&second).await.unwrap();
            weft_wiring::check(&first).await.unwrap();
            weft_wiring::check(&second).await.unwrap();
            outcome
        }
    });
    assert_eq!(outcome.pod_mac, first.mac);
    assert!(
        host.ip(&["link", "show", &first.host_ifname]).contains(&outcome.host_mac.to_string()),
        "the reported MAC address is that of the host end"
    );

    one.exec("ping", &["-c1", "-W2", "10.32.0.2"]);
    two.exec("ping", &["-c1", "-W2", "fd00:32::1"]);

    let link = one.ip(&["-d", "link", "show", "eth0"]);
    assert!(link.contains("0a:58:0a:20:00:01") && link.contains("mtu 1400"), "{link}");
    assert!(!one.ip(&["addr", "show", "eth0"]).contains("tentative"));
    assert!(one.ip(&["route"]).contains("224.0.0.0/4 dev eth0"));
    assert!(one.ip(&["link", "show", "lo"]).contains("UP"));
    let port = host.ip(&["-d", "link", "show", &first.host_ifname]);
    for part in ["master weft", "learning off", "flood off", "mcast_flood on", "bcast_flood on"] {
        assert!(port.contains(part), "{part}: {port}");
    }
    assert!(!host.ip(&["addr", "show", &first.host_ifname]).contains("inet6"));
    for end in [port, one.ip(&["-d", "link", "show", "eth0"])] {
        assert!(
            end.contains("numtxqueues 1 numrxqueues 1 "),
            "the kernel would remove further queues: {end}"
        );
    }
    let table = host.exec("bridge", &["fdb", "show", "br", "weft"]);
    assert!(
        table.contains(&format!("0a:58:0a:20:00:01 dev {} master weft static", first.host_ifname)),
        "{table}"
    );
}

#[test]
#[ignore = "needs root"]
fn detach_removes_everything_and_can_be_repeated() {
    let host = BridgeNetns::new("det");
    let pod = Netns::new("det-p");
    let plan = plan(&pod, 1);
    let name = pod.name().to_owned();
    host.run(async move {
        weft_wiring::attach(&plan).await.unwrap();
        weft_wiring::detach(&name, "eth0").await.unwrap();
        weft_wiring::detach(&name, "eth0").await.unwrap();
        weft_wiring::detach("never-was", "eth0").await.unwrap();
        let gone = weft_wiring::check(&plan).await.unwrap_err();
        assert!(gone.to_string().starts_with("interface \"eth0\" is missing in "), "{gone}");
        // The same key can be attached again.
        weft_wiring::attach(&plan).await.unwrap();
    });
    assert!(pod.ip(&["link"]).contains("eth0"));
}

#[test]
#[ignore = "needs root"]
fn existing_interface_in_the_pod_is_an_error_and_changes_nothing() {
    let host = BridgeNetns::new("tak");
    let pod = Netns::new("tak-p");
    pod.ip(&["link", "add", "eth0", "type", "bridge"]);
    let before = (host.state(), pod.state());
    let plan = plan(&pod, 1);
    let netns = pod.path();
    host.run(async move {
        let error = weft_wiring::attach(&plan).await.unwrap_err();
        assert!(matches!(error, WireError::InterfaceExists { .. }), "{error}");
        assert_eq!(
            error.to_string(),
            format!("interface \"eth0\" already exists in {}", netns.display())
        );
    });
    assert_eq!((host.state(), pod.state()), before);
}

#[test]
#[ignore = "needs root"]
fn existing_host_interface_is_an_error_and_changes_nothing() {
    let host = BridgeNetns::new("old");
    let pod = Netns::new("old-p");
    let plan = plan(&pod, 1);
    host.ip(&["link", "add", &plan.host_ifname, "type", "bridge"]);
    let before = (host.state(), pod.state());
    host.run(async move {
        let error = weft_wiring::attach(&plan).await.unwrap_err();
        assert!(matches!(error, WireError::HostInterfaceExists { .. }), "{error}");
    });
    assert_eq!((host.state(), pod.state()), before);
}

#[test]
#[ignore = "needs root"]
fn failed_attach_is_rolled_back() {
    let host = BridgeNetns::new("mid");
    let pod = Netns::new("mid-p");
    let before = (host.state(), pod.state());
    let good = plan(&pod, 1);
    // The kernel refuses each plan at a different step, after the pair was created.
    let twice = InterfacePlan { ips: vec![good.ips[0], good.ips[0]], ..good.clone() };
    let off_link = PodRoute {
        dst: "192.0.2.0/24".parse().unwrap(),
        via: Some("198.51.100.1".parse().unwrap()),
        ..PodRoute::default()
    };
    let no_way = InterfacePlan { routes: vec![off_link], ..good.clone() };
    host.run(async move {
        for bad in [twice, no_way] {
            let error = weft_wiring::attach(&bad).await.unwrap_err();
            assert!(matches!(error, WireError::Kernel { .. }), "{error}");
        }
    });
    assert_eq!(host.state(), before.0);
    // The Pod's loopback is brought up last, so even that has not changed.
    assert_eq!(pod.state(), before.1);
    host.run(async move { weft_wiring::attach(&good).await.map(drop).unwrap() });
}

#[test]
#[ignore = "needs root"]
fn invalid_bridge_or_namespace_is_reported() {
    let host = BridgeNetns::new("bad");
    let pod = Netns::new("bad-p");
    let good = plan(&pod, 1);
    let own = host.path();
    host.run(async move {
        let text = |plan: InterfacePlan| async move {
            weft_wiring::attach(&plan).await.unwrap_err().to_string()
        };
        assert_eq!(
            text(InterfacePlan { bridge: "nobr".into(), ..good.clone() }).await,
            "bridge \"nobr\" does not exist: start the weft daemon, which creates it"
        );
        let gone = PathBuf::from("/run/netns/weft-never-was");
        assert_eq!(
            text(InterfacePlan { netns: gone, ..good.clone() }).await,
            "cannot enter the network namespace /run/netns/weft-never-was: \
             No such file or directory (os error 2)"
        );
        assert_eq!(
            text(InterfacePlan { netns: "/dev/null".into(), ..good.clone() }).await,
            "cannot enter the network namespace /dev/null: Invalid argument (os error 22)"
        );
        assert_eq!(
            text(InterfacePlan { netns: own.clone(), ..good.clone() }).await,
            format!("{} is the network namespace of the host, not of a Pod", own.display())
        );
    });
}

#[test]
#[ignore = "needs root"]
fn check_reports_what_is_missing() {
    let host = BridgeNetns::new("chk");
    let pod = Netns::new("chk-p");
    let mut plan = plan(&pod, 1);
    plan.routes = vec![
        PodRoute {
            dst: "0.0.0.0/0".parse().unwrap(),
            via: Some("10.32.0.9".parse().unwrap()),
            ..PodRoute::default()
        },
        PodRoute { dst: "fd00:33::/64".parse().unwrap(), ..PodRoute::default() },
    ];
    let port = plan.host_ifname.clone();
    let check = |plan: &InterfacePlan| {
        let plan = plan.clone();
        host.run(async move { weft_wiring::check(&plan).await.map_err(|error| error.to_string()) })
    };
    host.run({
        let plan = plan.clone();
        async move { weft_wiring::attach(&plan).await.map(drop).unwrap() }
    });
    assert_eq!(check(&plan), Ok(()));

    let missing = |expected: &str| {
        let error = check(&plan).unwrap_err();
        assert!(error.starts_with(expected), "expected {expected}, found {error}");
    };
    host.exec("bridge", &["fdb", "del", "0a:58:0a:20:00:01", "dev", &port, "master"]);
    missing("bridge \"weft\" has no entry for 0a:58:0a:20:00:01");
    host.ip(&["link", "set", &port, "nomaster"]);
    missing(&format!("interface \"{port}\" is not a port of bridge \"weft\""));
    pod.ip(&["route", "del", "default"]);
    missing("the route to 0.0.0.0/0 through interface \"eth0\" is missing in ");
    pod.ip(&["route", "del", "224.0.0.0/4"]);
    missing("the route to 224.0.0.0/4 through interface \"eth0\" is missing in ");
    pod.ip(&["addr", "del", "fd00:32::1/64", "dev", "eth0"]);
    missing("address fd00:32::1/64 is missing on interface \"eth0\" in ");
    pod.ip(&["link", "set", "eth0", "address", "02:00:00:00:00:01"]);
    missing("interface \"eth0\" has MAC address 02:00:00:00:00:01 instead of 0a:58:0a:20:00:01");
    pod.ip(&["link", "set", "eth0", "down"]);
    missing("interface \"eth0\" is down in ");
}
