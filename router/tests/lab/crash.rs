//! Crashes of the daemon (`kill -9`). Addresses that it has assigned must stay assigned.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use serde_json::Value;
use weft_api::attach::{AttachRequest, AttachmentQuery};
use weft_client::{Client, ClientError};

use crate::harness::{Lab, PATIENCE, Promise, eventually};

/// Returns the container and the addresses of all Pods that a host's daemon knows, sorted.
fn attachments(lab: &Lab, host: usize) -> Vec<(String, String)> {
    let ps = lab.ps(host).expect("the daemon answers");
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let mut all: Vec<_> = ps
        .as_array()
        .expect("ps is a list")
        .iter()
        .map(|entry| (text(&entry["container"]), text(&entry["ips"])))
        .collect();
    all.sort();
    all
}

#[test]
fn killed_daemon_keeps_its_identity_and_addresses() {
    let lab = Lab::mesh("killed");
    let remote = lab.pod(1, "a");
    let one = lab.pod(2, "a");
    let two = lab.pod(2, "b");
    lab.await_ping(1, "a", &one);
    let before = (lab.status(2).expect("the daemon answers"), attachments(&lab, 2));
    assert_eq!(before.1.len(), 2);

    lab.ok(["kill", "2", "-9"]);
    let local = lab.podexec(2, "a", &["ping", "-n", "-c", "1", "-W", "2", &two]);
    assert_eq!(local.code, 0, "Pods of one host need no daemon: {}", local.stdout);
    lab.launch(2, &["h1"]);
    let after = (lab.status(2).expect("the daemon answers"), attachments(&lab, 2));
    Promise::Durability.check(|| {
        assert_eq!(after.0["router"]["name"], before.0["router"]["name"]);
    });
    Promise::Durability.check(|| {
        assert_eq!(after.0["ipam"]["owned"], before.0["ipam"]["owned"]);
    });
    Promise::Durability.check(|| assert_eq!(after.1, before.1));
    lab.await_mesh(PATIENCE);
    lab.await_ping(1, "a", &one);
    lab.await_ping(2, "b", &remote);
    let fresh = lab.pod(2, "c");
    Promise::Durability.check(|| {
        assert!(![&remote, &one, &two].contains(&&fresh), "{fresh} is in use");
    });
    lab.await_ping(1, "a", &fresh);
    lab.ok(["podcheck", "2", "a"]);
    lab.ok(["unpod", "2", "a"]);
    assert_eq!(attachments(&lab, 2).len(), 2);
}

#[test]
fn daemon_killed_during_attaches_keeps_assigned_addresses() {
    let lab = Lab::single("promise", &[]);
    for round in 0..4 {
        // Some of these Pods are always being attached when the daemon is killed.
        std::thread::scope(|scope| {
            // The plugin retries while the daemon restarts. A Pod may also fail. Both are fine.
            let attach = |pod| lab.lab(["pod", "1", &format!("p{round}-{pod}")]);
            let mut pods: Vec<_> = (0..4).map(|pod| scope.spawn(move || attach(pod))).collect();
            if round % 2 == 0 {
                pods.remove(round).join().expect("it ends");
            }
            lab.ok(["kill", "1", "-9"]);
            lab.launch(1, &["--ipalloc-init", "founder"]);
        });
    }
    let pods = lab.ok(["pods"]);
    let known = attachments(&lab, 1);
    let mut addresses: Vec<_> = Vec::new();
    for line in pods.lines() {
        let mut words = line.split(' ').skip(1);
        let (name, address) = (words.next().unwrap_or(""), words.next().unwrap_or(""));
        let container = lab.pod_namespace(1, name);
        let entry = known.iter().find(|(other, _)| *other == container);
        Promise::Durability.check(|| {
            assert!(
                entry.is_some_and(|(_, ips)| ips.contains(&format!("\"{address}/"))),
                "{line} was assigned, but the daemon knows {known:?}"
            );
        });
        addresses.push(address.to_owned());
    }
    let count = addresses.len();
    assert!(count > 0, "no Pod at all");
    addresses.sort();
    addresses.dedup();
    Promise::Durability.check(|| {
        assert_eq!(addresses.len(), count, "an address was assigned twice: {pods}");
    });
    lab.await_pings(count * (count - 1));
}

/// The minimum number of attach and detach calls.
const CALLS: usize = 500;
/// The number of times that the daemon is killed, evenly spread over the calls.
const KILLS: usize = 12;
/// The number of concurrent callers.
const CALLERS: usize = 4;

/// The addresses that callers hold, with their containers.
type Held = Mutex<BTreeMap<String, String>>;

#[test]
fn daemon_killed_repeatedly_during_500_calls_keeps_assigned_addresses() {
    let lab = Lab::single("loop", &[]);
    let socket = lab.host_dir(1).join("weft.sock");
    let (held, calls, over) = (Held::default(), AtomicUsize::new(0), AtomicBool::new(false));
    std::thread::scope(|scope| {
        for caller in 0..CALLERS {
            let (socket, held, calls, over) = (socket.clone(), &held, &calls, &over);
            scope.spawn(move || call_until(over, caller, Client::new(socket), held, calls));
        }
        for kill in 1..=KILLS {
            // Some calls must succeed before the next kill.
            let goal = (kill * CALLS).div_ceil(KILLS);
            eventually("answered calls", 4 * PATIENCE, || {
                let now = calls.load(Ordering::SeqCst);
                if now >= goal { Ok(()) } else { Err(format!("{now} calls of {goal}")) }
            });
            lab.ok(["kill", "1", "-9"]);
            lab.launch(1, &["--ipalloc-init", "founder"]);
        }
        over.store(true, Ordering::SeqCst);
    });
    let held = held.into_inner().expect("no caller panicked");
    let known: BTreeMap<String, String> = attachments(&lab, 1)
        .into_iter()
        .map(|(container, ips)| (ips.trim_matches(['[', ']', '"']).to_owned(), container))
        .collect();
    Promise::Durability.check(|| {
        assert_eq!(known, held, "the addresses that the daemon knows, and those that callers hold");
    });
    let status = lab.status(1).expect("the daemon answers");
    Promise::Durability.check(|| assert_eq!(status["ipam"]["active"], held.len(), "{status}"));
}

/// Attaches containers, and detaches some of them, until `over` is set. If the reply to a call is lost, the call is
/// repeated, as a container runtime does.
fn call_until(over: &AtomicBool, caller: usize, client: Client, held: &Held, calls: &AtomicUsize) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("a runtime can be made");
    let mut own: Vec<(String, String)> = Vec::new();
    for number in 0.. {
        if over.load(Ordering::SeqCst) {
            return;
        }
        if number % 3 == 2 && !own.is_empty() {
            let (address, container) = own.remove(0);
            // From now on, the daemon may assign the address to another caller.
            held.lock().expect("no caller panicked").remove(&address);
            let query = AttachmentQuery { container: Some(container), ..Default::default() };
            repeat(&runtime, || client.detach(&query));
        } else {
            let container = format!("c{caller}-{number}");
            let request = AttachRequest {
                container: container.clone(),
                ifname: "eth0".to_owned(),
                ..Default::default()
            };
            let reply = repeat(&runtime, || client.attach(&request, PATIENCE));
            let address = reply.attachment.ips[0].to_string();
            let before =
                held.lock().expect("no caller panicked").insert(address.clone(), container.clone());
            Promise::Durability.check(|| {
                assert_eq!(before, None, "{address} was also assigned to {container}");
            });
            own.push((address, container));
        }
        calls.fetch_add(1, Ordering::SeqCst);
    }
}

/// Repeats a call until it is answered.
fn repeat<T, F: Future<Output = Result<T, ClientError>>>(
    runtime: &tokio::runtime::Runtime,
    call: impl Fn() -> F,
) -> T {
    eventually("a reply", 4 * PATIENCE, || runtime.block_on(call()).map_err(|e| e.to_string()))
}
