//! The fixture of these tests: a host, a Pod, a stub of the daemon, and runs of the plugin.

use std::os::unix::process::ExitStatusExt;
use std::process::Command;

use serde_json::{Value, json};

use crate::netns::{BridgeNetns, Netns};
use crate::stub::Stub;

/// A host, a Pod and a stub of the daemon.
pub(crate) struct Fixture {
    pub(crate) host: BridgeNetns,
    pub(crate) pod: Netns,
    pub(crate) stub: Stub,
}

/// The exit status of the plugin, and its standard output as JSON if there was any.
#[derive(Debug, PartialEq)]
pub(crate) struct Outcome {
    pub(crate) code: i32,
    pub(crate) json: Value,
}

impl Fixture {
    pub(crate) fn new(tag: &str) -> Self {
        Self {
            host: BridgeNetns::new(tag),
            pod: Netns::new(&format!("{tag}-p")),
            stub: Stub::start(tag),
        }
    }

    pub(crate) fn config(version: &str) -> Value {
        json!({"cniVersion": version, "name": "weft", "type": "weft-net", "retrySeconds": 0})
    }

    /// Runs a command for container `c1` and interface `eth0`. `env` overrides the default
    /// variables.
    pub(crate) fn run(&self, verb: &str, config: &Value, env: &[(&str, &str)]) -> Outcome {
        self.run_raw(verb, config.to_string().as_bytes(), env)
    }

    /// Runs a command that is killed at `step`. Returns the signal that ended it.
    pub(crate) fn run_until(&self, verb: &str, config: &Value, step: &str) -> Option<i32> {
        let mut command = self.command(verb, &[("WEFT_CNI_FAULT", step)]);
        let output = weft_lab::namespace::feed(&mut command, config.to_string().as_bytes());
        output.unwrap().status.signal()
    }

    pub(crate) fn run_raw(&self, verb: &str, input: &[u8], env: &[(&str, &str)]) -> Outcome {
        feed(self.command(verb, env), input)
    }

    pub(crate) fn command(&self, verb: &str, env: &[(&str, &str)]) -> Command {
        let mut command = self.host.command(env!("CARGO_BIN_EXE_weft-net"));
        command
            .env("WEFT_SOCKET", self.stub.socket())
            .env("CNI_COMMAND", verb)
            .env("CNI_CONTAINERID", "c1")
            .env("CNI_NETNS", self.pod.path())
            .env("CNI_IFNAME", "eth0")
            .env("CNI_PATH", "/opt/cni/bin");
        for (name, value) in env {
            command.env(name, value);
        }
        command
    }

    /// Returns a configuration with the result of ADD, as CHECK receives it.
    pub(crate) fn with_previous(version: &str, previous: &Value) -> Value {
        let mut config = Self::config(version);
        config["prevResult"] = previous.clone();
        config
    }
}

pub(crate) fn feed(mut command: Command, input: &[u8]) -> Outcome {
    let output = weft_lab::namespace::feed(&mut command, input).unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    let json = if text.is_empty() { Value::Null } else { serde_json::from_str(&text).unwrap() };
    Outcome { code: output.status.code().unwrap(), json }
}

pub(crate) fn failed(outcome: &Outcome, code: u32) -> &str {
    assert_eq!(outcome.code, 1, "{outcome:?}");
    assert_eq!(outcome.json["code"], code, "{outcome:?}");
    outcome.json["msg"].as_str().unwrap()
}

/// Success without output, as all commands except ADD and VERSION report it.
pub(crate) const DONE: Outcome = Outcome { code: 0, json: Value::Null };
