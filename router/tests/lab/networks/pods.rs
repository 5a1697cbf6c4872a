//! Pods with further addresses, or with several interfaces.

use serde_json::json;

use super::datagrams::Port;
use super::{MASQUERADED, ask, assert_blocked, await_answer, serve, shell};
use crate::harness::{DUAL_STACK, Lab, Promise};
use crate::policies::policy;
use crate::waits::await_text;

#[test]
fn pod_routes_the_prefix_that_it_is_allowed_and_no_other() {
    let lab = Lab::pair("podrouter", &DUAL_STACK);
    let allowed = ["--namespace", "x", "--allowed-addresses", "192.0.2.0/24,2001:db8:1::/64"];
    let router = lab.attach(1, "vpn", &allowed);
    let (vpn, site) = (lab.pod_namespace(1, "vpn"), lab.machine("site"));
    shell(&vpn, &format!(
        "ip link add tun0 up mtu 1280 type veth peer name eth0 netns {site}; sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1
        ip address add 192.0.2.2/24 dev tun0; ip address add 2001:db8:1::2/64 dev tun0 nodad; ip address add 198.51.100.2/24 dev tun0"));
    shell(&site, "ip link set eth0 up; ip address add 192.0.2.1/24 dev eth0; ip address add 2001:db8:1::1/64 dev eth0 nodad
        ip address add 198.51.100.1/24 dev eth0; ip route replace default via 192.0.2.2; ip route replace default via 2001:db8:1::2");
    let _server = serve(&site, "site");
    let by_router = format!(
        r#""routes": [{{"dst": "192.0.2.0/24", "gw": "{0}"}}, {{"dst": "198.51.100.0/24", "gw": "{0}"}}]"#,
        router[0]
    );
    for host in [1, 2] {
        let plain = lab.attach(host, "plain", &[]);
        await_answer(&lab.pod_namespace(host, "plain"), "192.0.2.1", "site", &plain[0]);
        await_answer(&lab.pod_namespace(host, "plain"), "2001:db8:1::1", "site", &plain[1]);
        for (name, keys) in [("usual", MASQUERADED), ("routed", &by_router)] {
            let (pod, address) = lab.pod_with(host, name, keys);
            await_answer(&pod, "192.0.2.1", "site", &address);
            Promise::Isolation.check(|| assert!(ask(&pod, "198.51.100.1").is_err()));
        }
        // The router's errors about the packets that it forwards arrive.
        for to in ["192.0.2.1", "2001:db8:1::1"] {
            await_text("mtu 1280", || {
                shell(
                    &lab.pod_namespace(host, "usual"),
                    &format!(
                        "ping -c 1 -W 1 -s 1300 -M want {to} >/dev/null || true; ip route get {to}"
                    ),
                )
            });
        }
    }
    lab.await_drop(1, "a packet from the other network", |drop| drop["source"] == "198.51.100.1");

    // The router's policies apply to the addresses behind it.
    let (client, address) = lab.pod_with(2, "client", MASQUERADED);
    let _client_server = serve(&client, "client");
    for (direction, [open, closed]) in [("Ingress", [0, 1]), ("Egress", [1, 0])] {
        let ways =
            [(&site, &*address, "client", "192.0.2.1"), (&client, "192.0.2.1", "site", &*address)];
        lab.weft_ok(
            1,
            &["policy", "apply", "-f", "-"],
            &policy("closed", &format!("{{podSelector: {{}}, policyTypes: [{direction}]}}")),
        );
        assert_blocked(&lab, 1, ways[closed].0, [ways[closed].3, ways[closed].1]);
        await_answer(ways[open].0, ways[open].1, ways[open].2, ways[open].3);
    }
    lab.command(1, &format!("detach --netns /run/netns/{vpn}"));
    lab.await_routes(2, &[]);
}

#[test]
fn pod_of_an_isolated_network_reaches_no_open_pod_from_a_further_address() {
    let lab = Lab::pair("podconfined", &DUAL_STACK);
    let attach = |host, name, number: u8, more: &[&str]| {
        let further = [format!("172.20.{number}.50"), format!("fd20:{number}::50")];
        lab.attach(host, name, &[&["--allowed-addresses", &further.join(",")], more].concat());
        let pod = lab.pod_namespace(host, name);
        let [v4, v6] = &further;
        shell(&pod, &format!("ip address add {v4} dev eth0; ip address add {v6} dev eth0 nodad"));
        (pod, further)
    };
    let confined = attach(1, "confined", 1, &["--network", "back"]);
    let open = attach(1, "open", 2, &[]);
    let mut numbers = 4000..;
    for (host, name, number) in [(1, "near", 3), (2, "far", 4)] {
        let (receiver, [v4, v6]) = attach(host, name, number, &[]);
        for to in [&*v4, &*v6, "10.47.255.255", "ff02::1"] {
            let (family, number) = (usize::from(to.contains(':')), numbers.next().unwrap());
            let [allowed, denied] =
                [&open, &confined].map(|(pod, further)| Port::at(pod, &further[family], number));
            let (receiver, from) = (Port::open(&receiver, number), &confined.1[family]);
            allowed.reach(&receiver, to);
            lab.settle(1);
            let packet = json!({"source": from, "destination": to, "port": number});
            lab.assert_denied(1, &packet, || {
                denied.send(to);
                receiver.senders().contains(from)
            });
            let explain =
                ["policy", "explain", "--from", from, "--to", to, "--port", "80", "--json"];
            lab.await_json(1, &explain, "a denial", |it| it["verdict"] == "denied");
        }
    }
}

#[test]
fn shared_address_follows_the_pod_that_announces_it() {
    let lab = Lab::pair("sharedip", &[]);
    let holders = [(1, "one"), (2, "two"), (2, "three")].map(|(host, name)| {
        let (pod, _) = lab.pod_with(host, name, r#""allowedAddresses": ["192.0.2.10"]"#);
        (serve(&pod, name), pod, name)
    });
    let clients = [1, 2].map(|host| lab.pod_with(host, "client", MASQUERADED));
    for (turn, (_, pod, name)) in holders.iter().chain(&holders[..2]).enumerate() {
        // keepalived does the same.
        shell(
            pod,
            "ip address add 192.0.2.10/32 dev eth0; busybox arping -U -c 1 -I eth0 -s 192.0.2.10 192.0.2.10",
        );
        if turn == 4 {
            await_answer(&clients[0].0, "192.0.2.10", name, &clients[0].1);
            lab.ok(["kill", "2"]);
            lab.launch(2, &[]);
        }
        clients
            .iter()
            .for_each(|(client, address)| await_answer(client, "192.0.2.10", name, address));
        shell(pod, "ip address delete 192.0.2.10/32 dev eth0");
    }
}

#[test]
fn container_answers_on_each_of_its_interfaces() {
    let lab = Lab::pair("twoifs", &DUAL_STACK);
    let mut addresses = lab.attach(1, "both", &[]);
    let pod = lab.pod_namespace(1, "both");
    shell(&pod, "sysctl -qw net.ipv4.conf.all.rp_filter=1");
    let second = format!("--netns /run/netns/{pod} --ifname net1");
    lab.command(1, &format!("attach {second}"));
    lab.command(1, &format!("detach {second}"));
    let printed = lab.command(1, &format!("attach {second}"));
    addresses.extend(printed.lines().filter_map(|line| line.split('/').next()).map(str::to_owned));
    let _server = serve(&pod, "both");
    for host in [1, 2] {
        let own = lab.attach(host, "client", &[]);
        for (to, from) in addresses.iter().zip(own.iter().cycle()) {
            await_answer(&lab.pod_namespace(host, "client"), to, "both", from);
        }
    }
}
