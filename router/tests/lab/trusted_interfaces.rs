//! Kernel paths exist only on interfaces that lead to a trusted network, and only while the daemon runs.

use std::net::{IpAddr, UdpSocket};

use crate::harness::{Lab, PATIENCE, Promise, eventually};
use crate::outside::{PORT, arrives, bind, counted, listen};
use crate::plain_routes::run;
use crate::vxlan::{await_transport, forged};

/// The trusted subnet, the addresses of the hosts 1 and 2 in it, and those of the hosts 1 and 3 on another link.
const NETWORKS: [(&str, [&str; 2], [&str; 2]); 2] = [
    ("10.99.0.0/24", ["10.99.0.1", "10.99.0.2"], ["198.51.100.1", "198.51.100.3"]),
    ("fd99::/64", ["fd99::1", "fd99::2"], ["2001:db8::1", "2001:db8::3"]),
];

fn ip(text: &str) -> IpAddr {
    text.parse().expect("an address")
}

/// Connects the hosts 1 and 3 by the interfaces `wan`, with these addresses. Host 3 leaves the trusted network.
fn add_wan(lab: &Lab, addresses: [&str; 2]) {
    run(lab, 3, "ip link delete eth0");
    run(lab, 1, &format!("ip link add wan type veth peer name wan netns {}", lab.namespace(3)));
    for (host, address) in [1, 3].into_iter().zip(addresses) {
        let rest = if ip(address).is_ipv4() { "24 dev wan" } else { "64 dev wan nodad" };
        run(lab, host, &format!("ip address add {address}/{rest}"));
        run(lab, host, "ip link set wan up");
    }
    run(lab, 1, "sysctl -w net.ipv4.conf.all.rp_filter=2");
}

/// Starts the hosts 1 and 2 with a Pod each, and waits for the kernel path. Returns the Pods' addresses.
fn launch(lab: &Lab, subnet: &str, first: &str, transport: &str) -> [IpAddr; 2] {
    let routes = if transport == "route" { "on" } else { "off" };
    let trust = ["--trusted-subnets", subnet, "--plain-routes", routes];
    let first = std::net::SocketAddr::new(ip(first), 6783).to_string();
    lab.launch(1, &[&["--ipalloc-init", "founder"][..], &trust].concat());
    lab.launch(2, &[&[first.as_str()][..], &trust].concat());
    let pods = [1, 2].map(|host| lab.pod(host, "a"));
    await_transport(lab, transport);
    lab.await_ping(1, "a", &pods[1]);
    pods.map(|pod| ip(&pod))
}

fn has_received(socket: &UdpSocket) -> bool {
    socket.recv(&mut [0; 1]).is_ok()
}

#[test]
fn vxlan_from_the_address_of_a_peer_is_refused_on_another_interface() {
    for (subnet, [first, peer], wan) in NETWORKS {
        let lab = Lab::on_lan("wanin", 3);
        add_wan(&lab, wan);
        let [IpAddr::V4(victim), IpAddr::V4(remote)] = launch(&lab, subnet, first, "vxlan") else {
            panic!("the mesh has IPv4 addresses");
        };
        let listener = listen(&lab.pod_namespace(1, "a"));
        run(&lab, 3, &format!("ip address add {peer} dev lo nodad"));
        let socket = bind(&lab.namespace(3), ip(peer), 0);
        let arrived = eventually("the fate of the packet", PATIENCE, || {
            let sent = socket.send_to(&forged(remote, victim, PORT), (ip(wan[0]), 6784));
            sent.map_err(|error| error.to_string())?;
            match (counted(&lab, 1, "inet weft_vxlan check_card"), has_received(&listener)) {
                (0, false) => Err("neither delivered nor dropped".to_owned()),
                (_, arrived) => Ok(arrived),
            }
        });
        Promise::Isolation.check(|| assert!(!arrived, "{subnet}"));
    }
}

#[test]
fn vxlan_does_not_follow_the_default_route_when_the_trusted_interface_fails() {
    for (subnet, [first, peer], wan) in NETWORKS {
        let lab = Lab::on_lan("wanout", 3);
        add_wan(&lab, wan);
        run(&lab, 1, &format!("ip route add default via {} metric 1", wan[1]));
        // The router keeps whatever is sent to the peer's port for VXLAN.
        // Without nodad, an IPv6 address cannot be bound for a moment.
        let flag = if peer.contains(':') { " nodad" } else { "" };
        run(&lab, 3, &format!("ip address add {peer} dev lo{flag}"));
        let tap = bind(&lab.namespace(3), ip(peer), 6784);
        run(&lab, 1, &format!("ping -c 1 -w 10 {}", wan[1]));
        let [own, remote] = launch(&lab, subnet, first, "vxlan");
        let socket = bind(&lab.pod_namespace(1, "a"), own, 0);
        run(&lab, 1, "ip link set eth0 down");
        let leaked = eventually("the fate of the packet", PATIENCE, || {
            socket.send_to(b"secret", (remote, PORT)).map_err(|error| error.to_string())?;
            match (counted(&lab, 1, "inet weft_vxlan postrouting"), has_received(&tap)) {
                (0, false) => Err("neither sent nor dropped".to_owned()),
                (_, leaked) => Ok(leaked),
            }
        });
        Promise::Encryption.check(|| assert!(!leaked, "{subnet}"));
    }
}

#[test]
fn plain_routes_ignore_a_neighbour_with_the_address_of_a_peer_on_another_interface() {
    let (subnet, [first, peer], wan) = NETWORKS[0];
    let lab = Lab::on_lan("wanroute", 3);
    add_wan(&lab, wan);
    // A machine on that link causes such an entry by ARP.
    let entry = "lladdr 02:00:00:00:00:03 dev wan nud reachable";
    run(&lab, 1, "sysctl -w net.ipv4.neigh.wan.base_reachable_time_ms=600000");
    run(&lab, 1, &format!("ip neighbour add {peer} {entry}"));
    launch(&lab, subnet, first, "route");
    let table = run(&lab, 1, "nft list table netdev weft_routes");
    Promise::Encryption.check(|| {
        assert!(table.contains("eth0") && !table.contains("wan"), "{table}");
    });
}

#[test]
fn host_without_an_address_in_a_trusted_subnet_says_so_until_it_has_one() {
    let lab = Lab::on_lan("nocard", 2);
    let trust = |subnets| ["--trusted-subnets", subnets, "--plain-routes", "off"];
    lab.launch(
        1,
        &[&["--ipalloc-init", "founder"][..], &trust("10.99.0.2/32,192.0.2.0/24")].concat(),
    );
    lab.launch(2, &[&["h1"][..], &trust("10.99.0.0/24")].concat());
    lab.await_warning(1, "packets to 10.99.0.2 are encrypted, because no interface");
    run(&lab, 1, "ip address add 192.0.2.1/24 dev eth0");
    await_transport(&lab, "vxlan");
    lab.await_status(1, "no warning", |status| status["warnings"] == serde_json::json!([]));
}

#[test]
fn kernel_paths_close_when_the_daemon_is_killed() {
    for transport in ["vxlan", "route"] {
        let (subnet, [first, _], _) = NETWORKS[0];
        let lab = Lab::on_lan("unprobed", 2);
        let pods = launch(&lab, subnet, first, transport);
        let sockets = [1, 2].map(|host| bind(&lab.pod_namespace(host, "a"), pods[host - 1], PORT));
        for (host, other) in [(1, pods[1]), (2, pods[0])] {
            let mac = weft_layout::mac_for(other).to_string();
            let entry = format!("ip neighbour replace {other} lladdr {mac} dev eth0");
            assert_eq!(lab.podexec(host, "a", &entry.split(' ').collect::<Vec<_>>()).code, 0);
        }
        // Host 2 keeps using the path, and the rule keeps it open there.
        std::thread::scope(|scope| {
            scope.spawn(|| lab.ok(["kill", "2", "-9"]));
            lab.ok(["kill", "1", "-9"]);
        });
        let keep = "add chain bridge weft_ports drop_unprobed; insert rule bridge weft_ports drop_unprobed accept";
        lab.ok(["exec", "2", "nft", keep]);
        let drops = || counted(&lab, 1, "bridge weft_ports drop_unprobed");
        for (from, to) in [(0, 1), (1, 0)] {
            eventually(&format!("a closed path over {transport}"), PATIENCE, || {
                let is_open = arrives(&sockets[from], (pods[to], PORT).into(), &sockets[to], drops);
                if is_open { Err(format!("from host {}", from + 1)) } else { Ok(()) }
            });
        }
    }
}
