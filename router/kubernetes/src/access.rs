//! Clients of the API server, and the errors that waiting cannot solve.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kube::config::Kubeconfig;
use kube::{Client, Config};
use weft_api::diagnosis::Diagnosis;

use crate::failure::chain;

/// The source of the API server's address and of the credentials.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Access {
    /// The service account of the Pod in which this process runs, as mounted by the kubelet.
    InCluster,
    /// A kubeconfig file, with its current context.
    Kubeconfig(PathBuf),
    /// The files that `kubectl` would read.
    Kubectl,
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
    /// Whether the Pods of other nodes are watched too.
    pub watches_all_pods: bool,
}

/// The time limit for a new connection, including the TLS handshake. It is short, because an
/// attempt that began just before the API server recovered delays the next one by this time.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The time limit for a response. It is longer than an idle watch ([`crate::watch`]), so it only
/// ends lists that hang and watches that were never accepted.
const READ_TIMEOUT: Duration = Duration::from_secs(55);

/// The directory in which the kubelet mounts a service account.
const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// Creates clients. Each client has its own connections and reads the credential files again. Waiting does not solve
/// its errors. An API server that cannot be reached is not such an error.
pub(crate) type Dial = Arc<dyn Fn() -> Result<Client, Diagnosis> + Send + Sync>;

/// Returns a function that creates clients, after checking that it can create one. Both must be called on a tokio
/// runtime.
pub(crate) fn dial(access: Access, server: Option<String>) -> Result<Dial, Diagnosis> {
    connect(&access, server.as_deref())?;
    Ok(Arc::new(move || connect(&access, server.as_deref())))
}

pub(crate) fn connect(access: &Access, server: Option<&str>) -> Result<Client, Diagnosis> {
    // More than one rustls provider may be compiled in, and then rustls panics unless one is
    // chosen. This call fails if one has already been chosen.
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let (mut config, from) = match access {
        Access::Kubeconfig(path) => {
            let read = || Config::try_from(Kubeconfig::read_from(path)?);
            let config = read().map_err(|error| {
                let fix =
                    "set --kubeconfig to a file whose current context has a cluster and a user";
                Diagnosis::new(format!("kubeconfig {}: {}", path.display(), chain(&error)))
                    .advise(fix)
            })?;
            (config, path.display().to_string())
        }
        Access::Kubectl => {
            let config = Kubeconfig::read().and_then(Config::try_from).map_err(|error| {
                Diagnosis::new(format!("no access to a cluster ({})", chain(&error)))
                    .advise("set KUBECONFIG or --kubeconfig")
            })?;
            (config, "the kubeconfig".to_owned())
        }
        // If the URL is configured, the environment variables with the address are not needed.
        Access::InCluster => {
            let config =
                if server.is_some() { Config::incluster_dns() } else { Config::incluster_env() };
            let config = config.map_err(|error| {
                Diagnosis::new(format!(
                    "no service account in {SERVICE_ACCOUNT}: {}",
                    chain(&error)
                ))
                .advise("run weft in a Pod with a service account")
                .advise("set --kubeconfig")
            })?;
            (config, SERVICE_ACCOUNT.to_owned())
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
    Client::try_from(config).map_err(|error| {
        let cause = format!("the credentials for the API server cannot be used: {}", chain(&error));
        Diagnosis::new(cause).advise(format!("check {from} and the files that it names"))
    })
}

fn parse_server(url: &str) -> Result<http::Uri, Diagnosis> {
    let wrong = |why: &str| {
        Diagnosis::new(format!("{url:?} is not the URL of an API server ({why})"))
            .advise("write it as https://ADDRESS:PORT")
    };
    let uri: http::Uri = url.parse().map_err(|e: http::uri::InvalidUri| wrong(&e.to_string()))?;
    // Without TLS the token could be read on the network.
    if uri.scheme() != Some(&http::uri::Scheme::HTTPS) {
        return Err(wrong("not https"));
    }
    if uri.host().is_none_or(str::is_empty) {
        return Err(wrong("no host"));
    }
    Ok(uri)
}

#[cfg(test)]
#[path = "access_tests.rs"]
mod tests;
