//! Routing daemons announce the Pods' addresses to a router outside the mesh.

use std::path::Path;

use tempfile::TempDir;

use crate::harness::{Background, Lab, PATIENCE, eventually};

/// The configuration of the router on host 3, which accepts routes from the other two.
const ROUTER: &str = "
router id 10.99.0.3;
protocol device {}
protocol static { ipv4; route 198.51.100.0/24 blackhole; }
protocol kernel { merge paths on; ipv4 { export all; }; }
template bgp node { local as 64513; hold time 3; ipv4 { import all; export where source = RTS_STATIC; }; }
protocol bgp one from node { neighbor 10.99.0.1 as 64512; }
protocol bgp two from node { neighbor 10.99.0.2 as 64512; }
";

/// Starts BIRD on a host with this configuration.
fn bird(lab: &Lab, host: usize, configuration: &str) -> Background {
    let [file, socket] = ["conf", "ctl"].map(|end| lab.dir().join(format!("bird{host}.{end}")));
    std::fs::write(&file, configuration).expect("the lab's directory is writable");
    let [file, socket] = [file, socket].map(|path| path.display().to_string());
    lab.spawn(host, &["bird", "-f", "-c", &file, "-s", &socket])
}

/// Starts the programs of FRR on a host with this configuration.
fn frr(lab: &Lab, host: usize, configuration: &str) -> (TempDir, [Background; 2]) {
    // FRR gives up its privileges, and cannot enter the lab's directory then.
    let dir = tempfile::tempdir().expect("it is writable");
    std::fs::write(dir.path().join("frr.conf"), configuration).expect("it was just made");
    lab.ok(["exec", "1", "chown", "-R", "frr:frr", dir.path().to_str().expect("UTF-8")]);
    let zebra = start_frr(lab, host, "zebra", dir.path());
    eventually("zebra", PATIENCE, || {
        std::fs::metadata(dir.path().join("zebra")).map(drop).map_err(|error| error.to_string())
    });
    let bgpd = start_frr(lab, host, "bgpd", dir.path());
    (dir, [zebra, bgpd])
}

fn start_frr(lab: &Lab, host: usize, program: &str, dir: &Path) -> Background {
    let path = |name: &str| dir.join(name).display().to_string();
    let program = format!("/usr/lib/frr/{program}");
    let (file, pid, socket) =
        (path("frr.conf"), path(&format!("{}.pid", program.len())), path("zebra"));
    let own = ["--vty_socket", dir.to_str().expect("UTF-8"), "-P", "0"];
    lab.spawn(host, &[&[&program, "-f", &file, "-i", &pid, "-z", &socket][..], &own].concat())
}

/// Waits until the router's route to Pods leads through this host.
#[track_caller]
fn await_gateway(lab: &Lab, host: usize) {
    let expected = format!("via 10.99.0.{host} ");
    eventually(&format!("a route through host {host}"), PATIENCE, || {
        let route = lab.exec(3, &["ip", "route", "show", "10.32.0.0/12"]).stdout;
        if route.contains(&expected) { Ok(()) } else { Err(route) }
    });
}

#[test]
#[ignore = "needs bird and vtysh"]
fn router_reaches_pods_through_the_nodes_that_are_alive() {
    let lab = Lab::on_lan("routes", 3);
    lab.launch(1, &["--ipalloc-init", "founder"]);
    lab.launch(2, &["h1"]);
    lab.ok(["ready", "1", "2"]);
    let flags = ["--as", "64512", "--neighbor", "10.99.0.3", "--neighbor-as", "64513"];
    let configuration = |host, daemon| lab.weft(host, &[&["routes", daemon][..], &flags].concat());
    let refused = configuration(1, "bird");
    assert!(refused.code == 1 && refused.stderr.contains("run `weft expose` first"), "{refused:?}");
    let pods = [1, 2].map(|host| {
        lab.ok(["weft", &host.to_string(), "expose"]);
        lab.pod(host, "a")
    });
    let _router = bird(&lab, 3, ROUTER);
    let _bird = bird(&lab, 1, &configuration(1, "bird").stdout);
    let _frr = frr(&lab, 2, &configuration(2, "frr").stdout);
    let reach = |pods: &[String]| {
        for pod in pods {
            eventually(&format!("an answer of {pod}"), PATIENCE, || {
                let ping = lab.exec(3, &["ping", "-n", "-c", "1", "-W", "1", pod]);
                if ping.code == 0 { Ok(()) } else { Err(ping.stdout) }
            });
        }
    };
    // The router prefers the routes of BIRD to those of FRR.
    await_gateway(&lab, 1);
    reach(&pods);
    // BIRD still runs, but the node can no longer forward packets to others.
    lab.ok(["kill", "1", "-9"]);
    await_gateway(&lab, 2);
    reach(&pods[1..]);
    lab.launch(1, &["h2"]);
    await_gateway(&lab, 1);
    reach(&pods);
    for host in [1, 2] {
        assert_eq!(
            lab.shell(host, "ip route show table all 198.51.100.0/24"),
            "",
            "the router's own route"
        );
    }
    // The whole host is gone.
    lab.ok(["partition", "1", "2,3"]);
    await_gateway(&lab, 2);
    reach(&pods[1..]);
}

#[test]
#[ignore = "needs bird"]
fn router_reaches_each_pod_through_its_own_node() {
    let lab = Lab::on_lan("ownroutes", 3);
    let trust = ["--trusted-subnets", "10.99.0.0/24"];
    lab.launch(1, &[&["--ipalloc-init", "founder"][..], &trust].concat());
    lab.ok(["ready", "1"]);
    let flags = ["--own", "--as", "64512", "--neighbor", "10.99.0.3", "--neighbor-as", "64513"];
    let configuration = |host, daemon| lab.weft(host, &[&["routes", daemon][..], &flags].concat());
    let start = |host: usize| {
        lab.ok(["weft", &host.to_string(), "expose"]);
        (lab.pod(host, "a"), bird(&lab, host, &configuration(host, "bird").stdout))
    };
    let await_pod = |pod: &str, host: usize| {
        eventually(&format!("a reply of {pod} through host {host}"), PATIENCE, || {
            let route = lab.exec(3, &["ip", "route", "get", "fibmatch", pod]).stdout;
            let is_alone = route.matches("via").count() == 1;
            let works = route.contains(&format!("via 10.99.0.{host} "))
                && lab.exec(3, &["ping", "-n", "-c", "1", "-W", "1", pod]).code == 0;
            if is_alone && works { Ok(()) } else { Err(route) }
        });
    };
    let _router = bird(&lab, 3, ROUTER);
    let (one, _bird) = start(1);
    await_pod(&one, 1);
    let refused = configuration(1, "frr");
    assert!(refused.code == 1 && refused.stderr.contains("use bird"), "{refused:?}");

    // The first node gives addresses to a new one, and must stop announcing them.
    lab.launch(2, &[&["h1"][..], &trust].concat());
    lab.ok(["ready", "2"]);
    let (two, _bird) = start(2);
    await_pod(&two, 2);
    await_pod(&one, 1);
    assert_eq!(lab.exec(1, &["ip", "route", "show", "table", "68", "match", &two]).stdout, "");
}
