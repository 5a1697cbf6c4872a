//! Connections to the addresses of the Nodes of Kubernetes.

use super::{Capture, MASQUERADED, SECRET, await_answer, serve, shell};
use crate::harness::{Lab, PATIENCE, Promise, eventually};
use crate::kubernetes::Cluster;

const RANGES: &str = "--ipalloc-range=10.32.0.0/12,fd00:77::/48";

/// The addresses of the first two Nodes.
const ONE: [&str; 2] = ["10.99.0.1", "fd99::1"];
const TWO: [&str; 2] = ["10.99.0.2", "fd99::2"];

impl Lab {
    /// Waits until an address is in a set of a host's rules, or is not.
    #[track_caller]
    pub(super) fn await_diversion(&self, host: usize, set: &str, address: &str, is_in: bool) {
        let set = format!("nodes_for_{set}_ip{}", if address.contains(':') { "6" } else { "" });
        eventually(&format!("{address} in {set}: {is_in}"), PATIENCE, || {
            let listed = self.exec(host, &["nft", "list", "set", "inet", "weft_networks", &set]);
            (listed.code == 0 && listed.stdout.contains(address) == is_in)
                .then_some(())
                .ok_or(listed.stdout)
        });
        self.settle(host);
    }

    /// Returns whether the connections of `talk` can be read on a host's uplink.
    fn is_readable(&self, host: usize, talk: impl FnOnce()) -> bool {
        let _ = std::fs::remove_file(self.dir().join(format!("{}.pcap", self.namespace(host))));
        let capture = Capture::start(self, &self.namespace(host));
        talk();
        // The capture has all earlier packets when it has this one.
        eventually("the last packet", PATIENCE, || {
            self.shell(host, "echo end | socat -u - UDP4-DATAGRAM:10.99.0.255:9,broadcast");
            (!capture.packets("udp port 9").is_empty()).then_some(()).ok_or(String::new())
        });
        let bytes = std::fs::read(&capture.0).expect("the capture");
        String::from_utf8_lossy(&bytes).contains(SECRET)
            || !capture.packets("tcp port 80").is_empty()
    }
}

#[test]
#[ignore = "needs an API server"]
fn connections_to_nodes_take_the_mesh_and_keep_their_source() {
    let lab = Lab::on_lan("nodes", 3);
    lab.ok(["nat", "3", "restricted"]);
    (1..=2).for_each(|host| drop(lab.shell(host, "ip route replace default via 10.99.0.254")));
    lab.shell(2, "echo 1 >/proc/sys/net/ipv4/conf/all/rp_filter");
    let edge = lab.shell(3, "ip -4 -o address show eth0 | grep -Eo '[0-9.]+/' | tr -d /");
    let (edge, cluster) = (edge.trim(), Cluster::start(lab));
    let (lab, hosts) = (&cluster.lab, [1, 2, 3].map(|it| cluster.lab.namespace(it)));
    for (host, addresses) in (1..).zip([&ONE[..], &TWO, &[edge]]) {
        cluster.node_at(host, addresses);
        cluster.kube_pod(&format!("p{host}"), host, "client");
    }
    (1..=3).for_each(|host| cluster.launch_with(host, &[RANGES]));
    lab.await_mesh(PATIENCE);
    let _servers = [1, 2, 3].map(|it| serve(&lab.namespace(it), &format!("h{it}")));
    let pods = [1, 2, 3].map(|it| lab.pod_with(it, &format!("p{it}"), MASQUERADED).0);
    let for_pods = [(1, TWO[0]), (1, TWO[1]), (2, ONE[0]), (2, ONE[1]), (2, edge), (3, TWO[0])];
    for (host, address) in for_pods {
        lab.await_diversion(host, "pods", address, true);
    }
    lab.await_diversion(2, "host", edge, true);

    let far = crate::mesh::address_of(lab, 3, "p3");
    let node_port = format!("-t nat -A PREROUTING -p tcp --dport 81 -j DNAT --to {far}:80");
    lab.shell(
        1,
        &format!("iptables {node_port}; iptables -t nat -A POSTROUTING -d {far} -j MASQUERADE"),
    );
    let _backend = serve(&pods[2], "p3");
    eventually("a NodePort that leads to a third node", PATIENCE, || {
        let ask = format!("echo | socat -T2 -t2 - TCP:{}:81,connect-timeout=0.3 || true", ONE[0]);
        Some(shell(&pods[1], &ask)).filter(|it| it.starts_with("p3 ")).ok_or(String::new())
    });

    let talk = || {
        for (one, two) in ONE.into_iter().zip(TWO) {
            await_answer(&pods[0], two, "h2", one);
            await_answer(&pods[1], one, "h1", two);
        }
        await_answer(&pods[2], TWO[0], "h2", edge);
        await_answer(&pods[1], edge, "h3", TWO[0]);
        await_answer(&hosts[1], edge, "h3", TWO[0]);
        let long = format!("head -c 1000000 /dev/zero | socat -T20 -t20 - TCP:{edge}:80");
        assert!(shell(&hosts[1], &long).starts_with("h3 "));
    };
    Promise::Encryption.check(|| assert!(!lab.is_readable(2, talk)));
    assert!(
        !lab.shell(2, &format!("ip route get {edge}")).contains("mtu"),
        "the underlay keeps its MTU"
    );
    lab.says(1, &format!("trace default/p1 {} 80", TWO[0]), 0, "h2");
    let between_hosts =
        || ONE.into_iter().zip(TWO).for_each(|(one, two)| await_answer(&hosts[1], one, "h1", two));
    assert!(lab.is_readable(2, between_hosts));

    let restart = |mode: &str| {
        lab.ok(["kill", "2"]);
        cluster.launch_with(2, &[RANGES, "--node-traffic", mode]);
    };
    restart("off");
    lab.await_diversion(1, "pods", TWO[0], false);
    assert!(lab.is_readable(2, || await_answer(&pods[0], TWO[0], "h2", ONE[0])));
    restart("all");
    for (one, two) in ONE.into_iter().zip(TWO) {
        lab.await_diversion(2, "host", one, true);
        lab.await_diversion(1, "pods", two, true);
    }
    Promise::Encryption.check(|| assert!(!lab.is_readable(2, between_hosts)));

    let api =
        format!("socat -u /dev/null TCP:{}:{},connect-timeout=20", ONE[0], cluster.server.port);
    eventually("the port of the API server", PATIENCE, || {
        let rules = lab.ruleset(2, &[]);
        rules.contains(&cluster.server.port.to_string()).then_some(()).ok_or(rules)
    });
    (1..=2).for_each(|host| drop(lab.ok(["kill", &host.to_string()])));
    lab.shell(2, &api);
    lab.shell(1, "iptables -t nat -A PREROUTING -p tcp --dport 9345 -j REDIRECT --to-ports 80");
    lab.shell(2, &format!("socat -u /dev/null TCP:{}:9345,connect-timeout=20", ONE[0]));
    assert!(!lab.is_readable(2, || assert!(super::ask(&hosts[1], ONE[0]).is_err())));
}

#[test]
#[ignore = "needs an API server"]
fn host_port_returns_to_the_host_only_when_the_daemon_and_all_pods_are_gone() {
    let cluster = Cluster::start(Lab::on_lan("killall", 2));
    let (lab, [host, client]) = (&cluster.lab, [1, 2].map(|it| cluster.lab.namespace(it)));
    cluster.node_at(1, &ONE[..1]);
    cluster.kube_pod("web", 1, "web");
    cluster.launch_with(1, &[]);
    lab.attach(1, "web", &["--publish", "80:80"]);
    let pod = lab.pod_namespace(1, "web");
    let _servers = [serve(&pod, "web"), serve(&host, "h1")];
    await_answer(&client, ONE[0], "web", TWO[0]);
    lab.await_saying(1, &format!("trace {} {} 80", TWO[0], ONE[0]), 0, "from the Pod to eth0");
    eventually("the Pod's route", PATIENCE, || {
        Some(lab.shell(1, "ip -4 route show table local"))
            .filter(|it| it.contains("dev wv"))
            .ok_or(String::new())
    });
    lab.ok(["kill", "1", "-9"]);
    eventually("the end of the TAP", PATIENCE, || {
        Some(lab.shell(1, "ip link")).filter(|it| !it.contains("weft-tap")).ok_or(String::new())
    });
    await_answer(&client, ONE[0], "web", TWO[0]);
    shell(&pod, "ip link delete eth0");
    await_answer(&client, ONE[0], "h1", TWO[0]);
}
