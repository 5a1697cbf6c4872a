//! Hosts on one machine, to run Weft on. Each host is a network namespace. All are connected to one [`Underlay`]: a switch
//! in its own namespace.
//!
//! [`Lab`] is the entry point, for tests and for the command `scripts/lab`. The state of a lab is in the kernel and in
//! `/run/weft-lab/TAG`, so several processes can use the same lab. All names contain the lab's tag, so several labs can
//! run at the same time:
//!
//! - `weft-TAG-net`: the namespace of the switch;
//! - `weft-TAG-hI`: the namespace of host I;
//! - `weft-TAG-rI`: the namespace of its router, if host I is behind a NAT;
//! - `weft-TAG-hI-NAME`: the namespace of a Pod on host I.

pub mod apiserver;
pub mod command;
mod containers;
mod daemon;
pub mod namespace;
mod nat;
mod pods;
mod process;
pub mod project;
pub mod sctp;
mod switch;
pub mod testing;
mod underlay;

use std::ffi::OsStr;
use std::fmt::Write as _;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

pub use nat::Nat;
pub use pods::plugin_call;
pub use process::PidFile;
pub use switch::{SWITCH, Underlay};
pub use underlay::{Cut, Shape};

use namespace::{inside, ip, run};

/// The directory with the state of all labs.
const ROOT: &str = "/run/weft-lab";

/// Hosts on one underlay. They exist until [`Lab::down`], whatever happens to this value.
#[derive(Debug, Clone)]
pub struct Lab {
    tag: String,
    programs: PathBuf,
}

impl Lab {
    /// Returns the lab with this tag, which need not exist yet. `programs` is the directory with `weft` and `weft-net`.
    /// Fails if the tag is not 1 to 30 characters of a-z and 0-9.
    pub fn new(tag: &str, programs: &Path) -> Result<Self> {
        let valid = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
        let right = (1..=30).contains(&tag.len()) && tag.bytes().all(valid);
        ensure!(right, "a tag is 1 to 30 of a-z and 0-9, not '{tag}'");
        Ok(Self { tag: tag.to_owned(), programs: programs.to_owned() })
    }

    /// Returns the tags of all labs on this machine, sorted.
    pub fn list() -> Vec<String> {
        names(Path::new(ROOT))
    }

    /// Creates the lab with the hosts 1 to `hosts`. [`Lab::reap`] removes it when the process `owner` has ended.
    /// Fails if there is already a lab with this tag, or if the caller is not root. Then nothing is left behind.
    pub fn up(&self, hosts: usize, underlay: Underlay, owner: Option<u32>) -> Result<()> {
        ensure!((1..=250).contains(&hosts), "a lab has 1 to 250 hosts");
        ensure!(nix::unistd::geteuid().is_root(), "a lab needs root: run it with sudo");
        DirBuilder::new().recursive(true).mode(0o700).create(ROOT)?;
        let exists = || {
            let tag = &self.tag;
            format!("lab '{tag}' already exists; 'scripts/lab down --tag {tag}' removes it")
        };
        fs::create_dir(self.dir()).with_context(exists)?;
        let created = self.create(hosts, underlay, owner);
        if created.is_err() {
            self.down();
        }
        created
    }

    fn create(&self, hosts: usize, underlay: Underlay, owner: Option<u32>) -> Result<()> {
        self.allow_programs()?;
        if let Some(owner) = owner {
            PidFile::new(self.dir().join("owner")).write(owner)?;
        }
        let mut namespaces = format!("netns add {}\n", self.switch());
        for host in 1..=hosts {
            let dir = self.host_dir(host);
            fs::create_dir_all(dir.join("pods"))?;
            DirBuilder::new().mode(0o700).create(dir.join("data"))?;
            fs::write(dir.join("weft.toml"), "")?;
            writeln!(namespaces, "netns add {}", self.namespace(host))?;
        }
        ip(None, &namespaces)?;
        self.create_switch(underlay)?;
        (1..=hosts).try_for_each(|host| self.plug(host))
    }

    /// Mounts a file system on the lab's directory if `/run` is mounted with `noexec`, as it is on Debian. Containers and
    /// tests run programs from there.
    fn allow_programs(&self) -> Result<()> {
        let options =
            run(Command::new("findmnt").args(["-no", "OPTIONS", "-T"]).arg(self.dir()), "")?;
        if options.contains("noexec") {
            run(
                Command::new("mount")
                    .args(["-t", "tmpfs", "-o", "mode=0755", "weft-lab"])
                    .arg(self.dir()),
                "",
            )?;
        }
        Ok(())
    }

    /// Removes the lab and ends all processes in its namespaces, even if it is incomplete or does not exist.
    pub fn down(&self) {
        for host in self.hosts() {
            self.remove_podman(host);
        }
        let namespaces = self.namespaces();
        process::kill_all_in(&namespaces);
        for host in self.hosts() {
            self.remove_containerd(host);
        }
        let removal: String = namespaces.iter().map(|name| format!("netns del {name}\n")).collect();
        // Another process may remove the lab at the same time.
        let _ = ip(None, &removal);
        if fs::remove_dir_all(self.dir()).is_err() {
            // The directory may be a mount point, see `allow_programs`.
            let _ = run(Command::new("umount").arg("-l").arg(self.dir()), "");
            let _ = fs::remove_dir(self.dir());
        }
        let _ = fs::remove_dir(ROOT);
    }

    /// Removes the labs whose owner has ended, for example a test that was killed.
    pub fn reap() {
        for tag in Self::list() {
            let lab = Self { tag, programs: PathBuf::new() };
            let owner = lab.dir().join("owner");
            // The file is empty for a moment while another process creates the lab.
            let is_owned = fs::metadata(&owner).is_ok_and(|file| file.len() > 0);
            if is_owned && PidFile::new(owner).running().is_none() {
                lab.down();
            }
        }
    }

    /// Returns a table of all hosts and Pods, with their namespaces, addresses and daemons.
    /// Fails if there is no lab with this tag.
    pub fn status(&self) -> Result<String> {
        self.check()?;
        let mut status = String::new();
        for host in self.hosts() {
            let (namespace, address) = (self.namespace(host), self.address(host));
            let pid = self.daemon(host).running().map_or("-".to_owned(), |pid| pid.to_string());
            status += &format!("h{host:<4} namespace={namespace} address={address} weft={pid}\n");
            for (pod, address) in self.pods_of(host) {
                let namespace = self.pod_namespace(host, &pod);
                status += &format!("  {pod:<8} namespace={namespace} address={address}\n");
            }
        }
        if let Ok(partition) = fs::read_to_string(self.dir().join("partition")) {
            status += &format!("partitioned: {partition}");
        }
        Ok(status)
    }

    /// Returns the directory with the lab's files.
    pub fn dir(&self) -> PathBuf {
        Path::new(ROOT).join(&self.tag)
    }

    /// Returns the directory with a host's files.
    pub fn host_dir(&self, host: usize) -> PathBuf {
        self.dir().join(format!("h{host}"))
    }

    /// Returns the name of a host's network namespace.
    pub fn namespace(&self, host: usize) -> String {
        format!("weft-{}-h{host}", self.tag)
    }

    /// Returns the name of a Pod's network namespace.
    pub fn pod_namespace(&self, host: usize, pod: &str) -> String {
        format!("{}-{pod}", self.namespace(host))
    }

    /// Returns a command that runs on a host, with `WEFT_SOCKET` set to the socket of its daemon.
    /// Fails if the lab has no such host.
    pub fn host_command(
        &self,
        host: usize,
        program: impl AsRef<OsStr>,
        arguments: &[&str],
    ) -> Result<Command> {
        self.check_host(host)?;
        let mut command = inside(&self.namespace(host), program);
        command.args(arguments).env("WEFT_SOCKET", self.host_dir(host).join("weft.sock"));
        // The machine's proxy is not part of the lab.
        command.env_remove("HTTPS_PROXY").env_remove("https_proxy");
        Ok(command)
    }

    /// Fails if the lab does not exist.
    fn check(&self) -> Result<()> {
        let (exists, tag) = (self.dir().exists(), &self.tag);
        ensure!(exists, "there is no lab '{tag}'; start one with: scripts/lab up 3 --tag {tag}");
        Ok(())
    }

    /// Fails if the host does not exist.
    fn check_host(&self, host: usize) -> Result<()> {
        self.check()?;
        ensure!(self.host_dir(host).exists(), "lab '{}' has no host {host}", self.tag);
        Ok(())
    }

    /// Returns the path of a program that is built from this project.
    fn program(&self, name: &str) -> Result<PathBuf> {
        let program = self.programs.join(name);
        if !program.exists() {
            bail!(
                "no {name} in {}: run 'cargo build -p weft-router -p weft-cni-shim', or set WEFT_BIN_DIR",
                self.programs.display()
            );
        }
        Ok(program)
    }

    /// Returns the numbers of all hosts, in order.
    fn hosts(&self) -> Vec<usize> {
        let names = names(&self.dir());
        let mut hosts: Vec<_> =
            names.iter().filter_map(|name| name.strip_prefix('h')?.parse().ok()).collect();
        hosts.sort_unstable();
        hosts
    }

    /// Returns the names of the lab's network namespaces.
    fn namespaces(&self) -> Vec<String> {
        let prefix = format!("weft-{}-", self.tag);
        let mut names = names(Path::new("/run/netns"));
        names.retain(|name| name.starts_with(&prefix));
        names
    }

    /// Returns the name of the switch's namespace.
    pub fn switch(&self) -> String {
        format!("weft-{}-net", self.tag)
    }
}

/// Returns the names in a directory, sorted. A missing directory has none.
fn names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut names: Vec<_> =
        entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
    names.sort_unstable();
    names
}
