//! Turns errors of the API client into causes and fixes for the operator.

use std::error::Error;
use std::fmt::Write as _;
use std::io;

use kube::core::Status;
use kube::runtime::watcher;
use rustls::CertificateError;
use weft_api::diagnosis::Diagnosis;

/// A failed request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    pub(crate) diagnosis: Diagnosis,
    /// Whether the API server answered with a lasting error, so that waiting alone does not help.
    pub(crate) answered: bool,
    /// The way in which a watch continues.
    pub(crate) recovery: Recovery,
}

impl Failure {
    /// Creates a failure that waiting alone does not end.
    pub(crate) fn lasting(diagnosis: Diagnosis) -> Self {
        Self { diagnosis, answered: true, recovery: Recovery::Relist }
    }

    /// Creates a failure after which the next attempt may succeed.
    fn transient(diagnosis: Diagnosis) -> Self {
        Self { diagnosis, answered: false, recovery: Recovery::Resume }
    }
}

/// The way in which a watch continues after a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Recovery {
    /// Resume from the last received version.
    Resume,
    /// List all objects again, because changes were missed or the stream cannot be trusted. A new
    /// client does this, so that renewed credentials are read.
    Relist,
    /// The same, but without a report to the operator. API servers keep changes only for some
    /// minutes, so this is normal.
    Expired,
}

/// Converts the error of a watch. `resource` is the name in the access rules.
pub(crate) fn from_watch(error: &watcher::Error, resource: &str) -> Failure {
    match error {
        watcher::Error::InitialListFailed(e) => from_request(e, "list", resource),
        watcher::Error::WatchStartFailed(e) | watcher::Error::WatchFailed(e) => {
            from_request(e, "watch", resource)
        }
        watcher::Error::WatchError(status) => from_status(status, "watch", resource),
        watcher::Error::NoResourceVersion => bad_response(resource, "has no resource version"),
    }
}

/// Returns the status code of a failed watch.
pub(crate) fn code_of(error: &watcher::Error) -> Option<u16> {
    match error {
        watcher::Error::InitialListFailed(e)
        | watcher::Error::WatchStartFailed(e)
        | watcher::Error::WatchFailed(e) => crate::definition::code(e),
        watcher::Error::WatchError(status) => Some(status.code),
        watcher::Error::NoResourceVersion => None,
    }
}

/// Converts the error of a request.
pub(crate) fn from_request(error: &kube::Error, verb: &str, resource: &str) -> Failure {
    match error {
        kube::Error::Api(status) => from_status(status, verb, resource),
        kube::Error::SerdeError(_) | kube::Error::FromUtf8(_) => {
            bad_response(resource, &format!("is not valid ({})", chain(error)))
        }
        kube::Error::Auth(_) => {
            let cause = format!("cannot get credentials for the API server: {}", chain(error));
            Failure::lasting(Diagnosis::new(cause).advise("renew them"))
        }
        _ => from_transport(error, verb, resource),
    }
}

fn bad_response(resource: &str, defect: &str) -> Failure {
    let fix = "check that the URL leads to an API server and that no proxy changes the response";
    Failure::lasting(Diagnosis::new(format!("the response for {resource} {defect}")).advise(fix))
}

fn from_status(status: &Status, verb: &str, resource: &str) -> Failure {
    let (code, message) = (status.code, one_line(&status.message));
    let request = format!("{verb} {resource} ({code}: {message})");
    match code {
        // A response that is neither a change nor a status is parsed as an empty status.
        0 => bad_response(resource, "is not valid"),
        401 => Failure::lasting(
            Diagnosis::new(format!("the API server rejected the credentials ({message})"))
                .advise("renew the token or certificate of the service account or kubeconfig"),
        ),
        403 => {
            let verb = refused_verb(&status.message).unwrap_or(verb);
            let cause = format!("{} is not allowed to {verb} {resource}", subject(&status.message));
            let fix = "grant the permission as in deploy/kubernetes/weft.yaml";
            Failure::lasting(Diagnosis::new(cause).advise(fix))
        }
        410 => {
            let cause = format!(
                "the API server no longer has the changes of {resource} since the last received \
                 version"
            );
            Failure { recovery: Recovery::Expired, ..Failure::lasting(cause.into()) }
        }
        // The server asks the client to retry later. After 504 the requested version may never
        // exist, for example because the store was restored from a backup; then only a new list
        // helps.
        429 | 500.. => {
            let cause = format!("the API server is temporarily unable to {request}");
            let diagnosis = Diagnosis::new(cause).advise("check the API server and its etcd");
            let recovery = if code == 504 { Recovery::Relist } else { Recovery::Resume };
            Failure { recovery, ..Failure::transient(diagnosis) }
        }
        _ => Failure::lasting(
            Diagnosis::new(format!("the API server refused to {request}"))
                .advise("check that the URL leads to an API server"),
        ),
    }
}

fn from_transport(error: &kube::Error, verb: &str, resource: &str) -> Failure {
    if let Some(error) = causes(error).find_map(|cause| cause.downcast_ref::<rustls::Error>()) {
        return Failure::lasting(match error {
            rustls::Error::InvalidCertificate(invalid) => invalid_certificate(invalid),
            _ => Diagnosis::new(format!("the TLS handshake with the API server failed: {error}"))
                .advise("check its URL and this client's certificate"),
        });
    }
    // The innermost I/O error from the kernel is the most specific.
    let io = causes(error)
        .filter_map(|cause| cause.downcast_ref::<io::Error>())
        .filter(|error| error.get_ref().is_none())
        .last();
    Failure::transient(match io.map(io::Error::kind) {
        Some(io::ErrorKind::ConnectionRefused) => {
            Diagnosis::new("the API server refused the connection")
                .advise("check that it runs and that its address is correct")
        }
        Some(io::ErrorKind::HostUnreachable | io::ErrorKind::NetworkUnreachable) => {
            Diagnosis::new("there is no route to the API server")
                .advise("check this node's network")
        }
        _ if causes(error).any(is_timeout) => no_response(),
        _ => Diagnosis::new(format!("the request to {verb} {resource} failed: {}", chain(error))),
    })
}

/// Returns the diagnosis for an API server that does not respond.
pub(crate) fn no_response() -> Diagnosis {
    Diagnosis::new("the API server did not respond in time")
        .advise("check that it runs and that this node can reach it")
}

fn is_timeout(cause: &(dyn Error + 'static)) -> bool {
    let io = cause.downcast_ref::<io::Error>();
    io.is_some_and(|error| error.kind() == io::ErrorKind::TimedOut)
}

fn invalid_certificate(invalid: &CertificateError) -> Diagnosis {
    let certificate =
        |defect: &str| Diagnosis::new(format!("the API server's certificate {defect}"));
    match invalid {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            certificate("has expired").advise("renew it").advise("correct this node's clock")
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            certificate("is not valid yet")
                .advise("correct the clock of this node or of the host that issued the certificate")
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            certificate(&format!("is for other names ({invalid})"))
                .advise("use one of these names in the URL")
        }
        CertificateError::UnknownIssuer => certificate("was issued by an unknown CA").advise(
            "check that the URL leads to the API server, and update the CA certificate in the \
             kubeconfig or service account",
        ),
        other => certificate(&format!("is invalid: {other}")).advise("renew it"),
    }
}

/// Extracts the refused user from the API server's message: `nodes is forbidden: User "NAME" cannot
/// list resource ...`.
fn subject(message: &str) -> String {
    let name = message.split_once("User \"").and_then(|(_, rest)| rest.split_once('"'));
    match name {
        Some((name, _)) if name.starts_with("system:serviceaccount:") => {
            format!("the service account {}", one_line(name))
        }
        Some((name, _)) => format!("the user {}", one_line(name)),
        None => "this user".to_owned(),
    }
}

/// Extracts the refused verb from the same message.
fn refused_verb(message: &str) -> Option<&str> {
    let (_, rest) = message.split_once("\" cannot ")?;
    rest.split_once(' ').map(|(verb, _)| verb)
}

/// Joins an error and its causes in one line, without repetitions.
pub(crate) fn chain(error: &(dyn Error + 'static)) -> String {
    let mut text = one_line(&error.to_string());
    for cause in causes(error).skip(1) {
        let next = one_line(&cause.to_string());
        if !text.contains(&next) {
            let _ = write!(text, ": {next}");
        }
    }
    text
}

/// Iterates over an error and its causes. An [`io::Error`] that wraps another error skips it in
/// `source()`, so it needs special treatment.
fn causes<'a>(
    error: &'a (dyn Error + 'static),
) -> impl Iterator<Item = &'a (dyn Error + 'static)> + 'a {
    std::iter::successors(Some(error), |&error| match error.downcast_ref::<io::Error>() {
        Some(io) => io.get_ref().map(|inner| inner as &(dyn Error + 'static)),
        None => error.source(),
    })
}

/// The maximum length of text from the API server that is passed on.
const LONGEST: usize = 400;

/// Removes line breaks and control characters, so that the text fits into one line of a log or a
/// status.
fn one_line(text: &str) -> String {
    let mut line = String::new();
    for word in text.split_whitespace() {
        if line.len() + word.len() >= LONGEST {
            line.push_str(" ...");
            break;
        }
        if !line.is_empty() {
            line.push(' ');
        }
        line.extend(word.chars().filter(|c| !c.is_control()));
    }
    line
}

#[cfg(test)]
#[path = "failure_tests.rs"]
mod tests;
