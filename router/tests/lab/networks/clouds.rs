//! Gateways in the networks of clouds, and in untidy LANs.

use super::{MASQUERADED, await_answer, serve, shell};
use crate::harness::Lab;

#[test]
fn gateway_reaches_the_other_subnets_of_its_vpc_by_its_default_route() {
    let lab = Lab::on_lan("vpc", 2).with_pair(&[]);
    let router = lab.lan(1, "router", &[["172.31.1.2/24", "172.31.1.1/24"]]);
    shell(&router, "ip address add 172.31.2.50/32 dev lo");
    lab.shell(1, "ip -6 route flush default; ip route replace default via 172.31.1.1");
    let _server = serve(&router, "database");
    lab.says(1, "route add 172.31.0.0/16", 0, "by its default route");
    let (pod, _) = lab.pod_with(2, "a", MASQUERADED);
    await_answer(&pod, "172.31.2.50", "database", "172.31.1.2");
}

#[test]
fn node_in_a_lan_with_kept_addresses_is_reached_like_any_machine() {
    let lab = Lab::up("keptnode", 3);
    let cable = format!("ip link add lan up type veth peer name lan netns {}", lab.namespace(3));
    lab.shell(2, &format!("{cable}; ip address add 192.168.1.2/24 dev lan"));
    lab.shell(3, "ip link delete eth0; ip link set lan up; ip address add 192.168.1.3/24 dev lan");
    let _server = serve(&lab.namespace(3), "server");
    lab.launch(1, &["--ipalloc-init", "founder"]);
    lab.launch(2, &["h1", "--gateway-to", "192.168.1.0/24+keep-addresses"]);
    lab.launch(3, &["192.168.1.2"]);
    let [(pod, _), _] = [1, 3].map(|host| lab.pod_with(host, "a", MASQUERADED));
    await_answer(&pod, "192.168.1.3", "server", "192.168.1.2");
}
