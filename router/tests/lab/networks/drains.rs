//! Connections through a gateway that is no longer the first choice.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

use super::MASQUERADED;
use crate::harness::{Lab, PATIENCE, eventually};
use crate::probe::open;

/// h4 is a machine in the LAN of the gateways h2 and h3.
#[test]
fn idle_connections_stay_with_a_drained_gateway_beside_thousands_of_new_ones() {
    let lab = Lab::on_lan("drain", 4);
    for host in 2..=4 {
        lab.shell(host, &format!("ip address add 192.168.7.{host}/24 dev eth0"));
    }
    lab.launch(1, &["--ipalloc-init", "founder"]);
    (2..=3).for_each(|host| lab.launch(host, &["h1"]));
    lab.ok(["ready", "1", "2", "3"]);
    let (pod, _) = lab.pod_with(1, "client", MASQUERADED);
    let bound = open(&lab.namespace(4)).run(|| TcpListener::bind("192.168.7.4:80"));
    let listener = bound.expect("the namespace exists").expect("the port is free");
    let server = listener.local_addr().expect("it is bound");
    let pod = open(&pod);
    let connect = || {
        let dialled = pod.run(|| TcpStream::connect_timeout(&server, PATIENCE));
        let client = dialled.expect("the namespace exists")?;
        client.set_read_timeout(Some(PATIENCE))?;
        let (accepted, gateway) = listener.accept()?;
        accepted.set_read_timeout(Some(PATIENCE))?;
        std::io::Result::Ok((client, accepted, gateway.ip().to_string()))
    };
    let await_gateway = |wanted: &str| {
        eventually(&format!("a connection through {wanted}"), PATIENCE, || {
            let (.., gateway) = connect().map_err(|error| error.to_string())?;
            (gateway == wanted).then_some(()).ok_or(gateway)
        });
    };
    lab.command(2, "route add 192.168.7.0/24 --priority 10");
    lab.command(3, "route add 192.168.7.0/24");
    lab.await_routes(1, &["active", "standby"]);
    (1..=3).for_each(|host| lab.settle(host));
    await_gateway("192.168.7.2");
    let mut idle: Vec<_> = (0..300).map(|_| connect().expect("the server answers")).collect();

    lab.command(2, "route add 192.168.7.0/24 --priority 200");
    await_gateway("192.168.7.3");
    (0..3000).for_each(|_| drop(connect().expect("the server answers")));
    for (client, accepted, gateway) in &mut idle {
        assert_eq!(gateway, "192.168.7.2");
        // A forgotten connection would follow the server's last packet.
        await_gateway("192.168.7.3");
        client
            .write_all(b"x")
            .and_then(|()| accepted.read_exact(&mut [0]))
            .expect("the connection goes on");
    }
}
