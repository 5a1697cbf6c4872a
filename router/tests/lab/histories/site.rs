//! The machines around a host that have nothing to do with the mesh, and the other software on it.
//!
//! ```text
//!   near ---+------+--- far: a name server, and the router to the upper half of each LAN's prefix
//!           | host |
//!   vpn ----+------+--- br0 --- guest, and laptop with a second subnet
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use weft_histories::world::Network;
use weft_histories::{Software, Vpn};
use weft_lab::namespace::{inside, ip, run};

use crate::probe::open;

/// The machines, each with the number of its subnet and its own number there.
const MACHINES: [(&str, u8, u8); 5] =
    [("near", 1, 50), ("far", 2, 50), ("guest", 3, 50), ("laptop", 3, 51), ("vpn", 5, 50)];

/// The laptop's second subnet.
const SECOND: u8 = 4;

/// The ports of the probes, and of the stream that crosses the host all the time.
const PORT: u16 = 7100;
const STREAM_PORT: u16 = 7101;

/// The networks whose upper half is behind `far`.
const ROUTED: [Network; 3] = [Network::Lan(0), Network::Lan(1), Network::Alias];

/// The addresses that only the VPN leads to.
const BEYOND_VPN: [&str; 2] = ["192.0.2.50", "fd22::50"];

/// The probes that have arrived, each as `SENDER > DESTINATION at RECEIVER`.
pub(super) type Arrivals = BTreeSet<String>;

fn address(subnet: u8, machine: u8, is_ipv6: bool) -> String {
    if is_ipv6 { format!("fd21:{subnet}::{machine}") } else { format!("172.21.{subnet}.{machine}") }
}

/// Returns the upper half of a network, and an address in it.
fn upper_half(network: Network, is_ipv6: bool) -> (ipnet::IpNet, IpAddr) {
    let whole: ipnet::IpNet = network.cidr(0, is_ipv6).parse().expect("a prefix");
    let half = whole.subnets(whole.prefix_len() + 1).expect("halves").nth(1).expect("two halves");
    (half, half.hosts().nth(1).expect("an address"))
}

/// Returns the commands that start an interface with addresses which are usable at once.
fn start_interface(name: &str, subnets: &[u8], machine: u8) -> String {
    let mut commands = format!(
        "link set {name} addrgenmode none\nlink set {name} up\naddress add fe80::{machine}/64 dev {name} nodad\n"
    );
    for subnet in subnets {
        let [four, six] = [false, true].map(|it| address(*subnet, machine, it));
        commands +=
            &format!("address add {four}/24 dev {name}\naddress add {six}/64 dev {name} nodad\n");
    }
    commands
}

/// Replaces a network namespace with an empty one.
pub(super) fn renew(namespace: &str) {
    let _ = ip(None, &format!("netns del {namespace}"));
    ip(None, &format!("netns add {namespace}")).expect("a namespace");
}

fn bind(namespace: &str, port: u16) -> std::io::Result<UdpSocket> {
    let socket = open(namespace).run(|| UdpSocket::bind((Ipv6Addr::UNSPECIFIED, port)))??;
    socket.set_nonblocking(true).map(|()| socket)
}

/// Returns the destination as a socket for both address families needs it.
fn destination(address: &str, port: u16) -> SocketAddr {
    match address.parse().expect("an address") {
        IpAddr::V4(four) => (four.to_ipv6_mapped(), port).into(),
        six => (six, port).into(),
    }
}

/// Returns the text at the end of each datagram that waits at a socket.
fn received(socket: &UdpSocket) -> impl Iterator<Item = String> {
    let mut buffer = [0; 256];
    std::iter::from_fn(move || {
        let len = socket.recv(&mut buffer).ok()?;
        Some(String::from_utf8_lossy(buffer[..len].rsplit(|it| *it == 0).next()?).into_owned())
    })
}

pub(super) struct Site {
    namespace: String,
    /// The LAN to which the host has a cable.
    lan: Option<u8>,
    servers: Vec<(&'static str, UdpSocket)>,
    /// The port 53 for TCP, while the host's own name server runs.
    name_server: Option<TcpListener>,
    /// The two ends of the stream. Its thread ends when the sender is dropped.
    stream: (Arc<UdpSocket>, UdpSocket),
}

impl Site {
    /// Connects new machines to a host that has just booted.
    pub(super) fn new(namespace: String, lan: Option<u8>) -> Self {
        let of = |machine| format!("{namespace}-{machine}");
        let mut host = "link set lo up\nlink add br0 type bridge mcast_snooping 0\n".to_owned();
        host += &start_interface("br0", &[3, SECOND], 1);
        let mut machines = BTreeMap::new();
        for (name, subnet, number) in MACHINES {
            renew(&of(name));
            host += &format!("link add name {name} type veth peer name eth0 netns {}\n", of(name));
            host += &match subnet {
                3 => format!("link set dev {name} master br0 up\n"),
                _ => start_interface(name, &[subnet], 1),
            };
            let subnets = [subnet].into_iter().chain((name == "laptop").then_some(SECOND));
            let mut commands = "link set lo up\n".to_owned()
                + &start_interface("eth0", &Vec::from_iter(subnets), number);
            for is_ipv6 in [false, true] {
                commands += &format!("route add default via {}\n", address(subnet, 1, is_ipv6));
                if name == "vpn" {
                    commands +=
                        &format!("address add {} dev lo\n", BEYOND_VPN[usize::from(is_ipv6)]);
                }
                for (half, inside) in
                    ROUTED.map(|it| upper_half(it, is_ipv6)).into_iter().filter(|_| name == "far")
                {
                    host += &format!("route add {half} via {}\n", address(subnet, number, is_ipv6));
                    commands += &format!("address add {inside} dev lo\n");
                }
            }
            machines.insert(name, commands);
        }
        ip(Some(&namespace), &host).expect("the host is wired");
        for (name, commands) in machines {
            ip(Some(&of(name)), &commands).expect("the machine is set up");
            // Whether a machine has got a redirect depends on the timing.
            let script =
                "for it in /proc/sys/net/ipv[46]/conf/*/accept_redirects; do echo 0 > $it; done";
            run(inside(&of(name), "sh").args(["-ec", script]), "").expect("the sysctls exist");
        }
        let ports = MACHINES.map(|(name, ..)| (name, of(name), PORT));
        let ports =
            ports.into_iter().chain([("host", namespace.clone(), PORT), ("far", of("far"), 53)]);
        let servers =
            ports.map(|(name, at, port)| (name, bind(&at, port).expect("a free port"))).collect();
        let [sender, receiver] =
            ["near", "far"].map(|it| bind(&of(it), STREAM_PORT).expect("a free port"));
        let site = Self {
            namespace,
            lan,
            servers,
            name_server: None,
            stream: (Arc::new(sender), receiver),
        };
        // A host without the module br_netfilter filters no bridge.
        site.shell(
            "sysctl -w net.bridge.bridge-nf-call-iptables=0 net.bridge.bridge-nf-call-ip6tables=0",
        );
        let sender = Arc::downgrade(&site.stream.0);
        std::thread::spawn(move || {
            while let Some(sender) = sender.upgrade() {
                for to in [false, true].map(|it| address(2, 50, it)) {
                    let _ = sender
                        .send_to(format!("near > {to}").as_bytes(), destination(&to, STREAM_PORT));
                }
                drop(sender);
                std::thread::sleep(Duration::from_millis(10));
            }
        });
        site
    }

    #[track_caller]
    pub(super) fn shell(&self, script: &str) -> String {
        run(inside(&self.namespace, "sh").args(["-ec", script]), "")
            .unwrap_or_else(|error| panic!("{error:#}"))
    }

    /// Sends each probe from a new socket, and returns those that have arrived since the last call.
    pub(super) fn probe(&self) -> Arrivals {
        self.servers.iter().for_each(|(_, socket)| received(socket).for_each(drop));
        for sender in ["host", "near", "far", "guest"] {
            let namespace = if sender == "host" {
                self.namespace.clone()
            } else {
                format!("{}-{sender}", self.namespace)
            };
            let socket = bind(&namespace, 0).expect("a free port");
            let send = |to: &str, port, start: &[u8], remark: &str| {
                let text = format!("{sender} > {to}{remark}");
                // The sender may have no route.
                let _ = socket.send_to(&[start, text.as_bytes()].concat(), destination(to, port));
            };
            for is_ipv6 in [false, true] {
                let places = MACHINES
                    .map(|(_, subnet, number)| (subnet, number))
                    .into_iter()
                    .chain([(SECOND, 51), (1, 1)]);
                let routed = ROUTED.map(|it| upper_half(it, is_ipv6).1.to_string());
                let all =
                    places.map(|(subnet, number)| address(subnet, number, is_ipv6)).chain(routed);
                all.chain([BEYOND_VPN[usize::from(is_ipv6)].to_owned()])
                    .for_each(|to| send(&to, PORT, &[], ""));
                for name in ["nas", "p1", "web.shop.weft.internal"] {
                    let query = super::queries::question(name);
                    for server in [address(2, 50, is_ipv6), address(1, 1, is_ipv6)] {
                        send(
                            &server,
                            53,
                            &[&query[..], &[0]].concat(),
                            &format!(" asks for {name}"),
                        );
                    }
                }
            }
        }
        let at = |(name, socket): &(&str, _)| {
            Vec::from_iter(received(socket).map(|it| format!("{it} at {name}")))
        };
        let tcp = self.name_server.as_ref().map(|_| "the host listens on TCP port 53".to_owned());
        self.servers.iter().flat_map(at).chain(tcp).collect()
    }

    /// Returns whether the probes have arrived that no software of the host can stop.
    pub(super) fn is_wired(arrivals: &Arrivals) -> bool {
        [false, true]
            .iter()
            .all(|it| arrivals.contains(&format!("near > {} at host", address(1, 1, *it))))
    }

    /// Returns the probes that are like a datagram of the stream which has arrived since the last call.
    pub(super) fn take_crossings(&self) -> Arrivals {
        received(&self.stream.1).map(|it| format!("{it} at far")).collect()
    }

    /// Returns the lines of the host's sysctls, routing rules and ruleset. Of the rules, only the order counts: the kernel numbers
    /// those without a priority after the first one that exists.
    pub(super) fn settings(&self) -> BTreeSet<String> {
        let script = "cd /proc/sys/net; grep -rs . ipv4/ip_forward bridge ipv[46]/conf/all ipv[46]/conf/default ipv[46]/conf/near || true
            for it in -4 -6; do ip $it rule | cut -f 2 | tr '\\n' ,; echo; done; ip route show table all | grep 'proto 67' || true; nft -s list ruleset";
        self.shell(script).lines().map(str::to_owned).collect()
    }

    /// Does what other software does to the host.
    pub(super) fn start(&mut self, software: Software) {
        let script = match software {
            Software::Docker => DOCKER.to_owned(),
            Software::Router => "sysctl -w net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1".to_owned(),
            Software::OneInterface => "sysctl -w net.ipv4.conf.near.forwarding=1".to_owned(),
            Software::BridgeFilter => {
                "sysctl -w net.bridge.bridge-nf-call-iptables=1 net.bridge.bridge-nf-call-ip6tables=1".to_owned()
            }
            Software::Firewall(drops) => format!(
                "nft 'table inet wall; delete table inet wall; table inet wall {{ chain forward {{
                    type filter hook forward priority 0; policy {}; iifname weft accept; oifname weft accept; }}; }}'",
                if drops { "drop" } else { "accept" }
            ),
            Software::Vpn(vpn) => self.vpn(vpn),
            Software::NameServer => return self.toggle_name_server(),
            Software::Podman => unreachable!("only a host with Weft has its containers"),
        };
        self.shell(&script);
    }

    fn toggle_name_server(&mut self) {
        if self.name_server.take().is_some() {
            self.servers.retain(|(name, _)| *name != "port 53");
            return;
        }
        // A failure shows in the comparison.
        let listen = || TcpListener::bind((Ipv6Addr::UNSPECIFIED, 53)).ok();
        self.name_server = open(&self.namespace).run(listen).expect("the host exists");
        self.servers.extend(bind(&self.namespace, 53).ok().map(|it| ("port 53", it)));
    }

    /// Returns the script that replaces the VPN. Its default routes spare the networks whose use the model predicts.
    fn vpn(&self, vpn: Option<Vpn>) -> String {
        let rules: &[&str] = match vpn {
            None => &[],
            Some(Vpn::WgQuick) => {
                &["not fwmark 51820 table 52", "table main suppress_prefixlength 0"]
            }
            Some(Vpn::Tailscale) => {
                &["pref 5210 fwmark 0x80000/0xff0000 table main", "pref 5270 table 52"]
            }
        };
        let mut script = String::new();
        for (ip, underlay, is_ipv6) in [
            ("ip -4", "203.0.113.0/24 10.99.0.0/24 192.168.0.0/16", false),
            ("ip -6", "3fff:99::/64 fd99::/64 fd97::/16", true),
        ] {
            let others = self.lan.map(Network::Lan).into_iter().chain([Network::Internet]);
            let others: String = others.map(|it| it.cidr(0, is_ipv6) + " ").collect();
            script += &format!(
                "{ip} rule flush protocol static
                for it in {others}{underlay}; do {ip} route replace throw $it table 52; done
                {ip} route replace default via {} table 52\n",
                address(5, 50, is_ipv6)
            );
            script
                .extend(rules.iter().map(|rule| format!("{ip} rule add {rule} protocol static\n")));
        }
        script
    }
}

/// Docker with a container that publishes port 53. It closes the firewall only if it finds forwarding off.
const DOCKER: &str = "if [ $(cat /proc/sys/net/ipv4/ip_forward) != 1 ]; then
        sysctl -w net.ipv4.ip_forward=1
        nft 'table ip docker { chain forward { type filter hook forward priority 0; policy drop;
            iifname weft accept; oifname weft accept; ct status dnat accept; }; }'
    fi
    for hook in prerouting output; do
        nft \"table ip docker { chain $hook { type nat hook $hook priority -100;
            fib daddr type local udp dport 53 dnat to 172.21.2.50; }; }\"
    done";
