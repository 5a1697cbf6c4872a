//! Gateways to the LANs of sites.

use weft_lab::Nat;

use super::{Capture, MASQUERADED, ask, assert_blocked, await_answer, serve, shell};
use crate::denial::assert_dropped;
use crate::harness::{DUAL_STACK, Lab, PATIENCE, Promise, eventually};
use crate::policies::policy;
use crate::waits::await_text;

impl Lab {
    /// Puts a host behind a NAT, into the LAN 192.168.`net`.0/24 at the address 2.
    fn site(&self, host: usize, net: usize) {
        self.nat(host, Nat::Restricted).expect("the NAT is set up");
        shell(&self.router(host), &format!(
            "ip address flush dev lan; ip link add home up type bridge; ip address add 192.168.{net}.1/24 dev home
            ip link set lan master home; sysctl --ignore -qw net.bridge.bridge-nf-call-iptables=0"));
        self.shell(host, &format!("ip address flush dev eth0; ip address add 192.168.{net}.2/24 dev eth0; ip route replace default via 192.168.{net}.1"));
    }

    /// Connects a namespace to the LAN of a host's site.
    fn plug(&self, site: usize, namespace: &str, address: &str) {
        let (net, last) = address.rsplit_once('.').expect("an address");
        shell(
            &self.router(site),
            &format!(
                "ip link add port{last} up master home type veth peer name eth0 netns {namespace}"
            ),
        );
        shell(
            namespace,
            &format!(
                "ip address add {address}/24 dev eth0; ip link set eth0 up; ip route replace default via {net}.1"
            ),
        );
    }
}

/// h1 is a hub. h2 and h3 are at site A, h4 is at site B with the same addresses, and h5 is at site C.
#[test]
fn three_sites_reach_each_others_lans_and_survive_a_gateway() {
    let lab = Lab::on_lan("sites", 5);
    [(2, 2), (4, 2), (5, 5)].into_iter().for_each(|(host, net)| lab.site(host, net));
    lab.shell(3, "ip link delete eth0");
    lab.plug(2, &lab.namespace(3), "192.168.2.3");
    let devices = [(2, "a", "192.168.2.50"), (4, "b", "192.168.2.50"), (5, "c", "192.168.5.50")];
    let devices = devices.map(|(site, name, address)| {
        let device = lab.machine(&format!("device{name}"));
        lab.plug(site, &device, address);
        (serve(&device, name), device)
    });
    shell(&devices[2].1, "ip route add 10.32.0.0/12 via 192.168.5.2");
    lab.shell(
        1,
        "ip route replace default via 10.99.0.2; sysctl -qw net.ipv4.conf.all.rp_filter=1",
    );
    let uplinks = [lab.namespace(1), lab.router(2), lab.router(4), lab.router(5)];
    let captures = uplinks.map(|namespace| Capture::start(&lab, &namespace));
    lab.launch(1, &["--ipalloc-init", "founder"]);
    (2..=4).for_each(|host| lab.launch(host, &["h1"]));
    lab.launch(5, &["h1", "--gateway-to", "192.168.5.0/24+keep-addresses"]);
    lab.await_mesh(2 * PATIENCE);

    // The Pods run before the routes exist. Those of `weft attach` have no gateway.
    let mut pods = vec![lab.pod_with(1, "web", MASQUERADED), lab.pod_with(4, "web", MASQUERADED)];
    for host in [1, 2, 3, 5] {
        let name = format!("plain{host}");
        let address = lab.attach(host, &name, &["--namespace", "x", "--pod", &name]).remove(0);
        pods.push((lab.pod_namespace(host, &name), address));
    }
    // A Pod without a gateway also reaches the LAN that its own node is in.
    lab.command(2, "route add 192.168.2.0/24");
    await_answer(&lab.pod_namespace(3, "plain3"), "192.168.2.50", "a", "192.168.2.2");
    // Without a priority, each node would choose by the delays that it measures.
    lab.command(2, "route add 192.168.2.0/24 --as 10.201.0.0/24 --priority 10");
    lab.command(4, "route add 192.168.2.0/24 --as 10.202.0.0/24");
    lab.await_routes(3, &["active"; 3]);
    lab.says(3, "route add 192.168.2.0/24 --as 10.201.0.0/24", 0, "the two back each other up");
    lab.await_routes(1, &["active", "standby", "active", "active"]);
    let [active, standby] = [2, 3];
    for (pod, address) in &pods {
        let at_site = [2, 3]
            .into_iter()
            .find(|host| *pod == lab.pod_namespace(*host, &format!("plain{host}")));
        await_answer(pod, "10.201.0.50", "a", &format!("192.168.2.{}", at_site.unwrap_or(active)));
        await_answer(pod, "10.202.0.50", "b", "192.168.2.2");
        await_answer(pod, "192.168.5.50", "c", address);
    }
    await_answer(&lab.namespace(1), "10.202.0.50", "b", "192.168.2.2");
    await_answer(&lab.namespace(4), "10.202.0.50", "b", "192.168.2.2");
    lab.await_sized_ping(1, "web", "10.201.0.50", "9000");
    lab.await_saying(1, "ping 10.202.0.50 --count 1", 0, "10.202.0.50 (in 10.202.0.0/24)");
    lab.await_saying(5, "trace x/plain1 10.202.0.50 80", 0, "gateway to 10.202.0.0/24");
    lab.await_saying(1, "status", 0, "3 through other nodes");

    // The laptop uses the gateway that the Pods do not prefer.
    let laptop = lab.machine("laptop");
    lab.plug(2, &laptop, "192.168.2.60");
    shell(&laptop, &format!("ip route add 10.32.0.0/12 via 192.168.2.{standby}"));
    let _servers: Vec<_> = pods.iter().map(|(pod, address)| serve(pod, address)).collect();
    Promise::Isolation.check(|| assert!(ask(&laptop, &pods[2].1).is_err()));
    lab.await_saying(1, "trace 10.201.0.60 x/plain1 80", 1, "run `weft expose` there");
    let resolver = lab.command(standby, "expose").split('/').next().expect("an address").to_owned();
    lab.command(active, "expose");
    for (host, (_, address)) in [1, 2, 3, 5].into_iter().zip(&pods[2..]) {
        await_text(address, || {
            shell(
                &laptop,
                &format!(
                    "busybox nslookup -type=a plain{host}.x.pod.weft.internal {resolver} || true"
                ),
            )
        });
    }
    for (_, address) in &pods {
        await_answer(&laptop, address, address, "10.201.0.60");
        shell(&laptop, &format!("ping -c 1 -W 5 {address}"));
    }
    lab.await_saying(1, "trace 10.201.0.60 x/plain1 80", 0, "exposed to 192.168.2.60");

    let spec = "{podSelector: {}, ingress: [{from: [{ipBlock: {cidr: 192.168.5.0/24}}]}], egress: [{to: [{ipBlock: {cidr: 10.201.0.0/24}}]}]}";
    lab.weft_ok(1, &["policy", "apply", "-f", "-"], &policy("sites", spec));
    lab.command(5, "expose");
    let (plain, address) = &pods[2];
    assert_blocked(&lab, 1, &laptop, ["10.201.0.60", address]);
    assert_blocked(&lab, 1, plain, [address, "10.202.0.50"]);
    await_answer(&devices[2].1, address, address, "192.168.5.50");

    let seen = |host: usize| format!("192.168.2.{host}");
    await_answer(plain, "10.201.0.50", "a", &seen(active));
    lab.ok(["kill", &active.to_string(), "-9"]);
    await_answer(plain, "10.201.0.50", "a", &seen(standby));
    await_answer(&pods[1].0, "10.201.0.50", "a", &seen(standby));
    lab.ok(["kill", &standby.to_string(), "-9"]);
    lab.await_warning(1, "packets to 10.201.0.0/24 are dropped");
    Promise::Encryption.check(|| assert!(ask(&pods[0].0, "10.201.0.50").is_err()));
    lab.launch(active, &["h1"]);
    await_answer(&pods[0].0, "10.201.0.50", "a", &seen(active));
    captures.iter().for_each(Capture::assert_encrypted);

    // Without the route, the capture sees the packet.
    lab.command(4, "route remove 10.202.0.0/24");
    eventually("a packet in clear text", PATIENCE, || {
        let _ = ask(&pods[0].0, "10.202.0.50");
        (!captures[0].packets("tcp").is_empty()).then_some(()).ok_or(String::new())
    });
}

#[test]
fn gateway_serves_ipv6_and_gives_way_when_its_cable_is_pulled() {
    let lab = Lab::pair("sitev6", &DUAL_STACK);
    let device = lab.lan(
        2,
        "device",
        &[["fd01::1/64", "fd01::50/64"], ["192.168.7.1/24", "192.168.7.50/24"]],
    );
    let _server = serve(&device, "device");
    let (pod, _) = lab.pod_with(1, "a", MASQUERADED);
    let plain = lab.attach(1, "plain", &[]);
    let clients = [pod, lab.pod_namespace(1, "plain"), lab.namespace(1)];
    let refused = ask(&clients[1], "192.168.7.50").expect_err("no node leads there");
    assert!(refused.contains("Network is unreachable"), "{refused}");
    lab.command(2, "route add fd01::/64,192.168.7.0/24");
    for client in &clients {
        await_answer(client, "fd01::50", "device", "fd01::1");
        await_answer(client, "192.168.7.50", "device", "192.168.7.1");
    }
    lab.says(2, "hide", 1, "this host is a gateway");

    lab.command(2, "route add fd01::/64 --as fd02:0:0:7::/64 --keep-addresses");
    shell(&device, "ip route add fd00:77::/48 via fd01::1");
    await_answer(&clients[1], "fd02:0:0:7::50", "device", &plain[1]);
    lab.command(2, "expose");
    let _pod_server = serve(&clients[1], "plain");
    await_answer(&device, &plain[1], "plain", "fd02:0:0:7::50");

    shell(&device, "ip link set eth0 down");
    lab.await_routes(1, &["down"; 2]);
    lab.await_warning(2, "this host does not reach 192.168.7.0/24");
    lab.await_saying(1, "trace 10.32.0.2 192.168.7.50 80", 1, "network down");
    shell(&device, "ip link set eth0 up");
    await_answer(&clients[0], "192.168.7.50", "device", "192.168.7.1");
}

#[test]
fn replies_return_through_an_exposed_host_without_any_route() {
    let lab = Lab::on_lan("returns", 2).with_pair(&[]);
    let laptop = lab.lan(1, "laptop", &[["192.168.1.3/24", "192.168.1.60/24"]]);
    shell(&laptop, "ip route add 10.32.0.0/12 via 192.168.1.3");
    lab.shell(2, "ip route replace default via 10.99.0.1");
    let capture = Capture::start(&lab, &lab.namespace(2));
    let (pod, address) = lab.pod_with(2, "far", MASQUERADED);
    let _servers = [serve(&pod, "far"), serve(&laptop, "laptop")];
    let gateway = lab.command(1, "expose").split('/').next().expect("an address").to_owned();
    await_text("lookup 70", || lab.shell(2, "ip rule"));
    await_answer(&laptop, &address, "far", "192.168.1.60");
    let _on_host = serve(&lab.namespace(2), "host");
    let host = lab.shell(2, "ip -4 -o address show dev weft | awk -F '[ /]+' '{ print $4 }'");
    await_answer(&laptop, host.trim(), "host", "192.168.1.60");
    // A Pod that chooses the host as its next hop reaches the LAN too.
    shell(&pod, &format!("ip route add 192.168.1.0/24 via {gateway}"));
    await_answer(&pod, "192.168.1.60", "laptop", &address);
    capture.assert_encrypted();

    lab.command(1, "hide --keep-address");
    lab.settle(1);
    let refused = || lab.counter(1, "weft_dataplane_drops_total{reason=\"no_route\"}");
    assert_dropped("a packet to the LAN", refused, || ask(&pod, "192.168.1.60").is_ok());
    eventually("a host without these rules", PATIENCE, || {
        let rules = lab.shell(2, "ip rule; nft list tables");
        if rules.contains("lookup 70") || rules.contains("weft_networks") {
            Err(rules)
        } else {
            Ok(())
        }
    });
}
