//! The effects of Weft's IPv6 forwarding on the host's own routing.

use crate::harness::{DUAL_STACK, Lab, PATIENCE, eventually};
use crate::waits::await_text;

#[test]
fn host_leaves_a_dead_ipv6_router_until_it_returns() {
    const SERVER: &str = "2001:db8::50";
    let lab = Lab::on_lan("routers", 3).with_founder(&DUAL_STACK);
    lab.weft_ok(1, &["expose"], "");
    lab.shell(1, "ip -6 route delete default");
    for router in [2, 3] {
        lab.shell(router, &format!("ip address add {SERVER} dev lo"));
        lab.shell(1, &format!("ip route add default via fd99::{router} metric {router}00"));
    }
    lab.shell(2, "ip address delete fd99::2/64 dev eth0");
    eventually("an answer through the second router", PATIENCE, || {
        let ping = lab.exec(1, &["ping", "-nc1", "-W1", SERVER]);
        (ping.code == 0).then_some(()).ok_or(ping.stdout)
    });

    lab.shell(2, "ip address add fd99::2/64 dev eth0 nodad");
    await_text("via fd99::2", || lab.shell(1, &format!("ip route get {SERVER}")));
}

#[test]
fn status_names_the_packets_that_a_router_with_frr_drops() {
    let lab = Lab::on_lan("frr", 3).with_founder(&DUAL_STACK);
    lab.weft_ok(1, &["expose"], "");
    lab.shell(3, "ip address add 2001:db8::50 dev lo");
    lab.shell(1, "ip route add 2001:db8::50 via fd99::3");
    lab.shell(
        2,
        "sysctl -w net.ipv6.conf.eth0.accept_redirects=0; ip route add 2001:db8::50 via fd99::1",
    );
    let dir = lab.host_dir(1).display().to_string();
    let _zebra = lab.spawn(1, &["socat", &format!("UNIX-LISTEN:{dir}/zebra.vty"), "/dev/null"]);
    let ping = || lab.exec(2, &["ping", "-nc1", "-W1", "2001:db8::50"]).stdout;
    let advice = "sysctl -w net.ipv6.conf.all.forwarding=1";
    await_text(advice, || {
        ping() + &lab.status(1).expect("the daemon runs")["problems"].to_string()
    });

    lab.shell(1, advice);
    await_text("1 received", ping);
    crate::firewall::await_warnings(&lab, &[]);
}
