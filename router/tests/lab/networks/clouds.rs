//! Gateways in the networks of clouds, and in untidy LANs.

use super::{MASQUERADED, await_answer, serve, shell};
use crate::harness::Lab;

#[test]
fn gateway_reaches_the_other_subnets_of_its_vpc_by_its_default_route() {
    let lab = Lab::pair("vpc", &[]);
    let router = lab.lan(1, "router", &[["172.31.1.2/24", "172.31.1.1/24"]]);
    shell(&router, "ip address add 172.31.2.50/32 dev lo");
    lab.shell(1, "ip -6 route flush default; ip route replace default via 172.31.1.1");
    let _server = serve(&router, "database");
    lab.says(1, "route add 172.31.0.0/16", 0, "by its default route");
    let (pod, _) = lab.pod_with(2, "a", MASQUERADED);
    await_answer(&pod, "172.31.2.50", "database", "172.31.1.2");
}
