//! Helpers for tests: waiting for conditions, checks that are never retried, and background processes.

use std::fs::File;
use std::io::{Read, Write};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

/// The time limit for conditions that take well under a second on an idle machine.
pub const PATIENCE: Duration = Duration::from_secs(30);

/// Calls `condition` repeatedly until it returns `Ok`. Panics with its last error after `patience`.
#[track_caller]
pub fn eventually<T>(
    what: &str,
    patience: Duration,
    mut condition: impl FnMut() -> Result<T, String>,
) -> T {
    let start = Instant::now();
    loop {
        match condition() {
            Ok(value) => return value,
            Err(why) if start.elapsed() >= patience => {
                panic!("timed out after {patience:?} while waiting for {what}: {why}")
            }
            Err(_) => std::thread::sleep(pause_since(start)),
        }
    }
}

/// Returns the pause before the next attempt. It grows with the wait, because most attempts start programs.
pub(crate) fn pause_since(start: Instant) -> Duration {
    (start.elapsed() / 2).clamp(Duration::from_millis(5), Duration::from_millis(250))
}

/// A promise that Weft must not break even once. A test that finds it broken is never run a second time.
#[derive(Debug, Clone, Copy)]
pub enum Promise {
    /// No denied packet arrives.
    Isolation,
    /// No clear text is on a wire.
    Encryption,
    /// No data is lost.
    Durability,
    /// A history agrees with the model. Many of its faults are races, which a second run would miss.
    History,
}

impl Promise {
    /// Runs a check of this promise. If it panics, prints the line that `scripts/lib/run_tests.py` looks for.
    pub fn check<T>(self, check: impl FnOnce() -> T) -> T {
        catch_unwind(AssertUnwindSafe(check)).unwrap_or_else(|panic| {
            println!("broken promise: {self:?}");
            resume_unwind(panic)
        })
    }
}

/// Ends the test program with one line of explanation unless the user is root. Otherwise each test would fail by itself.
pub fn require_root() {
    if !nix::unistd::geteuid().is_root() {
        // The test harness does not capture this output, and the lock keeps other tests from repeating it.
        let mut stderr = std::io::stderr().lock();
        let line =
            "the tests of whole hosts need root: 'scripts/test --quick' runs those that do not";
        let _ = writeln!(stderr, "{line}");
        std::process::exit(1);
    }
}

/// The exit code and the output of a command.
#[derive(Debug)]
pub struct Outcome {
    /// The exit code, or -1 if a signal ended the command.
    pub code: i32,
    /// The standard output.
    pub stdout: String,
    /// The standard error.
    pub stderr: String,
}

impl From<Output> for Outcome {
    fn from(output: Output) -> Self {
        let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
        let code = output.status.code().unwrap_or(-1);
        Self { code, stdout: text(output.stdout), stderr: text(output.stderr) }
    }
}

/// A process that is killed when this value is dropped.
#[derive(Debug)]
pub struct Background(Child);

impl Background {
    /// Starts a command without input, and keeps its standard output.
    ///
    /// # Panics
    /// If the command cannot be started.
    pub fn start(command: &mut Command) -> Self {
        let command = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
        Self(command.spawn().unwrap_or_else(|error| panic!("{command:?}: {error}")))
    }

    /// Starts a command without input, and writes its output to a file.
    ///
    /// # Panics
    /// If the command cannot be started, or the file cannot be written.
    pub fn logged(command: &mut Command, log: &Path) -> Self {
        let log = File::create(log).unwrap_or_else(|error| panic!("{}: {error}", log.display()));
        let output = log.try_clone().expect("a file can be shared");
        let command = command.stdin(Stdio::null()).stdout(output).stderr(log);
        Self(command.spawn().unwrap_or_else(|error| panic!("{command:?}: {error}")))
    }

    /// Waits for the next lines of the standard output. There are fewer if the process ends.
    pub fn read_lines(&mut self, count: usize) -> String {
        let (mut printed, mut byte) = (Vec::new(), [0]);
        for _ in 0..count {
            while self.0.stdout.as_mut().is_some_and(|stdout| stdout.read_exact(&mut byte).is_ok())
            {
                printed.extend(byte);
                if byte == *b"\n" {
                    break;
                }
            }
        }
        String::from_utf8_lossy(&printed).into_owned()
    }

    /// Kills the process and returns its standard output.
    pub fn stop(mut self) -> String {
        // The process may have ended already.
        let _ = self.0.kill();
        let mut printed = Vec::new();
        if let Some(mut stdout) = self.0.stdout.take() {
            let _ = stdout.read_to_end(&mut printed);
        }
        String::from_utf8_lossy(&printed).into_owned()
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        // The process may have ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
