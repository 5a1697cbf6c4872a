//! The few calls of Docker's API that the drivers need. Their paths have no version, and only fields that all versions have are
//! read.
//!
//! Docker holds the lock of a container while it calls a driver about it. Lists and networks can be read without that lock, but
//! [`Docker::inspect`] waits for it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use ipnet::IpNet;
use nix::sys::signal::Signal;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::json;
use weft_api::container::{ISOLATE, Membership};
use weft_client::{Client, Method, percent_encode};

use crate::{DRIVER, DriverError, Outcome, or_default, refuse};

/// The time limit for an answer that needs no lock.
const TIMEOUT: Duration = Duration::from_secs(20);

/// A client of Docker's API.
#[derive(Debug, Clone)]
pub struct Docker(Client);

/// A network.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Network {
    pub(crate) id: String,
    /// Its name.
    pub name: String,
    driver: String,
    #[serde(rename = "IPAM")]
    ipam: Ipam,
    #[serde(default)]
    pub(crate) internal: bool,
    #[serde(rename = "EnableIPv6", default)]
    has_ipv6: bool,
    #[serde(default, deserialize_with = "or_default")]
    options: BTreeMap<String, String>,
    /// Its endpoints, also those that no container has joined yet. A list of networks has none.
    #[serde(default, deserialize_with = "or_default")]
    pub(crate) containers: BTreeMap<String, Endpoint>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Ipam {
    driver: String,
    #[serde(default, deserialize_with = "or_default")]
    config: Vec<Pool>,
}

#[derive(Debug, Deserialize)]
struct Pool {
    #[serde(rename = "Subnet", default)]
    subnet: String,
}

impl Network {
    /// Returns whether Weft connects its containers.
    pub fn is_of_weft(&self) -> bool {
        self.driver == DRIVER
    }

    /// Returns the subnets that Docker reports for it.
    pub fn subnets(&self) -> impl Iterator<Item = IpNet> {
        self.ipam.config.iter().flat_map(|it| it.subnet.parse())
    }

    pub(crate) fn membership(&self) -> Outcome<Membership> {
        let isolate = self.options.get(ISOLATE).map(String::as_str);
        Membership::from_options(&self.name, isolate, self.internal).or_else(refuse)
    }

    /// Returns whether a container means this network by a name or an ID.
    pub(crate) fn is_called(&self, text: &str) -> bool {
        text == self.name || text.len() >= 12 && self.id.starts_with(text)
    }

    /// Returns the key by which Docker sorts the networks of a container. The first has the default route.
    pub(crate) fn rank(&self) -> impl Ord {
        (self.internal, !self.has_ipv6, self.name.clone())
    }

    /// Returns whether it takes addresses of the mesh, although another driver connects its containers.
    pub fn lacks_driver(&self) -> bool {
        self.ipam.driver == DRIVER && !self.is_of_weft()
    }
}

#[derive(Debug, Deserialize)]
pub(crate) struct Endpoint {
    /// The name of its container.
    #[serde(rename = "Name")]
    pub(crate) name: String,
    #[serde(rename = "EndpointID")]
    pub(crate) id: String,
    #[serde(rename = "IPv4Address", default)]
    pub(crate) ipv4: String,
    #[serde(rename = "IPv6Address", default)]
    pub(crate) ipv6: String,
    #[serde(rename = "MacAddress", default)]
    pub(crate) mac: String,
}

/// A container in a list.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Container {
    pub(crate) id: String,
    /// Its own name, and those that links have given it.
    #[serde(default, deserialize_with = "or_default")]
    names: Vec<String>,
    #[serde(default, deserialize_with = "or_default")]
    pub(crate) labels: BTreeMap<String, String>,
    #[serde(default, deserialize_with = "or_default")]
    network_settings: Wanted,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Wanted {
    #[serde(default, deserialize_with = "or_default")]
    networks: BTreeMap<String, IgnoredAny>,
}

impl Container {
    /// Returns the networks that it joins when it starts, each by its name or ID.
    pub(crate) fn networks(&self) -> impl Iterator<Item = &str> {
        self.network_settings.networks.keys().map(String::as_str)
    }

    pub(crate) fn name(&self) -> &str {
        let mut names = self.names.iter().map(|name| name.trim_start_matches('/'));
        names.find(|name| !name.contains('/')).unwrap_or(&self.id)
    }
}

/// A container in detail.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Details {
    pub(crate) name: String,
    pub(crate) config: Config,
    pub(crate) state: Condition,
    pub(crate) host_config: HostConfig,
    pub(crate) network_settings: NetworkSettings,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Condition {
    pub(crate) running: bool,
    #[serde(default)]
    pub(crate) paused: bool,
    /// The reason why the last start has failed.
    pub(crate) error: String,
    pub(crate) health: Option<Health>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Health {
    pub(crate) status: String,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Config {
    #[serde(default)]
    pub(crate) hostname: String,
    #[serde(default)]
    stop_signal: String,
}

impl Config {
    /// Returns whether `docker stop` begins with this signal.
    pub(crate) fn stops_with(&self, signal: i32) -> bool {
        let own = self.stop_signal.to_ascii_uppercase();
        let named = |name| format!("SIG{name}").parse::<Signal>().ok().map(|it| it as i32);
        let number = match own.trim_start_matches("SIG") {
            "" => named("TERM"),
            // That of systemd.
            "RTMIN+3" => Some(37),
            other => other.parse().ok().or_else(|| named(other)),
        };
        number == Some(signal)
    }
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct HostConfig {
    pub(crate) network_mode: String,
    pub(crate) restart_policy: RestartPolicy,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct RestartPolicy {
    pub(crate) name: String,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct NetworkSettings {
    /// The path of the network namespace.
    #[serde(default)]
    pub(crate) sandbox_key: PathBuf,
    #[serde(default, deserialize_with = "or_default")]
    pub(crate) networks: BTreeMap<String, EndpointSettings>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct EndpointSettings {
    #[serde(rename = "EndpointID", default)]
    pub(crate) endpoint: String,
    #[serde(rename = "MacAddress", default)]
    pub(crate) mac: String,
    #[serde(rename = "Aliases", default, deserialize_with = "or_default")]
    pub(crate) aliases: Vec<String>,
    #[serde(rename = "DriverOpts", default, deserialize_with = "or_default")]
    options: BTreeMap<String, IgnoredAny>,
    #[serde(rename = "IPAMConfig", default)]
    addresses: serde_json::Value,
}

impl EndpointSettings {
    /// Returns its options that have no effect. Docker itself applies only the sysctls.
    pub(crate) fn ignored(&self) -> impl Iterator<Item = &str> {
        let options = self.options.keys().map(String::as_str);
        let link_local = self.addresses.pointer("/LinkLocalIPs/0").map(|_| "--link-local-ip");
        options.filter(|it| *it != "com.docker.network.endpoint.sysctls").chain(link_local)
    }
}

/// A subscription to the changes of names and health.
#[derive(Debug)]
pub(crate) struct Events {
    docker: Docker,
    path: String,
}

impl Events {
    /// Calls `handle` with the ID of the container of each event, and the signal that it was sent, until Docker ends.
    pub(crate) async fn read(self, mut handle: impl FnMut(String, Option<i32>)) -> Outcome<()> {
        let handle_line = |line: &[u8]| {
            let event: serde_json::Value = serde_json::from_slice(line).unwrap_or_default();
            let text = |path| event.pointer(path)?.as_str();
            if let Some(id) = text("/Actor/ID") {
                handle(
                    id.to_owned(),
                    text("/Actor/Attributes/signal").and_then(|it| it.parse().ok()),
                );
            }
        };
        self.docker.0.follow(&self.path, handle_line).await.map_err(|_| self.docker.no_answer())
    }
}

impl Docker {
    /// Returns a subscription that begins now, however late it is read.
    pub(crate) fn events(&self) -> Events {
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let mut path =
            format!("/events?since={}.{:09}&filters=", now.as_secs(), now.subsec_nanos());
        let events = ["rename", "health_status", "kill", "pause", "unpause"];
        let filters = json!({"type": ["container"], "event": events});
        percent_encode(&filters.to_string(), &mut path);
        Events { docker: self.clone(), path }
    }

    /// Returns a client for the Unix socket in `DOCKER_HOST`, or else for the usual one.
    pub fn from_env() -> Self {
        let host = std::env::var("DOCKER_HOST").unwrap_or_default();
        let socket = host.strip_prefix("unix://").unwrap_or("/run/docker.sock");
        Self(Client::new(socket.into()))
    }

    /// Returns whether Docker runs. Unlike a call, this does not make systemd start it.
    pub fn is_running(&self) -> bool {
        let socket = self.0.socket();
        socket.exists()
            && (socket != Path::new("/run/docker.sock") || Path::new("/run/docker.pid").exists())
    }

    pub(crate) fn no_answer(&self) -> DriverError {
        DriverError::NoApi(self.0.socket().display().to_string())
    }

    /// Sends a request, and waits for its answer however long that takes.
    async fn send(&self, method: Method, path: &str) -> Outcome<Vec<u8>> {
        self.send_with(method, path, String::new()).await
    }

    async fn send_with(&self, method: Method, path: &str, body: String) -> Outcome<Vec<u8>> {
        let response = self.0.exchange(method, path, body.into()).await;
        let (status, body) = response.map_err(|_| self.no_answer())?;
        if status.is_client_error() || status.is_server_error() {
            let body = String::from_utf8_lossy(&body);
            return refuse(format!("Docker answered {path} with {status}: {}", body.trim()));
        }
        Ok(body.into())
    }

    async fn get<T: DeserializeOwned>(&self, path: &str) -> Outcome<T> {
        let body = self.send(Method::GET, path).await?;
        serde_json::from_slice(&body)
            .or_else(|error| refuse(format!("weft cannot read Docker's answer to {path}: {error}")))
    }

    async fn get_soon<T: DeserializeOwned>(&self, path: &str) -> Outcome<T> {
        tokio::time::timeout(TIMEOUT, self.get(path)).await.map_err(|_| self.no_answer())?
    }

    /// Waits until Docker serves its API, which it does after it has started its containers.
    pub(crate) async fn ping(&self) -> Outcome<()> {
        self.send(Method::GET, "/_ping").await.map(drop)
    }

    /// Returns whether Docker takes a subnet from the driver although the host has a route to it. Before version 27, it would ask
    /// for another one for ever.
    pub async fn accepts_routed_subnet(&self) -> bool {
        let version: serde_json::Value = self.get_soon("/version").await.unwrap_or_default();
        let minor = || version.get("ApiVersion")?.as_str()?.strip_prefix("1.")?.parse::<u32>().ok();
        minor().is_some_and(|it| it >= 46)
    }

    /// Returns all networks.
    ///
    /// # Errors
    /// Docker does not answer.
    pub async fn networks(&self) -> Outcome<Vec<Network>> {
        self.get_soon("/networks").await
    }

    /// Returns a network with its endpoints.
    pub(crate) async fn network(&self, id: &str) -> Outcome<Network> {
        self.get_soon(&format!("/networks/{id}")).await
    }

    async fn containers(&self, filters: serde_json::Value) -> Outcome<Vec<Container>> {
        let mut path = "/containers/json?all=true&filters=".to_owned();
        percent_encode(&filters.to_string(), &mut path);
        self.get_soon(&path).await
    }

    /// Returns the containers that do not run, newest first: those of these networks, or all if `networks` is empty.
    pub(crate) async fn stopped(&self, networks: &[Network]) -> Outcome<Vec<Container>> {
        let mut filters = json!({"status": ["created", "restarting", "exited"]});
        // A container that has never run may know only the name of its network.
        let networks: Vec<_> = networks.iter().flat_map(|it| [&it.id, &it.name]).collect();
        if let Some(filters) = filters.as_object_mut().filter(|_| !networks.is_empty()) {
            filters.insert("network".to_owned(), json!(networks));
        }
        self.containers(filters).await
    }

    /// Returns the container with a name.
    pub(crate) async fn named(&self, name: &str) -> Outcome<Option<Container>> {
        // The filter is a regular expression.
        let found = self.containers(json!({"name": [format!("^/?{name}$")]})).await?;
        Ok(found.into_iter().find(|it| it.name() == name))
    }

    /// Returns the details of a container, as soon as Docker does not hold its lock.
    pub(crate) async fn inspect(&self, id: &str) -> Outcome<Details> {
        self.get(&format!("/containers/{id}/json")).await
    }

    /// Removes a network. Its running containers lose it, and so can be stopped without the driver.
    /// Returns their names, and the paths of their network namespaces.
    pub(crate) async fn remove_network(
        &self,
        network: &Network,
    ) -> Outcome<Vec<(String, PathBuf)>> {
        let (path, mut sandboxes) = (format!("/networks/{}", network.id), Vec::new());
        for endpoint in self.network(&network.id).await?.containers.into_values() {
            // The endpoint may have outlived its container.
            let details = self.inspect(&endpoint.name).await;
            sandboxes
                .extend(details.map(|it| (endpoint.name.clone(), it.network_settings.sandbox_key)));
            let body = json!({"Container": endpoint.name, "Force": true}).to_string();
            self.send_with(Method::POST, &format!("{path}/disconnect"), body).await?;
        }
        self.send(Method::DELETE, &path).await.map(|_| sandboxes)
    }

    pub(crate) async fn start(&self, id: &str) -> Outcome<()> {
        self.send(Method::POST, &format!("/containers/{id}/start")).await.map(drop)
    }
}
