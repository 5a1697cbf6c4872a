//! Runs steps of the data path repeatedly, so that `scripts/gauge` can count their instructions, and prints the time of
//! one repetition of each.
//!
//! Usage: `gauge STEP... TIMES`. Without arguments, it prints the names of the steps.

use std::process::ExitCode;
use std::time::Instant;

use weft_dataplane::gauge::{Gauge, Step};

fn main() -> ExitCode {
    let arguments: Vec<_> = std::env::args().skip(1).collect();
    let [names @ .., times] = arguments.as_slice() else {
        for (name, _) in Step::ALL {
            println!("{name}");
        }
        return ExitCode::SUCCESS;
    };
    let find = |name| Step::ALL.into_iter().find(|(known, _)| known == name);
    let steps: Option<Vec<_>> = names.iter().map(find).collect();
    let (Some(steps), Ok(times)) = (steps, times.parse::<u32>()) else {
        return ExitCode::from(2);
    };
    let mut gauge = Gauge::new();
    for (name, step) in steps {
        // The first run may allocate buffers.
        gauge.run(step);
        let started = Instant::now();
        repeat(&mut gauge, step, times);
        println!("{name}: {} ns", started.elapsed().as_nanos() / u128::from(times.max(1)));
    }
    ExitCode::SUCCESS
}

/// Repeats a step. `scripts/gauge` counts the instructions of each call of this function.
#[inline(never)]
fn repeat(gauge: &mut Gauge, step: Step, times: u32) {
    for _ in 0..times {
        gauge.run(step);
    }
}
