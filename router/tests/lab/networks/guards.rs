//! Announcements that are wrong, forbidden or too early, and hosts that lose their routes.

use std::net::UdpSocket;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::json;

use super::{Capture, MASQUERADED, ask, await_answer, serve, shell};
use crate::denial::assert_dropped;
use crate::harness::{DUAL_STACK, Lab, PATIENCE, Promise, eventually};
use crate::members::Locked;
use crate::policies::policy;
use crate::probe::open;
use crate::waits::await_text;

const SPOOFED: &str = "weft_dataplane_drops_total{reason=\"spoofed\"}";
const LAN: [[&str; 2]; 1] = [["192.168.7.1/24", "192.168.7.50/24"]];

#[test]
fn faulty_routes_are_refused_and_change_nothing() {
    let lab = Lab::on_lan("badroute", 2);
    lab.lan(1, "device", &LAN);
    lab.shell(
        1,
        "ip route replace default via 10.99.0.2; ip route add 172.16.0.0/12 via 192.168.7.50",
    );
    lab.launch(1, &["--ipalloc-init", "founder", "--gateway-to", "172.31.0.0/24"]);
    lab.await_routes(1, &["active"]);
    lab.shell(1, "ip route add 198.51.100.0/24 dev weft");
    let many = |count: usize| {
        (0..count)
            .map(|n| format!("172.{}.{}.0/24", 16 + n / 256, n % 256))
            .collect::<Vec<_>>()
            .join(",")
    };
    for (arguments, code, cause) in [
        ("route add 0.0.0.0/0", 2, "weft exit add"),
        ("route add 192.168.7.50/24", 2, "write 192.168.7.0/24"),
        ("route add 192.168.7.0/24 --as 10.201.0.0/16", 2, "the size of"),
        ("route add 192.168.7.0/24 172.16.0.0/24 --as 10.201.0.0/24", 2, "once for each"),
        ("route add 192.168.7.0/24 10.0.0.0/8", 1, "overlaps the mesh's range"),
        ("route add fd01::/64", 1, "no address of the family"),
        ("route add 192.168.8.0/24", 1, "does not reach 192.168.8.0/24"),
        ("route add 198.51.100.0/24", 1, "does not reach 198.51.100.0/24"),
        ("route add 192.168.7.0/24 --as 10.99.0.0/24", 1, "choose another prefix"),
        ("route remove 192.168.7.0/24", 1, "has no route to"),
        ("route remove 172.31.0.0/24", 1, "the setting gateway-to"),
        (&format!("route add {}", many(1024)), 1, "1024 prefixes"),
        ("routes add 192.168.7.0/24", 2, "did you mean `weft route add`"),
        ("route bird", 2, "did you mean `weft bgp bird`"),
        ("exit add out --via h1", 2, "--namespace"),
        ("exit add out --via h9 --namespace x", 1, "unknown node \"h9\""),
        ("exit remove out", 1, "there is no exit out"),
    ] {
        lab.says(1, arguments, code, cause);
    }
    lab.await_routes(1, &["active"]);
    for (network, warning) in [
        ("192.0.0.0/8", "add 192.168.7.0/24 instead"),
        ("192.168.6.0/23", "only a part"),
        ("192.168.7.0", "remove it and add 192.168.7.0/24"),
    ] {
        lab.says(1, &format!("route add {network}"), 0, warning);
        lab.command(1, &format!("route remove {network}"));
    }
    lab.says(1, "route add 10.99.0.0/24", 0, "the network of this node's uplink");

    lab.launch(2, &["h1"]);
    lab.await_mesh(PATIENCE);
    lab.pod(2, "a");
    lab.command(1, &format!("route add {}", many(1022)));
    eventually("all routes", PATIENCE, || {
        match lab.shell(2, "ip route show table 69 || true").lines().count() {
            1023 => Ok(()),
            count => Err(count.to_string()),
        }
    });
    assert_eq!(lab.status(2).expect("the daemon answers")["problems"], json!([]));
}

#[test]
fn routes_wait_for_nodes_of_an_older_release() {
    let lab = Lab::up("oldroute", 2);
    lab.lan(1, "device", &LAN);
    lab.launch(2, &["--ipalloc-init", "founder", "--feature-level", "3"]);
    lab.launch(1, &["h2", "--gateway-to", "192.168.7.0/25"]);
    lab.await_mesh(PATIENCE);
    lab.says(1, "route add 192.168.7.0/24", 1, "(h2) would send these packets out unencrypted");
    lab.says(
        1,
        "exit add out --via h1 --namespace x",
        1,
        "(h2) would send these packets out unencrypted",
    );
    lab.await_warning(1, "192.168.7.0/25 of");
    lab.await_routes(2, &[]);
    lab.ok(["kill", "2"]);
    lab.launch(2, &[]);
    lab.await_routes(2, &["active"]);
}

/// h2 announces the network through which h1 and h3 reach each other.
#[test]
fn announcement_captures_neither_a_lan_nor_the_way_to_a_node() {
    let lab = Lab::on_lan("capture", 3);
    lab.shell(3, "ip address flush dev eth0; ip address add 10.98.0.3/24 dev eth0; ip route replace default dev eth0");
    lab.shell(1, "ip route replace default dev eth0; sysctl -qw net.ipv4.conf.all.rp_filter=1");
    lab.shell(2, "ip route replace default dev eth0");
    let far = lab.lan(2, "far", &[["192.168.0.1/16", "192.168.7.50/16"]]);
    shell(&far, "ip address add 192.168.9.50/16 dev eth0");
    lab.shell(2, "ip route add 10.98.0.0/23 via 192.168.7.50; ip route add 10.98.0.3 dev eth0");
    let near = lab.lan(1, "near", &LAN);
    let _servers = [serve(&far, "far"), serve(&near, "near"), serve(&lab.namespace(3), "h3")];
    lab.launch(1, &["--ipalloc-init", "founder"]);
    lab.launch(2, &["h1"]);
    lab.ok(["ready", "1", "2"]);
    let (pod, _) = lab.pod_with(1, "a", MASQUERADED);
    lab.command(2, "route add 192.168.0.0/16 10.98.0.0/23");
    await_answer(&pod, "192.168.9.50", "far", "192.168.0.1");
    await_answer(&pod, "192.168.7.50", "near", "192.168.7.1");

    lab.launch(3, &["h1"]);
    let address = lab.pod(3, "a");
    lab.await_ping(1, "a", &address);
    crate::paths::await_path(&lab, [1, 3], "direct");
    await_answer(&lab.namespace(1), "10.98.0.3", "h3", "10.99.0.1");
    lab.command(3, "route add 10.98.0.0/24");
    lab.await_routes(1, &["active"; 3]);
    await_answer(&pod, "10.98.0.3", "h3", "10.99.0.1");

    // The same addresses at two sites need --as.
    lab.shell(3, "ip route add 192.168.7.0/24 dev eth0");
    lab.command(3, "route add 192.168.7.0/24");
    lab.await_warning(1, "add it there with --as");
    await_answer(&pod, "192.168.7.50", "near", "192.168.7.1");
}

#[test]
fn no_packet_leaves_unencrypted_while_routes_or_the_daemon_are_missing() {
    let lab = Lab::on_lan("noleak", 2).with_pair(&[]);
    let device = lab.lan(2, "device", &LAN);
    let _server = serve(&device, "device");
    lab.shell(1, "ip route replace default via 10.99.0.2");
    let (pod, _) = lab.pod_with(1, "a", MASQUERADED);
    lab.command(2, "route add 192.168.7.0/24");
    await_text("lookup 69", || lab.shell(1, "ip rule"));
    await_text("weft_networks", || lab.shell(1, "nft list tables"));
    let capture = Capture::start(&lab, &lab.namespace(1));
    for damage in [
        "ip route flush table 69",
        "ip rule delete priority 6782",
        "nft delete table inet weft_networks",
    ] {
        lab.shell(1, damage);
        await_answer(&pod, "192.168.7.50", "device", "192.168.7.1");
    }
    await_text("weft_networks", || lab.shell(1, "nft list tables"));
    lab.ok(["kill", "2"]);
    lab.ok(["kill", "1"]);
    Promise::Encryption.check(|| assert!(ask(&pod, "192.168.7.50").is_err()));
    lab.shell(1, "ip route flush table 69");
    Promise::Encryption.check(|| assert!(ask(&pod, "192.168.7.50").is_err()));
    // After a reboot, the node knows the announcement from its disk.
    lab.shell(1, "nft flush ruleset");
    lab.launch(1, &[]);
    lab.await_routes(1, &["unreachable"]);
    await_text("weft_networks", || lab.shell(1, "nft list tables"));
    Promise::Encryption.check(|| assert!(ask(&pod, "192.168.7.50").is_err()));
    lab.launch(2, &[]);
    await_answer(&pod, "192.168.7.50", "device", "192.168.7.1");
    capture.assert_encrypted();

    lab.ok(["kill", "1"]);
    lab.command(
        1,
        &format!(
            "uninstall --force --data-dir {0}/data --bin-dir {0}/cni --conf-dir {0}/cni",
            lab.host_dir(1).display()
        ),
    );
    let rest = lab.shell(1, "ip rule; nft list tables");
    assert!(!rest.contains("678") && !rest.contains("weft"), "{rest}");
}

#[test]
fn replies_of_a_lan_stay_off_the_uplink_when_their_route_is_withdrawn() {
    let lab = Lab::pair("withdrawn", &[]);
    let client = lab.lan(1, "client", &[["192.168.1.1/24", "192.168.1.50/24"]]);
    let server = lab.lan(2, "server", &[["192.168.2.1/24", "192.168.2.50/24"]]);
    for (host, device) in [(1, &client), (2, &server)] {
        shell(device, &format!("ip route replace default via 192.168.{host}.1"));
        lab.command(host, "expose");
        lab.command(host, &format!("route add 192.168.{host}.0/24"));
    }
    lab.shell(2, "ip route replace default via 203.0.113.254; sysctl -qw net.ipv4.ip_forward=1");
    lab.command(1, "wait");
    let [at_client, uplink] = [&client, &lab.namespace(2)].map(|name| Capture::start(&lab, name));
    let send = |from, to| shell(from, &format!("echo hello | socat -u - UDP:{to}"));
    let reply = || send(&server, "192.168.2.1:4000,sp=5000");
    await_text("192.168.2.50.5000", || {
        send(&client, "192.168.2.50:5000,sp=4000");
        // An earlier reply would be a flow of its own, and take the port.
        lab.shell(2, "conntrack -L").contains("dport=5000").then(reply);
        at_client.packets("src port 5000")
    });
    let daemon = Pid::from_raw(lab.daemon(2).running().expect("it runs").cast_signed());
    kill(daemon, Signal::SIGSTOP).expect("it runs");
    lab.shell(2, "ip rule flush protocol 67");
    reply();
    kill(daemon, Signal::SIGCONT).expect("it runs");
    lab.command(1, "route remove 192.168.1.0/24");
    lab.command(1, "wait");
    // The host still forwards the LAN's other packets.
    await_text("192.168.2.50", || {
        reply();
        send(&server, "192.168.1.50:99");
        uplink.packets("port 99")
    });
    Promise::Encryption.check(|| assert_eq!(uplink.packets("port 5000"), ""));
}

#[test]
fn stream_of_a_gateways_pod_is_masqueraded_from_the_return_of_its_lan() {
    let lab = Lab::single("replug", &[]);
    let device = lab.lan(1, "device", &[["192.168.2.1/24", "192.168.2.50/24"]]);
    let (address, capture) = (lab.pod(1, "a"), Capture::start(&lab, &device));
    lab.command(1, "route add 192.168.2.0/24");
    let link = lab.shell(1, "ip -o address show to 192.168.2.1 | cut -d' ' -f2");
    lab.shell(1, &format!("ip link set {} down", link.trim()));
    lab.await_routes(1, &["down"]);
    lab.command(1, "wait");
    let stream =
        ["socat", "-u", "SYSTEM:while echo; do sleep 0.001; done", "UDP-SENDTO:192.168.2.50:5000"];
    let _stream = lab.podspawn(1, "a", &stream);
    await_text("dport=5000", || lab.shell(1, "conntrack -L"));
    lab.shell(1, &format!("ip link set {} up", link.trim()));
    await_text("IP 192.168.2.1.", || capture.packets("udp port 5000"));
    assert_eq!(capture.packets(&format!("src {address}")), "");
}

/// The kernel looks up the route of an IPv6 packet without a source address twice.
#[test]
fn hosts_own_ipv6_packets_stay_off_the_uplink_without_the_bridge() {
    let lab = Lab::on_lan("noleak6", 2).with_pair(&DUAL_STACK);
    let device = lab.lan(2, "device", &[["fd01::1/64", "fd01::50/64"]]);
    let _server = serve(&device, "device");
    lab.shell(1, "ip route replace default via fd99::2");
    lab.command(1, "expose");
    lab.command(2, "route add fd01::/64");
    await_answer(&lab.namespace(1), "fd01::50", "device", "fd01::1");
    lab.ok(["kill", "1"]);
    lab.shell(1, "ip link delete weft; nft flush ruleset");
    let count = "nft 'table ip6 t { chain c { type filter hook postrouting priority 0; oifname eth0 udp dport { 8, 9 } counter; }; }'";
    lab.shell(1, count);
    // The second datagram shows that the rule counts.
    lab.shell(1, "echo | socat -u - UDP6-SENDTO:[fd01::50]:8 || true; echo | socat -u - UDP6-SENDTO:[fd99::2]:9");
    let sent = lab.shell(1, "nft list table ip6 t");
    Promise::Encryption.check(|| assert!(sent.contains("packets 1 "), "{sent}"));
}

/// A connected IPv6 socket remembers its route.
#[test]
fn hosts_own_ipv6_socket_leaves_the_guard_when_its_route_returns() {
    let lab = Lab::pair("regain6", &DUAL_STACK);
    let device = lab.lan(2, "device", &[["fd01::1/64", "fd01::50/64"]]);
    let bind =
        |namespace: &str| open(namespace).run(|| UdpSocket::bind("[::]:9")).unwrap().unwrap();
    let (client, server) = (bind(&lab.namespace(1)), bind(&device));
    server.set_nonblocking(true).unwrap();
    lab.command(1, "expose");
    lab.command(2, "route add fd01::/64");
    lab.await_routes(1, &["active"]);
    let arrives = |byte: u8| {
        eventually("a datagram at the device", PATIENCE, || {
            client.send(&[byte]).map_err(|error| error.to_string())?;
            let mut buffer = [0];
            while server.recv(&mut buffer).is_ok() {}
            (buffer == [byte]).then_some(()).ok_or_else(|| "none".to_owned())
        });
    };
    lab.ok(["weft", "1", "wait"]);
    client.connect("[fd01::50]:9").unwrap();
    arrives(1);
    // A restart would make the socket look up its route again.
    let daemon = Pid::from_raw(lab.daemon(1).running().expect("it runs").cast_signed());
    kill(daemon, Signal::SIGSTOP).unwrap();
    lab.shell(1, "ip -6 route flush table 69");
    let guarded = client.send(&[2]);
    kill(daemon, Signal::SIGCONT).unwrap();
    guarded.expect_err("a guard refuses it");
    arrives(3);
}

/// The host sends such a packet as an ICMP error about a translated one, which it quotes.
#[test]
fn packets_of_a_gateway_to_its_own_alias_do_not_take_the_uplink() {
    let lab = Lab::pair("ownalias", &DUAL_STACK);
    lab.lan(1, "device", &[LAN[0], ["fd01::1/64", "fd01::50/64"]]);
    lab.command(1, "route add 192.168.7.0/24 --as 192.168.9.0/24");
    lab.command(1, "route add fd01::/64 --as fd09::/64");
    lab.await_routes(1, &["active"; 2]);
    lab.settle(1);
    for (from, to) in [("192.168.7.1", "192.168.9.50"), ("fd01::1", "fd09::50")] {
        let route = lab.shell(1, &format!("ip route get {to} from {from}"));
        assert!(route.contains(" dev weft "), "{route}");
    }
}

/// The alias has become the prefix of another LAN. The streams begin before the daemon repairs the rules.
#[test]
fn streams_lose_an_old_alias_that_a_firewall_has_restored() {
    let lab = Lab::pair("oldalias", &DUAL_STACK);
    let old = lab.lan(1, "old", &[LAN[0], ["fd01::1/64", "fd01::50/64"]]);
    let new = [["192.168.9.1/24", "192.168.9.50/24"], ["fd09::1/64", "fd09::50/64"]];
    let new = lab.lan(2, "new", &new);
    let (pod, _) = lab.pod_with(1, "a", MASQUERADED);
    let [client, old, new] =
        [pod, old, new].map(|it| open(&it).run(|| UdpSocket::bind("[::]:9")).unwrap().unwrap());
    let arrive_at = |server: &UdpSocket| {
        server.set_nonblocking(true).unwrap();
        for to in ["[::ffff:192.168.9.50]:9", "[fd09::50]:9"] {
            eventually(&format!("a datagram to {to}"), PATIENCE, || {
                client.send_to(to.as_bytes(), to).map_err(|error| error.to_string())?;
                let mut buffer = [0; 64];
                let mut received = std::iter::from_fn(|| {
                    server.recv(&mut buffer).ok().map(|len| buffer[..len].to_vec())
                });
                received.any(|it| it == to.as_bytes()).then_some(()).ok_or("none".to_owned())
            });
        }
    };
    lab.command(1, "route add 192.168.7.0/24 --as 192.168.9.0/24");
    lab.command(1, "route add fd01::/64 --as fd09::/64");
    lab.await_routes(1, &["active"; 2]);
    lab.settle(1);
    let saved = lab.dir().join("nftables.conf").display().to_string();
    lab.shell(1, &format!("(echo flush ruleset; nft list ruleset) > {saved}"));
    lab.command(1, "route remove 192.168.7.0/24 fd01::/64");
    lab.await_routes(2, &[]);
    lab.command(2, "route add 192.168.9.0/24 fd09::/64");
    lab.await_routes(1, &["active"; 2]);
    lab.settle(1);
    let daemon = Pid::from_raw(lab.daemon(1).running().expect("it runs").cast_signed());
    kill(daemon, Signal::SIGSTOP).unwrap();
    lab.shell(1, &format!("nft -f {saved}"));
    arrive_at(&old);
    kill(daemon, Signal::SIGCONT).unwrap();
    arrive_at(&new);
}

/// h3 joins with a token. Its setting makes it announce the prefix whatever its rights are.
#[test]
fn member_without_the_right_attracts_no_packet_and_passes_no_block() {
    let lab = Lab::up("lockroute", 3);
    let real = lab.lan(2, "real", &LAN);
    let fake = lab.lan(3, "fake", &LAN);
    let _servers = [serve(&real, "real"), serve(&fake, "fake")];
    shell(&real, "ip route add 10.32.0.0/12 via 192.168.7.1");
    shell(&fake, "ip route add 10.32.0.0/12 via 192.168.7.1");
    lab.launch(1, &["--ipalloc-init", "founder"]);
    lab.launch(2, &["h1"]);
    lab.ok(["ready", "1", "2"]);
    lab.command(2, "route add 192.168.7.0/24");
    lab.await_routes(1, &["active"]);
    let mesh = Locked::of(lab, 2);
    let lab = &mesh.lab;
    let address = lab.attach(1, "db", &["--namespace", "x"]).remove(0);
    let pod = lab.pod_namespace(1, "db");
    let _server = serve(&pod, "db");
    let spec = "{podSelector: {}, ingress: [{from: [{ipBlock: {cidr: 192.168.7.0/24}}]}]}";
    lab.weft_ok(1, &["policy", "apply", "-f", "-"], &policy("lan", spec));
    lab.launch(3, &["--join", &mesh.token(), "--gateway-to", "192.168.7.48/28"]);
    lab.await_mesh(PATIENCE);
    (2..=3).for_each(|host| drop(lab.command(host, "expose")));
    lab.await_routes(1, &["active", "ignored"]);
    lab.await_warning(1, "certificate does not allow it");
    lab.says(3, "route add 192.168.7.0/25", 1, "weft member set");
    await_answer(&pod, "192.168.7.50", "real", "192.168.7.1");
    await_answer(&real, &address, "db", "192.168.7.50");

    // The right to other outside sources does not cover a prefix that has an owner.
    let spoofed = || lab.counter(1, SPOOFED);
    for right in ["off", "on"] {
        mesh.signed_on(1, &["member", "set", "h3", "--outside-sources", right], "");
        lab.settle(1);
        assert_dropped("a forged packet", spoofed, || ask(&fake, &address).is_ok());
    }
    mesh.signed_on(1, &["member", "set", "h3", "--networks", "192.168.7.32/27"], "");
    await_answer(&pod, "192.168.7.50", "fake", "192.168.7.1");
    await_answer(&fake, &address, "db", "192.168.7.50");
    lab.settle(1);
    // h2 drops the packet itself if it follows the longer prefix.
    let on_both = || spoofed() + lab.counter(2, SPOOFED);
    assert_dropped("a packet of the former gateway", on_both, || ask(&real, &address).is_ok());
    mesh.signed_on(1, &["member", "set", "h3", "--networks", "none"], "");
    await_answer(&pod, "192.168.7.50", "real", "192.168.7.1");

    mesh.signed_on(3, &["exit", "add", "out", "--via", "h2", "--namespace", "x"], "");
    await_text("h2 (active)", || lab.command(1, "exit list"));
    lab.says(3, "exit remove out", 1, "nothing was written");
}
