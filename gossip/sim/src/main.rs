//! Plays simulated histories: one by its seed, or many in a row.

use std::process::ExitCode;

use clap::Parser;
use weft_sim::{CrashPoint, Options, play_all, run};

/// Play a seeded history of gossip nodes with packet loss, partitions, crashes and removals.
///
/// Everything that no option sets follows from the seed: the number of nodes (3 to 12), the way in which the ring is
/// founded, the address space, the fault rates, and whether nodes are removed.
#[derive(Parser)]
struct Arguments {
    /// Seed of the history, or of the first one
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Number of histories to play, with consecutive seeds, on all processors
    #[arg(long, default_value_t = 1)]
    seeds: u64,
    /// Number of nodes
    #[arg(long)]
    nodes: Option<usize>,
    /// Number of steps before all faults stop
    #[arg(long)]
    steps: Option<usize>,
    /// Whether hosts die for ever, and operators remove dead and living nodes
    #[arg(long)]
    removals: Option<bool>,
    /// Whether one host is a captured member of a locked mesh, which violates the protocol. By default, it is so in one
    /// history of four
    #[arg(long)]
    captured: Option<bool>,
    /// Whether the hosts run releases with different features, and are upgraded and rolled back. By default, it is so in
    /// one history of three
    #[arg(long)]
    releases: Option<bool>,
    /// Play histories of membership: operators write policies, lock the mesh, admit, revoke and remove nodes, and change
    /// the secret. Of the other options, only --nodes and --steps apply
    #[arg(long)]
    operators: bool,
    /// Crash a host at this write of the history, counted from 0
    #[arg(long, requires = "crash_point")]
    crash_write: Option<u64>,
    /// Moment of that crash: before the bytes are on disk, before the daemon learns that they are (unreported), or
    /// before all messages that waited for the write are sent (unsent)
    #[arg(long, value_parser = point, requires = "crash_write")]
    crash_point: Option<CrashPoint>,
    /// Print each event and the log of the nodes
    #[arg(long)]
    verbose: bool,
    /// Let the disks confirm writes too early, to check that the simulator detects it
    #[arg(long)]
    lying_disk: bool,
}

fn point(text: &str) -> Result<CrashPoint, String> {
    let found = CrashPoint::ALL.into_iter().find(|point| point.name() == text);
    found.ok_or_else(|| "it is one of before, unreported, unsent".into())
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if arguments.verbose {
        tracing_subscriber::fmt().with_max_level(tracing::Level::DEBUG).without_time().init();
    }
    let options = Options {
        seed: arguments.seed,
        nodes: arguments.nodes,
        steps: arguments.steps,
        removals: arguments.removals,
        captured: arguments.captured,
        releases: arguments.releases,
        operators: arguments.operators,
        crash_at: arguments.crash_write.zip(arguments.crash_point),
        verbose: arguments.verbose,
        lying_disk: arguments.lying_disk,
    };
    if arguments.seeds == 1 {
        return match run(&options) {
            Ok(report) => {
                println!("seed {}: {report:#?}", options.seed);
                ExitCode::SUCCESS
            }
            Err(failure) => {
                println!("{failure}");
                ExitCode::FAILURE
            }
        };
    }
    let sum = play_all(&options, arguments.seeds, |failure| println!("{failure}"));
    println!("{sum}");
    if sum.failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
