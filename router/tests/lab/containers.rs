//! The CNI plugin with a real container runtime.

use crate::harness::{Lab, Promise};
use crate::waits::await_success;

#[test]
fn containers_on_two_hosts_reach_each_other() {
    let lab = Lab::pair("containers", &[]);
    for host in ["1", "2"] {
        lab.ok(["containerd", host]);
    }
    let address = lab.ok(["container", "1", "web", "httpd", "-f", "-h", "/www"]);
    let client = lab.ok(["container", "2", "client", "sleep", "1000"]);
    Promise::Durability.check(|| assert_ne!(address, client));
    let ps = lab.ps(1).expect("the daemon answers");
    assert!(ps.to_string().contains(&format!("\"{address}/")), "{ps}");

    let ping = ["containerexec", "2", "client", "ping", "-c", "1", "-W", "1", &address];
    await_success("a ping from the other container", || lab.lab(ping));
    // `wget` of busybox-static crashes on some machines, so the test sends the HTTP request with `nc`.
    let get = format!("printf 'GET / HTTP/1.0\\r\\n\\r\\n' | nc {address} 80");
    let page = lab.ok(["containerexec", "2", "client", "sh", "-c", &get]);
    assert!(page.contains("200 OK") && page.contains("a page from a container"), "{page}");

    // `ctr` does not pass a network namespace to DEL.
    for (host, name) in [(2, "client"), (1, "web")] {
        lab.ok(["uncontainer", &host.to_string(), name]);
        lab.assert_no_pods(host);
    }
}
