//! The command line: parses the arguments, runs one command, and returns the documented exit code.
//!
//! Errors are lines on stderr that begin with `weft: ` and say what to do. Results go to stdout, as
//! tables for people (`render`) or as JSON for programs.
//!
//! The commands know a running daemon only through `weft-api` and `weft-client`. [`Local`] has the rest.

mod args;
mod attach;
mod bgp;
mod bugreport;
mod check;
mod dns;
mod echo;
mod enforcement;
mod invitation;
mod ipam;
mod join;
mod label;
mod launch;
mod local;
mod members;
mod merge;
mod networks;
mod output;
mod parse;
mod ping;
mod policy;
mod query;
mod render;
mod reset;
mod rmpeer;
mod runtimes;
mod sandbox;
mod setup_cni;
mod sources;
mod top;
mod trace;
mod ui;
mod uninstall;
mod wait;

#[cfg(test)]
mod reference;
#[cfg(test)]
mod tests;

use std::ffi::OsString;
use std::path::PathBuf;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory, Parser};
use serde::Serialize;
use serde::de::DeserializeOwned;
use weft_api::path;
use weft_api::secret::SecretsReply;
use weft_client::{Client, ClientError, DEFAULT_TIMEOUT};
use weft_crypto::MeshSecret;

use args::{Cli, Command, DnsCommand, IpamCommand, PolicyCommand, SecretCommand, TokenCommand};
pub use local::{LaunchFailure, Local};

/// The exit code of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// 0: done.
    Done,
    /// 1: failed.
    Failed,
    /// 2: invalid arguments; nothing was tried.
    Usage,
    /// 3: the daemon is not reachable.
    Unreachable,
}

impl From<Exit> for std::process::ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(match exit {
            Exit::Done => 0,
            Exit::Failed => 1,
            Exit::Usage => 2,
            Exit::Unreachable => 3,
        })
    }
}

/// The reason that a command failed.
#[derive(Debug, thiserror::Error)]
enum Failure {
    /// The command failed; one line.
    #[error("{0}")]
    Failed(String),
    /// The arguments are invalid; one line for each problem.
    #[error("{0}")]
    Usage(String),
    /// The settings are invalid.
    #[error(transparent)]
    Settings(#[from] weft_config::Problems),
    /// A call to the daemon failed.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The result could not be written.
    #[error("cannot write the result: {0}")]
    Output(#[from] std::io::Error),
}

impl Failure {
    fn exit(&self) -> Exit {
        match self {
            Self::Usage(_) | Self::Settings(_) => Exit::Usage,
            Self::Client(error) if error.is_unreachable() => Exit::Unreachable,
            Self::Failed(_) | Self::Client(_) | Self::Output(_) => Exit::Failed,
        }
    }
}

/// Runs the command in `arguments`, which begin with the program's name.
pub fn run(arguments: impl IntoIterator<Item = OsString>, local: &dyn Local) -> Exit {
    let arguments: Vec<_> = arguments.into_iter().collect();
    let result = match Cli::try_parse_from(&arguments) {
        Ok(cli) => dispatch(cli, local),
        Err(error) => confused_route(&arguments)
            .and_then(|()| usage_error(&error, &command_named(&arguments))),
    };
    match result {
        Ok(()) => Exit::Done,
        Err(failure) => {
            output::eprint_lines(&failure.to_string());
            failure.exit()
        }
    }
}

fn dispatch(cli: Cli, local: &dyn Local) -> Result<(), Failure> {
    let socket = cli.socket.as_ref();
    match cli.command {
        Command::Launch(args) => launch::launch(&args, local),
        Command::Join(args) => join::join(socket, args, local),
        Command::Status(args) => query::status(&client_at(socket, args.node.as_ref()), &args),
        Command::Wait(args) => wait::wait(&client(socket), &args),
        Command::Report(args) => query::report(&client(socket), args.json),
        Command::Bugreport(args) => bugreport::bugreport(&client(socket), &args),
        Command::Connect(args) => query::connect(&client(socket), &args),
        Command::Forget(args) => query::forget(&client(socket), &args),
        Command::Merge(args) => merge::merge(&client(socket), &args),
        Command::Reset(args) => reset::reset(&client(socket), &args, local),
        Command::Uninstall(args) => uninstall::uninstall(&args, local),
        Command::Rmpeer(args) => rmpeer::rmpeer(&client(socket), &args),
        Command::Attach(args) => attach::attach(&client(socket), &args),
        Command::Detach(args) => attach::detach(&client(socket), &args),
        Command::Label(args) => label::label(&client(socket), args),
        Command::Ps(args) => query::ps(&client_at(socket, args.node.as_ref()), &args),
        Command::Check(args) => check::check(&client(socket), &args, local),
        Command::Ping(args) => ping::ping(&client(socket), &args),
        Command::Trace(args) => trace::trace(&client(socket), &args),
        Command::Top => top::top(&client(socket)),
        Command::Ui(args) => ui::ui(&client(socket), &args),
        Command::Ipam(args) => match args.command {
            IpamCommand::Check(args) => ipam::check(&client(socket), &args),
        },
        Command::Dns(args) => match args.command {
            DnsCommand::List(args) => dns::list(&client(socket), args.json),
            DnsCommand::Add(args) => dns::set(&client(socket), args, false),
            DnsCommand::Remove(args) => dns::set(&client(socket), args, true),
        },
        Command::Policy(args) => match args.command {
            PolicyCommand::Matrix(args) => policy::matrix(&args),
            PolicyCommand::Explain(args) => enforcement::explain(&client(socket), &args),
            PolicyCommand::Drops(args) => enforcement::drops(&client(socket), &args),
            PolicyCommand::Apply(args) => policy::objects::apply(&client(socket), &args),
            PolicyCommand::Get(args) => policy::objects::get(&client(socket), &args),
            PolicyCommand::Delete(args) => policy::objects::delete(&client(socket), &args),
        },
        Command::Expose(args) => attach::expose(&client(socket), args.json),
        Command::Hide { keep_address } => attach::hide(&client(socket), keep_address),
        Command::Route(args) => networks::route(&client(socket), &args.command),
        Command::Exit(args) => networks::exit(&client(socket), &args.command),
        Command::Routes(args) => bgp::bgp(&client(socket), &args),
        Command::SetupCni(args) => setup_cni::setup_cni(&client(socket), &args),
        Command::Secret(args) => match args.command {
            SecretCommand::New => secret_new(),
            SecretCommand::Reload => secret_reload(&client(socket)),
            SecretCommand::Lock(args) => members::lock(&client(socket), &args),
        },
        Command::Token(args) => match args.command {
            TokenCommand::New(args) => members::token_new(&client(socket), &args),
        },
        Command::Revoke(args) => members::revoke(&client(socket), &args),
        Command::Member(args) => members::member(&client(socket), &args.command),
        Command::Log(args) => members::log(&client(socket), args.json),
        Command::Version => Ok(output::print(&format!("weft {}\n", env!("CARGO_PKG_VERSION")))?),
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "weft", &mut script);
            Ok(output::print_bytes(&script)?)
        }
        Command::ManPages { dir } => {
            clap_mangen::generate_to(Cli::command(), &dir).map_err(|error| {
                Failure::Failed(format!("cannot write to {}: {error}", dir.display()))
            })
        }
    }
}

/// Returns the client of the daemon at `--socket`, at `WEFT_SOCKET`, or at the default path.
fn client(socket: Option<&PathBuf>) -> Client {
    socket.map_or_else(Client::from_env, |socket| Client::new(socket.clone()))
}

/// Returns the client of a daemon, or of another node that is asked through it.
fn client_at(socket: Option<&PathBuf>, node: Option<&String>) -> Client {
    let client = client(socket);
    node.map_or_else(|| client.clone(), |node| client.at(node))
}

/// Runs calls to the daemon. One thread is enough, because the calls are sequential.
fn block_on<T>(calls: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::Failed(format!("cannot start: {error}")))?
        .block_on(calls)
}

/// Queries the daemon.
fn get<T: DeserializeOwned>(client: &Client, path: &str) -> Result<T, Failure> {
    block_on(async { Ok(client.get(path).await?) })
}

/// Sends a request to the daemon, and returns its reply.
fn post<T: DeserializeOwned>(
    client: &Client,
    path: &str,
    request: &(impl Serialize + Sync),
) -> Result<T, Failure> {
    block_on(async { Ok(client.post(path, request, DEFAULT_TIMEOUT).await?) })
}

fn secret_new() -> Result<(), Failure> {
    let mut entropy = [0; 32];
    getrandom::fill(&mut entropy).map_err(|error| {
        Failure::Failed(format!("cannot get random numbers from the system: {error}"))
    })?;
    let text = MeshSecret::from_entropy(entropy).to_text();
    Ok(output::print_bytes(text.as_bytes()).and_then(|()| output::print("\n"))?)
}

fn secret_reload(client: &Client) -> Result<(), Failure> {
    let reply: SecretsReply = post(client, path::RELOAD_SECRETS, &serde_json::json!({}))?;
    let text = match reply.accepted {
        1 => "the daemon accepts one secret\n".to_owned(),
        two => format!("the daemon accepts {two} secrets, the old and the new one\n"),
    };
    Ok(output::print(&text)?)
}

/// Refuses a subcommand of `weft route` after `weft routes`, which is also called `weft bgp`, and the reverse.
fn confused_route(arguments: &[OsString]) -> Result<(), Failure> {
    let words: Vec<_> = arguments.iter().filter_map(|word| word.to_str()).collect();
    let meant = words.windows(2).find_map(|pair| match pair {
        ["routes", word @ ("add" | "remove" | "list")] => Some(format!("route {word}")),
        ["route", word @ ("bird" | "frr")] => Some(format!("bgp {word}")),
        _ => None,
    });
    meant.map_or(Ok(()), |meant| {
        Err(Failure::Usage(format!("unknown command: did you mean `weft {meant}`?")))
    })
}

/// Handles arguments that are not a command. Help and version are printed as results. Everything
/// else becomes a one-line error that refers to the help of `command`.
fn usage_error(error: &clap::Error, command: &str) -> Result<(), Failure> {
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => {
            Ok(output::print(&error.render().to_string())?)
        }
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand | ErrorKind::MissingSubcommand => {
            Err(Failure::Usage(format!("no command given: see `{command} --help`")))
        }
        ErrorKind::ValueValidation if argument(error).contains("PEER") => {
            // The error has the same text as for a peer in the configuration.
            let value = error.get(ContextKind::InvalidValue).map(ToString::to_string);
            let value = value.unwrap_or_default();
            let why = std::error::Error::source(error).map(ToString::to_string);
            let why = why.unwrap_or_default();
            Err(Failure::Usage(format!(
                "invalid peer \"{}\": {why}: see `{command} --help`",
                value.escape_debug()
            )))
        }
        _ => {
            let text = error.render().to_string();
            let mut reason = text.lines().take_while(|line| !line.is_empty());
            let first = reason.next().unwrap_or_default();
            let first = first.strip_prefix("error: ").unwrap_or(first);
            let rest: Vec<_> = reason.map(str::trim).collect();
            let mut line = first.to_owned();
            if !rest.is_empty() {
                line = format!("{line} {}", rest.join(", "));
            }
            if let Some(meant) = suggestion(error) {
                line = format!("{line}, did you mean '{meant}'?");
            }
            Err(Failure::Usage(format!("{line}: see `{command} --help`")))
        }
    }
}

/// Returns the command in the arguments, as far as it is valid: `weft secret new`.
fn command_named(arguments: &[OsString]) -> String {
    let mut command = &Cli::command();
    let mut name = command.get_name().to_owned();
    for argument in arguments.iter().skip(1) {
        if let Some(inner) = command.find_subcommand(argument) {
            command = inner;
            name = format!("{name} {}", inner.get_name());
        }
    }
    name
}

/// Returns the argument that the error is about, as the help writes it.
fn argument(error: &clap::Error) -> String {
    error.get(ContextKind::InvalidArg).map(ToString::to_string).unwrap_or_default()
}

/// Returns the parser's suggestion.
fn suggestion(error: &clap::Error) -> Option<String> {
    let kinds =
        [ContextKind::SuggestedArg, ContextKind::SuggestedSubcommand, ContextKind::SuggestedValue];
    kinds.into_iter().find_map(|kind| match error.get(kind)? {
        ContextValue::String(text) => Some(text.clone()),
        ContextValue::Strings(texts) => texts.first().cloned(),
        _ => None,
    })
}
