//! VXLAN between nodes that trust their network. The tests of policies, ports and hostile Pods also run over VXLAN;
//! see [`crate::harness::kernel_path`].

use std::net::{Ipv4Addr, UdpSocket};

use socket2::SockRef;
use weft_policy::link_local;

use crate::harness::{DUAL_STACK, Lab, PATIENCE, Promise, eventually};
use crate::paths::{assert_answered, connection, pings};
use crate::probe::open;

const TRUST: [&str; 4] = ["--trusted-subnets", "10.99.0.0/24", "--plain-routes", "off"];

/// Waits until both hosts use this transport for the packets of Pods to each other.
#[track_caller]
pub(crate) fn await_transport(lab: &Lab, transport: &str) {
    for (host, to) in [(1, 2), (2, 1)] {
        eventually(&format!("{transport} from h{host} to h{to}"), 2 * PATIENCE, || {
            let row = connection(lab, host, to)?;
            if row["transport"] == transport { Ok(()) } else { Err(row.to_string()) }
        });
    }
}

/// Returns the packets that a host has sent on an interface.
pub(crate) fn sent(lab: &Lab, host: usize, interface: &str) -> u64 {
    let shown = lab.exec(host, &["ip", "-j", "-s", "link", "show", "dev", interface]).stdout;
    let shown: serde_json::Value = serde_json::from_str(&shown).expect("ip prints JSON");
    shown[0]["stats64"]["tx"]["packets"].as_u64().expect("the interface exists")
}

#[test]
fn pods_talk_over_vxlan_if_both_nodes_trust_the_network() {
    let lab = Lab::on_lan("vxlan", 2).with_pair(&[&TRUST[..], &DUAL_STACK].concat());
    lab.pod(1, "a");
    let addresses = lab.attach(2, "b", &[]);
    await_transport(&lab, "vxlan");
    for address in &addresses {
        lab.await_ping(1, "a", address);
        // Packets that fill the MTU, and fragments.
        lab.await_sized_ping(1, "a", address, "1300");
        lab.await_sized_ping(1, "a", address, "8000");
    }
    let row = connection(&lab, 1, 2).expect("a connection");
    assert_eq!((&row["cipher"], &row["detail"]), (&"none".into(), &serde_json::Value::Null));

    for address in &addresses {
        let before = [sent(&lab, 1, "weft-vxlan4"), sent(&lab, 1, "weft-tap")];
        let ping = lab.podexec(1, "a", &["ping", "-c", "50", "-i", "0.01", address]);
        assert_eq!(ping.code, 0, "{}", ping.stdout);
        let after = [sent(&lab, 1, "weft-vxlan4"), sent(&lab, 1, "weft-tap")];
        assert!(after[0] - before[0] >= 50, "{before:?} {after:?}");
        assert!(after[1] - before[1] < 50, "{before:?} {after:?}");
    }

    // The other node gets no packet for an IPv6 address that is not its own, even if the MAC address is that of its Pod.
    let await_drops = watch_drops(&lab, 1, "inet weft_vxlan");
    let other = "fd00:77::99";
    let mac = weft_layout::mac_for(addresses[1].parse().expect("an address")).to_string();
    lab.podexec(1, "a", &["ip", "neighbour", "add", other, "lladdr", &mac, "dev", "eth0"]);
    lab.podexec(1, "a", &["ping", "-c", "1", "-W", "0.1", other]);
    await_drops(1);
}

#[test]
fn pods_talk_over_vxlan_on_an_ipv6_network() {
    let lab = Lab::on_lan("vxlansix", 2);
    let trust = ["--trusted-subnets", "fd99::/64", "--plain-routes", "off"];
    lab.launch(1, &[&["--ipalloc-init", "founder"][..], &trust].concat());
    lab.launch(2, &[&["[fd99::1]"][..], &trust].concat());
    lab.await_mesh(PATIENCE);
    lab.pod(1, "a");
    let two = lab.pod(2, "a");
    await_transport(&lab, "vxlan");
    lab.await_ping(1, "a", &two);
    lab.await_sized_ping(1, "a", &two, "8000");
    assert!(sent(&lab, 1, "weft-vxlan6") > 6);
}

#[test]
fn port_in_use_is_reported_and_packets_are_encrypted() {
    let lab = Lab::on_lan("vxlanport", 2);
    // A device that receives the packets of all networks, as other network plugins create it.
    lab.ok("exec 1 ip link add other type vxlan dstport 6784 external".split(' '));
    lab.ok("exec 1 ip link set other up".split(' '));
    lab.launch(1, &[&["--ipalloc-init", "founder"][..], &TRUST].concat());
    lab.launch(2, &[&["h1"][..], &TRUST].concat());
    lab.await_mesh(PATIENCE);
    let warns = || {
        let warnings = lab.status(1)?["warnings"].to_string();
        let expected = "trusted-subnets has no effect, all packets are encrypted: other software uses UDP port 6784";
        Ok::<_, String>((warnings.contains(expected), warnings))
    };
    eventually("a warning", PATIENCE, || match warns()? {
        (true, _) => Ok(()),
        (false, warnings) => Err(warnings),
    });
    lab.pod(1, "a");
    let two = lab.pod(2, "a");
    lab.await_ping(1, "a", &two);
    lab.ok("exec 1 ip link del other".split(' '));
    await_transport(&lab, "vxlan");
    lab.await_ping(1, "a", &two);
    assert!(!warns().expect("it answers").0);
}

#[test]
fn packets_are_encrypted_unless_both_nodes_trust_the_network() {
    let lab = Lab::on_lan("onetrusts", 2);
    // This node tries plain routes as well.
    lab.launch(1, &[&["--ipalloc-init", "founder"][..], &TRUST[..2]].concat());
    lab.launch(2, &["h1"]);
    lab.await_mesh(PATIENCE);
    lab.pod(1, "a");
    let two = lab.pod(2, "a");
    lab.await_ping(1, "a", &two);
    eventually("a hint", PATIENCE, || {
        let row = connection(&lab, 1, 2)?;
        let is_clear = row["transport"] == "vxlan" || row["transport"] == "route";
        Promise::Encryption.check(|| assert!(!is_clear, "{row}"));
        assert_eq!(row["transport"], "udp");
        let detail = row["detail"].as_str().unwrap_or_default();
        if detail.contains("set trusted-subnets there too") { Ok(()) } else { Err(row.to_string()) }
    });
    let is_port = |link: &String| link.starts_with("weft-vxlan") || link.starts_with("weft-route");
    Promise::Encryption.check(|| assert!(!lab.links(2).iter().any(is_port)));
}

#[test]
fn blocked_vxlan_port_interrupts_neither_pings_nor_tcp() {
    survive_outage(&Lab::on_lan("vxlancut", 2).with_pair(&TRUST), &["--vxlan"], ["vxlan", "udp"]);
}

#[test]
fn path_returns_to_the_trusted_network_after_an_outage() {
    let lab = Lab::on_lan("home", 2).with_pair(&TRUST);
    lab.pod(1, "a");
    let two = lab.pod(2, "a");
    await_transport(&lab, "vxlan");
    let _pings = pings(&lab, 1, "a", &two);
    let outage = "table ip outage { chain in { type filter hook prerouting priority 0; iifname eth0 drop; }; }";
    assert!(lab.exec(2, &["nft", outage]).stderr.is_empty());
    for (host, to) in [(1, 2), (2, 1)] {
        eventually("a path over IPv6", PATIENCE, || {
            let row = connection(&lab, host, to)?;
            if row["address"] == format!("[fd99::{to}]:6783") {
                Ok(())
            } else {
                Err(row.to_string())
            }
        });
    }
    assert!(lab.exec(2, &["nft", "delete table ip outage"]).stderr.is_empty());
    await_transport(&lab, "vxlan");
}

/// Cuts the link between the hosts 1 and 2 with these flags and heals it, while their Pods use ping and TCP.
pub(crate) fn survive_outage(lab: &Lab, cut: &[&str], [usual, instead]: [&str; 2]) {
    lab.pod(1, "a");
    let two = lab.pod(2, "a");
    await_transport(lab, usual);
    lab.await_ping(1, "a", &two);
    let _server = lab.podspawn(2, "a", &["socat", "TCP-LISTEN:8080,reuseaddr,fork", "EXEC:cat"]);
    eventually("a server", PATIENCE, || {
        let asked = lab.podexec(1, "a", &["sh", "-c", &format!("echo x | socat - TCP:{two}:8080")]);
        if asked.stdout == "x\n" { Ok(()) } else { Err(asked.stderr) }
    });
    // Each line needs a reply on the same connection.
    let talk =
        format!("for i in $(seq 150); do echo $i; sleep 0.1; done | socat -t5 - TCP:{two}:8080");
    let pings = pings(lab, 1, "a", &two);
    // By then, the first of the pings have been answered too.
    lab.await_ping(1, "a", &two);
    let echoed = std::thread::scope(|scope| {
        let talk = scope.spawn(|| lab.podexec(1, "a", &["sh", "-c", &talk]));
        lab.ok([&["cut", "1", "2"], cut].concat());
        await_transport(lab, instead);
        lab.await_ping(1, "a", &two);
        lab.ok(["heal"]);
        await_transport(lab, usual);
        lab.await_ping(1, "a", &two);
        talk.join().expect("a shell")
    });
    assert_answered(pings);
    Promise::Durability.check(|| assert_eq!(echoed.stdout.lines().count(), 150, "{echoed:?}"));
}

/// Returns a function that waits until the rules of a table have dropped exactly a number of packets from now on. They may have
/// dropped a peer's first probes already.
pub(crate) fn watch_drops(lab: &Lab, host: usize, table: &str) -> impl Fn(u64) {
    let count = move || {
        let listed = lab.exec(host, &["nft", &format!("list table {table}")]).stdout;
        let counted = listed.lines().filter_map(|line| line.split("counter packets ").nth(1));
        counted.filter_map(|rest| rest.split(' ').next()?.parse::<u64>().ok()).sum::<u64>()
    };
    let before = count();
    move |expected| {
        Promise::Isolation.check(|| {
            eventually(&format!("{expected} drops on h{host}"), PATIENCE, || match count() {
                drops if drops == before + expected => Ok(()),
                drops => Err(format!("{drops} dropped, {before} of them before")),
            });
        });
    }
}

fn mac(ip: Ipv4Addr) -> [u8; 6] {
    let [a, b, c, d] = ip.octets();
    [0x0a, 0x58, a, b, c, d]
}

/// Returns a VXLAN packet with a packet between two Pods inside.
fn vxlan(from: Ipv4Addr, to: Ipv4Addr, kind: [u8; 2], packet: &[u8]) -> Vec<u8> {
    let header = [&[8, 0, 0, 0][..], &(6783_u32 << 8).to_be_bytes()].concat();
    [&header, &mac(to)[..], &mac(from), &kind, packet].concat()
}

/// Returns a VXLAN packet in which a Pod claims the link-local address of another one. An extension header of this kind
/// comes before the neighbour advertisement.
fn claim(from: Ipv4Addr, to: Ipv4Addr, other: Ipv4Addr, extension: u8) -> Vec<u8> {
    let address = |ip| link_local(mac(ip)).octets();
    // Padding in a header with options (60), or the first fragment (44).
    let header =
        if extension == 60 { [58, 0, 1, 4, 0, 0, 0, 0] } else { [58, 0, 0, 1, 0, 0, 0, 7] };
    let advertisement = [&[136, 0, 0, 0, 0x20, 0, 0, 0][..], &address(other)].concat();
    let ip = [0x60, 0, 0, 0, 0, 32, extension, 255];
    let packet = [&ip[..], &address(from), &address(to), &header, &advertisement].concat();
    vxlan(from, to, [0x86, 0xdd], &packet)
}

/// Returns a VXLAN packet with a UDP datagram between Pods inside.
pub(crate) fn forged(from: Ipv4Addr, to: Ipv4Addr, port: u16) -> Vec<u8> {
    let mut ip =
        [&[0x45, 0, 0, 33, 0, 0, 0, 0, 64, 17, 0, 0][..], &from.octets(), &to.octets()].concat();
    let sum =
        ip.chunks(2).map(|pair| u32::from(u16::from_be_bytes([pair[0], pair[1]]))).sum::<u32>();
    let sum = !u16::try_from((sum & 0xffff) + (sum >> 16)).expect("a short header");
    ip[10..12].copy_from_slice(&sum.to_be_bytes());
    let udp = [&[0x30, 0x39][..], &port.to_be_bytes(), &[0, 13, 0, 0], b"hello"].concat();
    vxlan(from, to, [8, 0], &[ip, udp].concat())
}

/// The priority of packets from the VXLAN devices (`weft_policy::nft`). Only root can set it.
const SENT: u32 = 0x1a7f_0010;

/// Sends a packet to the VXLAN port of host 1, from a network namespace.
fn send(namespace: &str, priority: u32, packet: &[u8]) {
    let sent = open(namespace).run(|| {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
        SockRef::from(&socket).set_priority(priority)?;
        // If a rule drops the packet, the call fails.
        let _ = socket.send_to(packet, (Ipv4Addr::new(10, 99, 0, 1), 6784));
        std::io::Result::Ok(())
    });
    sent.expect("a thread").expect("a socket");
}

#[test]
fn forged_vxlan_packets_do_not_arrive() {
    let lab = Lab::on_lan("vxlanforge", 3);
    lab.launch(1, &[&["--ipalloc-init", "founder"][..], &TRUST].concat());
    // Its port for VXLAN differs too.
    lab.launch(2, &[&["10.99.0.1:6783", "--port", "7783"][..], &TRUST].concat());
    let address = |host, name| lab.pod(host, name).parse::<Ipv4Addr>().expect("an address");
    let [victim, near] = ["a", "near"].map(|name| address(1, name));
    let [own, hostile] = ["a", "hostile"].map(|name| address(2, name));
    await_transport(&lab, "vxlan");
    let listener = open(&lab.pod_namespace(1, "a"))
        .run(|| UdpSocket::bind((victim, 7000)))
        .expect("a thread")
        .expect("a socket");
    listener.set_nonblocking(true).expect("a socket");
    lab.await_ping(2, "a", &victim.to_string());
    let watched = [1, 2].map(|host| watch_drops(&lab, host, "inet weft_vxlan"));
    let await_drops = |host: usize, expected| watched[host - 1](expected);

    // A host outside of the mesh, and a captured node that uses the address of another node's Pod.
    send(&lab.namespace(3), 0, &forged(own, victim, 7000));
    send(&lab.namespace(2), SENT, &forged(near, victim, 7000));
    await_drops(1, 2);
    // A user of the other host, and a Pod there whose packets get the host's address.
    send(&lab.namespace(2), 0, &forged(own, victim, 7000));
    await_drops(2, 1);
    let masquerade = "add table ip other; \
        add chain ip other leaving { type nat hook postrouting priority 100; }; \
        add rule ip other leaving oifname eth0 masquerade";
    assert_eq!(lab.exec(2, &["nft", masquerade]).code, 0);
    assert_ne!(own, hostile);
    send(&lab.pod_namespace(2, "hostile"), 0, &forged(own, victim, 7000));
    await_drops(2, 2);

    // The same packet arrives if the other node itself sends it, so the others were well formed.
    eventually("a packet", PATIENCE, || {
        send(&lab.namespace(2), SENT, &forged(own, victim, 7000));
        let from = listener.recv_from(&mut [0; 100]).map_err(|error| error.to_string())?.1;
        Promise::Isolation.check(|| assert_eq!(from.ip(), own));
        Ok(())
    });
    await_drops(1, 2);
    await_drops(2, 2);

    // A captured node sends it through the mesh, where it can use the address of any other host.
    let exposed = lab.weft(1, &["expose"]).stdout;
    let exposed: Ipv4Addr =
        exposed.trim().split('/').next().expect("a word").parse().expect("an address");
    let socket = open(&lab.namespace(2)).run(|| UdpSocket::bind("10.99.0.2:0"));
    let socket = socket.expect("a thread").expect("a socket");
    socket.send_to(&forged(own, victim, 7000), (exposed, 6784)).expect("a route");
    await_drops(1, 3);

    // A captured node hides the claim to an address of another node behind an extension header.
    for extension in [60, 44] {
        send(&lab.namespace(2), SENT, &claim(own, victim, near, extension));
    }
    let chain = ["nft", "list", "chain", "bridge", "weft_ports", "drop_nd"];
    Promise::Isolation.check(|| {
        eventually("two hidden claims", PATIENCE, || {
            let listed = lab.exec(1, &chain).stdout;
            if listed.contains("counter packets 2 ") { Ok(()) } else { Err(listed) }
        });
    });
}
