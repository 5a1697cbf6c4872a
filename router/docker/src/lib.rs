//! The network driver and the IPAM driver for Docker, both named `weft`. The daemon serves them on a socket of its own.
//!
//! Like the other plugins, they know the daemon only through its control socket, except for [`Host`], and store nothing. So a restart between two
//! calls loses nothing. `docs/dev/decisions/0039-docker-and-podman.md` explains the design. Docker starts a container with
//! these calls for each of its networks:
//!
//! | call | effect |
//! |---|---|
//! | `RequestAddress` | reserves an address: the container's previous one, if the driver can identify the container |
//! | `CreateEndpoint` | returns the MAC address |
//! | `Join` | reads the container's name and labels, attaches it, has its DNS queries answered, and only then creates its interface |
//! | `ProgramExternalConnectivity` | gives this interface the default route, and publishes the ports |

mod api;
mod follow;
mod host;
mod ifname;
mod ipam;
mod join;
mod listeners;
mod network;
mod ports;
mod recovery;
mod relay;
mod removal;
mod routes;
mod standby;
mod starter;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU16;

use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, Path as Route, State};
use axum::http::StatusCode;
use axum::routing::post;
use axum::{Json, Router};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::sync::Mutex;
use weft_client::{Client, ClientError};
use weft_wiring::WireError;

pub use api::{Docker, Network};
use follow::Follower;
pub use host::{Backlog, Host};
use listeners::Listeners;
use recovery::Recovery;
pub use removal::remove_networks;
pub use standby::stand_by;

/// The name of both drivers.
pub const DRIVER: &str = "weft";

/// The maximum length of a call in bytes. It has an entry for each published port, of which there can be 65,535.
const MAX_CALL: usize = 16 << 20;

/// The reason why a call failed. Docker shows it to its user.
#[derive(Debug, thiserror::Error)]
pub enum DriverError {
    /// The call cannot be served.
    #[error("{0}")]
    Refused(String),
    /// Docker's API does not answer, as while Docker starts.
    #[error(
        "{LATER}, because it cannot read the container's labels from Docker's API at {0}: if Docker is running, set DOCKER_HOST \
         for the daemon of Weft"
    )]
    NoApi(String),
    /// The daemon has refused.
    #[error(transparent)]
    Daemon(#[from] ClientError),
    /// The kernel has refused.
    #[error(transparent)]
    Wire(#[from] WireError),
}

/// The beginning of the error by which Weft later recognises the containers that it must start.
const LATER: &str = "weft starts containers with a restart policy later";

type Outcome<T = Value> = Result<T, DriverError>;

fn refuse<T>(why: impl Into<String>) -> Outcome<T> {
    Err(DriverError::Refused(why.into()))
}

/// The state of both drivers.
struct Driver {
    daemon: Client,
    host: Arc<dyn Host>,
    docker: Docker,
    recovery: Recovery,
    follower: Follower,
    routed: routes::AllRouted,
    /// Locked while ports are chosen and published.
    listeners: Mutex<Listeners>,
    /// The last port that was chosen for a user who named none.
    last_port: AtomicU16,
    backlog: Backlog,
}

/// Returns the path of the drivers' socket, which is next to the control socket: `/run/weft/weft-docker.sock`.
pub fn socket_path(control: &Path) -> PathBuf {
    let mut name = control.file_stem().unwrap_or_default().to_owned();
    name.push("-docker.sock");
    control.with_file_name(name)
}

/// Returns the routes of the drivers. Starts a task on the current runtime that catches up on what Docker did while the daemon
/// was down.
pub fn start(control: PathBuf, backlog: Backlog, host: Arc<dyn Host>) -> Router {
    let driver = Arc::new(Driver {
        daemon: Client::new(control),
        docker: Docker::from_env(),
        recovery: Recovery::default(),
        follower: Follower::default(),
        routed: Mutex::default(),
        listeners: Mutex::new(Listeners::new(host.clone())),
        last_port: AtomicU16::new(0),
        host,
        backlog,
    });
    tokio::spawn(driver.clone().recover_if_used());
    tokio::spawn(driver.clone().follow_members());
    Router::new()
        .route("/{call}", post(serve))
        .layer(DefaultBodyLimit::max(MAX_CALL))
        .with_state(driver)
}

async fn serve(
    State(driver): State<Arc<Driver>>,
    Route(call): Route<String>,
    body: Bytes,
) -> (StatusCode, Json<Value>) {
    // A call must not end halfway if Docker is killed.
    let outcome = tokio::spawn(async move {
        let outcome = driver.dispatch(&call, &body).await;
        if matches!(outcome, Err(DriverError::NoApi(_))) {
            driver.await_docker();
        }
        outcome
    });
    match outcome.await.unwrap_or_else(|_| refuse("weft is stopping: try again")) {
        Ok(Some(reply)) => (StatusCode::OK, Json(reply)),
        Ok(None) => (StatusCode::NOT_FOUND, Json(json!({"Err": "weft does not know this call"}))),
        // The two drivers have different names for the field.
        Err(error) => {
            (StatusCode::OK, Json(json!({"Err": error.to_string(), "Error": error.to_string()})))
        }
    }
}

impl Driver {
    /// Serves a call. Returns `None` if it is unknown.
    async fn dispatch(self: &Arc<Self>, call: &str, body: &[u8]) -> Outcome<Option<Value>> {
        if call == "Plugin.Activate" {
            self.handle_docker_start().await?;
        }
        Ok(Some(match call {
            "IpamDriver.RequestPool" => self.request_pool(read(body)?).await?,
            "IpamDriver.RequestAddress" => self.request_address(read(body)?).await?,
            "IpamDriver.ReleaseAddress" => self.release_address(read(body)?).await?,
            "NetworkDriver.CreateNetwork" => network::check_network(&read(body)?)?,
            "NetworkDriver.CreateEndpoint" => network::create_endpoint(&read(body)?)?,
            "NetworkDriver.Join" => self.join(read(body)?).await?,
            "NetworkDriver.DeleteEndpoint" => self.delete_endpoint(read(body)?).await?,
            "NetworkDriver.ProgramExternalConnectivity" => self.publish(read(body)?).await?,
            "NetworkDriver.RevokeExternalConnectivity" => self.unpublish(read(body)?).await?,
            _ => return Ok(fixed_reply(call)),
        }))
    }
}

/// Returns the reply to a call that is always the same.
fn fixed_reply(call: &str) -> Option<Value> {
    Some(match call {
        "Plugin.Activate" => json!({"Implements": ["NetworkDriver", "IpamDriver"]}),
        "IpamDriver.GetCapabilities" => {
            json!({"RequiresMACAddress": false, "RequiresRequestReplay": false})
        }
        "IpamDriver.GetDefaultAddressSpaces" => {
            json!({"LocalDefaultAddressSpace": DRIVER, "GlobalDefaultAddressSpace": DRIVER})
        }
        // Each host has a network of its own, so Docker needs neither Swarm nor a store.
        "NetworkDriver.GetCapabilities" => json!({"Scope": "local", "ConnectivityScope": "global"}),
        "NetworkDriver.EndpointOperInfo" => json!({"Value": {}}),
        "IpamDriver.ReleasePool"
        | "NetworkDriver.DeleteNetwork"
        | "NetworkDriver.Leave"
        | "NetworkDriver.DiscoverNew"
        | "NetworkDriver.DiscoverDelete" => json!({}),
        _ => return None,
    })
}

fn read<T: DeserializeOwned>(body: &[u8]) -> Outcome<T> {
    // When Docker repeats a call that was interrupted, it has already consumed the body.
    if body.is_empty() {
        return refuse(format!("the daemon has restarted during the call, so {LATER}: try again"));
    }
    serde_json::from_slice(body)
        .or_else(|error| refuse(format!("weft cannot read the call of Docker: {error}")))
}

/// Reads a value for which Go writes `null` if it is empty.
fn or_default<'de, D: serde::Deserializer<'de>, T: serde::Deserialize<'de> + Default>(
    value: D,
) -> Result<T, D::Error> {
    Ok(<Option<T> as serde::Deserialize>::deserialize(value)?.unwrap_or_default())
}
