//! The CNI commands, one per file.

pub mod add;
pub mod check;
pub mod del;
pub mod gc;
pub mod status;
pub mod version;

use std::net::IpAddr;

use weft_api::attach::{Attachment, AttachmentQuery};
use weft_client::{Client, ClientError};
use weft_wiring::PodRoute;

use super::config::Config;
use super::env::Environment;
use super::error::{CniError, Code};
use super::result::{RouteEntry, gateway_for};

/// One call of the plugin.
#[derive(Debug)]
pub struct Call {
    /// The configuration from standard input.
    pub config: Config,
    /// The parameters from the environment.
    pub environment: Environment,
    /// The client of the daemon.
    pub client: Client,
}

impl Call {
    /// Creates a call to the daemon that the configuration names, or else `WEFT_SOCKET`.
    pub fn new(config: Config, environment: Environment) -> Self {
        let client = config.socket.clone().map_or_else(Client::from_env, Client::new);
        Self { config, environment, client }
    }

    /// Returns the attachment's key. It includes the interface, because a container may have
    /// several.
    pub(super) fn key(&self) -> AttachmentQuery {
        AttachmentQuery {
            container: Some(self.environment.container.clone()),
            ifname: Some(self.environment.ifname.clone()),
            network: None,
        }
    }

    /// Returns the daemon's attachment for this call, which CHECK requires.
    pub(super) async fn attachment(&self) -> Result<Attachment, CniError> {
        let Environment { container, ifname, .. } = &self.environment;
        let text =
            format!("the weft daemon has no interface \"{ifname}\" of container {container}");
        self.client.attachments(&self.key()).await?.into_iter().next().ok_or(Code::CHECK.with(text))
    }

    /// Returns the configured routes. A route without a gateway goes through the host if the Pod
    /// asked for a default route. Otherwise, and if its scope says so, the destination is on the
    /// link.
    pub(super) fn routes(&self, gateways: &[IpAddr]) -> Vec<PodRoute> {
        let via = |route: &RouteEntry| match route.gw {
            None if !route.settings.on_link() => gateway_for(&route.dst, gateways),
            configured => configured,
        };
        let routes = self.config.routes.iter();
        routes
            .map(|route| PodRoute { dst: route.dst, via: via(route), settings: route.settings })
            .collect()
    }

    /// Returns the path of the Pod's namespace, as the environment has it.
    pub(super) fn sandbox(&self) -> String {
        let netns = self.environment.netns.as_deref();
        netns.map(|netns| netns.display().to_string()).unwrap_or_default()
    }

    /// Repeats `attempt` while the daemon seems to be restarting, until the configured time is
    /// over.
    pub(super) async fn with_retry<T, F: Future<Output = Result<T, ClientError>>>(
        &self,
        attempt: impl Fn() -> F,
    ) -> Result<T, CniError> {
        Ok(weft_client::with_retry(self.config.retry, attempt).await?)
    }
}
