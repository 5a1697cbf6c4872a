//! Pods that reach the Internet through certain nodes.

use weft_lab::Nat;

use super::{Capture, MASQUERADED, ask, assert_blocked, await_answer, serve, shell};
use crate::harness::{Lab, Promise};
use crate::policies::policy;

/// The configuration of a Pod with the label that the exits select.
const CHOSEN: &str =
    r#""ipMasq": true, "args": {"cni": {"labels": [{"key": "exit", "value": "fixed"}]}}"#;

/// The address of a server on the Internet, which is behind the last host of a lab.
const SERVER: &str = "198.51.100.7";

/// h1 and h2 are exits, h3 is at a site behind a NAT, and h4 stands for the Internet.
#[test]
fn chosen_pods_leave_through_an_exit_and_never_directly() {
    let lab = Lab::up("exit", 4);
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
    // The Pod's own LAN is not the Internet, and that of the exit is closed to it.
    await_answer(&early, "192.168.3.1", "router", "192.168.3.2");
    Promise::Isolation.check(|| assert!(ask(&early, "10.99.0.4").is_err()));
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
