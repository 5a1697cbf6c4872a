//! `weft trace` and `weft policy explain` for ways that the histories lack.

use super::{MASQUERADED, ask, await_answer, serve};
use crate::harness::{DUAL_STACK, Lab};
use crate::policies::{apply, policy};

#[test]
fn published_port_sees_a_pod_through_the_mesh_and_its_host_through_the_underlay() {
    let lab = Lab::on_lan("traceport", 2).with_pair(&DUAL_STACK);
    let _lan = lab.lan(2, "device", &[["192.168.7.1/24", "192.168.7.50/24"]]);
    lab.command(2, "route add 192.168.7.0/24");
    let (client, from) = lab.pod_with(1, "client", MASQUERADED);
    let web = lab.attach(2, "web", &["--namespace", "x", "--pod", "web", "--publish", "80:80"]);
    let _server = serve(&lab.pod_namespace(2, "web"), "web");
    let exposed = lab.weft_ok(2, &["expose"], "");
    let host = exposed.split('/').next().unwrap();
    await_answer(&client, "192.168.7.1", "web", &from);
    let peers = "[{ipBlock: {cidr: 10.99.0.0/24}}]";
    apply(
        &lab,
        &policy("underlay", &format!("{{podSelector: {{}}, ingress: [{{from: {peers}}}]}}")),
        1,
    );
    lab.ok(["weft", "1", "wait"]);
    await_answer(&client, "10.99.0.2", "web", "10.99.0.1");
    for (to, arrives) in [
        ("10.99.0.2", true),
        (host, false),
        ("192.168.7.1", false),
        ("fd99::2", false),
        (&web[0], false),
    ] {
        assert!(arrives || ask(&client, to).is_err(), "{to}");
        let (code, step) =
            if arrives { (0, "rule 0 of x/underlay") } else { (1, "no rule of x/underlay") };
        lab.await_saying(1, &format!("trace {from} {to} 80"), code, step);
        if !to.contains(':') {
            lab.await_saying(
                1,
                &format!("policy explain --from {from} --to {to} --port 80"),
                0,
                step,
            );
        }
    }
}

#[test]
fn trace_doubts_a_gateway_whose_replies_do_not_return() {
    let lab = Lab::on_lan("traceback", 2).with_pair(&[]);
    let device = lab.lan(2, "device", &[["192.168.7.1/24", "192.168.7.50/24"]]);
    let _server = serve(&device, "device");
    lab.command(2, "route add 192.168.7.0/24");
    let (client, from) = lab.pod_with(1, "client", MASQUERADED);
    await_answer(&client, "192.168.7.50", "device", "192.168.7.1");
    let trace = |to: &str| format!("trace {from} {to} 80");
    lab.await_saying(1, &trace("192.168.7.50"), 0, "leaves by lan from 192.168.7.1");
    assert!(ask(&client, "192.168.7.51").is_err());
    lab.await_saying(1, &trace("192.168.7.51"), 1, "192.168.7.51 has not answered");
    lab.shell(2, "sysctl -w net.ipv4.ip_forward=1 net.ipv4.conf.lan.forwarding=0");
    assert!(ask(&client, "192.168.7.50").is_err());
    lab.await_saying(1, &trace("192.168.7.50"), 1, "reply: last seen before routing");
}
