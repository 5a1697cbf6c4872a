//! [`Lab`] manages the hosts of a test. [`Lab::up`] creates them. Dropping it removes them, even after a failed test.

use std::ffi::OsStr;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, SystemTime};

use serde_json::Value;
use weft_lab::Underlay;
use weft_lab::command::Done;
use weft_lab::namespace::{feed, inside, run};
pub(crate) use weft_lab::project::repository;
use weft_lab::testing::require_root;
pub(crate) use weft_lab::testing::{Background, Outcome, PATIENCE, Promise, eventually};

/// The socat address of a server that answers each request with "hello". It reads the request first: if a command exits
/// before socat has passed the request to it, socat drops the answer.
pub(crate) const ANSWER: &str = "SYSTEM:sed -n q; echo hello";

/// The daemon's arguments for a mesh whose Pods have an IPv4 and an IPv6 address.
pub(crate) const DUAL_STACK: [&str; 2] = ["--ipalloc-range", "10.32.0.0/12,fd00:77::/48"];

/// Returns the transport if the tests run over a kernel path. `scripts/test --long` repeats some with `WEFT_TRUSTED_SUBNETS` and
/// `WEFT_PLAIN_ROUTES`, which all daemons of a lab take over.
pub(crate) fn kernel_path() -> Option<&'static str> {
    std::env::var_os("WEFT_TRUSTED_SUBNETS")?;
    let is_off = std::env::var_os("WEFT_PLAIN_ROUTES").is_some_and(|value| value == "off");
    Some(if is_off { "vxlan" } else { "route" })
}

/// Hosts on one underlay. Each host is a network namespace.
pub(crate) struct Lab {
    lab: weft_lab::Lab,
    hosts: usize,
}

impl Deref for Lab {
    type Target = weft_lab::Lab;

    fn deref(&self) -> &Self::Target {
        &self.lab
    }
}

impl Lab {
    /// Creates the hosts 1 to `hosts` on the Internet, unless a [`kernel_path`] needs a LAN. `name` (a-z, 0-9) is part of the
    /// names of their namespaces.
    pub(crate) fn up(name: &str, hosts: usize) -> Self {
        Self::on(kernel_path().map_or(Underlay::Internet, |_| Underlay::Lan), name, hosts)
    }

    /// Creates hosts that are neighbours in a private network.
    pub(crate) fn on_lan(name: &str, hosts: usize) -> Self {
        Self::on(Underlay::Lan, name, hosts)
    }

    pub(crate) fn on(underlay: Underlay, name: &str, hosts: usize) -> Self {
        require_root();
        static REAPED: OnceLock<()> = OnceLock::new();
        REAPED.get_or_init(weft_lab::Lab::reap);
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        let (own, number) = (std::process::id(), NUMBER.fetch_add(1, Ordering::Relaxed));
        let lab = weft_lab::Lab::new(&format!("{name}{own}x{number}"), binaries()).expect("a tag");
        lab.up(hosts, underlay, Some(own)).expect("the lab is created");
        Self { lab, hosts }
    }

    /// Creates a host with a daemon that creates an address ring.
    pub(crate) fn single(name: &str, arguments: &[&str]) -> Self {
        Self::up(name, 1).with_founder(arguments)
    }

    /// Creates a mesh of two nodes. Both daemons get these arguments.
    pub(crate) fn pair(name: &str, arguments: &[&str]) -> Self {
        Self::up(name, 2).with_pair(arguments)
    }

    /// Creates three hosts with a daemon each, and waits for a full mesh.
    pub(crate) fn mesh(name: &str) -> Self {
        Self::up(name, 3).with_mesh()
    }

    /// Starts the daemon of [`Self::single`].
    pub(crate) fn with_founder(self, arguments: &[&str]) -> Self {
        self.launch(1, &[&["--ipalloc-init", "founder"], arguments].concat());
        self
    }

    /// Starts the daemons of [`Self::pair`].
    pub(crate) fn with_pair(self, arguments: &[&str]) -> Self {
        let lab = self.with_founder(arguments);
        lab.launch(2, &[&["h1"], arguments].concat());
        lab.await_mesh(PATIENCE);
        lab
    }

    /// Starts the daemons of [`Self::mesh`]. Each is given one of the others as its target.
    pub(crate) fn with_mesh(self) -> Self {
        let lab = self.with_founder(&["h3"]);
        lab.launch(2, &["h1"]);
        lab.launch(3, &["h2"]);
        lab.await_mesh(PATIENCE);
        lab
    }

    /// Waits until every host has an established connection to every other host, and is ready for Pods.
    pub(crate) fn await_mesh(&self, patience: Duration) {
        eventually("a full mesh", patience, || {
            for host in 1..=self.hosts {
                let status = self.status(host)?;
                let router = &status["router"];
                let established = &router["connections"]["established"];
                if status["ready"] != true
                    || router["peers"] != self.hosts
                    || *established != self.hosts - 1
                {
                    return Err(format!("host {host}: {status}"));
                }
            }
            Ok(())
        });
        if let Some(transport) = kernel_path() {
            self.await_transport(transport, patience);
        }
    }

    /// Waits until the packets of Pods take this transport between all hosts.
    fn await_transport(&self, transport: &str, patience: Duration) {
        eventually(&format!("{transport} between all hosts"), patience, || {
            for host in 1..=self.hosts {
                let rows = self.json(host, &["status", "connections", "--json"])?;
                let mut rows = rows.as_array().into_iter().flatten();
                if let Some(other) = rows.find(|row| row["transport"] != transport) {
                    return Err(format!("host {host}: {other}"));
                }
            }
            Ok(())
        });
    }

    /// Waits until all changes so far are in force on every node that a host reaches.
    #[track_caller]
    pub(crate) fn settle(&self, host: usize) {
        self.weft_ok(host, &["wait"], "");
    }

    /// Executes a subcommand of `scripts/lab` for this lab.
    pub(crate) fn lab<S: AsRef<OsStr>>(&self, command: impl IntoIterator<Item = S>) -> Outcome {
        let command: Vec<_> = command
            .into_iter()
            .map(|word| word.as_ref().to_str().expect("UTF-8").to_owned())
            .collect();
        let command: Vec<_> = command.iter().map(String::as_str).collect();
        match self.lab.execute(command[0], &command[1..]) {
            Ok(Some(Done::Run(mut program))) => outcome(&mut program),
            Ok(Some(Done::Print(stdout))) => Outcome { code: 0, stdout, stderr: String::new() },
            Ok(None) => panic!("not a command: {command:?}"),
            Err(error) => Outcome { code: 1, stdout: String::new(), stderr: format!("{error:#}") },
        }
    }

    /// Executes a subcommand, which must succeed. Returns its output without trailing white space.
    #[track_caller]
    pub(crate) fn ok<S: AsRef<OsStr>>(&self, command: impl IntoIterator<Item = S>) -> String {
        let command: Vec<_> = command.into_iter().map(|word| word.as_ref().to_owned()).collect();
        let outcome = self.lab(&command);
        assert_eq!(outcome.code, 0, "{command:?} failed:\n{}{}", outcome.stdout, outcome.stderr);
        outcome.stdout.trim_end().to_owned()
    }

    /// Starts the daemon on a host and waits until it answers.
    #[track_caller]
    pub(crate) fn launch(&self, host: usize, arguments: &[&str]) {
        self.lab.launch(host, arguments).expect("the daemon starts");
    }

    /// Runs `weft launch` in the foreground until it ends. A daemon that does not end by itself is killed after a minute.
    pub(crate) fn run(&self, host: usize, arguments: &[&str]) -> Outcome {
        let launch = self.launch_command(host, arguments).expect("the host exists");
        let mut limited = Command::new("timeout");
        limited.args(["--signal=KILL", "60"]).arg(launch.get_program()).args(launch.get_args());
        limited.envs(launch.get_envs().filter_map(|(name, value)| Some((name, value?))));
        outcome(&mut limited)
    }

    /// Runs a `weft` command for a host's daemon.
    pub(crate) fn weft(&self, host: usize, arguments: &[&str]) -> Outcome {
        outcome(&mut self.weft_command(host, arguments).expect("the host exists"))
    }

    /// Runs a `weft` command with this standard input. It must succeed. Returns its output.
    #[track_caller]
    pub(crate) fn weft_ok(&self, host: usize, arguments: &[&str], input: &str) -> String {
        let mut command = self.weft_command(host, arguments).expect("the host exists");
        run(&mut command, input).unwrap_or_else(|error| panic!("{error:#}"))
    }

    /// Runs a `weft` command and returns the JSON that it prints.
    pub(crate) fn json(&self, host: usize, arguments: &[&str]) -> Result<Value, String> {
        let outcome = self.weft(host, arguments);
        if outcome.code != 0 {
            return Err(format!("weft {arguments:?} on host {host}: {}", outcome.stderr));
        }
        serde_json::from_str(&outcome.stdout).map_err(|e| format!("{e} in {}", outcome.stdout))
    }

    /// Sends a request to a host's control socket: `POST` with a body, or else `GET`. Returns the JSON of the reply.
    pub(crate) fn request(
        &self,
        host: usize,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Value, String> {
        let mut curl = Command::new("curl");
        curl.args([
            "-sS",
            "--fail-with-body",
            "--noproxy",
            "*",
            "--max-time",
            "60",
            "--unix-socket",
        ]);
        curl.arg(self.host_dir(host).join("weft.sock")).arg(format!("http://localhost{path}"));
        if let Some(body) = body {
            curl.args(["-H", "content-type: application/json", "--data-raw", &body.to_string()]);
        }
        let reply = run(&mut curl, "").map_err(|error| format!("{error:#}"))?;
        serde_json::from_str(&reply).map_err(|error| format!("{error} in {reply}"))
    }

    /// Returns the output of `weft status --json`.
    pub(crate) fn status(&self, host: usize) -> Result<Value, String> {
        self.json(host, &["status", "--json"])
    }

    /// Returns the output of `weft ps --json` without the host's own entry. That entry exists as soon as a Pod has
    /// needed a default gateway.
    pub(crate) fn ps(&self, host: usize) -> Result<Value, String> {
        let mut rows = self.json(host, &["ps", "--json"])?;
        if let Some(rows) = rows.as_array_mut() {
            rows.retain(|row| row["container"] != "weft:expose");
        }
        Ok(rows)
    }

    /// Runs a command in a host's namespace.
    pub(crate) fn exec(&self, host: usize, command: &[&str]) -> Outcome {
        let program = self.host_command(host, command[0], &command[1..]);
        outcome(&mut program.expect("the host exists"))
    }

    /// Runs a script on a host, and returns its output. It must succeed.
    #[track_caller]
    pub(crate) fn shell(&self, host: usize, script: &str) -> String {
        let outcome = self.exec(host, &["sh", "-ec", script]);
        assert_eq!(outcome.code, 0, "{script}: {}", outcome.stderr);
        outcome.stdout
    }

    /// Gives a host the interface `lan` in the network 192.168.7.0/24, which has no other machine.
    pub(crate) fn add_lan(&self, host: usize) {
        const ADD: &str = "ip link add lan up type veth peer name lan-end; ip link set lan-end up
            ip address add 192.168.7.1/24 dev lan";
        self.shell(host, ADD);
        crate::waits::await_text("state UP", || self.shell(host, "ip link show lan"));
    }

    /// Creates a Pod and returns its address.
    #[track_caller]
    pub(crate) fn pod(&self, host: usize, name: &str) -> String {
        self.lab.pod(host, name, None).expect("the Pod is created")
    }

    /// Creates a network namespace, and attaches it with `weft attach` and these arguments instead of the CNI plugin.
    /// Returns its addresses.
    #[track_caller]
    pub(crate) fn attach(&self, host: usize, name: &str, arguments: &[&str]) -> Vec<String> {
        let namespace = self.pod_namespace(host, name);
        self.ok(["exec", &host.to_string(), "ip", "netns", "add", &namespace]);
        let path = format!("/run/netns/{namespace}");
        let printed = self.weft_ok(host, &[&["attach", "--netns", &path], arguments].concat(), "");
        printed.lines().filter_map(|line| line.split('/').next()).map(str::to_owned).collect()
    }

    /// Runs a command in a Pod.
    pub(crate) fn podexec(&self, host: usize, pod: &str, command: &[&str]) -> Outcome {
        let program = self.pod_command(host, pod, command[0], &command[1..]);
        outcome(&mut program.expect("the Pod exists"))
    }

    /// Starts a command in a Pod. The command is killed with the lab, or when the returned value is dropped.
    pub(crate) fn podspawn(&self, host: usize, pod: &str, command: &[&str]) -> Background {
        let namespace = self.pod_namespace(host, pod);
        Background::start(inside(&namespace, command[0]).args(&command[1..]))
    }

    /// Starts a command on a host, in the same way as [`Lab::podspawn`].
    pub(crate) fn spawn(&self, host: usize, command: &[&str]) -> Background {
        Background::start(inside(&self.namespace(host), command[0]).args(&command[1..]))
    }

    /// Returns the sum of a host's metrics whose name with labels begins with `prefix`, or `None` if there are none.
    pub(crate) fn metric(&self, host: usize, prefix: &str) -> Option<f64> {
        let text =
            self.exec(host, &["curl", "-sS", "--max-time", "5", "http://127.0.0.1:6782/metrics"]);
        text.stdout
            .lines()
            .filter(|line| line.starts_with(prefix))
            .filter_map(|line| line.rsplit_once(' ')?.1.parse::<f64>().ok())
            .reduce(|a, b| a + b)
    }

    /// Returns the same sum for metrics that must exist.
    #[track_caller]
    pub(crate) fn counter(&self, host: usize, prefix: &str) -> f64 {
        self.metric(host, prefix).unwrap_or_else(|| panic!("host {host} exports no {prefix}"))
    }

    /// Returns a host's nftables rules as `nft` lists them with these options, without what packets change: counters, and
    /// the content of dynamic sets.
    #[track_caller]
    pub(crate) fn ruleset(&self, host: usize, options: &[&str]) -> String {
        let listing = self.shell(host, &format!("nft -s {} list ruleset", options.join(" ")));
        let mut is_dynamic = false;
        let constant = listing.lines().filter(|line| {
            is_dynamic = line.trim().starts_with("flags dynamic") || is_dynamic && *line != "\t}";
            !is_dynamic
        });
        constant.flat_map(|line| [line, "\n"]).collect()
    }

    /// Returns the names of a host's network interfaces, sorted.
    pub(crate) fn links(&self, host: usize) -> Vec<String> {
        let listing = self.exec(host, &["ip", "-json", "link"]).stdout;
        let links: Vec<Value> = serde_json::from_str(&listing).expect("ip prints JSON");
        let mut names: Vec<_> =
            links.iter().filter_map(|link| link["ifname"].as_str().map(str::to_owned)).collect();
        names.sort();
        names
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for host in 1..=self.hosts {
                println!("---- the end of the log of host {host}\n{}", self.log_end(host, 300));
            }
        }
        self.down();
    }
}

fn outcome(command: &mut Command) -> Outcome {
    feed(command, b"").unwrap_or_else(|error| panic!("{command:?}: {error}")).into()
}

/// Returns the directory with `weft` and `weft-net`: `WEFT_BIN_DIR`, or else that of this build. Cargo builds only `weft`
/// for these tests. This function builds `weft-net` if it is missing or older than its sources.
pub(crate) fn binaries() -> &'static Path {
    static BINARIES: OnceLock<PathBuf> = OnceLock::new();
    BINARIES.get_or_init(|| {
        if let Some(given) = std::env::var_os("WEFT_BIN_DIR") {
            return given.into();
        }
        let dir =
            Path::new(env!("CARGO_BIN_EXE_weft")).parent().expect("a binary is in a directory");
        let sources = [
            "cni-shim",
            "router/api",
            "router/client",
            "router/input",
            "router/layout",
            "router/wiring",
        ]
        .map(|part| repository().join(part).join("src"));
        let newest = sources.iter().map(|part| newest(part)).max();
        let built = std::fs::metadata(dir.join("weft-net")).and_then(|data| data.modified()).ok();
        if built < newest {
            let release = dir.ends_with("release").then_some("--release");
            let status = Command::new(env!("CARGO"))
                // With the same options as `cargo test --workspace`, Cargo does not compile the dependencies again.
                .args(["test", "--workspace", "--locked", "--quiet", "--no-run"])
                .args(["--test", "plugin"])
                .args(release)
                .current_dir(repository())
                .status()
                .expect("cargo starts");
            assert!(status.success(), "weft-net could not be built");
        }
        dir.to_owned()
    })
}

/// Returns the modification time of the newest file in a directory tree.
fn newest(dir: &Path) -> SystemTime {
    let entries = std::fs::read_dir(dir).expect("the sources exist");
    entries
        .map(|entry| {
            let entry = entry.expect("the sources can be read");
            if entry.path().is_dir() {
                newest(&entry.path())
            } else {
                entry.metadata().and_then(|data| data.modified()).expect("a file has a time")
            }
        })
        .max()
        .unwrap_or(SystemTime::UNIX_EPOCH)
}
