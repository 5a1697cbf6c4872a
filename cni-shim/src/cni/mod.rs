//! The CNI plugins, for versions 0.3.1 to 1.1.0 of the Container Network Interface. `weft-net`
//! creates a Pod's interface. `weft-ipam` assigns addresses of the mesh to an interface that
//! another plugin creates.
//!
//! A runtime starts the plugin once per command (ADD, DEL, CHECK and so on). It passes parameters
//! in the environment and the network configuration on standard input, and reads one JSON document
//! from standard output: a result, or an error with exit status 1. The plugin keeps no state. The
//! daemon stores the addresses under the key (container, interface), and the name of the veth's
//! host end is derived from the same key.
//!
//! Section numbers refer to the CNI specification, `SPEC.md` of version 1.1.0.

pub mod cmd;
pub mod config;
pub mod env;
pub mod error;
pub mod ipam;
pub mod loopback;
mod previous;
pub mod result;
pub mod version;

use std::io::{IsTerminal, Read, Write};
use std::path::Path;
use std::process::ExitCode;

use serde_json::Value;

use cmd::Call;
use config::Config;
use env::{Command, Environment};
use error::{CniError, Code};
use version::Version;

/// The longest configuration that is read. A runtime's own configuration has a few kilobytes, but
/// it also contains the results of the previous plugins in the chain.
const MAX_CONFIG: u64 = 4 << 20;

/// The name of the plugin that runtimes need for the loopback interface of Pods.
pub const LOOPBACK: &str = "loopback";

/// One of the plugins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Plugin {
    /// `weft-net`.
    Net,
    /// `weft-ipam`, named by another plugin's configuration in `ipam.type`.
    Ipam,
    /// `loopback`, which is `weft-net` under another name.
    Loopback,
}

impl Plugin {
    /// Returns the plugin that `weft-net` is, which depends on the name under which it was installed.
    pub fn of_weft_net() -> Self {
        let program = std::env::args_os().next().unwrap_or_default();
        match Path::new(&program).file_name() {
            Some(name) if name == LOOPBACK => Self::Loopback,
            _ => Self::Net,
        }
    }

    /// Returns the program's name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Net => "weft-net",
            Self::Ipam => "weft-ipam",
            Self::Loopback => LOOPBACK,
        }
    }

    /// Explains the plugin to a person who starts it by hand.
    fn hint(self) -> String {
        let (name, starter) = match self {
            Self::Net | Self::Loopback => (self.name(), "A container runtime"),
            Self::Ipam => (self.name(), "Another CNI plugin"),
        };
        format!(
            "{name} is a CNI plugin. {starter} starts it with CNI_COMMAND and other variables in the \
             environment, and with a network configuration on standard input. To connect a network \
             namespace by hand, use `weft attach`."
        )
    }
}

/// Runs a plugin with the process's arguments, environment and standard streams.
pub fn main(plugin: Plugin) -> ExitCode {
    let (name, hint) = (plugin.name(), plugin.hint());
    let first = std::env::args().nth(1);
    if matches!(first.as_deref(), Some("--version" | "-V" | "--help" | "-h")) {
        let version = env!("CARGO_PKG_VERSION");
        let text = format!("{name} {version}\nCNI versions: {}\n{hint}", Version::list());
        return print(&text, ExitCode::SUCCESS);
    }
    let lookup = |name: &str| std::env::var(name).ok();
    if lookup(env::COMMAND).is_none_or(|command| command.is_empty()) {
        // Only a person starts a plugin without CNI_COMMAND, so the explanation goes to standard
        // error.
        let _ = writeln!(std::io::stderr(), "{name}: CNI_COMMAND is not set\n{hint}");
        return ExitCode::from(4);
    }
    let (version, outcome) = dispatch(plugin, lookup);
    match outcome {
        Ok(None) => ExitCode::SUCCESS,
        Ok(Some(document)) => print(&document.to_string(), ExitCode::SUCCESS),
        Err(error) => print(&error.to_json(version.as_str()).to_string(), ExitCode::FAILURE),
    }
}

/// Runs the command. Returns the document to print, and the CNI version that an error has to use.
fn dispatch(
    plugin: Plugin,
    lookup: impl Fn(&str) -> Option<String>,
) -> (Version, Result<Option<Value>, CniError>) {
    let input = read_config();
    // An error uses the version that was asked for, if that field can be read.
    let requested = input.as_deref().map(version::peek).unwrap_or_default();
    let outcome = (|| {
        let command = Command::parse(&lookup)?;
        let input = input?;
        if command == Command::Version {
            return Ok(Some(cmd::version::answer(&input)?));
        }
        let config = match plugin {
            Plugin::Net | Plugin::Loopback => Config::parse(&input, command)?,
            Plugin::Ipam => Config::parse_ipam(&input, command)?,
        };
        command.require(config.version)?;
        let environment = Environment::parse(command, &lookup)?;
        let result = run(plugin, Call::new(config, environment))?;
        if (plugin, command) == (Plugin::Net, Command::Del) {
            previous::del(&input, &lookup("CNI_PATH").unwrap_or_default());
        }
        Ok(result)
    })();
    (requested.unwrap_or(Version::NEWEST), outcome)
}

fn run(plugin: Plugin, call: Call) -> Result<Option<Value>, CniError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Code::IO.with("cannot start the runtime").details(error.to_string()))?;
    runtime.block_on(async {
        match call.environment.command {
            _ if plugin == Plugin::Loopback => loopback::run(&call).await,
            Command::Add if plugin == Plugin::Ipam => ipam::add(&call).await.map(Some),
            Command::Del if plugin == Plugin::Ipam => ipam::del(&call).await.map(|()| None),
            Command::Check if plugin == Plugin::Ipam => ipam::check(&call).await.map(|()| None),
            Command::Add => cmd::add::run(&call).await.map(Some),
            Command::Del => cmd::del::run(&call).await.map(|()| None),
            Command::Check => cmd::check::run(&call).await.map(|()| None),
            Command::Gc => cmd::gc::run(&call, plugin).await.map(|()| None),
            Command::Status => cmd::status::run(&call).await.map(|()| None),
            Command::Version => cmd::version::answer(b"").map(Some),
        }
    })
}

fn read_config() -> Result<Vec<u8>, CniError> {
    let stdin = std::io::stdin();
    let mut input = Vec::new();
    if !stdin.is_terminal() {
        stdin.lock().take(MAX_CONFIG + 1).read_to_end(&mut input).map_err(|error| {
            Code::IO
                .with("cannot read the network configuration from standard input")
                .details(error.to_string())
        })?;
    }
    if input.len() as u64 > MAX_CONFIG {
        return Err(Code::CONFIG
            .with(format!("the network configuration is longer than {MAX_CONFIG} bytes")));
    }
    Ok(input)
}

/// Prints the document. If the runtime does not read it, the plugin reports failure.
fn print(text: &str, code: ExitCode) -> ExitCode {
    let mut stdout = std::io::stdout().lock();
    match writeln!(stdout, "{}", weft_api::redact::redact(text)).and_then(|()| stdout.flush()) {
        Ok(()) => code,
        Err(_) => ExitCode::FAILURE,
    }
}
