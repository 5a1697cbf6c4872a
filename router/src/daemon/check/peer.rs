//! Whether a peer answers this host.

mod tcp;

use std::net::SocketAddr;
use std::path::Path;

use tokio::net::lookup_host;
use weft_api::check::Check;
use weft_api::diagnosis::Diagnosis;
use weft_api::problem::Severity;
use weft_config::{HostSettings, PeerAddr, read_secrets};
use weft_crypto::Identity;
use weft_gossip::Trust;
use weft_input::for_shell;

use crate::daemon::links::{self, Channel, Reached};
use crate::daemon::random::random;
use crate::daemon::store;
use crate::daemon::store::saved_trust;

const NAME: &str = "peer";

/// Connects to a peer as the daemon of `host` would, but ends the handshake before the peer admits this node.
/// Also returns the full name of the peer if it answers.
pub async fn check_peer(
    host: &HostSettings,
    peer: &PeerAddr,
    secret_file: Option<&Path>,
) -> (Vec<Check>, Option<String>) {
    let identity = store::read_identity(&host.data_dir).ok().flatten();
    let is_new = identity.is_none();
    let identity = identity.unwrap_or_else(|| Identity::from_seed(random()));
    let caller =
        Caller { trust: trust(host, secret_file, &identity), identity, is_new, secret_file };
    let is_url = peer.path.is_some();
    let udp = PeerAddr { host: peer.host.clone(), port: peer.port.filter(|_| !is_url), path: None };
    let url = if is_url {
        peer.clone()
    } else {
        PeerAddr { port: Some(443), path: Some(String::new()), ..udp.clone() }
    };
    let (mut checks, name, is_silent) = over_udp(&caller, &udp, host.port).await;
    if !is_url && !is_silent {
        return (checks, name);
    }
    let (mut others, tcp_name) = tcp::check(&caller, url, &host.proxy).await;
    let works = name.is_some() || tcp_name.is_some();
    if tcp_name.is_some() && name.is_none() {
        let (peer, port) = (&udp.host, udp.port_or(host.port));
        let diagnosis =
            Diagnosis::new("UDP does not get through, so Pods take TCP, which is slower")
                .advise(format!("allow UDP to port {port} of {peer}"));
        checks = vec![Check::warn(NAME, diagnosis)];
    }
    let tcp_problems = others.iter_mut().filter_map(|check| check.outcome.as_mut().err());
    if works {
        // A closed transport is no failure while another one is open.
        tcp_problems.for_each(|problem| problem.severity = Severity::Warn);
    } else if !is_url && let Some(Check { outcome: Err(last), .. }) = checks.last_mut() {
        // The peer may have no listener, so UDP remains the one problem.
        last.diagnosis.cause.extend(tcp_problems.map(|it| format!(". Over TCP, {it}")));
        return (checks, None);
    }
    checks.extend(others);
    (checks, name.or(tcp_name))
}

/// This host, as it presents itself to the peer.
struct Caller<'a> {
    identity: Identity,
    trust: Trust,
    /// Whether the host has never been a node.
    is_new: bool,
    secret_file: Option<&'a Path>,
}

/// Returns the checks, the name of the peer, and whether nothing has answered.
async fn over_udp(
    caller: &Caller<'_>,
    peer: &PeerAddr,
    port: u16,
) -> (Vec<Check>, Option<String>, bool) {
    let &Caller { ref identity, ref trust, is_new, secret_file } = caller;
    let name = &peer.host;
    let addresses: Vec<SocketAddr> = match lookup_host(peer.target(port)).await {
        Ok(addresses) => addresses.collect(),
        Err(error) => {
            let text = format!("cannot resolve {name}: {error}");
            let check =
                Check::fail(NAME, Diagnosis::new(text).run(format!("getent ahosts {name}")));
            return (vec![check], None, false);
        }
    };
    let mut is_silent = true;
    let mut checks = Vec::new();
    for address in addresses {
        let error = match links::reach(identity, trust, Channel::Udp(address)).await {
            Ok(Reached { peer, .. }) if peer == identity.name() => {
                let diagnosis = Diagnosis::new(format!("{address} is this node itself"));
                return (
                    vec![Check::warn(NAME, diagnosis.advise("name another host"))],
                    None,
                    false,
                );
            }
            Ok(Reached { peer, rtt }) => {
                let rtt = rtt.as_secs_f64() * 1000.0;
                let text = format!("{} answers at {address} after {rtt:.1} ms", peer.short());
                return (vec![Check::ok(NAME, text)], Some(peer.to_string()), false);
            }
            Err(error) => error,
        };
        is_silent &= !error.is_stranger;
        let cure = match secret_file.map(|file| for_shell(file.display())) {
            Some(file) if error.is_stranger && is_new => format!("scp {name}:{file} {file}"),
            // The peer may be the one that missed a change of the secret. The dates of the files show that.
            Some(file) if error.is_stranger => format!("ls -l {file}; ssh {name} ls -l {file}"),
            _ => format!("ssh {name} weft check"),
        };
        checks.push(Check::fail(NAME, Diagnosis::new(format!("{address}: {error}")).run(cure)));
    }
    (checks, None, is_silent)
}

/// Returns the certificates of this node, in the same way as at its start. A host that has never been a member has none.
fn trust(host: &HostSettings, secret_file: Option<&Path>, identity: &Identity) -> Trust {
    let secrets = secret_file.and_then(|file| Some(read_secrets(file).ok()?.0));
    saved_trust(&host.data_dir, secrets.as_ref(), identity).ok().flatten().unwrap_or_default()
}
