//! Announced networks beside the routes, routing rules and name servers that a host has anyway.

use std::net::UdpSocket;

use super::{MASQUERADED, await_answer, serve};
use crate::firewall::await_warnings;
use crate::harness::{Lab, PATIENCE, eventually};

/// Returns two nodes, of which the first announces a LAN with a server at 192.168.1.50.
fn site(name: &str) -> (Lab, impl Sized) {
    let lab = Lab::on_lan(name, 2).with_pair(&[]);
    let nas = lab.lan(1, "nas", &[["192.168.1.2/24", "192.168.1.50/24"]]);
    lab.command(1, "route add 192.168.1.0/24");
    let server = serve(&nas, "nas");
    (lab, server)
}

#[test]
fn rule_that_takes_the_packets_is_passed_or_named() {
    let (lab, _server) = site("ownrules");
    let (pod, _) = lab.pod_with(2, "a", MASQUERADED);
    lab.shell(2, "ip route add default via 10.99.0.254 table 52; ip rule add priority 24 table 52");
    await_answer(&pod, "192.168.1.50", "nas", "192.168.1.2");
    await_warnings_of(&lab, &[]);
    for (rule, warning) in [
        (
            "priority 5 table 52",
            "the routing rule 5 in `ip rule` comes first, and can take the packets of the mesh: give it a priority of 24",
        ),
        ("priority 6 to 192.168.1.0/24 table 52", "can take the mesh's packets to 192.168.1.0/24"),
    ] {
        lab.shell(2, &format!("ip rule add {rule}"));
        await_warnings_of(&lab, &[warning]);
        lab.shell(2, &format!("ip rule delete {rule}"));
    }
    await_warnings_of(&lab, &[]);
    lab.shell(2, "ip rule delete priority 24");
    crate::waits::await_text("0:6781:", || lab.shell(2, "ip rule | cut -f 1 | tr -d '\n'"));
}

/// Waits until the second host has exactly one warning with each of these texts.
#[track_caller]
fn await_warnings_of(lab: &Lab, texts: &[&str]) {
    lab.await_status(2, &format!("the warnings {texts:?}"), |status| {
        let all = Vec::from_iter(
            status["warnings"].as_array().into_iter().flatten().flat_map(|it| it.as_str()),
        );
        all.len() == texts.len()
            && all.iter().zip(texts).all(|(warning, text)| warning.contains(text))
    });
}

#[test]
fn routes_of_a_router_cost_no_memory_and_leave_its_private_ones_in_force() {
    let (lab, _server) = site("manyroutes");
    lab.pod(2, "a");
    let await_route = |to: &str, text| {
        crate::waits::await_text(text, || lab.shell(2, &format!("ip route get {to} 2>&1 || true")))
    };
    await_route("192.168.1.130", "dev weft");
    let peak = || {
        let status = std::fs::read_to_string(format!(
            "/proc/{}/status",
            lab.daemon(2).running().expect("it runs")
        ));
        let status = status.expect("it runs");
        status
            .split("VmHWM:")
            .nth(1)
            .and_then(|it| it.split_whitespace().next()?.parse::<u64>().ok())
            .expect("a size")
    };
    let before = peak();
    let add = |first: u32, count: u32| {
        let routes: String = (0..count)
            .map(|it| {
                format!(
                    "route add {}/28 dev eth0\n",
                    std::net::Ipv4Addr::from_bits(first + (it << 4))
                )
            })
            .collect();
        weft_lab::namespace::ip(Some(&lab.namespace(2)), &routes).expect("the routes are new");
    };
    add(20 << 24, 100_000);
    lab.shell(2, "ip route add 192.168.1.128/25 via 10.99.0.254");
    await_route("192.168.1.130", "dev eth0");
    await_route("192.168.1.50", "dev weft");
    assert!(peak() < before * 5 / 4, "{before} kB, and then {} kB", peak());
    await_warnings_of(&lab, &[]);
    add(0xac10 << 16, 3000);
    await_warnings_of(&lab, &["too many routes"]);
}

#[test]
fn name_of_a_peer_is_resolved_although_an_announced_network_covers_the_name_server() {
    let lab = Lab::on_lan("ownserver", 2);
    let _nas = lab.lan(2, "nas", &[["192.168.1.2/24", "192.168.1.50/24"]]);
    // This name server is behind the router of the first host. It knows the second host under any name.
    super::shell(&lab.switch(), "ip address add 192.168.1.53 dev lo");
    let bound = crate::probe::open(&lab.switch()).run(|| UdpSocket::bind("192.168.1.53:53"));
    let socket = bound.expect("the namespace exists").expect("a free port");
    socket.set_read_timeout(Some(4 * PATIENCE)).expect("a socket option");
    let address = std::sync::Arc::new(std::sync::Mutex::new([10, 99, 0, 2]));
    let known = std::sync::Arc::downgrade(&address);
    std::thread::spawn(move || {
        let mut query = [0; 512];
        while let (Ok((len, client)), Some(address)) =
            (socket.recv_from(&mut query), known.upgrade())
        {
            let is_ipv4 = query[len - 3] == 1;
            let mut answer =
                [&query[..2], &[0x81, 0x80, 0, 1, 0, is_ipv4.into(), 0, 0, 0, 0], &query[12..len]]
                    .concat();
            let record = [
                &[0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4][..],
                &*address.lock().expect("no panic"),
            ]
            .concat();
            answer.extend(record.into_iter().filter(|_| is_ipv4));
            let _ = socket.send_to(&answer, client);
        }
    });
    let file = lab.dir().join("resolv.conf");
    std::fs::write(&file, "nameserver 192.168.1.53\n").expect("the lab's directory can be written");
    let _daemon = crate::host::launch_after(
        &lab,
        &format!("mount --bind {} /etc/resolv.conf", file.display()),
    );
    await_warnings(&lab, &[]);
    lab.pod(1, "a");
    lab.launch(2, &[]);
    lab.command(1, "connect hub.corp.test");
    lab.await_mesh(PATIENCE);
    lab.command(2, "route add 192.168.1.0/24");
    crate::waits::await_text("dev weft", || lab.shell(1, "ip route get 192.168.1.53"));

    // The second host returns at another address, and cannot dial.
    lab.ok(["kill", "2"]);
    *address.lock().expect("no panic") = [10, 99, 0, 22];
    lab.shell(2, "ip address flush dev eth0; ip address add 10.99.0.22/24 dev eth0");
    lab.shell(1, "ip -6 address flush dev eth0; nft 'table ip wall { chain c { type filter hook input priority 0; udp dport 6783 ct state new drop; }; }'");
    lab.launch(2, &[]);
    eventually("a connection to the new address", 2 * PATIENCE, || {
        let rows = lab.json(1, &["status", "connections", "--json"])?;
        // The first packet to that address opens the wall, so the dial of either host can win.
        let is_found = |it: &serde_json::Value| {
            it["state"] == "established" && it["address"] == "10.99.0.22:6783"
        };
        rows.as_array().into_iter().flatten().any(is_found).then_some(()).ok_or(rows.to_string())
    });
}

#[test]
fn longer_route_wins_only_while_all_packets_would_take_it() {
    let (lab, _server) = site("ownlonger");
    lab.pod(2, "a");
    let await_route = |to: &str, text| {
        crate::waits::await_text(text, || lab.shell(2, &format!("ip route get {to} 2>&1 || true")))
    };
    lab.shell(
        2,
        "ip link add tunnel up type veth peer name end; ip link set end up
        ip route add 192.168.1.64/26 dev tunnel table 100; ip route add 192.168.1.64/26 dev tunnel table default
        for it in 'iif weft' 'from 192.0.2.1' 'fwmark 1' 'not from 0.0.0.0/1'; do ip rule add priority 20000 $it table 100; done
        ip route add 192.168.1.128/25 dev tunnel",
    );
    await_route("192.168.1.130", "dev tunnel");
    assert!(lab.shell(2, "ip route get 192.168.1.70").contains("dev weft"));
    lab.shell(2, "ip link set tunnel down");
    await_route("192.168.1.130", "dev weft");
}

#[test]
fn marks_of_a_router_with_several_uplinks_take_nothing_from_the_mesh() {
    let (lab, _server) = site("ownmarks");
    let (pod, address) = lab.pod_with(2, "a", MASQUERADED);
    lab.shell(
        2,
        "ip rule add priority 2001 fwmark 0x100/0x3f00 table 1000; ip rule add priority 1001 iif eth0 table 1000
        ip rule add priority 10 fwmark 1 table 100; ip route add local default dev lo table 100
        ip route add default via 10.99.0.254 table 1000
        nft 'table ip wans { chain c { type filter hook prerouting priority -150; meta mark set meta mark | 0x100; }; }'",
    );
    await_answer(&pod, "192.168.1.50", "nas", "192.168.1.2");
    let await_route = |to: &str, text| {
        crate::waits::await_text(text, || lab.shell(2, &format!("ip route get {to} 2>&1 || true")))
    };
    for packet in [
        &format!("{address} mark 0x100"),
        &format!("{address} from 10.99.0.1 iif eth0"),
        "192.168.1.50 mark 0xff",
    ] {
        await_route(packet, "dev weft");
    }
    await_warnings_of(&lab, &[]);

    // A VPN's route to a part of the range wins, and the warning has the command that deletes it.
    lab.shell(2, "ip route add default via 10.99.0.254 table 5200; ip rule add priority 5270 table 5200; ip route add 10.40.0.0/16 dev eth0 table 5200");
    await_route("10.40.0.9", "table 5200");
    await_route(&address, "dev weft");
    await_warnings_of(&lab, &["`ip route delete 10.40.0.0/16 dev eth0 table 5200`"]);
}

#[test]
fn route_of_the_same_length_wins_while_it_delivers() {
    let (lab, _server) = site("samelength");
    let router = lab.lan(2, "router", &[["172.31.1.2/24", "172.31.1.1/24"]]);
    super::shell(&router, "ip address add 192.168.1.50/32 dev lo");
    let (_near, (pod, _)) = (serve(&router, "near"), lab.pod_with(2, "a", MASQUERADED));
    for useless in [
        "blackhole 192.168.1.0/24",
        "192.168.1.0/24 dev weft",
        "192.168.1.0/24 via 10.99.0.1",
        "192.168.1.0/24 via 172.31.1.2",
    ] {
        lab.shell(2, "ip route replace 192.168.1.0/24 via 172.31.1.1");
        await_warnings_of(&lab, &["a route of its own"]);
        await_answer(&pod, "192.168.1.50", "near", "172.31.1.2");
        lab.shell(2, &format!("ip route delete 192.168.1.0/24; ip route add {useless}"));
        await_warnings_of(&lab, &[]);
        await_answer(&pod, "192.168.1.50", "nas", "192.168.1.2");
    }
}
