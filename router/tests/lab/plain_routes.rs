//! Plain routes between nodes in one trusted subnet. The tests of policies, ports and hostile Pods also run over them; see
//! [`crate::harness::kernel_path`].

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};

use socket2::{Domain, Socket, Type};

use crate::harness::{DUAL_STACK, Lab, PATIENCE, Promise, eventually, repository};
use crate::paths::connection;
use crate::probe::open;
use crate::vxlan::{await_transport, sent, survive_outage, watch_drops};

const TRUST: [&str; 2] = ["--trusted-subnets", "10.99.0.0/24"];

/// Runs a command on a host, which must succeed.
#[track_caller]
pub(crate) fn run(lab: &Lab, host: usize, command: &str) -> String {
    let outcome = lab.exec(host, &command.split(' ').collect::<Vec<_>>());
    assert_eq!(outcome.code, 0, "{command}: {outcome:?}");
    outcome.stdout
}

#[test]
fn pods_talk_over_plain_routes_within_a_subnet() {
    let lab = Lab::on_lan("plain", 2).with_pair(&[&TRUST[..], &DUAL_STACK].concat());
    lab.pod(1, "a");
    let addresses = lab.attach(2, "b", &[]);
    await_transport(&lab, "route");
    let row = connection(&lab, 1, 2).expect("a connection");
    assert_eq!((&row["cipher"], &row["detail"]), (&"none".into(), &serde_json::Value::Null));
    for address in &addresses {
        lab.await_ping(1, "a", address);
        // Packets that fill the MTU, and fragments.
        lab.await_sized_ping(1, "a", address, "1300");
        lab.await_sized_ping(1, "a", address, "8000");

        let counts = || ["weft-route", "weft-vxlan4", "weft-tap"].map(|port| sent(&lab, 1, port));
        let before = counts();
        let ping = lab.podexec(1, "a", &["ping", "-c", "100", "-i", "0.005", address]);
        assert!(ping.stdout.contains(" 100 received"), "{}", ping.stdout);
        let after = counts();
        let [routed, others @ ..] = [0, 1, 2].map(|port| after[port] - before[port]);
        assert!(routed >= 100 && others.iter().all(|sent| *sent < 100), "{before:?} {after:?}");
    }
    // Plain routes carry no ARP. These requests go to the Pod's MAC address, so they reach their port.
    let (four, port) = (&addresses[0], sent(&lab, 1, "weft-route"));
    let recheck = ["ip", "neighbour", "change", four, "dev", "eth0", "nud", "probe"];
    assert_eq!(lab.podexec(1, "a", &recheck).code, 0);
    eventually("a reply to ARP", PATIENCE, || {
        let entry = lab.podexec(1, "a", &["ip", "neighbour", "show", four]).stdout;
        if entry.contains("REACHABLE") { Ok(()) } else { Err(entry) }
    });
    assert!(sent(&lab, 1, "weft-route") > port);

    lab.ok(["kill", "1"]);
    assert!(!lab.links(1).iter().any(|link| link.starts_with("weft-route")));
    assert!(!run(&lab, 1, "nft list tables").contains("weft_routes"));
}

#[test]
fn network_that_drops_pod_addresses_interrupts_neither_pings_nor_tcp() {
    survive_outage(
        &Lab::on_lan("plaincut", 2).with_pair(&TRUST),
        &["--routes"],
        ["route", "vxlan"],
    );
}

#[test]
fn cut_link_interrupts_neither_pings_nor_tcp() {
    let lab = Lab::on_lan("plainlink", 3);
    lab.launch(1, &[&["--ipalloc-init", "founder"][..], &TRUST].concat());
    for host in [2, 3] {
        lab.launch(host, &[&["h1"][..], &TRUST].concat());
    }
    lab.await_mesh(PATIENCE);
    // The third host relays.
    survive_outage(&lab, &[], ["route", "udp"]);
}

#[test]
fn plain_routes_return_after_changes_of_the_hosts() {
    let lab = Lab::on_lan("plainchange", 2).with_pair(&TRUST);
    lab.pod(1, "a");
    let two = lab.pod(2, "a");
    let await_routed_pings = |after: &str| {
        eventually(&format!("routed pings after {after}"), 2 * PATIENCE, || {
            let counts = || [1, 2].map(|host| sent(&lab, host, "weft-route"));
            if !lab.links(1).iter().any(|link| link.starts_with("weft-route")) {
                return Err("no port".to_owned());
            }
            let before = counts();
            let ping = lab.podexec(1, "a", &["ping", "-c", "100", "-i", "0.002", "-W", "1", &two]);
            let is_routed = counts().iter().zip(before).all(|(now, then)| *now >= then + 100);
            if is_routed && ping.stdout.contains(" 100 received") {
                Ok(())
            } else {
                Err(ping.stdout)
            }
        });
    };
    await_transport(&lab, "route");
    await_routed_pings("the start");
    for change in [
        "ip link set eth0 address 02:00:00:00:00:77",
        "ip link delete weft-route",
        "nft flush ruleset",
    ] {
        run(&lab, 1, change);
        await_routed_pings(change);
    }
    lab.ok(["kill", "1", "-9"]);
    lab.launch(1, &[&["h2"][..], &TRUST].concat());
    await_transport(&lab, "route");
    await_routed_pings("a restart");
}

#[test]
fn removal_of_the_package_removes_what_a_killed_daemon_left_despite_invalid_settings() {
    let lab = Lab::on_lan("plainpurge", 2).with_pair(&TRUST);
    await_transport(&lab, "route");
    lab.ok(["kill", "1", "-9"]);
    let left = || run(&lab, 1, "ip -brief link") + &run(&lab, 1, "nft list tables");
    assert!(left().contains("weft_routes"), "{}", left());
    // The script must not see this machine's own settings, data and systemd. It is opened first, because the checkout
    // may be in one of these directories.
    let hide = r#"exec <"$0"; for dir in /etc /opt /var/lib /run; do mount -t tmpfs none $dir; done
        mkdir /etc/weft; echo 'port = "none"' >/etc/weft/weft.toml; PATH=$1:$PATH sh -s remove"#;
    let script = repository().join("deploy/package/prerm").display().to_string();
    let programs = crate::harness::binaries().display().to_string();
    let purge = lab.exec(1, &["unshare", "--mount", "sh", "-ec", hide, &script, &programs]);
    assert_eq!(purge.code, 0, "{purge:?}");
    assert!(!left().contains("weft"), "{}", left());
}

/// Sends a datagram from a network namespace with any source address, as root can.
fn send(namespace: &str, from: Ipv4Addr, to: Ipv4Addr) {
    let sent = open(namespace).run(|| {
        let socket = Socket::new(Domain::IPV4, Type::DGRAM, None)?;
        socket.set_ip_transparent_v4(true)?;
        socket.bind(&SocketAddr::from((from, 0)).into())?;
        // If a rule drops the packet, the call fails.
        let _ = socket.send_to(b"hello", &SocketAddr::from((to, 7000)).into());
        std::io::Result::Ok(())
    });
    sent.expect("a thread").expect("a socket");
}

#[test]
fn forged_routed_packets_do_not_arrive() {
    let lab = Lab::on_lan("plainforge", 3);
    lab.launch(1, &[&["--ipalloc-init", "founder"][..], &TRUST].concat());
    lab.launch(2, &[&["h1"][..], &TRUST].concat());
    let address = |host, name| lab.pod(host, name).parse::<Ipv4Addr>().expect("an address");
    let [victim, near, own] =
        [(1, "a"), (1, "near"), (2, "a")].map(|(host, pod)| address(host, pod));
    await_transport(&lab, "route");
    let listener = open(&lab.pod_namespace(1, "a"))
        .run(|| UdpSocket::bind((victim, 7000)))
        .expect("a thread")
        .expect("a socket");
    listener.set_nonblocking(true).expect("a socket");
    for host in [2, 3] {
        run(&lab, host, &format!("ip route add {victim} via 10.99.0.1"));
    }

    let await_arriving = watch_drops(&lab, 1, "netdev weft_routes");
    let await_leaving = watch_drops(&lab, 2, "inet weft_vxlan");
    // A host outside of the mesh.
    send(&lab.namespace(3), own, victim);
    await_arriving(1);
    // A process on the other host, or a packet that this host forwards.
    send(&lab.namespace(2), own, victim);
    await_leaving(1);
    // A captured node uses the address of another node's Pod. Its daemon must not restore the rules.
    lab.ok(["kill", "2", "-9"]);
    run(&lab, 2, "nft flush ruleset");
    send(&lab.namespace(2), near, victim);
    await_arriving(2);

    // A packet with one of its own addresses arrives, so the others were well formed.
    send(&lab.namespace(2), own, victim);
    eventually("a packet", PATIENCE, || {
        let from = listener.recv_from(&mut [0; 100]).map_err(|error| error.to_string())?.1;
        Promise::Isolation.check(|| assert_eq!(from.ip(), IpAddr::from(own)));
        Ok(())
    });
    Promise::Isolation.check(|| {
        assert!(listener.recv_from(&mut [0; 100]).is_err(), "a forged packet has arrived");
    });
}
