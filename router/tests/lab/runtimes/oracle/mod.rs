//! Docker's bridge as the oracle: the same Compose projects run on bridges on one host, and on Weft across two. Each container must
//! resolve and reach the same.
//!
//! | module | content |
//! |---|---|
//! | `scene` | generates the projects |
//! | `survey` | asks the containers |
//! | `partners` | what they see of each other, and their open connections |
//! | `podman` | starts the services of the second host with Podman |

mod partners;
mod podman;
mod scene;
mod survey;

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use weft_lab::Nat;

use super::install;
use crate::harness::{PATIENCE, Promise, eventually};
use crate::machines::Machines;
use crate::outside::bind;
use scene::{FEATURES, Scene, features};
use survey::Table;

/// The seeds that every run plays. Together they have each feature.
const FIXED_SEEDS: [u64; 3] = [0, 1, 2];

/// The kinds of questions to which a fixed scene must have answers.
const KINDS: [&str; 5] = [":fetch=", ":source=", ":subnet=", ":route=", ":open="];

/// The hosts on which one copy of a scene runs.
struct Site<'a> {
    machines: &'a Machines,
    hosts: &'a [usize],
    /// A host of the other site, which is a client of the published ports.
    outsider: usize,
    /// Whether host 2 runs Podman.
    has_podman: bool,
    has_docker_26: bool,
}

impl Site<'_> {
    fn is_weft(&self) -> bool {
        self.hosts.len() > 1
    }

    fn runtime(&self, host: usize) -> &'static str {
        if self.has_podman && host == 2 { "podman" } else { "docker" }
    }

    /// Starts a scene as docs/compose.md tells.
    fn start(&self, scene: &Scene) {
        for &host in self.hosts {
            let runtime = self.runtime(host);
            let driver = match runtime {
                _ if !self.is_weft() => "",
                "podman" => "-d weft -o isolate=true",
                _ if self.has_docker_26 => {
                    "-d weft --ipam-driver weft -o isolate=true --subnet 10.32.0.0/12"
                }
                _ => "-d weft --ipam-driver weft -o isolate=true",
            };
            for network in scene.external_networks() {
                self.machines.sh(host, &format!("{runtime} network create {driver} {network}"));
            }
            for (project, places) in scene.projects.iter().zip(&scene.places) {
                let own = places.iter().filter(|(_, place)| **place == host || !self.is_weft());
                let own: Vec<_> = own.map(|(name, _)| name.as_str()).collect();
                self.machines.sh(host, "rm -rf /run/project; mkdir /run/project");
                self.machines.put(host, "/run/project/compose.yaml", &project.to_string());
                let moved = format!("weft compose {} >compose.override.yaml;", own.join(" "));
                let moved = if self.is_weft() { &moved } else { "" };
                let script = match runtime {
                    _ if own.is_empty() => continue,
                    "podman" => podman::script(project, &own),
                    _ => format!("cd /run/project; {moved} docker compose up -d"),
                };
                self.machines.sh(host, &script);
            }
        }
    }

    fn change(&self, changes: &[(String, String)]) {
        let all = self.containers();
        for (container, arguments) in changes {
            let host = all.iter().find(|it| it.name == *container).expect("it runs").host;
            if arguments.starts_with("recreate") {
                self.machines.recreate(host, container, container);
            } else {
                self.machines.sh(host, &format!("{} {arguments}", self.runtime(host)));
            }
        }
    }

    fn clear(&self) {
        for &host in self.hosts {
            let runtime = self.runtime(host);
            let remove = if runtime == "podman" {
                "podman rm -af"
            } else {
                "docker ps -aq | xargs -r docker rm -f"
            };
            self.machines.sh(host, &format!("{remove}; {runtime} network prune -f"));
        }
    }
}

/// The two sites: the bridges, and Weft. The number is that of the most [`KINDS`] with answers.
struct Sites<'a>([Site<'a>; 2], AtomicUsize);

impl Sites<'_> {
    fn on_both<T: Send>(&self, work: impl Fn(&Site<'_>) -> T + Sync) -> [T; 2] {
        let outcomes = thread::scope(|scope| {
            self.0.each_ref().map(|site| scope.spawn(|| work(site))).map(|it| it.join())
        });
        outcomes.map(|outcome| outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    }

    /// Waits until both sites give the same answers, and returns the number of questions. A busy machine may lose an answer,
    /// but Weft must never give one that the bridges do not.
    fn compare(&self) -> usize {
        let [bridges, weft] = &self.0;
        self.on_both(|site| site.start_servers());
        weft.hosts.iter().for_each(|host| drop(weft.machines.sh(*host, "weft wait")));
        let (names, mut seen) =
            (survey::names(&bridges.containers()), [Table::new(), Table::new()]);
        let mut lost = BTreeSet::new();
        let count = eventually("the answers of the bridges", PATIENCE, || {
            let [(expected, count), (found, _)] = self.on_both(|site| site.survey(&names));
            seen[0].extend(expected);
            seen[1].extend(found);
            lost = &seen[0] - &seen[1];
            if lost.is_empty() { Ok(count) } else { Err(format!("missing on Weft: {lost:?}")) }
        });
        if seen[0] != seen[1] {
            seen[0].extend(bridges.survey(&names).0);
        }
        let surplus = &seen[1] - &seen[0];
        Promise::Isolation.check(|| assert!(surplus.is_empty(), "only on Weft: {surplus:?}"));
        let is_answered = |kind: &&str| seen[0].iter().any(|(question, _)| question.contains(kind));
        assert!(is_answered(&":fetch="), "no container reaches any: {seen:?}");
        self.1.fetch_max(KINDS.into_iter().filter(is_answered).count(), Ordering::Relaxed);
        count
    }

    /// Returns the number of questions on which both sites agree.
    fn play(&self, scene: &Scene) -> usize {
        self.on_both(|site| site.start(scene));
        let mut count = self.compare();
        // Podman tells its plugins nothing of a new name, and moves neither routes nor ports to a container's other network.
        let is_told =
            |(_, it): &&(String, String)| !self.0[1].has_podman || it.starts_with("restart");
        let changes: Vec<_> = scene.changes.iter().filter(is_told).cloned().collect();
        if !changes.is_empty() {
            self.on_both(|site| site.open_connections());
            self.on_both(|site| site.change(&changes));
            count += self.compare();
        }
        for host in [1, 2] {
            self.0[1].machines.until(
                host,
                "weft status --json | jq -e '.warnings == []' || { weft status; false; }",
            );
        }
        count
    }
}

/// Gives the hosts a name server that knows no name. Without one, each such query would take seconds.
fn deny_all_names(machines: &Machines) {
    let socket = bind(&machines.lab.switch(), survey::OUTSIDE.parse().expect("an address"), 53);
    socket.set_nonblocking(false).expect("a socket");
    thread::spawn(move || {
        let mut message = [0; 512];
        while let Ok((length, client)) = socket.recv_from(&mut message) {
            message[2..4].copy_from_slice(&[0x81, 0x83]);
            let _ = socket.send_to(&message[..length], client);
        }
    });
    let script =
        format!("rm /etc/resolv.conf; echo nameserver {} >/etc/resolv.conf", survey::OUTSIDE);
    (1..=3).for_each(|host| drop(machines.sh(host, &script)));
}

/// Plays scenes on machines with this system. Goes on after a failure, so that one run shows all. Returns the number in [`Sites`].
fn play(system: &str, has_podman: bool, scenes: &[Scene]) -> usize {
    let machines = &Machines::with_runtimes(system, &[Nat::None; 3]);
    deny_all_names(machines);
    install(machines, 2, "");
    let site = |hosts, outsider| Site {
        machines,
        hosts,
        outsider,
        has_podman,
        has_docker_26: system == "containers",
    };
    let (sites, mut failed) =
        (Sites([site(&[3], 1), site(&[1, 2], 3)], AtomicUsize::new(0)), Vec::new());
    for scene in scenes {
        match catch_unwind(AssertUnwindSafe(|| sites.play(scene))) {
            Ok(count) => println!("{}: {count} answers agree", scene.title),
            Err(_) => {
                println!(
                    "{} differs: {} {:?} {:?}",
                    scene.title,
                    serde_json::json!(scene.projects),
                    scene.places,
                    scene.changes
                );
                failed.push(&scene.title);
            }
        }
        sites.on_both(|site| site.clear());
    }
    assert!(failed.is_empty(), "{} of {} scenes differ: {failed:?}", failed.len(), scenes.len());
    (1..=2).for_each(|host| machines.await_nothing_left(host));
    sites.1.into_inner()
}

/// Returns the scenes of the long tier: the files in `WEFT_COMPOSE_DIR`, or `WEFT_COMPOSE_COUNT` seeds from `WEFT_COMPOSE_SEED` on.
fn new_scenes(count: u64) -> Vec<Scene> {
    if let Some(directory) = std::env::var_os("WEFT_COMPOSE_DIR") {
        let files: BTreeSet<_> = std::fs::read_dir(directory)
            .expect("a directory")
            .map(|it| it.expect("a file").path())
            .collect();
        return files.iter().map(|it| Scene::read(it)).collect();
    }
    let number = |name| std::env::var(name).ok().map(|it| it.parse::<u64>().expect("a number"));
    let first =
        number("WEFT_COMPOSE_SEED").unwrap_or_else(|| getrandom::u32().expect("randomness").into());
    (first..first + number("WEFT_COMPOSE_COUNT").unwrap_or(count)).map(Scene::generate).collect()
}

#[test]
fn fixed_projects_agree_with_the_bridges() {
    assert_eq!(play("newer-docker", false, &FIXED_SEEDS.map(Scene::generate)), KINDS.len());
}

#[test]
fn fixed_projects_have_every_feature() {
    let is_complete = |seeds: &[u64; 3]| features(&seeds.map(Scene::generate)) == FEATURES.into();
    let better = || (0..1000).map(|first| [first, first + 1, first + 2]).find(is_complete);
    assert!(is_complete(&FIXED_SEEDS), "take the seeds {:?}", better());
}

#[test]
#[ignore = "run by scripts/test --long"]
fn new_projects_agree_on_newer_docker() {
    play("newer-docker", false, &new_scenes(100));
}

#[test]
#[ignore = "run by scripts/test --long"]
fn new_projects_agree_on_docker_26() {
    play("containers", false, &new_scenes(20));
}

#[test]
#[ignore = "run by scripts/test --long"]
fn new_projects_agree_with_podman() {
    play("containers", true, &new_scenes(20));
}
