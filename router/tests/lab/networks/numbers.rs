//! Hosts on which other software uses Weft's usual routing tables, priorities or marks.

use super::datagrams::Port;
use super::{MASQUERADED, await_answer, serve, shell};
use crate::harness::Lab;
use crate::waits::await_text;

#[test]
fn routing_tables_and_priorities_of_other_software_stay_as_they_are() {
    let lab = Lab::pair("numbers", &[]);
    let device = lab.lan(2, "device", &[["192.168.7.1/24", "192.168.7.50/24"]]);
    let _server = serve(&device, "device");
    lab.lan(1, "uplink", &[["192.168.70.2/24", "192.168.70.1/24"]]);
    let (pod, _) = lab.pod_with(1, "a", MASQUERADED);
    let take =
        |table| lab.shell(1, &format!("ip route add default via 192.168.70.1 table {table}"));
    take(69);
    lab.shell(1, "ip rule add priority 6783 fwmark 7 blackhole");
    lab.command(2, "route add 192.168.7.0/24");
    lab.command(2, "expose");
    await_answer(&pod, "192.168.7.50", "device", "192.168.7.1");
    await_text("lookup 70 ", || lab.shell(1, "ip rule"));
    take(70);
    await_text("lookup 6783070 ", || lab.shell(1, "ip rule"));
    lab.settle(1);
    let theirs = || {
        lab.shell(1, "ip route show table 69; ip route show table 70; ip rule | grep -E '^678|lookup (69|70) '")
    };
    let expected =
        "default via 192.168.70.1 dev lan \n".repeat(2) + "6783:\tfrom all fwmark 0x7 blackhole\n";
    assert_eq!(theirs(), expected);

    // The next daemon finds the routes in tables that it would not choose.
    lab.ok(["kill", "1", "-9"]);
    lab.shell(1, "ip route flush table 69");
    lab.launch(1, &[]);
    await_answer(&pod, "192.168.7.50", "device", "192.168.7.1");
    lab.settle(1);
    assert_eq!(lab.shell(1, "ip route show table 6783069"), "");
}

#[test]
fn lans_stay_connected_while_other_software_copies_and_sets_marks() {
    let lab = Lab::pair("marks", &[]);
    let devices = [1, 2].map(|host| {
        let [own, other] = [1, 50].map(|last| format!("192.168.{host}.{last}/24"));
        let device = lab.lan(host, &format!("device{host}"), &[[&own, &other]]);
        shell(&device, &format!("ip route replace default via 192.168.{host}.1"));
        lab.shell(host, "ip route replace default via 203.0.113.254");
        lab.command(host, "expose");
        lab.command(host, &format!("route add 192.168.{host}.0/24 --keep-addresses"));
        device
    });
    lab.settle(1);
    let (restore, save) = ("meta mark set ct mark", "ct mark set meta mark");
    // The last marks are those of Istio, of NetBird, and of a guide for two uplinks.
    let rules = [
        (restore, ""),
        (restore, save),
        ("meta mark set 1337", ""),
        ("meta mark set 0x1bd20", ""),
        ("meta mark set 200", ""),
    ];
    for (number, (first, last)) in (5000..).zip(rules) {
        lab.shell(
            2,
            &format!(
                "nft 'table ip theirs; delete table ip theirs; table ip theirs {{
            chain a {{ type filter hook prerouting priority -150; {first}; }}
            chain b {{ type route hook output priority -150; {first}; }}
            chain c {{ type filter hook postrouting priority -150; {last}; }}; }}'"
            ),
        );
        let client = Port::open(&devices[0], number);
        for (server, address) in [(&devices[1], "192.168.2.50"), (&lab.namespace(2), "192.168.2.1")]
        {
            let server = Port::at(server, address, number);
            for _ in 0..3 {
                client.reach(&server, address);
                server.reach(&client, "192.168.1.50");
            }
        }
    }
}
