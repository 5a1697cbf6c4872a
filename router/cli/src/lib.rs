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
mod check_all;
mod cluster;
mod compose;
mod dns;
mod enforcement;
mod flows;
mod help;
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
mod reload;
mod render;
mod reset;
mod runtimes;
mod sandbox;
mod setup_cni;
mod sources;
mod top;
mod trace;
mod ui;
mod uninstall;
mod unit;
mod wait;

#[cfg(test)]
mod reference;
#[cfg(test)]
mod tests;

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::FromArgMatches;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use itertools::Itertools;
use serde::Serialize;
use serde::de::DeserializeOwned;
use weft_api::path;
use weft_api::secret::SecretsReply;
use weft_api::status::Status;
use weft_client::{Client, ClientError, DEFAULT_TIMEOUT};
use weft_crypto::MeshSecret;

use args::{Cli, Command, DnsCommand, IpamCommand, PolicyCommand, SecretCommand};
pub use local::{LaunchFailure, Local};

/// The time between two queries of a command that waits for the daemon.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The exit code of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// Done.
    Done = 0,
    /// Failed.
    Failed = 1,
    /// Invalid arguments; nothing was tried.
    Usage = 2,
    /// The daemon is not reachable.
    Unreachable = 3,
}

impl From<Exit> for std::process::ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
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
    /// An interface of a Pod could not be examined or changed.
    #[error(transparent)]
    Wiring(#[from] weft_wiring::WireError),
    /// The result could not be written.
    #[error("cannot write the result: {0}")]
    Output(#[from] std::io::Error),
}

impl Failure {
    fn exit(&self) -> Exit {
        match self {
            Self::Usage(_) | Self::Settings(_) => Exit::Usage,
            Self::Client(error) if error.is_unreachable() => Exit::Unreachable,
            Self::Failed(_) | Self::Client(_) | Self::Wiring(_) | Self::Output(_) => Exit::Failed,
        }
    }
}

/// Runs the command in `arguments`, which begin with the program's name.
pub fn run(arguments: impl IntoIterator<Item = OsString>, local: &dyn Local) -> Exit {
    let arguments: Vec<_> = arguments.into_iter().collect();
    let result = match parse_arguments(&arguments) {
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

fn parse_arguments(arguments: &[OsString]) -> Result<Cli, clap::Error> {
    Cli::from_arg_matches(&help::command().try_get_matches_from(arguments)?)
}

fn dispatch(cli: Cli, local: &dyn Local) -> Result<(), Failure> {
    let socket = cli.socket.as_ref();
    let client = &client(socket);
    let client_at =
        |node: &Option<String>| node.as_ref().map_or(client.clone(), |it| client.at(it));
    match cli.command {
        Command::Launch(args) => launch::launch(*args, local),
        Command::Reload => reload::reload(client),
        Command::Join(args) => join::join(socket, args, local),
        Command::Status(args) => query::status(&client_at(&args.node), &args),
        Command::Wait(args) => wait::wait(client, &args),
        Command::Report(args) => query::report(client, args.json),
        Command::Bugreport { hide_names } => bugreport::bugreport(client, hide_names),
        Command::Connect(args) => query::connect(client, &args),
        Command::Forget(args) => query::forget(client, &args),
        Command::Merge(args) => merge::merge(client, &args),
        Command::Reset(args) => reset::reset(client, &args, local),
        Command::Uninstall(args) => uninstall::uninstall(&args, local),
        Command::Cluster(command) => cluster::cluster(command),
        Command::Rmpeer(args) => block_on(members::remove(client, &args)),
        Command::Attach(args) => attach::attach(client, &args),
        Command::Detach(args) => block_on(attach::detach(client, &args)),
        Command::Label(args) => label::label(client, args),
        Command::Ps(args) => query::ps(&client_at(&args.node), &args),
        Command::Check(args) => check::check(client, &args, local),
        Command::Ping(args) => ping::ping(client, &args),
        Command::Trace(args) => trace::trace(client, &args),
        Command::Flows(args) => block_on(flows::flows(client, &args)),
        Command::Top => top::top(client),
        Command::Ui(args) => ui::ui(client, &args),
        Command::Ipam(IpamCommand::Check { release }) => ipam::check(client, release),
        Command::Dns(command) => match command {
            DnsCommand::List(args) => dns::list(client, args.json),
            DnsCommand::Add(args) => dns::set(client, args, false),
            DnsCommand::Remove(args) => dns::set(client, args, true),
        },
        Command::Policy(command) => match command {
            PolicyCommand::Matrix(args) => policy::matrix(&args),
            PolicyCommand::Explain(args) => enforcement::explain(client, &args),
            PolicyCommand::Drops(args) => block_on(enforcement::drops(client, &args)),
            PolicyCommand::Apply(args) => policy::objects::apply(client, &args),
            PolicyCommand::Suggest(args) => flows::suggest(client, &args),
            PolicyCommand::Get(args) => policy::objects::get(client, &args),
            PolicyCommand::Delete(args) => policy::objects::delete(client, &args),
        },
        Command::Expose(args) => attach::expose(client, &args),
        Command::Hide { keep_address } => attach::hide(client, keep_address),
        Command::Route(command) => networks::route(client, &command),
        Command::Exit(command) => networks::exit(client, &command),
        Command::Bgp(args) => bgp::bgp(client, &args),
        Command::SetupCni(args) => setup_cni::setup_cni(client, &args),
        Command::Secret(command) => match command {
            SecretCommand::New => secret_new(),
            SecretCommand::Reload => secret_reload(client),
            SecretCommand::Lock(args) => block_on(members::lock(client, &args)),
        },
        Command::Token(command) => members::token(client, &command),
        Command::Revoke(args) => block_on(members::revoke(client, &args)),
        Command::Member(command) => members::member(client, &command),
        Command::Log(args) => members::log(client, args.json),
        Command::Version => output::print(&format!("weft {}\n", env!("CARGO_PKG_VERSION"))),
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut help::for_completion(), "weft", &mut script);
            output::print_bytes(&script)
        }
        Command::LoadModules => {
            local.load_modules();
            Ok(())
        }
        Command::Compose(args) => compose::compose(client, &args),
        Command::AnswerDocker => block_on(runtimes::stand_by(client.socket())),
        Command::OpenSockets => local.open_sockets().map_err(|error| {
            Failure::Failed(format!("only the daemon can use this command: {error}"))
        }),
        Command::ManPages { dir } => {
            clap_mangen::generate_to(help::command(), &dir).map_err(|error| {
                Failure::Failed(format!("cannot write to {}: {error}", dir.display()))
            })
        }
    }
}

/// Returns the client of the daemon at `--socket`, at `WEFT_SOCKET`, or at the default path.
fn client(socket: Option<&PathBuf>) -> Client {
    socket.map_or_else(Client::from_env, |socket| Client::new(socket.clone())).patient()
}

/// Runs calls to the daemon. One thread is enough, because the calls are sequential.
fn block_on<T>(calls: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::Failed(format!("cannot start: {error}")))?
        .block_on(calls)
}

/// Runs one call to the daemon.
fn call<T>(call: impl Future<Output = Result<T, ClientError>>) -> Result<T, Failure> {
    block_on(async { Ok(call.await?) })
}

/// Queries the daemon.
fn get<T: DeserializeOwned>(client: &Client, path: &str) -> Result<T, Failure> {
    call(client.get(path))
}

/// Sends a request to the daemon, and returns its reply.
fn post<T: DeserializeOwned>(
    client: &Client,
    path: &str,
    request: &(impl Serialize + Sync),
) -> Result<T, Failure> {
    call(client.post(path, request, DEFAULT_TIMEOUT))
}

/// Queries the daemon's status until `is_done` accepts it or the time runs out. Returns the last answer.
fn await_status(
    client: &Client,
    timeout: Duration,
    is_done: impl Fn(&Status) -> bool,
) -> Result<Status, Failure> {
    let started = Instant::now();
    loop {
        let answer = call(client.status());
        if answer.as_ref().is_ok_and(&is_done) || started.elapsed() >= timeout {
            return answer;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

fn random_bytes<const N: usize>() -> Result<[u8; N], Failure> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(|error| {
        Failure::Failed(format!("cannot get random numbers from the system: {error}"))
    })?;
    Ok(bytes)
}

fn secret_new() -> Result<(), Failure> {
    let text = MeshSecret::from_entropy(random_bytes()?).to_text();
    output::print_bytes(text.as_bytes())?;
    output::print("\n")
}

fn secret_reload(client: &Client) -> Result<(), Failure> {
    let reply: SecretsReply = post(client, path::RELOAD_SECRETS, &serde_json::json!({}))?;
    let text = match reply.accepted {
        1 => "the daemon accepts one secret\n".to_owned(),
        two => format!("the daemon accepts {two} secrets, the old and the new one\n"),
    };
    output::print(&text)
}

/// Explains a confusion of `weft route` with `weft routes`, the former name of `weft bgp`.
fn confused_route(arguments: &[OsString]) -> Result<(), Failure> {
    let words: Vec<_> = arguments.iter().filter_map(|word| word.to_str()).collect();
    let meant = words.windows(2).find_map(|pair| match pair {
        ["routes", word @ ("add" | "remove" | "list")] => Some(format!("route {word}")),
        ["route", word @ ("bird" | "frr")] => Some(format!("bgp {word}")),
        _ => None,
    });
    let meant =
        meant.or_else(|| (words.get(1..) == Some(&["routes"])).then(|| "route list".to_owned()));
    meant.map_or(Ok(()), |meant| {
        Err(Failure::Usage(format!("unknown command: did you mean `weft {meant}`?")))
    })
}

/// Handles arguments that are not a command. Help and version are printed as results. Everything
/// else becomes a one-line error that refers to the help of `command`.
fn usage_error(error: &clap::Error, command: &str) -> Result<(), Failure> {
    let context = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    let line = match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => {
            return output::print(&error.render().to_string());
        }
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand | ErrorKind::MissingSubcommand => {
            "no command given".to_owned()
        }
        ErrorKind::ValueValidation if context(ContextKind::InvalidArg).contains("PEER") => {
            // The error has the same text as for a peer in the configuration.
            let value = context(ContextKind::InvalidValue);
            let why = std::error::Error::source(error).map(ToString::to_string);
            format!("invalid peer \"{}\": {}", value.escape_debug(), why.unwrap_or_default())
        }
        _ => {
            let text = error.render().to_string();
            let mut reason = text.lines().take_while(|line| !line.is_empty());
            let first = reason.next().unwrap_or_default().trim_start_matches("error: ");
            let line = format!("{first} {}", reason.map(str::trim).join(", "));
            let hint = suggestion(error).map(|meant| format!(", did you mean '{meant}'?"));
            format!("{}{}", line.trim_end(), hint.unwrap_or_default())
        }
    };
    Err(Failure::Usage(format!("{line}: see `{command} --help`")))
}

/// Returns the command in the arguments, as far as it is valid: `weft secret new`.
fn command_named(arguments: &[OsString]) -> String {
    let mut command = &help::command();
    let mut name = command.get_name().to_owned();
    for argument in arguments.iter().skip(1) {
        if let Some(inner) = command.find_subcommand(argument) {
            command = inner;
            name = format!("{name} {}", inner.get_name());
        }
    }
    name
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
