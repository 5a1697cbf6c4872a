//! Clients of the API server, and the errors that waiting cannot solve.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kube::config::{InClusterError, Kubeconfig, KubeconfigError};
use kube::{Client, Config};

/// The source of the API server's address and of the credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Access {
    /// The service account of the Pod in which this process runs, as mounted by the kubelet.
    InCluster,
    /// A kubeconfig file, with its current context.
    Kubeconfig(PathBuf),
}

/// The settings for [`crate::Kubernetes::start`].
#[derive(Clone, Debug)]
pub struct Settings {
    /// The source of the API server's address and of the credentials.
    pub access: Access,
    /// The API server's URL, if it differs from the one in [`Access`]. This is needed on a node
    /// where Services do not work yet.
    pub server: Option<String>,
    /// The name of this node's Node object.
    pub node: String,
    /// The full name of this node in the mesh.
    pub peer: String,
    /// The mesh's ranges, separated by commas. They are published for new nodes.
    pub ranges: Option<String>,
}

/// The time limit for a new connection, including the TLS handshake. It is short, because an
/// attempt that began just before the API server recovered delays the next one by this time.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The time limit for a response. It is longer than an idle watch ([`crate::watch`]), so it only
/// ends lists that hang and watches that were never accepted.
const READ_TIMEOUT: Duration = Duration::from_secs(55);

/// The directory in which the kubelet mounts a service account.
const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// The reason that the client cannot start. Nothing has been started, and waiting does not help. An
/// API server that cannot be reached is not such an error.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The kubeconfig does not exist, cannot be read, or is invalid.
    #[error("kubeconfig {}: {}: set --kubeconfig to a file whose current context has a cluster and a user", path.display(), crate::problem::chain(source))]
    Kubeconfig {
        /// The file.
        path: PathBuf,
        /// The error.
        source: KubeconfigError,
    },
    /// No service account is mounted, or the API server's Service is unknown.
    #[error("no service account in {SERVICE_ACCOUNT}: {}: run weft in a Pod with a service account, or set --kubeconfig", crate::problem::chain(.0))]
    ServiceAccount(#[source] InClusterError),
    /// [`Settings::server`] is not a valid URL.
    #[error("{url:?} is not the URL of an API server ({why}): write it as https://ADDRESS:PORT")]
    Server {
        /// The URL as configured.
        url: String,
        /// The error.
        why: String,
    },
    /// The configured keys, certificates or tokens cannot be used.
    #[error(
        "the credentials for the API server cannot be used: {}: check {from} and the files that it \
         names",
        crate::problem::chain(source)
    )]
    Credentials {
        /// The file or directory of the credentials.
        from: String,
        /// The error.
        source: kube::Error,
    },
    /// [`crate::Kubernetes::start`] was called outside a tokio runtime.
    #[error("the Kubernetes client must be started inside a tokio runtime")]
    NoRuntime,
}

/// Creates clients. Each client has its own connections and reads the credential files again.
pub(crate) type Dial = Arc<dyn Fn() -> Result<Client, StartError> + Send + Sync>;

/// Returns a function that creates clients. Both must be called on a tokio runtime.
pub(crate) fn dial(access: Access, server: Option<String>) -> Dial {
    Arc::new(move || connect(&access, server.as_deref()))
}

fn connect(access: &Access, server: Option<&str>) -> Result<Client, StartError> {
    // More than one rustls provider may be compiled in, and then rustls panics unless one is
    // chosen. This call fails if one has already been chosen.
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let (mut config, from) = match access {
        Access::Kubeconfig(path) => {
            let read = || Config::try_from(Kubeconfig::read_from(path)?);
            let config =
                read().map_err(|source| StartError::Kubeconfig { path: path.clone(), source })?;
            (config, path.display().to_string())
        }
        // If the URL is configured, the environment variables with the address are not needed.
        Access::InCluster => {
            let config =
                if server.is_some() { Config::incluster_dns() } else { Config::incluster_env() };
            (config.map_err(StartError::ServiceAccount)?, SERVICE_ACCOUNT.to_owned())
        }
    };
    if let Some(url) = server {
        config.cluster_url = parse_server(url)?;
    }
    config.connect_timeout = Some(CONNECT_TIMEOUT);
    config.read_timeout = Some(READ_TIMEOUT);
    config.write_timeout = Some(READ_TIMEOUT);
    // Without this, the idle time of a pooled connection would count.
    config.reset_reader_on_write = true;
    // The watches must see every failed attempt, and choose the delay themselves.
    config.default_retry = false;
    Client::try_from(config).map_err(|source| StartError::Credentials { from, source })
}

fn parse_server(url: &str) -> Result<http::Uri, StartError> {
    let wrong = |why: String| StartError::Server { url: url.to_owned(), why };
    let uri: http::Uri = url.parse().map_err(|e: http::uri::InvalidUri| wrong(e.to_string()))?;
    // Without TLS the token could be read on the network.
    if uri.scheme() != Some(&http::uri::Scheme::HTTPS) {
        return Err(wrong("not https".to_owned()));
    }
    if uri.host().is_none_or(str::is_empty) {
        return Err(wrong("no host".to_owned()));
    }
    Ok(uri)
}

#[cfg(test)]
#[path = "access_tests.rs"]
mod tests;
