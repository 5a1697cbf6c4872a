//! The Pods of the network from which a cluster moves, and a member outside the cluster that uses its Services.

use serde_json::json;

use super::{Capture, MASQUERADED, assert_blocked, await_answer, serve, shell};
use crate::harness::{Lab, PATIENCE, Promise, eventually};
use crate::kubernetes::Cluster;

const FLAGS: [&str; 2] = ["--old-range=10.244.0.0/16", "--gateway-to=10.96.0.0/24"];

/// Gives a host Flannel's layout with one Pod. Returns the Pod's namespace and address.
fn old_pod(cluster: &Cluster, host: usize) -> (String, String) {
    let (lab, name, other) = (&cluster.lab, format!("old{host}"), 3 - host);
    let (gateway, address) = (format!("10.244.{host}.1"), format!("10.244.{host}.2"));
    let pod = lab.lan(host, &name, &[[&format!("{gateway}/24"), &format!("{address}/24")]]);
    shell(&pod, &format!("ip route add default via {gateway}"));
    lab.shell(host, &format!("ip route add 10.244.{other}.0/24 via 10.99.0.{other}"));
    lab.shell(
        host,
        "sysctl -qw net.ipv4.ip_forward=1 net.ipv4.conf.all.rp_filter=1
        iptables -t nat -A POSTROUTING -s 10.244.0.0/16 ! -d 10.244.0.0/16 -j MASQUERADE
        iptables -t nat -A POSTROUTING -s 10.32.0.0/12 -d 10.244.0.0/16 -j MASQUERADE",
    );
    cluster.kube_pod(&name, host, "friend");
    let status = json!({"status": {"podIP": address, "podIPs": [{"ip": address}]}}).to_string();
    cluster.kubectl(&["patch", "pod", &name, "--subresource", "status", "-p", &status]);
    (pod, address)
}

#[test]
#[ignore = "needs an API server"]
fn old_and_new_pods_reach_each_other_under_policies() {
    let cluster = Cluster::start(Lab::on_lan("oldpods", 3));
    let lab = &cluster.lab;
    for host in 1..=2 {
        cluster.node_at(host, &[&lab.address(host)]);
        cluster.kube_pod(&format!("new{host}"), host, "friend");
    }
    let [old1, old2] = [1, 2].map(|host| old_pod(&cluster, host));
    cluster.launch_with(1, &FLAGS);
    cluster.launch_with(2, &FLAGS[..1]);
    lab.launch(3, &["--ipalloc-init=observer", &lab.address(1)]);
    lab.await_mesh(PATIENCE);
    let [new1, new2] = [1, 2].map(|host| lab.pod_with(host, &format!("new{host}"), MASQUERADED));
    let _servers = [&old1, &old2, &new1, &new2].map(|(pod, address)| serve(pod, address));
    let talks = |(pod, from): &(String, String), (_, to): &(String, String)| {
        await_answer(pod, to, to, from)
    };
    let all_talk = || {
        for (old, new) in [(&old1, &new1), (&old1, &new2), (&old2, &new1), (&old2, &new2)] {
            talks(old, new);
            talks(new, old);
        }
    };
    all_talk();
    // A host port of an old Pod.
    lab.shell(
        2,
        &format!(
            "iptables -t nat -A PREROUTING -d 10.99.0.2 -p tcp --dport 80 -j DNAT --to {}",
            old2.1
        ),
    );
    lab.await_diversion(1, "pods", "10.99.0.2", true);
    await_answer(&new1.0, "10.99.0.2", &old2.1, "10.99.0.1");
    let capture = Capture::start(lab, &lab.namespace(2));
    all_talk();
    assert_ne!(capture.packets("udp port 6783"), "");
    Promise::Encryption.check(|| assert_eq!(capture.packets("tcp port 80"), ""));

    lab.shell(1, &format!("iptables -t nat -A PREROUTING -d 10.96.0.9 -j DNAT --to {}", new2.1));
    let (outsider, _) = lab.pod_with(3, "outsider", MASQUERADED);
    let gateway = lab.shell(1, "ip -4 -o address show weft | grep -Eo '[0-9.]+/' | tr -d /");
    await_answer(&outsider, "10.96.0.9", &new2.1, gateway.trim());
    await_answer(&new1.0, "10.96.0.9", &new2.1, &new1.1);
    for host in 1..=2 {
        eventually("a host that does not route its Services", PATIENCE, || {
            let routes = lab.shell(host, "ip route show table all");
            (!routes.contains("10.96.0.0")).then_some(()).ok_or(routes)
        });
    }

    cluster.kube_pod("old1", 1, "stranger");
    cluster.apply(&json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "friends", "namespace": "default"},
        "spec": {"podSelector": {}, "ingress": [{"from": [{"podSelector": {"matchLabels": {"app": "friend"}}}]}]},
    }));
    for host in 1..=2 {
        lab.await_status(host, "the policy", |status| status["policy"]["policies"] == 1);
    }
    lab.await_saying(
        2,
        "policy explain --from default/old1 --to default/new2 --port 80",
        0,
        "denied",
    );
    Promise::Isolation
        .check(|| [&new2, &old2].map(|(_, to)| assert_blocked(lab, 2, &old1.0, [&old1.1, to])));
    for (from, to) in [(&old2, &new1), (&new1, &old2), (&old2, &old1)] {
        talks(from, to);
    }
}
