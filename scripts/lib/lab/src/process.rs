//! Processes that outlive the command that started them.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// A file with the PID and the start time of a process. Together they identify it, even if the PID is used again.
#[derive(Debug)]
pub struct PidFile(PathBuf);

impl PidFile {
    /// Returns the file at this path, which need not exist.
    pub fn new(path: PathBuf) -> Self {
        Self(path)
    }

    /// Writes the file for a running process.
    /// Fails if the file cannot be written.
    pub fn write(&self, pid: u32) -> Result<()> {
        let start = Stat::read(pid).map_or(0, |stat| stat.start);
        Ok(fs::write(&self.0, format!("{pid} {start}\n"))?)
    }

    /// Returns the PID if the process is still running.
    pub fn running(&self) -> Option<u32> {
        let text = fs::read_to_string(&self.0).ok()?;
        let (pid, start) = text.trim().split_once(' ')?;
        let pid = pid.parse().ok()?;
        let stat = Stat::read(pid)?;
        (stat.start.to_string() == start && !stat.ended).then_some(pid)
    }

    /// Sends a signal and waits until the process has ended.
    /// Fails if the process still runs after `patience`. Then it is killed.
    pub fn stop(&self, signal: Signal, patience: Duration) -> Result<()> {
        let Some(pid) = self.running() else { return Ok(()) };
        send(pid, signal);
        let ended = wait_until(patience, || self.running().is_none());
        if !ended {
            send(pid, Signal::SIGKILL);
            wait_until(Duration::from_secs(5), || self.running().is_none());
        }
        ensure!(ended, "process {pid} did not end within {patience:?} and was killed");
        Ok(fs::remove_file(&self.0)?)
    }
}

/// A part of `/proc/PID/stat`.
struct Stat {
    parent: u32,
    /// The start time, in ticks since boot.
    start: u64,
    ended: bool,
}

impl Stat {
    fn read(pid: u32) -> Option<Self> {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        // The command, in parentheses, may contain spaces.
        let fields: Vec<_> = stat.rsplit_once(") ")?.1.split(' ').collect();
        // The main thread of a killed process becomes a zombie first. The process closes its files when its last thread
        // ends.
        let ended = fields[0] == "Z" && matches!(fields[17], "0" | "1");
        Some(Self { parent: fields[1].parse().ok()?, start: fields[19].parse().ok()?, ended })
    }
}

fn send(pid: u32, signal: Signal) {
    // The process may have ended already.
    let _ = kill(Pid::from_raw(pid.cast_signed()), signal);
}

/// Kills all processes in these network namespaces, and the processes that those started.
pub(crate) fn kill_all_in(namespaces: &[String]) {
    let identity = |path: String| fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
    let namespaces: BTreeSet<_> =
        namespaces.iter().filter_map(|name| identity(format!("/run/netns/{name}"))).collect();
    wait_until(Duration::from_secs(10), || {
        let names = crate::names("/proc".as_ref());
        let mut pids: Vec<u32> = names.iter().filter_map(|name| name.parse().ok()).collect();
        // Parents come before their children.
        pids.sort_unstable();
        let mut killed = BTreeSet::new();
        for pid in pids {
            let Some(stat) = Stat::read(pid).filter(|stat| !stat.ended) else { continue };
            let namespace = identity(format!("/proc/{pid}/ns/net"));
            if namespace.is_some_and(|id| namespaces.contains(&id)) || killed.contains(&stat.parent)
            {
                send(pid, Signal::SIGKILL);
                killed.insert(pid);
            }
        }
        killed.is_empty()
    });
}

/// Calls `condition` until it is true. Returns whether that happened before the time was up.
pub(crate) fn wait_until(patience: Duration, mut condition: impl FnMut() -> bool) -> bool {
    let start = Instant::now();
    while !condition() {
        if start.elapsed() >= patience {
            return false;
        }
        std::thread::sleep(crate::testing::pause_since(start));
    }
    true
}
