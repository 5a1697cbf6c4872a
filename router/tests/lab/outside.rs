//! Machines outside the mesh reach Pods only where the operator has allowed it, and never in the name of a Pod.

use std::net::{IpAddr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicU32, Ordering};

use serde_json::json;

use crate::expose::conflist;
use crate::harness::{DUAL_STACK, Lab, PATIENCE, Promise, eventually};
use crate::plain_routes::run;
use crate::probe::{assert_verdicts, open};

/// The port of all listeners.
pub(crate) const PORT: u16 = 7000;

/// The addresses of host 1, and of host 3, which is no member.
const GATEWAY: [&str; 2] = ["10.99.0.1", "fd99::1"];
const OUTSIDER: [&str; 2] = ["10.99.0.3", "fd99::3"];

fn ip(text: &str) -> IpAddr {
    text.parse().expect("an address")
}

/// Returns a socket in a network namespace that does not block.
pub(crate) fn bind(namespace: &str, address: IpAddr, port: u16) -> UdpSocket {
    let socket = open(namespace).run(|| UdpSocket::bind((address, port)));
    let socket = socket.expect("a thread").expect("a socket");
    socket.set_nonblocking(true).expect("a socket");
    socket
}

/// Returns a socket that receives on [`PORT`] at all addresses.
pub(crate) fn listen(namespace: &str) -> UdpSocket {
    bind(namespace, Ipv6Addr::UNSPECIFIED.into(), PORT)
}

/// Returns the number of packets that the rules of a host's chain have counted. A missing chain has counted none.
pub(crate) fn counted(lab: &Lab, host: usize, chain: &str) -> u64 {
    let listed = lab.exec(host, &["nft", &format!("list chain {chain}")]).stdout;
    let counters = listed.split("counter packets ").skip(1);
    counters.filter_map(|rest| rest.split(' ').next()?.parse::<u64>().ok()).sum()
}

/// Sends datagrams until one arrives or `drops` grows. Returns whether one has arrived.
#[track_caller]
pub(crate) fn arrives(
    from: &UdpSocket,
    to: SocketAddr,
    listener: &UdpSocket,
    drops: impl Fn() -> u64,
) -> bool {
    static NUMBER: AtomicU32 = AtomicU32::new(0);
    let content = NUMBER.fetch_add(1, Ordering::Relaxed).to_be_bytes();
    let before = drops();
    eventually(&format!("the fate of a datagram to {to}"), PATIENCE, || {
        from.send_to(&content, to).map_err(|error| error.to_string())?;
        let is_dropped = drops() > before;
        let mut buffer = [0; 4];
        while listener.recv(&mut buffer).is_ok() {
            if buffer == content {
                return Ok(true);
            }
        }
        if is_dropped { Ok(false) } else { Err("neither delivered nor dropped".to_owned()) }
    })
}

/// A Pod or a host, with its IPv4 and its IPv6 address.
struct Target {
    addresses: Vec<IpAddr>,
    listener: UdpSocket,
}

/// A mesh of the hosts 1 and 2. Host 1 has an address because its Pod needs a gateway. Host 3 routes through it.
struct Site {
    /// The Pod of host 1, the Pod of host 2, and host 1 itself.
    targets: [Target; 3],
    lab: Lab,
}

impl Site {
    fn up(name: &str, arguments: &[&str]) -> Self {
        let lab = Lab::on_lan(name, 3);
        lab.launch(1, &[&["--ipalloc-init", "founder"], &DUAL_STACK[..], arguments].concat());
        lab.launch(2, &[&["h1"], &DUAL_STACK[..]].concat());
        lab.ok(["ready", "1", "2"]);
        lab.ok(["pod", "1", "a", &conflist(&lab, "plain", &json!({}))]);
        let far = lab.attach(2, "a", &[]);
        far.iter().for_each(|address| lab.await_ping(1, "a", address));
        let rows = lab.json(1, &["ps", "--json"]).expect("the daemon answers");
        let of_row = |row: usize| {
            let ips = rows[row]["ips"].as_array().expect("a list").iter();
            ips.filter_map(|it| it.as_str()?.split('/').next().map(ip)).collect()
        };
        let targets = [
            (of_row(1), lab.pod_namespace(1, "a")),
            (far.iter().map(|address| ip(address)).collect(), lab.pod_namespace(2, "a")),
            (of_row(0), lab.namespace(1)),
        ];
        let targets = targets
            .map(|(addresses, namespace)| Target { addresses, listener: listen(&namespace) });
        // The default of systemd, which accepts every source for which the host has any route.
        run(&lab, 1, "sysctl -w net.ipv4.conf.all.rp_filter=2");
        run(&lab, 3, "ip route add 10.32.0.0/12 via 10.99.0.1");
        run(&lab, 3, "ip route add fd00:77::/48 via fd99::1");
        Self { targets, lab }
    }

    /// Returns whether a datagram from host 3 arrives. If not, host 1 has dropped it for this reason.
    #[track_caller]
    fn passes(&self, from: (IpAddr, u16), to: SocketAddr, at: &UdpSocket, reason: &str) -> bool {
        let socket = bind(&self.lab.namespace(3), from.0, from.1);
        let chain = format!("inet weft_policy drop_{reason}");
        arrives(&socket, to, at, || counted(&self.lab, 1, &chain))
    }

    /// Asserts whether host 3 reaches all targets or none, over IPv4 and over IPv6.
    #[track_caller]
    fn assert_reaches(&self, expected: [bool; 2]) {
        for Target { addresses, listener } in &self.targets {
            for ((to, from), expected) in addresses.iter().zip(OUTSIDER).zip(expected) {
                let passes = self.passes((ip(from), 9), (*to, PORT).into(), listener, "unexposed");
                assert_verdicts(&[passes], &[expected], &format!("from {from} to {to}"));
            }
        }
    }

    /// Publishes the port of host 1's Pod as port 8000 of the host.
    fn publish(&self) {
        let [four, six] = [0, 1].map(|family| self.targets[0].addresses[family]);
        let rules = format!(
            "table inet published {{ chain ports {{ type nat hook prerouting priority dstnat; \
             meta nfproto ipv4 udp dport 8000 dnat ip to {four}:{PORT}; \
             meta nfproto ipv6 udp dport 8000 dnat ip6 to [{six}]:{PORT}; }}; }}"
        );
        self.lab.ok(["exec", "1", "nft", &rules]);
    }

    fn is_announced(&self) -> bool {
        self.lab.exec(1, &["ip", "route", "show", "table", "67"]).stdout.contains("10.32.0.0/12")
    }
}

#[test]
fn other_machines_reach_pods_only_while_the_host_is_exposed() {
    let site = Site::up("unexposed", &[]);
    let lab = &site.lab;
    let restart = || {
        lab.ok(["kill", "1", "-9"]);
        lab.launch(1, &[&["h2"], &DUAL_STACK[..]].concat());
        lab.await_ping(1, "a", &site.targets[1].addresses[0].to_string());
    };
    site.assert_reaches([false; 2]);
    lab.await_drop(1, "the reason", |drop| drop["reason"].to_string().contains("not exposed"));
    let routes = "routes bird --as 1 --neighbor 10.99.0.3 --neighbor-as 2";
    let routes = lab.weft(1, &routes.split(' ').collect::<Vec<_>>());
    assert!(routes.stderr.contains("run `weft expose`") && !site.is_announced(), "{routes:?}");

    lab.ok(["weft", "1", "expose"]);
    assert!(site.is_announced());
    site.assert_reaches([true; 2]);
    restart();
    site.assert_reaches([true; 2]);
    let status = lab.ok(["weft", "1", "status"]);
    assert!(status.contains("0.0.0.0/0, ::/0 may reach Pods through this host"), "{status}");

    // The datagrams belong to the same flows as before.
    lab.ok(["weft", "1", "hide", "--keep-address"]);
    assert!(!site.is_announced());
    site.assert_reaches([false; 2]);
    restart();
    site.assert_reaches([false; 2]);
    run(lab, 1, "nft flush ruleset");
    lab.await_warning(1, "weft restored it");
    site.assert_reaches([false; 2]);
    lab.ok(["kill", "1", "-9"]);
    site.assert_reaches([false; 2]);
}

#[test]
fn setting_exposes_the_host_to_its_networks_only() {
    let site = Site::up("exposeto", &["--expose-to", "10.99.0.0/24,fd98::/64"]);
    site.assert_reaches([true, false]);
    site.lab.ok(["weft", "1", "expose"]);
    site.assert_reaches([true, false]);
    let refused = site.lab.weft(1, &["hide", "--keep-address"]);
    assert!(refused.code == 1 && refused.stderr.contains("expose-to"), "{refused:?}");
}

#[test]
fn replies_and_published_ports_pass_a_host_that_is_not_exposed() {
    let site = Site::up("published", &[]);
    site.publish();
    let Target { addresses, listener } = &site.targets[0];
    for ((host, from), pod) in GATEWAY.into_iter().zip(OUTSIDER).zip(addresses) {
        assert!(site.passes((ip(from), 9), (ip(host), 8000).into(), listener, "unexposed"));
        Promise::Isolation.check(|| {
            assert!(!site.passes((ip(from), 10), (*pod, PORT).into(), listener, "unexposed"));
        });
        // The Pod is not masqueraded, so the replies have its own address.
        site.lab.await_ping(1, "a", from);
    }
}

#[test]
fn addresses_of_the_mesh_are_refused_from_other_interfaces() {
    let site = Site::up("spoofed", &[]);
    let (lab, [near, far, host]) = (&site.lab, &site.targets);
    lab.ok(["weft", "1", "expose"]);
    site.publish();
    let isolate = "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: all}, \
                   spec: {podSelector: {}, ingress: [{from: [{podSelector: {}}]}]}}";
    lab.weft_ok(1, &["policy", "apply", "-f", "-"], isolate);
    lab.await_status(1, "an isolated Pod", |status| status["policy"]["isolated_pods"] == 1);
    let beyond = listen(&lab.namespace(2));
    for (family, other) in ["10.99.0.2", "fd99::2"].into_iter().enumerate() {
        let [near_ip, far_ip, host_ip] = [near, far, host].map(|target| target.addresses[family]);
        // An established flow between the Pods, which the first forged datagram continues.
        let real = bind(&lab.pod_namespace(2, "a"), far_ip, 9);
        assert!(arrives(&real, (near_ip, PORT).into(), &near.listener, || 0));
        assert!(arrives(&near.listener, (far_ip, 9).into(), &real, || 0));

        for address in [near_ip, far_ip] {
            run(lab, 3, &format!("ip address add {address} dev lo nodad"));
        }
        let gateway = ip(GATEWAY[family]);
        run(lab, 3, &format!("ip route add {other} via {gateway}"));
        let cases = [
            (far_ip, (near_ip, PORT), &near.listener),
            (near_ip, (far_ip, PORT), &far.listener),
            (far_ip, (host_ip, PORT), &host.listener),
            (far_ip, (gateway, 8000), &near.listener),
            // The replies to these would pass the Pod's policies.
            (near_ip, (gateway, PORT), &host.listener),
            (near_ip, (ip(other), PORT), &beyond),
        ];
        for (from, to, listener) in cases {
            // Host 3 must not deliver the datagram to itself.
            let absent = if from == near_ip { far_ip } else { near_ip };
            run(lab, 3, &format!("ip address delete {absent} dev lo"));
            Promise::Isolation.check(|| {
                assert!(
                    !site.passes((from, 9), to.into(), listener, "spoofed"),
                    "{from} to {to:?}"
                );
            });
            run(lab, 3, &format!("ip address add {absent} dev lo nodad"));
        }
    }
}
