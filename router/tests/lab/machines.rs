//! Hosts of a lab that each run a freshly installed Debian with systemd.

use std::fs::File;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use weft_lab::Nat;

use super::harness::{Background, Lab, PATIENCE, binaries, eventually, repository};

/// The environment of a new login as root, the directory from which `scripts/package` takes the programs under test, and
/// a setting that saves time: packages are not compressed.
const ENVIRONMENT: [&str; 4] = [
    "HOME=/root",
    "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    "WEFT_BIN_DIR=/built",
    "DPKG_DEB_COMPRESSOR_TYPE=none",
];

/// The hosts.
pub(crate) struct Machines {
    _holder: Background,
    pub(crate) lab: Lab,
    nats: Vec<Nat>,
}

impl Machines {
    /// Boots two machines with the oldest Debian on which the programs under test run.
    pub(crate) fn up() -> Self {
        Self::with("oldest")
    }

    /// Boots two machines with this release of Debian.
    pub(crate) fn with(release: &str) -> Self {
        Self::boot(release, &[Nat::None; 2])
    }

    /// Boots a machine behind each of these NATs, with Docker, Podman and the images busybox, nginx and redis.
    pub(crate) fn with_containers(nats: &[Nat]) -> Self {
        Self::with_runtimes("containers", nats)
    }

    /// Does the same with one of the systems of `scripts/lib/docs/debian`.
    pub(crate) fn with_runtimes(system: &str, nats: &[Nat]) -> Self {
        let machines = Self::boot(system, nats);
        (1..=nats.len())
            .for_each(|host| drop(machines.sh(host, "load-images docker; load-images podman")));
        machines
    }

    fn boot(release: &str, nats: &[Nat]) -> Self {
        weft_lab::testing::require_root();
        let (scripts, debian) = (
            repository().join("scripts/lib/docs"),
            repository().join("target/debian-machines").join(release),
        );
        let installed = Command::new(scripts.join("debian")).arg(&debian).arg(release).status();
        assert!(installed.is_ok_and(|status| status.success()), "Debian cannot be installed");
        let lab = Lab::on_lan("docs", nats.len());
        for (host, nat) in (1..).zip(nats).filter(|(_, nat)| **nat != Nat::None) {
            lab.nat(host, *nat).expect("a NAT");
        }
        let prefix = lab.namespace(1);
        // The processes in this namespace end with the lab, and not with a host.
        let mut holder = weft_lab::namespace::inside(&lab.switch(), "unshare");
        holder.args(["--mount", "--propagation", "slave"]).args([
            scripts.join("machines"),
            debian,
            lab.dir(),
        ]);
        holder.args([prefix.trim_end_matches("-h1"), &nats.len().to_string()]).arg(binaries());
        let machines = Self { _holder: Background::start(&mut holder), lab, nats: nats.to_vec() };
        (1..=nats.len()).for_each(|host| machines.await_boot(host));
        machines
    }

    fn await_boot(&self, host: usize) {
        eventually("a machine", PATIENCE * 3, || {
            let log =
                || std::fs::read_to_string(self.lab.dir().join("machines.log")).unwrap_or_default();
            self.process(host).map_err(|error| format!("host{host}: {error}: {}", log()))
        });
    }

    /// Returns the process whose root and namespaces are those of a host.
    fn process(&self, host: usize) -> std::io::Result<String> {
        let text = std::fs::read_to_string(self.lab.dir().join(format!("h{host}.machine")))?;
        Ok(text.trim().to_owned())
    }

    /// Shuts a machine down or cuts its power, and boots it again. Only its files remain.
    pub(crate) fn reboot(&self, host: usize, cuts_power: bool) {
        if cuts_power {
            self.lab.shell(host, "ip link set eth0 down");
            let first = self.process(host).expect("the machine runs");
            assert!(
                Command::new("kill").args(["-KILL", &first]).status().is_ok_and(|it| it.success())
            );
        } else {
            // The shutdown may end the command itself.
            let _ = self.attempt(host, "systemctl poweroff");
        }
        eventually("the end of a machine", PATIENCE * 3, || self.process(host).map_or(Ok(()), Err));
        self.lab.renew(host, self.nats[host - 1]).expect("a new namespace");
        std::fs::write(self.lab.dir().join(format!("h{host}.power")), "\n")
            .expect("the machine waits");
        self.await_boot(host);
    }

    /// Writes a file on a host.
    pub(crate) fn put(&self, host: usize, path: &str, content: &str) {
        let root = format!("/proc/{}/root", self.process(host).expect("the machine is there"));
        std::fs::write(root + path, content).expect("the file can be written");
    }

    /// Runs a script on a host.
    pub(crate) fn run(&self, host: usize, script: &str) -> Result<(), String> {
        self.attempt(host, script).map(drop)
    }

    /// Runs a script that must succeed, and returns its output.
    #[track_caller]
    pub(crate) fn sh(&self, host: usize, script: &str) -> String {
        self.attempt(host, script).unwrap_or_else(|error| panic!("{error}"))
    }

    /// Runs a script until it succeeds, and returns its output.
    #[track_caller]
    pub(crate) fn until(&self, host: usize, script: &str) -> String {
        eventually("the success of a script", PATIENCE * 2, || self.attempt(host, script))
    }

    /// Runs a script that must fail with this text.
    #[track_caller]
    pub(crate) fn refused(&self, host: usize, script: &str, text: &str) {
        let said = self.attempt(host, script).expect_err(script);
        assert!(said.split_once("\n--\n").is_some_and(|(_, said)| said.contains(text)), "{said}");
    }

    /// Runs a script in the repository. Returns its output, after a failure together with the script.
    pub(crate) fn attempt(&self, host: usize, script: &str) -> Result<String, String> {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        // This is a file and not a pipe, because background processes of a script would keep a pipe open.
        let path = self.lab.dir().join(format!("said{}", COUNT.fetch_add(1, Ordering::Relaxed)));
        let file = File::create(&path).expect("the lab's directory can be written");
        let status = Command::new("nsenter")
            .args(["--target", &self.process(host).expect("the machine is there")])
            .args(["--all", "--", "env", "--ignore-environment"])
            .args(ENVIRONMENT)
            .args(["timeout", "120", "bash", "-euo", "pipefail", "-c"])
            .arg(format!("cd {}\n{script}", repository().display()))
            .stdin(Stdio::null())
            .stdout(file.try_clone().expect("a file can be shared"))
            .stderr(file)
            .status()
            .expect("nsenter starts");
        let said = std::fs::read_to_string(&path).unwrap_or_default().trim_end().to_owned();
        let _ = std::fs::remove_file(path);
        if status.success() {
            Ok(said)
        } else {
            Err(format!("on host{host}, {status}:\n{script}\n--\n{said}"))
        }
    }
}
