//! The host's own address in the mesh (`weft expose`), which is also the Pods' default gateway.

use serde_json::{Value, json};

use crate::harness::{DUAL_STACK, Lab, PATIENCE, Promise, eventually};
use crate::waits::await_success;

/// Returns the addresses of the host's own entry, which is the first one in `weft ps`. There are none if the host is
/// not exposed.
fn exposed(lab: &Lab, host: usize) -> Vec<String> {
    let ps = lab.json(host, &["ps", "--json"]).expect("the daemon answers");
    if ps[0]["container"] != "weft:expose" {
        return Vec::new();
    }
    let ips = ps[0]["ips"].as_array().expect("a list").iter();
    ips.filter_map(|ip| ip.as_str()?.split_once('/').map(|(ip, _)| ip.to_owned())).collect()
}

/// Waits until a ping from a host to an address is answered.
fn host_reaches(lab: &Lab, host: usize, address: &str) {
    let ping = ["ping", "-n", "-c", "1", "-W", "1", address];
    await_success(&format!("a ping from host {host} to {address}"), || lab.exec(host, &ping));
}

#[test]
fn exposed_host_reaches_all_pods_even_after_a_restart() {
    let lab = Lab::pair("expose", &DUAL_STACK);
    // A Pod without a default gateway does not expose its host.
    let (here, there) = (lab.attach(1, "x", &[]), lab.attach(2, "x", &[]));
    assert_eq!((here.len(), there.len()), (2, 2));
    assert!(exposed(&lab, 1).is_empty());

    let printed = lab.ok(["weft", "1", "expose"]);
    assert_eq!(printed, lab.ok(["weft", "1", "expose"]), "repeating it changes nothing");
    let own = exposed(&lab, 1);
    assert_eq!(printed.lines().count(), 2);
    assert_eq!(own.len(), 2);
    let table = lab.ok(["weft", "1", "ps"]);
    assert!(table.contains("\nthis host "), "{table}");
    for address in here.iter().chain(&there) {
        host_reaches(&lab, 1, address);
    }
    // The host is also reachable from Pods of both hosts.
    for address in &own {
        for host in [1, 2] {
            lab.await_ping(host, "x", address);
        }
    }

    lab.ok(["kill", "1", "-9"]);
    lab.launch(1, &DUAL_STACK);
    lab.await_mesh(PATIENCE);
    Promise::Durability.check(|| assert_eq!(exposed(&lab, 1), own));
    host_reaches(&lab, 1, &there[0]);

    lab.ok(["weft", "1", "hide"]);
    assert_eq!(lab.weft(1, &["hide"]).code, 0, "it may be repeated");
    assert!(exposed(&lab, 1).is_empty());
    let addresses = lab.exec(1, &["ip", "-o", "address", "show", "dev", "weft"]).stdout;
    assert!(own.iter().all(|address| !addresses.contains(address)), "{addresses}");
}

/// Writes a conflist with these keys in the plugin's configuration. Returns its path.
pub(crate) fn conflist(lab: &Lab, name: &str, keys: &Value) -> String {
    let mut plugin = json!({"type": "weft-net"});
    for (key, value) in keys.as_object().expect("an object") {
        plugin[key] = value.clone();
    }
    let list = json!({"cniVersion": "1.0.0", "name": "weft", "plugins": [plugin]});
    let path = lab.dir().join(format!("{name}.conflist"));
    std::fs::write(&path, list.to_string()).expect("the lab's directory exists");
    path.to_str().expect("an ASCII path").to_owned()
}

/// Returns whether a Pod gets replies from the underlay, over IPv4 and over IPv6.
pub(crate) fn reaches_underlay(lab: &Lab, host: usize, pod: &str) -> (bool, bool) {
    let reach = |address: &str| {
        lab.podexec(host, pod, &["ping", "-n", "-c", "1", "-W", "1", address]).code == 0
    };
    (reach("203.0.113.254"), reach("3fff:99::fe"))
}

#[test]
fn only_packets_that_leave_the_mesh_are_masqueraded() {
    let lab = Lab::pair("masq", &DUAL_STACK);
    let masq = conflist(&lab, "masq", &json!({"ipMasq": true}));
    let exempt = json!({"ipMasq": true, "ipMasqExempt": ["10.32.0.0/12"]});
    let exempt = conflist(&lab, "exempt", &exempt);
    let closed = conflist(&lab, "closed", &json!({"defaultRoute": false}));
    lab.ok(["pod", "1", "closed", &closed]);
    assert!(exposed(&lab, 1).is_empty(), "no Pod uses a default gateway");
    let route = lab.podexec(1, "closed", &["ip", "route"]).stdout;
    assert!(!route.contains("default"), "{route}");

    lab.ok(["pod", "1", "masq", &masq]);
    let own = exposed(&lab, 1);
    assert_eq!(own.len(), 2);
    let route = lab.podexec(1, "masq", &["ip", "route"]).stdout;
    assert!(route.contains(&format!("default via {} dev eth0", own[0])), "{route}");
    // The underlay has no route back to the mesh, so a reply proves that the source address was translated.
    eventually("a ping out of the mesh", PATIENCE, || match reaches_underlay(&lab, 1, "masq") {
        (true, true) => Ok(()),
        other => Err(format!("{other:?}")),
    });
    lab.ok(["podcheck", "1", "masq"]);

    // The new Pod's IPv4 address is exempt, so its packets keep their source and get no reply. IPv6 is not exempt.
    // The nftables table is changed, and not replaced.
    let table = || lab.exec(1, &["nft", "-a", "list", "table", "inet", "weft_nat"]).stdout;
    let before = table();
    let address = lab.ok(["pod", "1", "exempt", &exempt]);
    let exempted = table();
    assert_eq!(
        exempted.lines().next(),
        before.lines().next(),
        "the first line contains the handle"
    );
    let is_exempt = |table: &str| table.contains(&format!("elements = {{ {address} }}"));
    assert!(is_exempt(&exempted), "{exempted}");
    assert_eq!(reaches_underlay(&lab, 1, "exempt"), (false, true));
    assert_eq!(reaches_underlay(&lab, 1, "masq"), (true, true));

    // Inside the mesh, servers see the Pod's own address, on this host and on the other one.
    for (host, pod) in [(1, "server"), (2, "server")] {
        lab.ok(["pod", &host.to_string(), pod, &masq]);
    }
    for host in [1, 2] {
        let server = lab.ok(["podexec", &host.to_string(), "server", "ip", "-4", "-o", "addr"]);
        let server = server.split("inet ").last().and_then(|rest| rest.split('/').next());
        let server = server.expect("it has an address").to_owned();
        lab.await_ping(1, "exempt", &server);
        // The server replies with the client's address.
        let _server = lab.podspawn(
            host,
            "server",
            &["socat", "TCP-LISTEN:7000,reuseaddr,fork", "SYSTEM:echo $SOCAT_PEERADDR"],
        );
        let target = format!("TCP:{server}:7000,connect-timeout=1");
        let seen = eventually("an answer", PATIENCE, || {
            let answer = lab.podexec(1, "masq", &["socat", "-u", &target, "-"]);
            if answer.stdout.is_empty() { Err(answer.stderr) } else { Ok(answer.stdout) }
        });
        let client = lab.ok(["podexec", "1", "masq", "ip", "-4", "-o", "addr", "show", "eth0"]);
        let client = client.split("inet ").last().and_then(|rest| rest.split('/').next());
        assert_eq!(Some(seen.trim()), client);
    }
    Promise::Durability.check(|| assert_ne!(address, own[0]));

    // If the table was deleted, the daemon creates it again.
    lab.ok(["exec", "1", "nft", "delete", "table", "inet", "weft_nat"]);
    eventually("the restored table", PATIENCE, || match table() {
        table if table.contains("masquerade") && is_exempt(&table) => Ok(()),
        other => Err(other),
    });
    lab.ok(["unpod", "1", "exempt"]);
    eventually("the changed table", PATIENCE, || match table() {
        table if table.contains("masquerade") && !is_exempt(&table) => Ok(()),
        other => Err(other),
    });
    assert_eq!(reaches_underlay(&lab, 1, "masq"), (true, true));

    let refused = lab.weft(1, &["hide"]);
    assert_eq!(refused.code, 1);
    assert!(
        refused.stderr.contains("Pods use this host as their default gateway"),
        "{}",
        refused.stderr
    );
    for pod in ["masq", "server", "closed"] {
        lab.ok(["unpod", "1", pod]);
    }
    lab.ok(["weft", "1", "hide"]);
    eventually("the removal of the table", PATIENCE, || {
        let tables = lab.exec(1, &["nft", "list", "tables"]).stdout;
        if tables.contains("weft_nat") { Err(tables) } else { Ok(()) }
    });
}

#[test]
fn table_for_masquerading_does_not_outlive_its_pods() {
    let lab = Lab::up("natgone", 1);
    let launch = || lab.launch(1, &[&DUAL_STACK[..], &["--ipalloc-init", "founder"]].concat());
    let tables = || lab.exec(1, &["nft", "list", "tables"]).stdout;
    let masq = conflist(&lab, "masq", &json!({"ipMasq": true}));
    launch();
    lab.ok(["pod", "1", "masq", &masq]);
    lab.ok(["kill", "1", "-9"]);
    launch();
    assert_eq!(
        reaches_underlay(&lab, 1, "masq"),
        (true, true),
        "it stays as long as a Pod needs it"
    );
    lab.ok(["unpod", "1", "masq"]);
    let rules = || lab.shell(1, "nft list chain inet weft_nat postrouting");
    assert!(rules().contains("masquerade"), "it stays until the host is hidden");
    lab.ok(["kill", "1", "-9"]);
    launch();
    eventually("the end of masquerading", PATIENCE, || match rules() {
        rules if rules.contains("masquerade") => Err(rules),
        _ => Ok(()),
    });
    lab.ok(["weft", "1", "hide"]);
    lab.ok(["kill", "1", "-TERM"]);
    assert_eq!(tables(), "");
}
