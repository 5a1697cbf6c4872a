//! Network namespaces for tests. Their names contain the process ID, and guards remove them even if
//! a test fails.
//!
//! The tests inspect the results with `ip` and `bridge`, so that the code under test does not
//! verify itself.

use std::path::PathBuf;
use std::process::Command;
use std::sync::Mutex;

use weft_lab::namespace::{inside, run};

/// Serializes `ip netns add`. The first two calls on a machine mount the same directory and can
/// fail if they run at the same time.
static MAKING: Mutex<()> = Mutex::new(());

/// A network namespace, removed on drop.
pub(crate) struct Netns(String);

impl Netns {
    /// Creates a namespace.
    ///
    /// # Panics
    /// If the process lacks the capability. A missing capability is a failure, not a reason to skip
    /// the test.
    pub(crate) fn new(tag: &str) -> Self {
        let netns = Self(format!("weft-t{}-{tag}", std::process::id()));
        let _one = MAKING.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
        run(Command::new("ip").args(["netns", "add", &netns.0]), "")
            .expect("these tests need root (CAP_NET_ADMIN, CAP_SYS_ADMIN)");
        netns
    }

    pub(crate) fn name(&self) -> &str {
        &self.0
    }

    pub(crate) fn path(&self) -> PathBuf {
        PathBuf::from("/run/netns").join(&self.0)
    }

    /// Runs a command inside the namespace and returns its output.
    pub(crate) fn exec(&self, program: &str, args: &[&str]) -> String {
        run(self.command(program).args(args), "").unwrap()
    }

    pub(crate) fn ip(&self, args: &[&str]) -> String {
        run(Command::new("ip").args(["-n", &self.0]).args(args), "").unwrap()
    }

    /// Returns a command that runs inside the namespace.
    pub(crate) fn command(&self, program: &str) -> Command {
        inside(&self.0, program)
    }

    /// Returns the interfaces with their addresses.
    pub(crate) fn interfaces(&self) -> String {
        let mut interfaces = String::new();
        for line in self.ip(&["addr"]).lines() {
            let words: Vec<_> = line.split_whitespace().collect();
            match words[..] {
                ["inet" | "inet6", address, ..] => interfaces.push_str(&format!(" {address}")),
                [number, name, ..] if number.ends_with(':') => {
                    interfaces.push_str(&format!("\n{name}"));
                }
                _ => {}
            }
        }
        interfaces
    }

    /// Returns interfaces, addresses and routes, so that two states can be compared. Carriers are
    /// left out, because they change by themselves.
    pub(crate) fn state(&self) -> String {
        let mut state = String::new();
        for line in self.ip(&["-br", "link"]).lines() {
            let fields: Vec<_> = line.split_whitespace().collect();
            let up = fields[3].trim_matches(['<', '>']).split(',').any(|flag| flag == "UP");
            state.push_str(&format!("{} {} up={up}\n", fields[0], fields[2]));
        }
        for line in self.ip(&["-o", "addr"]).lines() {
            state.push_str(&format!("{line}\n"));
        }
        state + &self.ip(&["route"]) + &self.ip(&["-6", "route"])
    }
}

impl Drop for Netns {
    fn drop(&mut self) {
        let _ = Command::new("ip").args(["netns", "del", &self.0]).status();
    }
}

/// A namespace that plays the host. It has the bridge `weft`, and code can run inside it.
pub(crate) struct BridgeNetns(Netns);

impl BridgeNetns {
    pub(crate) fn new(tag: &str) -> Self {
        let host = Self(Netns::new(tag));
        // A bridge without an address of its own adopts one of its ports', which would change
        // `state`.
        host.ip(&["link", "add", "weft", "address", "02:00:00:00:00:fe", "type", "bridge"]);
        host.ip(&["link", "set", "weft", "addrgenmode", "none", "up"]);
        host
    }

    /// Runs `job` on a thread inside the namespace.
    pub(crate) fn run<T: Send + 'static>(
        &self,
        job: impl Future<Output = T> + Send + 'static,
    ) -> T {
        let run = || {
            let mut runtime = tokio::runtime::Builder::new_current_thread();
            runtime.enable_all().build().unwrap().block_on(job)
        };
        weft_netio::netns::Netns::open(&self.path()).unwrap().run(run).unwrap()
    }
}

impl std::ops::Deref for BridgeNetns {
    type Target = Netns;

    fn deref(&self) -> &Netns {
        &self.0
    }
}
