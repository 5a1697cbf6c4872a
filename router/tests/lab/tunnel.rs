//! Networks that pass only QUIC. Data packets are then sent inside the control connection.

use crate::harness::{Lab, PATIENCE, eventually};
use crate::mesh::address_of;
use crate::paths::{assert_answered, connection, pings};

/// Waits until both hosts use this transport for their packets to each other, on a direct path.
#[track_caller]
fn await_transport(lab: &Lab, hosts: [usize; 2], transport: &str) {
    for (host, to) in [(hosts[0], hosts[1]), (hosts[1], hosts[0])] {
        eventually(&format!("{transport} from h{host} to h{to}"), 2 * PATIENCE, || {
            let row = connection(lab, host, to)?;
            let expected = row["transport"] == transport
                && row["path"] == "direct"
                && row["state"] == "established";
            if expected { Ok(()) } else { Err(row.to_string()) }
        });
    }
}

/// Waits until two pings are answered: one that fills a packet, and one that is larger than any packet.
fn await_large_pings(lab: &Lab, host: usize, pod: &str, address: &str) {
    for size in ["1300", "8000"] {
        lab.await_sized_ping(host, pod, address, size);
    }
}

#[test]
fn data_packets_are_tunnelled_while_the_network_drops_them() {
    let lab = Lab::mesh("quiconly");
    lab.pod(1, "a");
    let two = lab.pod(2, "a");
    lab.await_ping(1, "a", &two);
    await_transport(&lab, [1, 2], "udp");
    let pings = pings(&lab, 1, "a", &two);
    lab.ok(["cut", "1", "2", "--data"]);
    await_transport(&lab, [1, 2], "quic");
    lab.await_ping(1, "a", &two);
    await_large_pings(&lab, 1, "a", &two);
    let row = connection(&lab, 1, 2).expect("a connection");
    assert!(
        row["detail"].as_str().is_some_and(|text| text.contains("using QUIC instead")),
        "{row}"
    );
    let text = lab.weft(1, &["status", "connections"]).stdout;
    assert!(text.contains("quic"), "{text}");

    lab.ok(["heal"]);
    await_transport(&lab, [1, 2], "udp");
    lab.await_ping(1, "a", &two);
    assert_answered(pings);
    lab.assert_stayed_connected([1, 2]);
}

#[test]
fn nodes_form_a_mesh_on_a_network_that_passes_only_quic() {
    let lab = Lab::up("quicstart", 2);
    lab.ok(["cut", "1", "2", "--data"]);
    lab.launch(1, &["--ipalloc-init", "founder"]);
    lab.launch(2, &["h1"]);
    lab.await_mesh(2 * PATIENCE);
    await_transport(&lab, [1, 2], "quic");
    lab.pod(1, "a");
    let two = lab.pod(2, "a");
    lab.await_ping(1, "a", &two);
    // Drop all packets for some time, then none.
    lab.ok(["cut", "1", "2"]);
    eventually("the failed connection in the status", PATIENCE, || match connection(&lab, 1, 2) {
        Ok(row) if row["state"] == "established" => Err(row.to_string()),
        _ => Ok(()),
    });
    lab.ok(["heal"]);
    await_transport(&lab, [1, 2], "udp");
    lab.await_ping(1, "a", &two);
}

#[test]
fn tunnel_option_forces_the_transport_of_its_own_node() {
    let lab = Lab::up("quicflag", 3);
    lab.launch(1, &["--ipalloc-init", "founder", "--tunnel", "quic"]);
    lab.launch(2, &["h1", "--tunnel", "quic"]);
    lab.launch(3, &["h1", "h2", "--tunnel", "udp"]);
    lab.await_mesh(2 * PATIENCE);
    await_transport(&lab, [1, 2], "quic");
    for host in 1..=3 {
        lab.pod(host, "a");
    }
    for (host, to, transport) in [(1, 3, "quic"), (3, 1, "udp")] {
        let row = connection(&lab, host, to).expect("a connection");
        assert_eq!(row["transport"], transport, "{row}");
    }
    let [two, three] = [2, 3].map(|host| address_of(&lab, host, "a"));
    for address in [&two, &three] {
        lab.await_ping(1, "a", address);
        await_large_pings(&lab, 1, "a", address);
    }
    // A relay can be reached through a tunnel, too. Here h2 and h3 cannot reach each other directly.
    lab.ok(["cut", "2", "3"]);
    eventually("a path through h1", 2 * PATIENCE, || {
        let row = connection(&lab, 3, 2)?;
        let expected = row["path"] == "relay" && row["state"] == "established";
        if expected { Ok(()) } else { Err(row.to_string()) }
    });
    lab.await_ping(3, "a", &two);
    lab.await_ping(2, "a", &three);

    let refused = lab.run(3, &["--tunnel", "sctp"]);
    assert_eq!(refused.code, 2, "{}", refused.stderr);
    assert!(refused.stderr.contains("must be auto, udp, quic or tcp"), "{}", refused.stderr);
}
