//! The CNI plugin with podman 4 and its CNI backend.

use serde_json::{Value, json};

use crate::harness::Lab;
use crate::waits::{await_success, await_text};

const IMAGE: &str = "localhost/weft-lab:1";

/// Returns a container's address as podman reports it.
fn reported_address(lab: &Lab, host: &str, name: &str) -> String {
    let inspected = lab.ok(["podman", host, "inspect", name]);
    let inspected: Value = serde_json::from_str(&inspected).expect("podman prints JSON");
    let network = &inspected[0]["NetworkSettings"]["Networks"]["weft"];
    assert!(network["Gateway"].as_str().is_some_and(|gateway| !gateway.is_empty()), "{network}");
    network["IPAddress"].as_str().expect("it has an address").to_owned()
}

#[test]
#[ignore = "needs Podman 4"]
fn podman_containers_on_two_hosts_reach_each_other() {
    let lab = Lab::pair("podman", &[]);
    let run = |host: &str, name: &str, more: &[&str], command: &[&str]| {
        let fixed = ["podman", host, "run", "--detach", "--name", name, "--network", "weft"];
        let image = [IMAGE];
        lab.ok(fixed.iter().chain(more).chain(&image).chain(command));
    };
    run("1", "web", &["--publish", "8088:80"], &["httpd", "-f", "-h", "/www"]);
    run("2", "client", &[], &["sleep", "1000"]);
    let address = reported_address(&lab, "1", "web");
    let ps = lab.ps(1).expect("the daemon answers");
    assert_eq!(
        ps[0]["ips"],
        json!([format!("{address}/12")]),
        "podman and weft report the same address"
    );
    let get = format!("printf 'GET / HTTP/1.0\\r\\n\\r\\n' | nc {address} 80");
    await_text("a page from a container", || {
        lab.lab(["podman", "2", "exec", "client", "sh", "-c", &get]).stdout
    });
    // podman takes the name server from the plugin's result.
    let get = ["podman", "2", "exec", "client", "busybox", "wget", "-q", "-O", "-", "http://web/"];
    await_text("a page from a container", || lab.lab(get).stdout);
    // Debian's portmap plugin runs after `weft-net`.
    let published = "curl -sS --max-time 2 http://203.0.113.1:8088/";
    await_text("a page from a container", || lab.exec(2, &["sh", "-c", published]).stdout);
    // Packets that leave the mesh are masqueraded.
    let ping = ["podman", "2", "exec", "client", "ping", "-c", "1", "-W", "1", "203.0.113.254"];
    await_success("a ping out of the mesh", || lab.lab(ping));
    // Request a fixed address from a range that this host owns.
    let wanted = address.rsplit_once('.').map(|(net, _)| format!("{net}.200")).expect("IPv4");
    run("1", "fixed", &["--ip", &wanted], &["sleep", "1000"]);
    assert_eq!(reported_address(&lab, "1", "fixed"), wanted);

    for (host, names) in [("1", &["web", "fixed"][..]), ("2", &["client"])] {
        for name in names {
            lab.ok(["podman", host, "rm", "--force", "--time", "0", name]);
        }
    }
    for host in [1, 2] {
        lab.assert_no_pods(host);
    }
}
