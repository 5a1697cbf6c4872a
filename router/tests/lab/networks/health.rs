//! Gateways that reach less than they seem to, and the traffic between LANs.

use weft_lab::namespace::inside;

use super::{Capture, MASQUERADED, ask, await_answer, serve, shell};
use crate::harness::{Background, DUAL_STACK, Lab, Promise};
use crate::waits::await_text;

const DEVICE: &str = "192.168.1.50";

/// The length of an answer that needs packets of the full size.
const BULK: usize = 100_000;

/// Starts a server that sends such an answer.
fn serve_bulk(namespace: &str) -> Background {
    let answer = format!("SYSTEM:head -c {BULK} /dev/zero");
    let listen = "TCP6-LISTEN:81,ipv6only=0,reuseaddr,fork";
    let server = Background::start(inside(namespace, "socat").args([listen, &answer]));
    await_text(":81", || shell(namespace, "ss -Hltn"));
    server
}

/// Returns the number of bytes that arrive from such a server.
fn fetch_bulk(namespace: &str, to: &str) -> usize {
    let to = if to.contains(':') { format!("[{to}]") } else { to.to_owned() };
    shell(namespace, &format!("socat -u -T30 TCP:{to}:81 -")).len()
}

/// Connects h2 and h3 to a switch, which is also the device. Returns its namespace.
fn shared_lan(lab: &Lab) -> String {
    let switch = lab.machine("switch");
    let bridge = "ip link add lan up address 02:00:00:00:00:fe type bridge";
    shell(&switch, &format!("{bridge}; ip address add {DEVICE}/24 dev lan"));
    // A port outside the bridge would answer for the device.
    shell(&switch, "sysctl -qw net.ipv4.conf.all.arp_ignore=1");
    for host in [2, 3] {
        let cable = format!("type veth peer name lan netns {}", lab.namespace(host));
        shell(&switch, &format!("ip link add h{host} up master lan {cable}"));
        lab.shell(host, &format!("ip link set lan up; ip address add 192.168.1.{host}/24 dev lan"));
    }
    switch
}

#[test]
fn gateway_with_a_dead_port_or_a_closed_firewall_gives_way_to_a_lower_priority() {
    let lab = Lab::up("health", 3);
    let switch = shared_lan(&lab);
    let _server = serve(&switch, "device");
    lab.launch(1, &["--ipalloc-init", "founder"]);
    lab.launch(2, &["h1", "--gateway-to", "192.168.1.0/24", "--health-targets", "192.168.1.99:80"]);
    lab.launch(3, &["h1", "--gateway-to", "192.168.1.0/24+priority=10"]);
    let pods = [1, 3].map(|host| lab.pod_with(host, "client", MASQUERADED));
    let await_gateway = |host: usize| {
        for (pod, _) in &pods {
            await_answer(pod, DEVICE, "device", &format!("192.168.1.{host}"));
        }
    };
    await_gateway(3);
    lab.await_saying(1, "route list", 0, "priority 10");
    lab.await_warning(2, "the health target 192.168.1.99:80 does not answer, so it is ignored");

    shell(&switch, "ip link set h3 nomaster");
    await_gateway(2);
    lab.await_saying(1, "route list", 0, "failing: no neighbour answers");
    lab.await_warning(3, "another gateway has taken over");
    lab.await_saying(1, &format!("trace {} {DEVICE} 80", pods[0].1), 0, "answers");
    shell(&switch, "ip link set h3 master lan");
    await_gateway(3);

    lab.shell(3, "nft 'table ip wall { chain c { type filter hook forward priority 0; oifname lan drop; }; }'");
    await_gateway(2);
    lab.await_saying(1, "route list", 0, "failing: flows get no replies");
}

/// h1 is the gateway to a LAN with the same prefix as that of h2 and h3.
#[test]
fn lans_reach_each_other_only_between_exposed_gateways() {
    let lab = Lab::on_lan("lans", 3);
    let far = shared_lan(&lab);
    let near = lab.lan(1, "near", &[["192.168.1.1/24", "192.168.1.50/24"]]);
    let _servers = [serve(&far, "far"), serve(&near, "near")];
    shell(&near, "ip route add default via 192.168.1.1");
    shell(&far, "ip route add default via 192.168.1.3");
    lab.shell(1, "ip route replace default via 10.99.0.2; sysctl -qw net.ipv4.ip_forward=1");
    lab.launch(
        1,
        &["--ipalloc-init", "founder", "--gateway-to", "192.168.1.0/24+as=10.201.0.0/24"],
    );
    lab.launch(2, &["h1", "--gateway-to", "192.168.1.0/24+as=10.202.0.0/24+priority=10"]);
    lab.launch(3, &["h1", "--gateway-to", "192.168.1.0/24+as=10.202.0.0/24"]);
    lab.await_routes(1, &["active", "active", "standby"]);
    let capture = Capture::start(&lab, &lab.namespace(1));
    let assert_closed = || {
        lab.settle(1);
        Promise::Isolation.check(|| {
            assert!(ask(&near, "10.202.0.50").is_err() && ask(&far, "10.201.0.50").is_err())
        });
    };
    assert_closed();
    lab.await_saying(1, "trace 10.201.0.50 10.202.0.50 80", 1, "not exposed to 192.168.1.50");
    lab.command(1, "expose");
    assert_closed();
    [2, 3].into_iter().for_each(|host| _ = lab.command(host, "expose"));
    await_answer(&near, "10.202.0.50", "far", "192.168.1.2");
    // This LAN sends through the gateway that the other one does not prefer.
    await_answer(&far, "10.201.0.50", "near", "192.168.1.1");
    lab.await_saying(1, "trace 10.201.0.50 10.202.0.50 80", 0, "h2");
    lab.ok(["kill", "2", "-9"]);
    await_answer(&near, "10.202.0.50", "far", "192.168.1.3");
    lab.launch(2, &["h1", "--gateway-to", "192.168.1.0/24+as=10.202.0.0/24+priority=10"]);
    lab.command(1, "hide --keep-address");
    assert_closed();
    capture.assert_encrypted();
}

/// The host of a gateway has the uplink as its route to the other LAN.
#[test]
fn gateway_sends_its_own_replies_and_errors_to_another_lan_through_the_mesh() {
    let lab = Lab::on_lan("ownreply", 2).with_pair(&DUAL_STACK);
    let near =
        lab.lan(1, "near", &[["192.168.1.1/24", "192.168.1.50/24"], ["fd01::1/64", "fd01::50/64"]]);
    lab.lan(2, "far", &[["192.168.2.1/24", "192.168.2.50/24"], ["fd02::1/64", "fd02::50/64"]]);
    shell(&near, "ip route add default via 192.168.1.1; ip route add default via fd01::1");
    lab.shell(2, "ip route replace default via 10.99.0.1; ip route replace default via fd99::1");
    let (host, capture) = (lab.namespace(2), Capture::start(&lab, &lab.namespace(2)));
    let _servers = [serve(&host, "gateway"), serve_bulk(&host)];
    for host in [1, 2] {
        lab.command(host, &format!("route add 192.168.{host}.0/24"));
        lab.command(host, &format!("route add fd0{host}::/64"));
        lab.command(host, "expose");
    }
    for host in [1, 2] {
        lab.await_routes(host, &["active"; 4]);
        lab.settle(host);
    }
    for [gateway, device, absent] in
        [["192.168.2.1", "192.168.1.50", "192.168.2.77"], ["fd02::1", "fd01::50", "fd02::77"]]
    {
        await_answer(&near, gateway, "gateway", device);
        assert_eq!(fetch_bulk(&near, gateway), BULK, "{gateway}");
        let ping = format!("ping -c 1 -W 5 {absent} | tr A-Z a-z");
        await_text("unreachable", || shell(&near, &ping));
    }
    capture.assert_encrypted();
    Promise::Encryption
        .check(|| assert_eq!(capture.packets("net 192.168.1.0/24 or net fd01::/64"), ""));
}

#[test]
fn translated_lan_may_reply_through_the_standby_gateway() {
    let lab = Lab::up("standby", 3);
    let switch = shared_lan(&lab);
    let _server = serve(&switch, "device");
    shell(&switch, "ip route add default via 192.168.1.3");
    lab.launch(1, &["--ipalloc-init", "founder"]);
    for host in [2, 3] {
        let route = format!("192.168.1.0/24+as=10.201.0.0/24+keep-addresses+priority={host}");
        lab.launch(host, &["h1", "--gateway-to", &route]);
        lab.command(host, "expose");
    }
    let (pod, address) = lab.pod_with(1, "client", MASQUERADED);
    lab.settle(1);
    lab.await_routes(1, &["active", "standby"]);
    await_answer(&pod, "10.201.0.50", "device", &address);
}

#[test]
fn lans_exchange_long_segments_without_icmp() {
    let lab = Lab::pair("clamp", &DUAL_STACK);
    let [near, far] = [1, 2].map(|host| {
        let [four, six] = [format!("192.168.{host}."), format!("fd0{host}::")];
        let addresses = [
            [format!("{four}1/24"), format!("{four}50/24")],
            [format!("{six}1/64"), format!("{six}50/64")],
        ];
        let device = lab.lan(
            host,
            &format!("d{host}"),
            &addresses.each_ref().map(|[own, other]| [&**own, &**other]),
        );
        let deaf = "icmp type destination-unreachable drop; icmpv6 type packet-too-big drop";
        shell(
            &device,
            &format!(
                "ip route add default via {four}1; ip route add default via {six}1
            nft 'table inet deaf {{ chain c {{ type filter hook input priority 0; {deaf}; }}; }}'"
            ),
        );
        lab.command(host, &format!("route add {four}0/24 {six}/64"));
        lab.command(host, "expose");
        device
    });
    let _servers = [serve(&far, "far"), serve_bulk(&far)];
    for [device, gateway] in [["192.168.2.50", "192.168.2.1"], ["fd02::50", "fd02::1"]] {
        await_answer(&near, device, "far", gateway);
        assert_eq!(fetch_bulk(&near, device), BULK, "{device}");
    }
}
