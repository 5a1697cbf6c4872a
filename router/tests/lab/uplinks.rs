//! Sites on real uplinks: slow, metered, double and narrow ones, and confused routers. h1 is a hub with a public address.

use weft_lab::Nat;
use weft_lab::namespace::{inside, run};

use crate::harness::{Lab, PATIENCE, eventually};
use crate::paths::{assert_answered, await_path, connection, name, pings};
use crate::policies::policy;
use crate::waits::await_text;

/// Creates hosts, and puts these behind routers.
fn sites(name: &str, hosts: usize, nats: &[(usize, Nat)]) -> Lab {
    let lab = Lab::up(name, hosts);
    nats.iter().for_each(|(host, kind)| lab.nat(*host, *kind).expect("the NAT is set up"));
    lab
}

impl Lab {
    /// Runs a script on the router of a host.
    #[track_caller]
    fn on_router(&self, host: usize, script: &str) -> String {
        run(inside(&self.router(host), "sh").args(["-ec", script]), "")
            .unwrap_or_else(|error| panic!("{error:#}"))
    }

    /// Starts the hub, and then these hosts with a Pod each. Returns the address of the hub's Pod.
    fn join_hub(
        &self,
        hosts: impl IntoIterator<Item = usize> + Clone,
        arguments: &[&str],
    ) -> String {
        self.launch(1, &["--ipalloc-init", "founder"]);
        hosts.clone().into_iter().for_each(|host| self.launch(host, arguments));
        let hub = self.pod(1, "a");
        for host in hosts {
            await_path(self, [1, host], "direct");
            self.pod(host, "a");
            self.await_ping(host, "a", &hub);
        }
        hub
    }

    /// Moves a host into the LAN of another one, with the address 192.168.SITE.3.
    fn move_into_lan(&self, host: usize, site: usize) {
        self.shell(host, "ip link delete eth0");
        let (namespace, lan) = (self.namespace(host), format!("192.168.{site}"));
        self.on_router(site, &format!(
            "ip address flush dev lan; ip link add home up type bridge; ip address add {lan}.1/24 dev home; ip link set lan master home
            ip link add second up master home type veth peer name eth0 netns {namespace}
            sysctl --ignore -qw net.bridge.bridge-nf-call-iptables=0"));
        self.shell(host, &format!("ip address add {lan}.3/24 dev eth0; ip link set eth0 up; ip route add default via {lan}.1"));
    }

    /// Counts the packets of a host that match, in a table with this name.
    pub(crate) fn count(&self, host: usize, name: &str, hook: &str, matching: &str) {
        let chain =
            format!("chain {hook} {{ type filter hook {hook} priority 0; {matching} counter; }}");
        self.shell(host, &format!("nft 'table inet {name} {{ {chain}; }}'"));
    }

    /// Returns the bytes that the counters of a table have seen.
    pub(crate) fn counted(&self, host: usize, name: &str) -> u64 {
        let listing = self.shell(host, &format!("nft list table inet {name}"));
        listing
            .split("bytes ")
            .skip(1)
            .map(|rest| {
                rest.split_whitespace().next().expect("a number").parse::<u64>().expect("a number")
            })
            .sum()
    }

    /// Waits until a host reaches another one directly at an address that begins like this.
    #[track_caller]
    pub(crate) fn await_address(&self, host: usize, to: usize, start: &str) {
        eventually(&format!("h{to} at {start}, as h{host} sees it"), 3 * PATIENCE, || {
            let row = connection(self, host, to)?;
            let is_direct = row["path"] == "direct"
                && row["transport"] == "udp"
                && row["state"] == "established";
            let is_there =
                row["address"].as_str().is_some_and(|address| address.starts_with(start));
            if is_direct && is_there && row["detail"].is_null() {
                Ok(())
            } else {
                Err(row.to_string())
            }
        });
    }

    /// Sends this many bytes from the Pod of a host to that of the hub, and waits until all have arrived.
    pub(crate) fn upload(&self, host: usize, hub: &str, bytes: usize) {
        let file = self.host_dir(1).join("uploaded");
        let _server = self.podspawn(
            1,
            "a",
            &["socat", "-u", "TCP-LISTEN:9", &format!("CREATE:{}", file.display())],
        );
        let (from, to) = (
            format!("OPEN:/dev/zero,readbytes={bytes}"),
            format!("TCP:{hub}:9,retry=100,interval=0.1"),
        );
        let _client = self.podspawn(host, "a", &["socat", "-u", &from, &to]);
        eventually("the upload", 2 * PATIENCE, || {
            let len = std::fs::metadata(&file).map_or(0, |data| data.len());
            if len == bytes as u64 { Ok(()) } else { Err(format!("{len} bytes")) }
        });
    }
}

// `scripts/bench scheduling` counts the bytes and the losses in the situations of the next three tests.

#[test]
fn node_stays_connected_while_its_slow_uplink_is_full() {
    let lab = sites("slowlink", 6, &[(6, Nat::Restricted)]);
    let hub = lab.join_hub(2..=6, &["h1"]);
    lab.await_mesh(PATIENCE);
    assert!(lab.status(6).unwrap()["router"]["uplink"]["own_bytes_today"].as_u64() > Some(0));
    lab.on_router(6, "tc qdisc add dev eth0 root tbf rate 128kbit burst 3000 limit 32k");
    lab.upload(6, &hub, 150_000);
    (1..6).for_each(|host| lab.assert_stayed_connected([host, 6]));
}

#[test]
fn pods_wait_in_a_fair_queue_at_the_rate_of_the_uplink() {
    let lab = sites("fair", 2, &[(2, Nat::Restricted)]);
    let hub = lab.join_hub([2], &["h1", "--uplink-rate", "900kbit"]);
    lab.pod(2, "b");
    let pings = pings(&lab, 2, "b", &hub);
    lab.upload(2, &hub, 400_000);
    assert_answered(pings);
    assert!(lab.counter(2, "weft_dataplane_drops_total{reason=\"congestion\"}") > 0.0);
}

#[test]
fn traffic_follows_the_default_route_to_lte_and_back() {
    // The router of h3 serves as the mobile network.
    let lab = sites("failback", 3, &[(2, Nat::Restricted), (3, Nat::Restricted)]);
    let edge = lab.namespace(2);
    lab.on_router(3, &format!("ip link add lte up type veth peer name wwan0 netns {edge}; ip address add 192.168.8.1/24 dev lte"));
    lab.shell(2, "ip address add 192.168.8.2/24 dev wwan0; ip link set wwan0 up; ip route add default via 192.168.8.1 metric 700
        sysctl -qw net.ipv4.conf.all.rp_filter=2");
    let hub = lab.join_hub([2], &["h1", "--metered", "wwan0"]);
    let pings = pings(&lab, 2, "a", &hub);
    for (change, address, uplink) in [
        ("ip link set eth0 down", "203.0.113.3:", "wwan0, metered;"),
        ("ip link set eth0 up; ip route add default via 192.168.2.1", "203.0.113.2:", "eth0;"),
    ] {
        lab.shell(2, change);
        lab.await_address(1, 2, address);
        lab.await_ping(2, "a", &hub);
        eventually("the uplink in the status", PATIENCE, || {
            let status = lab.weft(2, &["status"]).stdout;
            if status.contains(&format!("Uplink      {uplink}")) { Ok(()) } else { Err(status) }
        });
    }
    // The control connection has moved too: gossip goes on without the mobile network.
    lab.on_router(3, "ip link set eth0 down");
    let new = lab.pod(2, "b");
    lab.settle(1);
    lab.await_ping(1, "a", &new);
    assert_answered(pings);
    lab.assert_stayed_connected([1, 2]);
}

#[test]
fn hub_answers_from_the_address_that_was_dialled() {
    for (floating, length, target) in
        [("10.99.0.200", 24, "10.99.0.200:6783"), ("fd99::200", 64, "[fd99::200]:6783")]
    {
        let lab = Lab::on_lan("floating", 2);
        // The kernel does not choose a deprecated address.
        lab.shell(
            1,
            &format!(
                "ip address add {floating}/{length} dev eth0 preferred_lft 0 {}",
                if length == 64 { "nodad" } else { "" }
            ),
        );
        lab.shell(2, "nft 'table inet replies { chain input { type filter hook input priority 0; iifname eth0 meta l4proto udp ct state new drop; }; }'");
        let hub = lab.join_hub([2], &[target]);
        lab.await_address(2, 1, target);
        lab.await_address(1, 2, "");
        lab.upload(2, &hub, 1_000_000);
        // Without the address, the hub takes the other one.
        lab.shell(2, "nft delete table inet replies");
        lab.shell(1, &format!("ip address delete {floating}/{length} dev eth0"));
        lab.await_address(2, 1, &target.replace("200", "1"));
        lab.await_ping(2, "a", &hub);
    }
}

#[test]
fn gossip_continues_if_a_node_sends_from_its_second_address() {
    // Host 2 is QUIC's client, which ignores unknown senders. Host 1 is the server, which follows them.
    for (sender, receiver) in [(1, 2), (2, 1)] {
        let lab = Lab::on_lan("second", 2);
        lab.shell(sender, "ip address add 10.99.0.200/24 dev eth0");
        lab.join_hub([2], &["h1"]);
        lab.shell(
            sender,
            "nft 'table ip second { chain out { type filter hook postrouting priority 200; \
             oifname eth0 udp sport 6783 ip saddr set 10.99.0.200; }; }'",
        );
        for (name, [from, to]) in [("there", [sender, receiver]), ("back", [receiver, sender])] {
            let manifest = policy(name, "{podSelector: {}, ingress: [{}]}");
            lab.weft_ok(from, &["policy", "apply", "-f", "-"], &manifest);
            await_text(name, || lab.weft(to, &["policy", "get"]).stdout);
        }
        assert!(!lab.log(receiver).contains("peer disconnected"));
    }
}

#[test]
fn flow_that_a_router_does_not_translate_is_tried_from_a_fresh_port() {
    let lab = sites("reboot", 2, &[(2, Nat::Restricted)]);
    let hub = lab.join_hub([2], &["h1"]);
    let forget_nat = || {
        lab.on_router(2, "nft flush chain ip nat out; conntrack -F");
        eventually("a flow without NAT", PATIENCE, || {
            let flows = lab
                .on_router(2, "conntrack -L -p udp --orig-port-src 6783 --reply-dst 192.168.2.2");
            if flows.is_empty() { Err("none yet".to_owned()) } else { Ok(()) }
        });
        lab.on_router(2, "nft add rule ip nat out oifname eth0 masquerade");
    };
    let is_at_usual_port =
        || connection(&lab, 1, 2).is_ok_and(|row| row["address"] == "203.0.113.2:6783");
    forget_nat();
    lab.await_sized_ping(2, "a", &hub, "3000");
    assert!(!is_at_usual_port());
    lab.on_router(2, "conntrack -D -p udp --orig-port-src 6783");
    lab.await_address(1, 2, "203.0.113.2:6783");

    // A daemon that starts behind such a router has no link yet.
    lab.ok(["kill", "1"]);
    forget_nat();
    lab.ok(["kill", "2"]);
    lab.launch(1, &[]);
    lab.launch(2, &["h1"]);
    lab.await_mesh(2 * PATIENCE);
    lab.await_ping(2, "a", &hub);
    assert!(!is_at_usual_port());
}

#[test]
fn dial_from_a_fresh_port_that_meets_a_link_stays_at_the_port_of_that_link() {
    let lab = sites("crossed", 2, &[]);
    [1, 2].into_iter().for_each(|host| lab.launch(host, &[]));
    // Of two links, that of the dialler with the lower name stays.
    let [low, high] = if name(&lab, 1) < name(&lab, 2) { [1, 2] } else { [2, 1] };
    let drop_at_high = |table: &str, ports: &str| {
        let rule = format!("udp dport 6783 udp sport {ports} counter drop");
        let chain = format!("chain input {{ type filter hook input priority 0; {rule}; }}");
        lab.shell(high, &format!("nft 'table inet {table} {{ {chain}; }}'"));
    };
    let connect = |from, to| lab.weft_ok(from, &["connect", &format!("203.0.113.{to}")], "");
    drop_at_high("usual", "6783");
    drop_at_high("fresh", "!= 6783");
    connect(low, high);
    eventually("a dial from a fresh port", PATIENCE, || match lab.counted(high, "fresh") {
        0 => Err("none yet".to_owned()),
        _ => Ok(()),
    });
    lab.shell(high, "nft delete table inet usual");
    connect(high, low);
    // The dial repeats its first packet, which now takes the path of the other link.
    eventually("the link of the lower name", PATIENCE, || match connection(&lab, low, high)? {
        row if row["direction"] == "out" => Ok(()),
        row => Err(row.to_string()),
    });
    await_path(&lab, [1, 2], "direct");
    for host in [1, 2] {
        let log = lab.log(host);
        assert!(!log.contains("at a new address") && !log.contains("peer disconnected"), "{log}");
    }
}

#[test]
fn nodes_behind_one_nat_talk_within_their_lan() {
    let lab = sites("samenat", 3, &[(2, Nat::Restricted)]);
    lab.move_into_lan(3, 2);
    lab.join_hub([2, 3], &["h1"]);
    lab.await_address(2, 3, "192.168.2.3:");
    lab.await_address(3, 2, "192.168.2.2:");
    lab.on_router(2, "ip link set eth0 down");
    let new = lab.pod(3, "b");
    eventually("the loss of the hub", PATIENCE, || match connection(&lab, 2, 1) {
        Ok(row) if row["state"] == "established" => Err(row.to_string()),
        _ => Ok(()),
    });
    lab.await_ping(2, "a", &new);
    lab.assert_stayed_connected([2, 3]);
}

#[test]
fn address_that_is_routed_through_the_mesh_is_not_used() {
    let lab = sites("inside", 4, &[(2, Nat::Symmetric), (3, Nat::Symmetric)]);
    lab.move_into_lan(4, 3);
    lab.join_hub(2..=4, &["h1"]);
    // From then on, h4 reports the address of h3 in the LAN.
    lab.await_address(4, 3, "192.168.3.2:");
    await_path(&lab, [2, 3], "relay");
    let ends = [2, 3].map(|host| {
        lab.weft_ok(host, &["expose"], "").split('/').next().unwrap().trim().to_owned()
    });
    for (host, far, own_end, far_end) in [(2, 3, &ends[0], &ends[1]), (3, 2, &ends[1], &ends[0])] {
        lab.count(host, "inside", "postrouting", "oifname s2s udp dport 6783");
        lab.shell(host, &format!(
            "ip link add s2s mtu 1300 type vxlan id 5 local {own_end} remote {far_end} dstport 4789; ip link set s2s up
            ip address add 192.168.99.{host}/24 dev s2s
            ip route add 192.168.{far}.0/24 via 192.168.99.{far} src 192.168.{host}.2"));
    }
    eventually("the LAN through the mesh", PATIENCE, || {
        let ping = lab.exec(2, &["ping", "-c1", "-W1", "192.168.3.2"]);
        if ping.code == 0 { Ok(()) } else { Err(ping.stdout) }
    });
    // A new link starts a search at once. It sends one probe to the outside address for each one to that in the LAN.
    let before = lab.counted(2, "inside");
    lab.ok(["kill", "2"]);
    lab.count(2, "outside", "postrouting", "ip daddr 203.0.113.3 udp length 49");
    lab.launch(2, &["h1"]);
    eventually("a round of hole punching", 2 * PATIENCE, || {
        let bytes = lab.counted(2, "outside");
        if bytes >= 24 * 69 { Ok(()) } else { Err(format!("{bytes} bytes")) }
    });
    assert_eq!(lab.counted(2, "inside"), before);
    await_path(&lab, [2, 3], "relay");
}

#[test]
fn node_joins_where_only_576_bytes_pass() {
    let lab = Lab::up("narrow", 2);
    // As on a wire, the network sees single datagrams.
    (1..=2).for_each(|host| drop(lab.shell(host, "ethtool -K eth0 tx-udp-segmentation off")));
    lab.ok(["cut", "1", "2", "--over", "576"]);
    let hub = lab.join_hub([2], &["h1"]);
    lab.upload(2, &hub, 200_000);
    let check = lab.weft(2, &["check", "--peer", "203.0.113.1"]).stdout;
    assert!(check.contains("answers at 203.0.113.1:6783"), "{check}");
}

#[test]
#[ignore = "needs tayga"]
fn node_behind_nat64_reaches_all_ipv4_nodes_directly() {
    let lab = sites("nat64", 3, &[(2, Nat::Restricted)]);
    lab.shell(2, "ip -4 address flush dev eth0; ip address add 2001:db8:1::a/64 dev eth0 nodad; ip route add default via 2001:db8:1::1");
    let config = lab.dir().join("tayga.conf");
    std::fs::write(&config, "tun-device nat64\nipv4-addr 192.168.255.1\nprefix 2001:db8:64::/96\nmap 192.168.255.10 2001:db8:1::a\n").unwrap();
    lab.on_router(2, &format!(
        "sysctl -qw net.ipv6.conf.all.forwarding=1; ip address add 2001:db8:1::1/64 dev lan nodad; tayga -c {} --mktun
        ip link set nat64 up; ip route add 192.168.255.0/24 dev nat64; ip route add 2001:db8:64::/96 dev nat64", config.display()));
    let _tayga =
        crate::harness::Background::start(inside(&lab.router(2), "tayga").arg("-dc").arg(&config));
    let hub = lab.join_hub([3], &["h1"]);
    lab.launch(2, &["[2001:db8:64::203.0.113.1]:6783"]);
    lab.await_address(2, 3, "[2001:db8:64::cb00:7103]");
    lab.pod(2, "a");
    lab.await_sized_ping(2, "a", &hub, "1300");
}

#[test]
fn marks_of_congestion_cross_the_tunnel_and_dscp_only_if_wanted() {
    // Some kernels ignore `ip6 ecn set`.
    for (target, family, copy, dscp, mark) in [
        ("203.0.113.1", "ip", "off", "cs0", "ip ecn set ce"),
        ("[3fff:99::1]", "ip6", "on", "ef", "@nh,0,16 set 0x6bb0"),
    ] {
        let lab = Lab::up("ecn", 2);
        let hub = lab.join_hub([2], &[&format!("{target}:6783"), "--copy-dscp", copy]);
        let rule = format!("iifname eth0 {family} dscp {dscp} {family} ecn ect1 counter {mark}");
        lab.shell(1, &format!("nft 'table inet router {{ chain in {{ type filter hook prerouting priority -400; {rule}; }}; }}'"));
        let only_marked = "table ip pod { chain in { type filter hook input priority 0; icmp type echo-request ip ecn != ce drop; }; }";
        assert_eq!(lab.podexec(1, "a", &["nft", only_marked]).code, 0);
        let ping = lab.podexec(2, "a", &["ping", "-c1", "-w20", "-Q", "0xb9", &hub]);
        assert_eq!(ping.code, 0, "{}", lab.shell(1, "nft list table inet router"));
        assert!(lab.counted(1, "router") > 0);
    }
}
