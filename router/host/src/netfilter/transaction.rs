//! Executes transactions: with one netlink message if only elements of sets change, otherwise with the program `nft`.
//!
//! Most changes affect only elements, because a Pod was attached or detached on some node. Everything else is left to `nft`:
//! changes of sets, chains and rules, and prefixes, which the kernel stores as interval ends.

use std::io::{self, Write};
use std::net::IpAddr;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};

use nix::libc::SIGSEGV;
use tracing::{debug, info};
use weft_api::diagnosis::{Diagnosis, Fix};
use weft_policy::nft::{self, Key, TableId, Transaction, Value};

use super::netlink::{ACK, CREATE, Netfilter, Request, Subsystem, attribute, name, nested};

/// The name of `nft` 1.1.2 or later in Weft's image. It is not the first choice, because older versions crash on the sets
/// that it writes, and the host may have one (decision 38).
const NEWER: &str = "nft-newer";
/// Whether `nft` has crashed, so that [`NEWER`] has taken its place.
static HAS_CRASHED: AtomicBool = AtomicBool::new(false);

/// The maximum number of elements in a batch, which fits easily into the socket's buffer. With more, the start of a
/// process no longer matters.
const MOST: usize = 1024;
/// The maximum number of elements in one message, since an attribute has at most 64 KiB.
const OF_MESSAGE: usize = 128;

/// Messages and attributes of `linux/netfilter/nfnetlink.h` and `nf_tables.h`.
const BEGIN: u8 = 16;
const END: u8 = 17;
const NEW_ELEMENTS: u8 = 12;
pub(crate) const GET_ELEMENTS: u8 = 13;
const DELETE_ELEMENTS: u8 = 14;
pub(crate) const LIST_TABLE: u16 = 1;
pub(crate) const LIST_SET: u16 = 2;
pub(crate) const LIST_ELEMENTS: u16 = 3;
const ELEMENT: u16 = 1;
pub(crate) const ELEMENT_KEY: u16 = 1;
pub(crate) const ELEMENT_DATA: u16 = 2;
pub(crate) const DATA_VALUE: u16 = 1;
pub(crate) const DATA_VERDICT: u16 = 2;
pub(crate) const VERDICT_CODE: u16 = 1;
pub(crate) const VERDICT_CHAIN: u16 = 2;
const JUMP: i32 = -3;

/// The reason why the tables could not be changed. Nothing has changed then.
#[derive(Debug, thiserror::Error)]
pub enum NftError {
    /// There is no `nft`.
    #[error("{}", self.diagnosis())]
    Missing,
    /// `nft` could not be run.
    #[error("cannot run nft: {0}")]
    Program(io::Error),
    /// `nft` was ended by this signal. Versions up to 1.1.1 crash on sets that later ones have written, in whatever table.
    #[error("{}", self.diagnosis())]
    Crashed(i32),
    /// `nft` or the kernel refused.
    #[error("nft: {0}")]
    Refused(String),
}

impl NftError {
    /// Returns the cause with its fixes.
    pub fn diagnosis(&self) -> Diagnosis {
        let install =
            Fix::with("install the package nftables, for example", "apt-get install nftables");
        match self {
            Self::Missing => Diagnosis::new("nft is not installed").fix(install),
            Self::Crashed(signal) => {
                let why = "other software on this host probably uses nftables 1.1.2 or later";
                let cause = Diagnosis::new(format!("nft crashed with signal {signal}: {why}"));
                cause.advise("install such a version, or 1.0.6.1")
            }
            Self::Program(_) | Self::Refused(_) => self.to_string().into(),
        }
    }
}

/// Executes transactions that change only a few elements, completely or not at all. Returns whether that has worked.
pub(crate) fn try_batch(netlink: &mut Netfilter, transactions: &[Transaction]) -> bool {
    let Some(batch) = batch(transactions) else { return false };
    let outcome = if batch.is_empty() { Ok(()) } else { netlink.commit(&batch) };
    let report = |error: &io::Error| {
        debug!(%error, "the kernel refused a batch of elements, falling back to nft");
    };
    outcome.inspect_err(report).is_ok()
}

/// Returns whether a set of the kernel has an element with this key.
///
/// # Errors
/// The kernel refused the request.
pub(crate) fn has_element(
    netlink: &mut Netfilter,
    table: &TableId,
    set: &str,
    key: &Key,
) -> io::Result<bool> {
    let element = [(key.clone(), None)];
    let Some(request) = request(table, set, &element, GET_ELEMENTS, ACK) else { return Ok(true) };
    match netlink.ask(&request, |_| {}) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        outcome => outcome.map(|()| true),
    }
}

/// Runs a script with `nft`, in the caller's network namespace.
pub(crate) fn run(script: &str) -> Result<(), NftError> {
    nft(&["-f", "-"], script).map(drop)
}

/// A script that runs when the value is dropped, or when this process dies: `nft` waits for the end of its input.
#[derive(Debug)]
pub(crate) struct Deferred(Child, String);

impl Deferred {
    pub(crate) fn new(script: &str) -> io::Result<Self> {
        let mut command =
            Command::new(if HAS_CRASHED.load(Ordering::Relaxed) { NEWER } else { "nft" });
        command.args(["-f", "-"]).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        // Ctrl-C must not reach it.
        let deferred = Self(command.process_group(0).spawn()?, script.to_owned());
        deferred.0.stdin.as_ref().ok_or(io::ErrorKind::BrokenPipe)?.write_all(script.as_bytes())?;
        Ok(deferred)
    }
}

impl Drop for Deferred {
    fn drop(&mut self) {
        // Waiting closes the input. A service manager may have ended the child.
        if !self.0.wait().is_ok_and(|status| status.success())
            && let Err(error) = run(&self.1)
        {
            debug!(%error, "cannot run a deferred script");
        }
    }
}

/// Runs `nft`, and returns its output. If it crashes, [`NEWER`] takes its place from then on, where there is one.
pub(crate) fn nft(arguments: &[&str], input: &str) -> Result<Vec<u8>, NftError> {
    if HAS_CRASHED.load(Ordering::Relaxed) {
        return call(NEWER, arguments, input);
    }
    match call("nft", arguments, input) {
        Err(NftError::Crashed(SIGSEGV)) => match call(NEWER, arguments, input) {
            Err(NftError::Missing) => Err(NftError::Crashed(SIGSEGV)),
            outcome => {
                info!("nft crashes on the tables of other software: using {NEWER} instead");
                HAS_CRASHED.store(true, Ordering::Relaxed);
                outcome
            }
        },
        outcome => outcome,
    }
}

fn call(program: &str, arguments: &[&str], input: &str) -> Result<Vec<u8>, NftError> {
    let mut child = Command::new(program)
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => NftError::Missing,
            _ => NftError::Program(error),
        })?;
    // It reads all input before it writes. If it ends early, its exit code shows the reason.
    if let Some(mut stdin) = child.stdin.take() {
        let _ = stdin.write_all(input.as_bytes());
    }
    let output = child.wait_with_output().map_err(NftError::Program)?;
    if output.status.success() {
        return Ok(output.stdout);
    }
    if let Some(signal) = output.status.signal() {
        return Err(NftError::Crashed(signal));
    }
    let text = String::from_utf8_lossy(&output.stderr);
    let why = text.lines().find(|line| !line.trim().is_empty()).unwrap_or("no reason given");
    Err(NftError::Refused(why.trim().to_owned()))
}

/// Returns the messages of a batch, if the transactions change only elements that fit one. There are none if nothing
/// changes. The kernel acknowledges the last change after it has executed all.
pub(crate) fn batch(transactions: &[Transaction]) -> Option<Vec<Request>> {
    let mut changes = Vec::new();
    for Transaction { table, commands } in transactions {
        for command in commands {
            let (kind, flags, set, elements) = match command {
                nft::Command::AddElements(set, new) => (NEW_ELEMENTS, CREATE, set, new),
                nft::Command::DeleteElements(set, gone) => (DELETE_ELEMENTS, 0, set, gone),
                _ => return None,
            };
            let parts = elements.chunks(OF_MESSAGE);
            changes.extend(parts.map(|part| (*table, set, part, kind, flags)));
        }
    }
    if changes.iter().map(|(_, _, part, ..)| part.len()).sum::<usize>() > MOST {
        return None;
    }
    let Some((last, others)) = changes.split_last() else { return Some(Vec::new()) };
    let change = |&(table, set, part, kind, flags): &(_, &String, _, _, _), more| {
        request(table, set, part, kind, flags | more)
    };
    let changes = others.iter().map(|other| change(other, 0)).chain([change(last, ACK)]);
    changes.collect::<Option<_>>().map(framed)
}

/// Puts changes between the messages that begin and end a batch.
pub(crate) fn framed(changes: Vec<Request>) -> Vec<Request> {
    // These messages have the subsystem in place of a group.
    let frame = |kind| Request::new(Subsystem::Batch, kind, 0, 0, Subsystem::Tables as u16);
    [frame(BEGIN)].into_iter().chain(changes).chain([frame(END)]).collect()
}

/// Returns a message about elements; `None` for prefixes and ranges.
fn request(
    table: &TableId,
    set: &str,
    elements: &[(Key, Option<Value>)],
    kind: u8,
    flags: u16,
) -> Option<Request> {
    let mut list = Vec::new();
    for (key, value) in elements {
        let mut element = vec![nested(ELEMENT_KEY, &[attribute(DATA_VALUE, &register(key)?)])];
        if let Some(value) = value.as_ref().filter(|_| kind == NEW_ELEMENTS) {
            let data = match value {
                Value::Jump(chain) => {
                    let code = attribute(VERDICT_CODE, &JUMP.to_be_bytes());
                    nested(DATA_VERDICT, &[code, attribute(VERDICT_CHAIN, &name(chain))])
                }
                plain => attribute(DATA_VALUE, &encode(plain)),
            };
            element.push(nested(ELEMENT_DATA, &[data]));
        }
        list.extend(nested(ELEMENT, &element));
    }
    let request =
        Request::tables(kind, flags, table.family as u8).attribute(LIST_TABLE, &name(table.name));
    Some(request.attribute(LIST_SET, &name(set)).nested(LIST_ELEMENTS, &list))
}

/// Returns a key as it is in the kernel's registers; `None` for a prefix or range. In a key with several parts, each is
/// padded to a multiple of 4 bytes.
pub(crate) fn register(key: &Key) -> Option<Vec<u8>> {
    Some(match key {
        Key::Address(address) | Key::Raw(address) => octets(*address),
        Key::Prefix(_) | Key::Range(..) | Key::RawRange(..) => return None,
        Key::Pod(number) | Key::Mark(number) => number.to_ne_bytes().to_vec(),
        Key::Protocol(protocol) => vec![protocol.number()],
        Key::Port(port) => port.to_be_bytes().to_vec(),
        Key::Interface(name) => {
            let mut bytes = name.as_bytes().to_vec();
            bytes.resize(nix::libc::IFNAMSIZ, 0);
            bytes
        }
        Key::Mac(mac) => mac.to_vec(),
        Key::All(parts) => {
            let mut bytes = Vec::new();
            for part in parts {
                bytes.extend(register(part)?);
                bytes.resize(bytes.len().next_multiple_of(4), 0);
            }
            bytes
        }
    })
}

/// Returns an address as it is in a packet.
pub(crate) fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

/// Returns a value as the kernel stores it; for a jump, the name of the chain.
pub(crate) fn encode(value: &Value) -> Vec<u8> {
    match value {
        Value::Jump(chain) => name(chain),
        Value::Pod(number) | Value::Mark(number) => number.to_ne_bytes().to_vec(),
        Value::Mac(mac) => mac.to_vec(),
        Value::Target(address, port) => {
            [&octets(*address)[..], &port.to_be_bytes(), &[0; 2]].concat()
        }
    }
}
