//! Packets that take another way than the usual one: to a gateway itself, as a supposed reply, or with another source.

use std::io::{Read, Write};

use serde_json::json;

use super::datagrams::Port;
use super::{Capture, MASQUERADED, ask, await_answer, serve, shell};
use crate::denial::assert_dropped;
use crate::harness::{Lab, PATIENCE, eventually};
use crate::odd_hosts::connect;
use crate::tiers::admin;

const SERVER: &str = "198.51.100.7";

#[test]
fn closed_gateway_refuses_another_lan_at_its_own_programs_and_ports() {
    let lab = Lab::on_lan("closedgate", 2).with_pair(&[]);
    let guest = lab.lan(1, "guest", &[["192.168.1.1/24", "192.168.1.50/24"]]);
    lab.lan(2, "nas", &[["192.168.2.1/24", "192.168.2.50/24"]]);
    shell(&guest, "ip route add default via 192.168.1.1");
    lab.shell(2, "ip route replace default via 10.99.0.254");
    lab.attach(2, "db", &["--publish", "5001:5001/udp"]);
    (1..=2).for_each(|host| drop(lab.command(host, &format!("route add 192.168.{host}.0/24"))));
    lab.command(1, "expose");
    lab.settle(1);
    let ends = [(lab.namespace(2), 5000), (lab.pod_namespace(2, "db"), 5001)];
    let ends = ends.map(|(server, number)| [&guest, &server].map(|end| Port::open(end, number)));
    let drops = || {
        let listing =
            lab.shell(2, "nft list table inet weft_networks | grep -Po 'packets \\K\\d+'");
        listing.lines().map(|count| count.parse::<u64>().expect("a number")).sum::<u64>()
    };
    for [client, server] in &ends {
        assert_dropped("the guest's datagram", drops, || {
            client.send("192.168.2.1");
            !server.senders().is_empty()
        });
    }
    lab.says(1, "trace 192.168.1.50 192.168.2.1 5000/udp", 1, "is not exposed to 192.168.1.50");
    lab.command(2, "expose");
    ends.iter().for_each(|[client, server]| drop(client.reach(server, "192.168.2.1")));
}

/// h1 is the exit, and h3 stands for the Internet.
#[test]
fn exit_holds_if_the_server_speaks_first_and_for_further_addresses() {
    let lab = Lab::on_lan("exitways", 3);
    lab.shell(
        3,
        &format!("ip address add {SERVER}/32 dev eth0; ip route add 10.32.0.0/12 via 10.99.0.2"),
    );
    (1..=2).for_each(|host| drop(lab.shell(host, "ip route replace default via 10.99.0.3")));
    lab.launch(1, &["--ipalloc-init", "founder"]);
    lab.launch(2, &["h1"]);
    lab.ok(["ready", "1", "2"]);
    let (pod, address) =
        lab.pod_with(2, "phone", r#""ipMasq": true, "allowedAddresses": ["192.168.9.0/24"]"#);
    shell(&pod, "ip address add 192.168.9.5/32 dev lo");
    lab.shell(2, "sysctl -qw net.ipv4.conf.all.rp_filter=1; ip address add 203.0.113.2/32 dev lo");
    lab.command(2, "expose");
    lab.shell(3, &format!("ip route change 10.32.0.0/12 via 10.99.0.2 src {SERVER}"));
    let (mut waiting, mut events) = connect(&lab.namespace(3), &pod, &address);
    lab.command(2, "exit add out --via h1 --namespace default");
    lab.settle(2);
    events
        .write_all(b"x")
        .and_then(|()| waiting.read_exact(&mut [0]))
        .expect("the older connection goes on");
    lab.shell(2, &format!("ping -c 1 -w 60 -I 203.0.113.2 {address}"));
    let ends = |own: &str, number| {
        [Port::at(&pod, own, number), Port::at(&lab.namespace(3), SERVER, number)]
    };
    let [further, phone] = [ends("192.168.9.5", 5000), ends(&address, 5001)];
    for [client, server] in [&further, &phone] {
        assert_eq!(client.reach(server, SERVER), ["10.99.0.1"]);
        server.reach(client, "10.99.0.1");
    }
    let [phone, partner] = phone;
    eventually("a flow that the server has opened", PATIENCE, || {
        partner.send("10.99.0.1");
        let flows = lab.shell(
            2,
            &format!("conntrack -D -s {address} >/dev/null || true; conntrack -L -s {SERVER}"),
        );
        flows.contains("5001").then_some(()).ok_or(flows)
    });
    partner.senders();
    assert_eq!(phone.reach(&partner, SERVER), ["10.99.0.1"]);

    // A request that has come in by the uplink gets its reply there.
    let [server, client] = ends(&address, 5002);
    client.reach(&server, &address);
    assert_eq!(server.reach(&client, SERVER), [address.as_str()]);

    lab.command(2, "exit remove out");
    lab.settle(2);
    partner.senders();
    assert_eq!(phone.reach(&partner, SERVER), ["10.99.0.2"]);
}

#[test]
fn container_on_another_bridge_of_an_exposed_host_reaches_an_announced_network() {
    let lab = Lab::on_lan("guestway", 2).with_pair(&[]);
    let _server = serve(&lab.lan(2, "nas", &[["192.168.7.1/24", "192.168.7.50/24"]]), "nas");
    let guest = lab.lan(1, "guest", &[]);
    shell(&guest, "ip address add 172.17.0.2/16 dev eth0; ip route add default via 172.17.0.1");
    lab.shell(1, "ip link add docker0 up type bridge; ip link set lan master docker0; ip address add 172.17.0.1/16 dev docker0
        ip route replace default via 10.99.0.2; sysctl -qw net.ipv4.ip_forward=1 net.ipv4.conf.all.rp_filter=1
        iptables -t nat -A POSTROUTING -s 172.17.0.0/16 ! -o docker0 -j MASQUERADE");
    lab.command(2, "route add 192.168.7.0/24");
    lab.command(1, "expose");
    lab.settle(1);
    let capture = Capture::start(&lab, &lab.namespace(1));
    await_answer(&guest, "192.168.7.50", "nas", "192.168.7.1");
    lab.await_saying(1, "trace 172.17.0.2 192.168.7.50 80", 0, "gateway to 192.168.7.0/24");
    capture.assert_encrypted();
}

#[test]
fn node_that_masquerades_a_connection_applies_the_denial_for_its_sender() {
    let lab = Lab::on_lan("hidden", 2).with_pair(&[]);
    let [(client, from), (server, to)] = [1, 2].map(|host| lab.pod_with(host, "a", MASQUERADED));
    let _server = serve(&server, "server");
    lab.shell(
        1,
        &format!(
            "iptables -t nat -A PREROUTING -d 10.99.0.1 -p tcp --dport 80 -j DNAT --to {to}
        iptables -t nat -A POSTROUTING -m conntrack --ctstate DNAT -j MASQUERADE"
        ),
    );
    assert_ne!(eventually("the NodePort", PATIENCE, || ask(&client, "10.99.0.1")).1, from);
    let closed = admin("closed", "ingress: [{action: Deny, from: [{namespaces: {}}]}]");
    lab.weft_ok(1, &["policy", "apply", "-f", "-"], &closed);
    lab.settle(1);
    lab.assert_denied(1, &json!({"source": from, "destination": to}), || {
        ask(&client, "10.99.0.1").is_ok()
    });
    eventually("the NodePort for a host", PATIENCE, || ask(&lab.namespace(2), "10.99.0.1"));
}

/// h3 is a machine in the LAN of both gateways.
#[test]
fn stream_moves_to_a_new_gateway_while_its_server_sends_through_the_former_one() {
    let lab = Lab::on_lan("newgateway", 3);
    [1, 3].into_iter().for_each(|host| {
        drop(lab.shell(host, &format!("ip address add 192.168.7.{host}/24 dev eth0")))
    });
    lab.launch(1, &["--ipalloc-init", "founder"]);
    lab.launch(2, &["h1"]);
    lab.ok(["ready", "1", "2"]);
    let (pod, address) = lab.pod_with(2, "phone", MASQUERADED);
    lab.command(1, "route add 192.168.7.0/24");
    lab.settle(1);
    let [phone, partner] = [pod, lab.namespace(3)].map(|end| Port::open(&end, 5000));
    assert_eq!(phone.reach(&partner, "192.168.7.3"), ["192.168.7.1"]);
    partner.reach(&phone, "192.168.7.1");

    lab.shell(2, "ip address add 192.168.7.2/24 dev eth0");
    lab.command(2, "route add 192.168.7.0/24");
    lab.settle(2);
    eventually("the end of the former flow", PATIENCE, || {
        let flows = lab.shell(2, &format!("conntrack -L -s {address}"));
        partner.send("192.168.7.1");
        (!flows.contains("5000")).then_some(()).ok_or(flows)
    });
    crate::waits::await_text("5000", || lab.shell(2, "conntrack -L -s 192.168.7.3"));
    partner.senders();
    assert_eq!(phone.reach(&partner, "192.168.7.3"), ["192.168.7.2"]);
    phone.senders();
    partner.reach(&phone, "192.168.7.2");
}
