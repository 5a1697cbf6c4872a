//! A long, seeded mix of damage, crashes, power cuts, and Pods that come and go.
//!
//! `WEFT_SOAK_SEED` repeats a history, and `WEFT_SOAK_STEPS` sets its length.

use std::hash::{BuildHasher, DefaultHasher, Hash, Hasher, RandomState};
use std::net::UdpSocket;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use super::{Damaged, Item, WAYS, arguments, shell};
use crate::expose::conflist;
use crate::harness::{PATIENCE, Promise, eventually};
use crate::probe::{await_policies, open};
use crate::reboot::cut_power;

/// The time after a change by other software for which denied packets may pass.
const EXPOSURE: Duration = Duration::from_secs(1);
/// The time for which all nodes must have had no problem before all Pods must reach each other.
const QUIET: Duration = Duration::from_secs(5);

/// The warnings that do not excuse Pods from talking. The report of a repair stays for a minute, and the firewall of host 1
/// always closes the way to other networks.
const HARMLESS: [&str; 2] = ["[host-repaired]", "[outside-blocked]"];

/// A policy that closes the Pods of one namespace.
const DENY: &str = "{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: deny, namespace: closed}, \
                    spec: {podSelector: {}, policyTypes: [Ingress]}}";

/// Changes that Weft cannot repair, each with the script that undoes it.
const BLOCKS: [(&str, &str); 3] = [
    ("iptables -t raw -A PREROUTING -s 10.32.0.0/12 -j DROP", "iptables -t raw -F"),
    ("ip6tables-legacy -t mangle -A FORWARD -j DROP", "ip6tables-legacy -t mangle -F"),
    (
        "nft 'table bridge theirs { chain c { type filter hook forward priority 0; drop; }; }'",
        "nft delete table bridge theirs",
    ),
];

struct Soak {
    hosts: Damaged,
    random: DefaultHasher,
    /// The Pods that may talk with each other, by host and name.
    pods: Vec<(usize, String)>,
    /// The address of the Pod `closed` on host 1, which nobody may reach.
    closed: String,
}

impl Soak {
    fn below(&mut self, count: usize) -> usize {
        count.hash(&mut self.random);
        usize::try_from(self.random.finish() % count as u64).expect("it is below a usize")
    }

    fn launch(&self, host: usize) {
        let first: &[&str] = if host == 1 { &["--ipalloc-init", "founder"] } else { &["h1"] };
        self.hosts.lab.launch(host, &arguments(first));
    }

    fn attach_closed(&mut self) {
        self.closed = self.hosts.lab.attach(1, "closed", &["--namespace", "closed"]).remove(0);
    }

    fn step(&mut self, number: usize) {
        let host = 1 + self.below(2);
        match self.below(10) {
            0 => {
                println!("{number}: kill -9 on host {host}");
                self.watch(|soak| {
                    soak.hosts.lab.ok(["kill", &host.to_string(), "-9"]);
                    soak.launch(host);
                    None
                });
            }
            1 => {
                println!("{number}: power cut on host {host}");
                self.cut_power(host);
                self.watch(|_| None);
            }
            2 => {
                println!("{number}: a Pod comes to host {host}, and an earlier one goes");
                self.replace_pod(host, format!("p{number}"));
                self.watch(|_| None);
            }
            3 => {
                let (block, unblock) = BLOCKS[self.below(BLOCKS.len())];
                println!("{number}: {block} on host {host}");
                self.hosts.lab.shell(host, block);
                self.hosts.lab.await_status(host, "a problem", |status| status["ready"] == false);
                self.hosts.lab.shell(host, unblock);
                self.watch(|_| None);
            }
            _ => {
                // There are far more routes than other items.
                let (routes, others): (Vec<_>, Vec<_>) =
                    self.hosts.wanted.keys().partition(|it| matches!(it, Item::Route(_)));
                let items = routes.into_iter().take(2).chain(others);
                let all: Vec<_> = items
                    .flat_map(|item| WAYS.map(|way| self.hosts.script(item, way)))
                    .flatten()
                    .collect();
                let scripts: Vec<_> =
                    (0..=self.below(3)).map(|_| all[self.below(all.len())].as_str()).collect();
                // One damage can make the next command fail.
                let script = scripts.join("\n");
                println!("{number}: {scripts:?}");
                self.watch(|soak| {
                    shell(&soak.hosts.lab, 1, &script);
                    Some(Instant::now())
                });
            }
        }
    }

    /// Cuts the power of a host, and starts it with the Pods that a runtime would start again.
    fn cut_power(&mut self, host: usize) {
        let lab = &self.hosts.lab;
        let gone: Vec<_> =
            self.pods.extract_if(.., |(at, _)| *at == host).map(|(_, name)| name).collect();
        let gone: Vec<_> =
            gone.iter().map(String::as_str).chain((host == 1).then_some("closed")).collect();
        cut_power(lab, host, &gone);
        self.launch(host);
        if host == 1 {
            // The lab remembers its Pods, as a runtime does.
            lab.ok(["exec", "1", "ip", "netns", "add", &lab.pod_namespace(1, "a")]);
            lab.ok(["unpod", "1", "a"]);
            lab.ok([
                "pod",
                "1",
                "a",
                &conflist(lab, "masquerade", &serde_json::json!({"ipMasq": true})),
            ]);
            self.pods.push((1, "a".to_owned()));
            self.attach_closed();
        }
        let name = if host == 1 { "near" } else { "far" };
        self.hosts.lab.attach(host, name, &[]);
        self.pods.push((host, name.to_owned()));
    }

    fn replace_pod(&mut self, host: usize, name: String) {
        let lab = &self.hosts.lab;
        for (at, old) in self.pods.extract_if(.., |(at, name)| *at == host && name.starts_with('p'))
        {
            // It ends without a word.
            lab.ok(["exec", &at.to_string(), "ip", "netns", "del", &lab.pod_namespace(at, &old)]);
        }
        lab.attach(host, &name, &[]);
        self.pods.push((host, name));
    }

    /// Sends denied packets during an event, until the nodes have no problems; then all Pods must talk. `event` returns the
    /// time of a change by other software.
    fn watch(&self, event: impl FnOnce(&Self) -> Option<Instant>) {
        let lab = &self.hosts.lab;
        let bind = |host, pod| {
            open(&lab.pod_namespace(host, pod))
                .run(|| UdpSocket::bind("0.0.0.0:7"))
                .expect("the namespace exists")
                .expect("the socket works")
        };
        let (receiver, senders) = (bind(1, "closed"), [bind(1, "near"), bind(2, "far")]);
        receiver.set_read_timeout(Some(Duration::from_millis(20))).expect("it is not zero");
        let (is_over, closed) = (AtomicBool::new(false), self.closed.as_str());
        let (changed, last) = std::thread::scope(|scope| {
            let last = scope.spawn(|| {
                let (mut last, end) = (None, Instant::now() + 4 * PATIENCE);
                while !is_over.load(Ordering::Relaxed) && Instant::now() < end {
                    let sent = Instant::now();
                    senders.iter().for_each(|sender| drop(sender.send_to(b"denied", (closed, 7))));
                    while receiver.recv(&mut [0; 8]).is_ok() {
                        last = Some(sent);
                    }
                }
                last
            });
            let changed = event(self);
            let mut since = Instant::now();
            eventually("five seconds without problems", 3 * PATIENCE, || {
                self.check_quiet().inspect_err(|_| since = Instant::now())?;
                if since.elapsed() >= QUIET { Ok(()) } else { Err("not long enough".to_owned()) }
            });
            is_over.store(true, Ordering::Relaxed);
            (changed, last.join().expect("it does not panic"))
        });
        if let Some(last) = last {
            let changed = Promise::Isolation.check(|| changed.expect("a denied packet has passed"));
            let after = last.duration_since(changed);
            println!("   denied packets passed for {after:.2?}");
            Promise::Isolation.check(|| assert!(after <= EXPOSURE));
        }
        self.assert_all_talk();
    }

    /// Fails if a node has a problem.
    fn check_quiet(&self) -> Result<(), String> {
        (1..=2).try_for_each(|host| {
            let shown = self.hosts.lab.weft(host, &["status"]);
            let is_problem = |line: &str| {
                line.starts_with('!') && !HARMLESS.iter().any(|code| line.ends_with(code))
            };
            let has_problem = shown.code != 0
                || shown.stdout.contains("NOT READY")
                || shown.stdout.lines().any(is_problem);
            if has_problem { Err(shown.stdout) } else { Ok(()) }
        })
    }

    fn assert_all_talk(&self) {
        let lab = &self.hosts.lab;
        for (place, (host, pod)) in self.pods.iter().enumerate() {
            let addresses = lab.podexec(*host, pod, &["hostname", "-I"]).stdout;
            assert_eq!(addresses.split_whitespace().count(), 2, "{pod}");
            for (from, sender) in &self.pods[..place] {
                for (address, size) in
                    addresses.split_whitespace().flat_map(|it| [(it, "56"), (it, "8000")])
                {
                    let ping = lab.podexec(
                        *from,
                        sender,
                        &["ping", "-n", "-c1", "-i0.3", "-w2", "-s", size, address],
                    );
                    assert_eq!(ping.code, 0, "{sender} to {pod}, {size} bytes: {ping:?}");
                }
            }
        }
    }
}

#[test]
#[ignore = "run by scripts/test --long"]
fn no_problems_means_that_pods_talk_and_policies_hold() {
    let setting = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().expect(name));
    let seed = setting("WEFT_SOAK_SEED").unwrap_or_else(|| RandomState::new().hash_one(()) >> 32);
    println!("WEFT_SOAK_SEED={seed}");
    let mut random = DefaultHasher::new();
    seed.hash(&mut random);
    let pods =
        [(1, "a"), (1, "near"), (2, "far")].map(|(host, name)| (host, name.to_owned())).into();
    let mut soak = Soak { hosts: Damaged::new("soak"), random, pods, closed: String::new() };
    soak.hosts.lab.weft_ok(1, &["policy", "apply", "-f", "-"], DENY);
    soak.attach_closed();
    await_policies(&soak.hosts.lab, 1);
    for number in 0..setting("WEFT_SOAK_STEPS").unwrap_or(100) {
        soak.step(usize::try_from(number).unwrap());
    }
}
