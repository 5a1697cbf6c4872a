//! Pods that reach the Internet through certain nodes.

use std::net::UdpSocket;

use nix::sched::{CloneFlags, unshare};
use weft_lab::Nat;

use super::{Capture, MASQUERADED, ask, assert_blocked, await_answer, serve, shell};
use crate::harness::{Lab, PATIENCE, Promise, eventually};
use crate::policies::policy;
use crate::probe::open;

/// The configuration of a Pod with the label that the exits select.
const CHOSEN: &str =
    r#""ipMasq": true, "args": {"cni": {"labels": [{"key": "exit", "value": "fixed"}]}}"#;

/// The address of a server on the Internet, which is behind the last host of a lab.
const SERVER: &str = "198.51.100.7";

/// h1 and h2 are exits, h3 is at a site behind a NAT, and h4 stands for the Internet.
#[test]
fn chosen_pods_leave_through_an_exit_and_never_directly() {
    let lab = Lab::on_lan("exit", 4);
    lab.nat(3, Nat::Restricted).expect("the NAT is set up");
    lab.shell(4, &format!("ip address add {SERVER}/32 dev eth0"));
    for namespace in [lab.namespace(1), lab.namespace(2), lab.router(3)] {
        shell(&namespace, "ip route replace default via 10.99.0.4");
    }
    let _servers = [serve(&lab.namespace(4), "internet"), serve(&lab.router(3), "router")];
    lab.launch(1, &["--ipalloc-init", "founder"]);
    lab.launch(2, &["h1"]);
    lab.launch(3, &["h1", "h2"]);
    let (early, address) = lab.pod_with(3, "early", CHOSEN);
    let (other, _) = lab.pod_with(3, "other", MASQUERADED);
    await_answer(&early, SERVER, "internet", "10.99.0.3");
    lab.await_saying(3, "ping h2 --count 1", 0, "h2");
    lab.says(3, "exit add fixed --via h2 --namespace shop", 0, "no Pod takes this exit");
    lab.command(3, "exit add fixed --via h2,h1 --label exit=fixed");
    await_answer(&early, SERVER, "internet", "10.99.0.2");
    await_answer(&other, SERVER, "internet", "10.99.0.3");
    // Private networks are not the Internet, unless the operator names them.
    await_answer(&early, "192.168.3.1", "router", "192.168.3.2");
    await_answer(&early, "10.99.0.4", "internet", "10.99.0.3");
    lab.command(3, "exit add fixed --via h2,h1 --label exit=fixed --also-to 10.99.0.4");
    await_answer(&early, "10.99.0.4", "internet", "10.99.0.2");
    lab.await_saying(1, &format!("trace {address} {SERVER} 80"), 0, "by the exit fixed at h2");
    assert!(!lab.command(1, "policy get").contains("fixed"));

    let capture = Capture::start(&lab, &lab.router(3));
    let (late, _) = lab.pod_with(3, "late", CHOSEN);
    await_answer(&late, SERVER, "internet", "10.99.0.2");
    let [plain, _] = [3, 1]
        .map(|host| lab.attach(host, "plain", &["--namespace", "x", "--label", "exit=fixed"]));
    await_answer(&lab.pod_namespace(3, "plain"), SERVER, "internet", "10.99.0.2");
    await_answer(&lab.pod_namespace(1, "plain"), SERVER, "internet", "10.99.0.1");
    lab.weft_ok(
        1,
        &["policy", "apply", "-f", "-"],
        &policy("closed", "{podSelector: {}, policyTypes: [Egress]}"),
    );
    assert_blocked(&lab, 3, &lab.pod_namespace(3, "plain"), [&plain[0], SERVER]);

    await_answer(&early, SERVER, "internet", "10.99.0.2");
    lab.ok(["kill", "2", "-9"]);
    await_answer(&early, SERVER, "internet", "10.99.0.1");
    lab.ok(["kill", "1", "-9"]);
    lab.await_warning(3, "the Pods of the exit fixed cannot reach the Internet");
    Promise::Encryption.check(|| assert!(ask(&early, SERVER).is_err()));
    lab.ok(["kill", "3"]);
    lab.shell(3, "ip rule delete priority 6780");
    Promise::Encryption.check(|| assert!(ask(&early, SERVER).is_err()));
    lab.launch(3, &["h1", "h2"]);
    let (last, _) = lab.pod_with(3, "last", CHOSEN);
    Promise::Encryption.check(|| assert!(ask(&last, SERVER).is_err()));
    lab.launch(2, &[]);
    await_answer(&last, SERVER, "internet", "10.99.0.2");
    capture.assert_encrypted();

    lab.command(3, &format!("label {address} exit-"));
    await_answer(&early, SERVER, "internet", "10.99.0.3");
    lab.command(2, "exit remove fixed");
    await_answer(&late, SERVER, "internet", "10.99.0.3");
}

/// Runs a function that starts programs. They see this `/etc/resolv.conf`.
fn with_resolv_conf(lab: &Lab, text: &str, start: impl FnOnce() + Send) {
    let file = lab.dir().join("resolv.conf");
    std::fs::write(&file, text).expect("the lab's directory can be written");
    let script = format!("mount --make-rslave /; mount --bind {} /etc/resolv.conf", file.display());
    std::thread::scope(|scope| {
        scope.spawn(|| {
            unshare(CloneFlags::CLONE_NEWNS).expect("a mount namespace for this thread");
            shell(&lab.switch(), &script);
            start();
        });
    });
}

/// h1 is the exit of a Pod on h2, and h3 is the name server of both.
#[test]
fn queries_for_public_names_take_the_exit() {
    let lab = Lab::on_lan("exitdns", 3);
    let bind = |namespace: &str, port| {
        let socket = open(namespace)
            .run(|| UdpSocket::bind(("0.0.0.0", port)))
            .expect("it exists")
            .expect("a port");
        socket.set_nonblocking(true).map(|()| socket).expect("a socket option")
    };
    let server = bind(&lab.namespace(3), 53);
    with_resolv_conf(&lab, "nameserver 10.99.0.3\n", || {
        lab.launch(1, &["--ipalloc-init", "founder"]);
        lab.launch(2, &["h1"]);
    });
    let client = bind(&lab.pod_with(2, "client", CHOSEN).0, 0);
    let host = lab.json(2, &["ps", "--json"]).expect("it runs")[0]["ips"][0]
        .as_str()
        .expect("an address")
        .to_owned();
    let host = host.split('/').next().expect("an address");
    // Returns the host that asks the server. Its answer must get to the Pod.
    let asker = |name: &str| {
        let (query, mut buffer, mut from) =
            (weft_dns::address_query(name, false, [0, 1]).expect("a name"), [0; 512], None);
        let is_about = |message: &[u8]| weft_dns::question(message) == weft_dns::question(&query);
        eventually("an answer", PATIENCE, || {
            client.send_to(&query, (host, 53)).expect("a route");
            while let Ok((len, source)) = server.recv_from(&mut buffer) {
                from = is_about(&buffer[..len]).then(|| source.ip().to_string()).or(from.take());
                buffer[2] |= 0x80;
                server.send_to(&buffer[..len], source).expect("a route");
            }
            let len = client.recv(&mut buffer).map_err(|error| error.to_string())?;
            from.clone().filter(|_| is_about(&buffer[..len])).ok_or(String::new())
        })
    };
    assert_eq!(asker("before.example"), "10.99.0.2");
    lab.command(2, "exit add fixed --via h1 --label exit=fixed");
    lab.settle(2);
    assert_eq!([asker("www.example"), asker("nas.home.arpa")], ["10.99.0.1", "10.99.0.2"]);
    lab.command(2, "exit add fixed --via h1 --label exit=fixed --local-dns");
    assert_eq!(asker("after.example"), "10.99.0.2");
}
