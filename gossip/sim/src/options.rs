//! The options and the result of a history.

use std::fmt;

/// The moments around a write at which a host can crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CrashPoint {
    /// The daemon has requested the write, but nothing is on disk.
    Before,
    /// The bytes are on disk, but the daemon does not know it.
    Unreported,
    /// The daemon knows it, but has sent none or only some of the messages that waited for the write.
    Unsent,
}

impl CrashPoint {
    /// All moments.
    pub const ALL: [Self; 3] = [Self::Before, Self::Unreported, Self::Unsent];

    /// Returns the name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Before => "before",
            Self::Unreported => "unreported",
            Self::Unsent => "unsent",
        }
    }
}

/// The options of a history. Those that are `None` follow from the seed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// The seed of all random decisions.
    pub seed: u64,
    /// The number of nodes.
    pub nodes: Option<usize>,
    /// The number of steps before all faults stop.
    pub steps: Option<usize>,
    /// Whether hosts die for ever, and operators remove dead and living nodes.
    pub removals: Option<bool>,
    /// Whether one host is a captured member of a locked mesh, which violates the protocol.
    pub captured: Option<bool>,
    /// Whether the hosts run releases with different features, and are upgraded and rolled back.
    pub releases: Option<bool>,
    /// Whether the history is about membership and policies, instead of addresses.
    pub operators: bool,
    /// An additional crash: the number of the write, counted from 0 over the whole history, and the exact moment.
    pub crash_at: Option<(u64, CrashPoint)>,
    /// Whether to print each event.
    pub verbose: bool,
    /// Whether the disks confirm writes before they are durable. This violates the one assumption of the nodes, and
    /// shows that the simulator detects promises that depend on it.
    pub lying_disk: bool,
}

/// The result of a successful history.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The setting as text.
    pub setting: String,
    /// The number of Pods that got addresses.
    pub allocated: u64,
    /// The number of failed requests for addresses, for example because a node was disconnected.
    pub refused: u64,
    /// The number of crashes.
    pub crashes: u64,
    /// The number of crashes at a write.
    pub crashes_at_writes: u64,
    /// The number of writes.
    pub writes: u64,
    /// The number of partitions.
    pub partitions: u64,
    /// The number of times that a clock was set or jumped.
    pub clock_steps: u64,
    /// The number of hosts that died.
    pub deaths: u64,
    /// The number of requested removals.
    pub removals: u64,
    /// The number of removed hosts that returned with their disk.
    pub returns: u64,
    /// The number of removed hosts that joined again with a new identity.
    pub rejoined: u64,
    /// The number of nodes that were told to leave.
    pub leaves: u64,
    /// The number of nodes that have left.
    pub left: u64,
    /// The number of merge orders.
    pub merges: u64,
    /// The number of Pods that lost their addresses through a removal or a merge.
    pub revoked: u64,
    /// The number of forged records of a captured member.
    pub forged: u64,
    /// The number of times that a host was upgraded before all faults stopped.
    pub upgrades: u64,
    /// The number of times that a host was rolled back.
    pub rollbacks: u64,
    /// The number of times that a node began to use a higher feature level before all faults stopped.
    pub raised: u64,
    /// The number of times that operators locked the mesh.
    pub locks: u64,
    /// The number of nodes that they revoked.
    pub revocations: u64,
    /// The number of times that they changed the secret of a mesh that was not locked.
    pub secret_changes: u64,
    /// The number of delivered messages.
    pub delivered: u64,
    /// The number of lost messages.
    pub lost: u64,
    /// The number of times that all invariants were checked.
    pub checks: u64,
    /// The time to agreement after all faults stopped, in virtual milliseconds.
    pub settled_ms: u128,
    /// A digest of the whole history. Two runs with the same seed have the same digest.
    pub trace: u64,
}

/// The error of a failed history.
#[derive(Clone, Debug)]
pub struct Failure {
    /// The options of the history.
    pub options: Options,
    /// The setting as text.
    pub setting: String,
    /// The time of the failure in virtual seconds.
    pub at: f64,
    /// The violation.
    pub reason: String,
    /// The last events before it.
    pub trace: Vec<String>,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for line in &self.trace {
            writeln!(f, "  {line}")?;
        }
        let Options {
            seed, nodes, steps, removals, captured, releases, crash_at, lying_disk, ..
        } = self.options;
        writeln!(f, "seed {seed} ({}) failed at {:.3} s: {}", self.setting, self.at, self.reason)?;
        write!(f, "replay: cargo run -p weft-sim -- --verbose --seed {seed}")?;
        if self.options.operators {
            write!(f, " --operators")?;
        }
        if let Some(nodes) = nodes {
            write!(f, " --nodes {nodes}")?;
        }
        if let Some(steps) = steps {
            write!(f, " --steps {steps}")?;
        }
        if let Some(removals) = removals {
            write!(f, " --removals {removals}")?;
        }
        if let Some(captured) = captured {
            write!(f, " --captured {captured}")?;
        }
        if let Some(releases) = releases {
            write!(f, " --releases {releases}")?;
        }
        if let Some((write, point)) = crash_at {
            write!(f, " --crash-write {write} --crash-point {}", point.name())?;
        }
        if lying_disk {
            write!(f, " --lying-disk")?;
        }
        Ok(())
    }
}
