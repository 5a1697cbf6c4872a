//! The daemons of a lab.

use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::Signal;

use crate::Lab;
use crate::namespace::{feed, run};
use crate::process::{PidFile, wait_until};

impl Lab {
    /// Returns the command that runs `weft` against the daemon of a host.
    /// Fails if the host does not exist, or if `weft` is not built.
    pub fn weft_command(&self, host: usize, arguments: &[&str]) -> Result<Command> {
        self.host_command(host, self.program("weft")?, arguments)
    }

    /// Returns the command `weft launch` for a host, with the lab's defaults for the flags that `arguments` do not
    /// contain. An argument hN stands for the address of that host. If the host's directory has a file `machine-id`, the
    /// daemon sees it as `/etc/machine-id`. If it has a file `clock`, for example with the text `+3h`, the daemon's time of
    /// day differs by that much, and follows changes of the file.
    /// Fails in the same cases as [`Lab::weft_command`].
    pub fn launch_command(&self, host: usize, arguments: &[&str]) -> Result<Command> {
        let dir = self.host_dir(host);
        let defaults = [
            ("--config", dir.join("weft.toml")),
            ("--nickname", format!("h{host}").into()),
            ("--data-dir", dir.join("data")),
            ("--socket", dir.join("weft.sock")),
            ("--status-addr", "127.0.0.1:6782".into()),
        ];
        let machine = dir.join("machine-id");
        let mut command = if machine.exists() {
            const RUN: &str = "mount --bind \"$0\" /etc/machine-id && exec \"$@\"";
            let mut command = self.host_command(host, "unshare", &["--mount", "sh", "-c", RUN])?;
            command.arg(machine).arg(self.program("weft")?).arg("launch");
            command
        } else {
            self.weft_command(host, &["launch"])?
        };
        command.env_remove("WEFT_SECRET");
        // A test can put programs there that replace those of the machine.
        let path = std::env::var("PATH").unwrap_or_default();
        command.env("PATH", format!("{}:{path}", dir.join("bin").display()));
        let clock = dir.join("clock");
        if clock.exists() {
            command.env("LD_PRELOAD", "/usr/$LIB/faketime/libfaketimeMT.so.1");
            command.env("FAKETIME_TIMESTAMP_FILE", clock);
            command.envs([("FAKETIME_NO_CACHE", "1"), ("FAKETIME_DONT_FAKE_MONOTONIC", "1")]);
        }
        let given = |flag| arguments.iter().any(|word| word.split('=').next() == Some(flag));
        for (flag, value) in defaults.into_iter().filter(|(flag, _)| !given(flag)) {
            command.arg(flag).arg(value);
        }
        if !given("--secret-file") && !given("--join") {
            command.arg("--secret-file").arg(self.secret()?);
        }
        command.args(arguments.iter().map(|word| {
            let host = word.strip_prefix('h').and_then(|number| number.parse().ok());
            host.map_or((*word).to_owned(), |host| self.address(host))
        }));
        Ok(command)
    }

    /// Starts `weft launch` on a host in the background, and waits until its control socket replies.
    /// Fails with the end of the log if the daemon does not start.
    pub fn launch(&self, host: usize, arguments: &[&str]) -> Result<()> {
        let daemon = self.daemon(host);
        ensure!(daemon.running().is_none(), "weft is already running on host {host}");
        let mut launch = self.launch_command(host, arguments)?;
        let path = self.host_dir(host).join("log");
        let mut log = OpenOptions::new().create(true).append(true).open(path)?;
        writeln!(log, "-- weft launch {}", arguments.join(" "))?;
        let launch = launch.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        // In a process group of its own, the daemon does not receive the signals of the terminal.
        let mut child = launch.process_group(0).spawn()?;
        daemon.write(child.id())?;
        let deadline = Instant::now() + Duration::from_secs(20);
        let socket = self.host_dir(host).join("weft.sock");
        // Without the first condition, a hundred daemons that start at once would have to share the processors with
        // thousands of commands.
        while UnixStream::connect(&socket).is_err()
            || !feed(&mut self.weft_command(host, &["status"])?, b"")?.status.success()
        {
            if let Some(status) = child.try_wait()? {
                bail!("weft on host {host} ended with {status}:\n{}", self.log_end(host, 20));
            }
            if Instant::now() > deadline {
                child.kill()?;
                bail!("weft on host {host} does not respond:\n{}", self.log_end(host, 20));
            }
            std::thread::sleep(Duration::from_millis(10));
        }
        // Otherwise the daemon would remain as a zombie after its end.
        std::thread::spawn(move || child.wait());
        Ok(())
    }

    /// Waits until a host can serve Pods.
    /// Fails with the end of the log if the host is not ready in time.
    pub fn ready(&self, host: usize) -> Result<()> {
        let probe = ["-fsS", "--max-time", "2", "http://127.0.0.1:6782/readyz"];
        let mut curl = self.host_command(host, "curl", &probe)?;
        let ready = wait_until(Duration::from_secs(30), || run(&mut curl, "").is_ok());
        ensure!(ready, "weft on host {host} is not ready:\n{}", self.log_end(host, 20));
        Ok(())
    }

    /// Ends the daemon of a host.
    /// Fails if it is not running, or does not end.
    pub fn kill(&self, host: usize, signal: Signal) -> Result<()> {
        let daemon = self.daemon(host);
        ensure!(daemon.running().is_some(), "weft is not running on host {host}");
        daemon.stop(signal, Duration::from_secs(15)).with_context(|| format!("weft on host {host}"))
    }

    /// Returns the daemon's log.
    pub fn log(&self, host: usize) -> String {
        std::fs::read_to_string(self.host_dir(host).join("log")).unwrap_or_default()
    }

    /// Returns the last lines of the daemon's log.
    pub fn log_end(&self, host: usize, count: usize) -> String {
        let log = self.log(host);
        let lines: Vec<_> = log.lines().collect();
        lines[lines.len().saturating_sub(count)..].join("\n")
    }

    /// Returns the daemon of a host.
    pub fn daemon(&self, host: usize) -> PidFile {
        PidFile::new(self.host_dir(host).join("weft.pid"))
    }

    /// Returns the file with the lab's secret, and creates it on first use.
    fn secret(&self) -> Result<PathBuf> {
        let path = self.dir().join("secret");
        if !path.exists() {
            let mut file = tempfile::NamedTempFile::new_in(self.dir())?;
            let secret = run(Command::new(self.program("weft")?).args(["secret", "new"]), "")?;
            file.write_all(secret.as_bytes())?;
            // If several daemons start at the same time, only one of them can create the file, and all use it.
            let _ = file.persist_noclobber(&path);
        }
        Ok(path)
    }
}
