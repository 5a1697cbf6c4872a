//! Plays many histories in parallel.

use std::{
    fmt,
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
    thread,
};

use crate::{Failure, Options, Report, run};

/// The combined result of many histories.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    /// The number of histories.
    pub played: u64,
    /// The number of failed ones.
    pub failed: u64,
    /// The sum of the reports of all successful ones. For the time to agreement, the longest counts.
    pub total: Report,
}

impl Summary {
    fn add(&mut self, report: &Report) {
        let total = &mut self.total;
        total.allocated += report.allocated;
        total.refused += report.refused;
        total.crashes += report.crashes;
        total.crashes_at_writes += report.crashes_at_writes;
        total.writes += report.writes;
        total.partitions += report.partitions;
        total.clock_steps += report.clock_steps;
        total.deaths += report.deaths;
        total.removals += report.removals;
        total.returns += report.returns;
        total.rejoined += report.rejoined;
        total.leaves += report.leaves;
        total.left += report.left;
        total.merges += report.merges;
        total.revoked += report.revoked;
        total.forged += report.forged;
        total.upgrades += report.upgrades;
        total.rollbacks += report.rollbacks;
        total.raised += report.raised;
        total.locks += report.locks;
        total.revocations += report.revocations;
        total.secret_changes += report.secret_changes;
        total.delivered += report.delivered;
        total.lost += report.lost;
        total.checks += report.checks;
        total.settled_ms = total.settled_ms.max(report.settled_ms);
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let total = &self.total;
        writeln!(f, "{} histories, {} failed", self.played, self.failed)?;
        writeln!(
            f,
            "{} addresses promised, {} requests refused, {} messages arrived, {} lost",
            total.allocated, total.refused, total.delivered, total.lost
        )?;
        writeln!(
            f,
            "{} crashes, {} of them at one of {} writes; {} partitions, {} clock steps",
            total.crashes,
            total.crashes_at_writes,
            total.writes,
            total.partitions,
            total.clock_steps
        )?;
        writeln!(
            f,
            "{} deaths, {} removals, {} returns, {} rejoined, {} Pods lost their addresses",
            total.deaths, total.removals, total.returns, total.rejoined, total.revoked
        )?;
        writeln!(
            f,
            "{} nodes told to leave, {} of them left; {} merge orders; {} forged records",
            total.leaves, total.left, total.merges, total.forged
        )?;
        writeln!(
            f,
            "{} upgrades, {} rollbacks; nodes raised their feature level {} times during faults",
            total.upgrades, total.rollbacks, total.raised
        )?;
        writeln!(
            f,
            "{} locks, {} revocations, {} changes of the secret",
            total.locks, total.revocations, total.secret_changes
        )?;
        write!(
            f,
            "{} checks of all invariants; all nodes agreed after {:.1} s at the latest",
            total.checks,
            total.settled_ms as f64 / 1000.0
        )
    }
}

/// Plays `count` histories with consecutive seeds, beginning with that of `options`. Calls `failed` for each failure.
pub fn play_all(options: &Options, count: u64, failed: impl Fn(&Failure) + Sync) -> Summary {
    let next = AtomicU64::new(0);
    let sum = Mutex::new(Summary::default());
    let worker = || {
        loop {
            let index = next.fetch_add(1, Ordering::Relaxed);
            if index >= count {
                return;
            }
            let seed = options.seed.wrapping_add(index);
            let played = run(&Options { seed, ..options.clone() });
            let mut sum = sum.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
            sum.played += 1;
            match played {
                Ok(report) => sum.add(&report),
                Err(failure) => {
                    sum.failed += 1;
                    failed(&failure);
                }
            }
        }
    };
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(2, usize::from) {
            scope.spawn(worker);
        }
    });
    sum.into_inner().unwrap_or_else(std::sync::PoisonError::into_inner)
}
