//! systemd-resolved, through which the host itself resolves the names of the mesh.

use std::net::IpAddr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use nix::net::if_::if_nametoindex;
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::{Instant, sleep, timeout};
use weft_api::diagnosis::Diagnosis;

use super::{Shared, lock};
use crate::daemon::random::random;

/// The directory that exists while systemd-resolved is in use.
const STATE: &str = "/run/systemd/resolve";

/// The address at which it answers the programs of the host.
const STUB: (&str, u16) = ("127.0.0.53", 53);

/// The time between two looks at its files, and the longest one between two test queries.
const INTERVAL: Duration = Duration::from_secs(5);
const TEST_INTERVAL: Duration = Duration::from_secs(60);

/// The time that a test query may take.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Returns whether it runs in this network namespace. In another one, it would change the settings of an unrelated interface.
async fn is_running() -> bool {
    Path::new(STATE).exists() && TcpStream::connect(STUB).await.is_ok()
}

/// Has systemd-resolved send queries about the domain to these addresses, and no others. It remembers this as long as the
/// bridge exists, also after a restart. Without systemd-resolved, nothing happens.
pub(super) async fn route(shared: Arc<Shared>, servers: Vec<IpAddr>) -> Result<(), String> {
    if !is_running().await {
        return Ok(());
    }
    let work = move || {
        let Shared { bridge, domain, .. } = &*shared;
        if servers.is_empty() {
            return run(&["revert", bridge]);
        }
        let servers: Vec<String> = servers.iter().map(ToString::to_string).collect();
        let servers = servers.iter().map(String::as_str);
        // Without a domain, it would send all queries to a new server.
        run(&["domain", bridge, &format!("~{domain}")])?;
        run(&["dns", bridge].into_iter().chain(servers).collect::<Vec<_>>())?;
        // These queries never leave the host, and the answers are not signed.
        run(&["dnssec", bridge, "no"]).and(run(&["dnsovertls", bridge, "no"]))
    };
    tokio::task::spawn_blocking(work).await.map_err(|error| error.to_string())?
}

/// Keeps asking it for the host's own name. Configures it again if that fails, and reports if it still does.
pub(super) async fn watch(shared: Arc<Shared>, servers: Vec<IpAddr>) {
    let (mut tested, mut due) = (None, Instant::now());
    loop {
        sleep(INTERVAL).await;
        if tested == Some(version(&shared.bridge)) && Instant::now() < due {
            continue;
        }
        (tested, due) = (Some(version(&shared.bridge)), Instant::now() + TEST_INTERVAL);
        let mut failure = None;
        if is_running().await && !resolves(&shared, &servers).await {
            let error = route(shared.clone(), servers.clone()).await.err();
            tested = Some(version(&shared.bridge));
            failure =
                (!resolves(&shared, &servers).await).then(|| diagnosis(&shared.bridge, error));
        }
        *lock(&shared.resolver_failure) = failure;
    }
}

/// Returns the times of the socket that it creates at each start, and of the file with the bridge's settings.
fn version(bridge: &str) -> [Option<SystemTime>; 2] {
    let files =
        ["io.systemd.Resolve".to_owned(), format!("netif/{}", if_nametoindex(bridge).unwrap_or(0))];
    files.map(|file| Path::new(STATE).join(file).metadata().ok()?.modified().ok())
}

/// Returns whether it resolves the name of this node.
async fn resolves(shared: &Shared, own: &[IpAddr]) -> bool {
    let directory = shared.directory.load_full();
    let Some((address, name)) = own.first().and_then(|address| {
        let node = directory.nodes.values().find(|node| node.addresses.contains(address))?;
        Some((address, node.names.last()?))
    }) else {
        return true;
    };
    let name = format!("{name}.{}", shared.domain);
    let ask = async {
        let query = weft_dns::address_query(&name, address.is_ipv6(), random())?;
        let (socket, mut answer) = (UdpSocket::bind("127.0.0.1:0").await.ok()?, [0; 512]);
        socket.send_to(&query, STUB).await.ok()?;
        let len = socket.recv(&mut answer).await.ok()?;
        Some(weft_dns::addresses(answer.get(..len)?).contains(address))
    };
    if timeout(TIMEOUT, ask).await == Ok(Some(true)) {
        return true;
    }
    // Another name server may have the stub's address.
    let query = tokio::task::spawn_blocking(move || run(&["query", &name]));
    matches!(timeout(TIMEOUT, query).await, Ok(Ok(Ok(()))))
}

fn diagnosis(bridge: &str, error: Option<String>) -> Diagnosis {
    let error = error.map(|error| format!(" ({error})")).unwrap_or_default();
    Diagnosis::new(format!(
        "systemd-resolved does not resolve the names of the mesh for this host{error}"
    ))
    .advise(format!("look at its log, and at its settings for the interface {bridge}"))
}

fn run(arguments: &[&str]) -> Result<(), String> {
    let output = Command::new("resolvectl").args(arguments).stdin(Stdio::null()).output();
    let output = output.map_err(|error| format!("cannot run resolvectl: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    let text = String::from_utf8_lossy(&output.stderr);
    Err(format!("resolvectl {}: {}", arguments.join(" "), text.trim()))
}
