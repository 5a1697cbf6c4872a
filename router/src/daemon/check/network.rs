//! The host's network: its firewall and routes, ports in use, and what other networks left behind.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::num::NonZeroU8;

use weft_api::check::Check;
use weft_api::diagnosis::{Diagnosis, Fix};
use weft_api::problem::{Code, Severity};
use weft_config::HostSettings;
use weft_crypto::Identity;
use weft_gossip::Trust;
use weft_host::{HostError, examine};
use weft_netio::udp::{self, BindError};

use crate::daemon::links;
use crate::daemon::random::random;
use crate::daemon::store::Store;

/// The beginnings of the interface names of other networks for containers.
const OTHER_NETWORKS: [(&str, &str); 10] = [
    ("antrea-", "Antrea"),
    ("cali", "Calico"),
    ("vxlan.calico", "Calico"),
    ("cilium_", "Cilium"),
    ("cni0", "Flannel"),
    ("flannel", "Flannel"),
    ("kube-bridge", "kube-router"),
    ("vethwe", "Weave Net"),
    ("weave", "Weave Net"),
    ("vxlan-6784", "Weave Net"),
];

pub(super) async fn check(host: &HostSettings) -> Vec<Check> {
    let mut checks = firewall(host);
    checks.extend(ports(host).await);
    let failed = |name| move |error: HostError| vec![Check::fail(name, error.diagnosis())];
    checks.extend(range(host).await.map_or_else(failed("range"), |check| vec![check]));
    checks.extend(leftovers().await.unwrap_or_else(failed("leftovers")));
    checks
}

fn firewall(host: &HostSettings) -> Vec<Check> {
    const NAME: &str = "firewall";
    let closed = weft_host::closed_chains(&host.bridge, host.port);
    let closed = closed.iter().map(|chain| {
        let severity = if chain.is_fatal { Severity::Fail } else { Severity::Warn };
        Check::of(NAME, severity, chain.warning.clone())
    });
    match examine::firewall(&host.bridge, &host.ranges, host.is_running) {
        Ok(warnings) if warnings.is_empty() && closed.len() == 0 => {
            vec![Check::ok(NAME, "lets the packets of Pods and of other nodes pass")]
        }
        Ok(warnings) => {
            let warnings = warnings.into_iter().map(|it| Check::warn(NAME, it));
            closed.chain(warnings).collect()
        }
        Err(error) => {
            let cause = format!("cannot read the host's firewall: {error}");
            vec![Check::warn(NAME, Diagnosis::new(cause).run("nft list ruleset"))]
        }
    }
}

async fn ports(host: &HostSettings) -> Vec<Check> {
    const NAME: &str = "port";
    if host.is_running {
        // A node without certificates needs no identity of its own.
        let (identity, trust) = (Identity::from_seed(random()), Trust::default());
        let own = SocketAddr::new(Ipv4Addr::LOCALHOST.into(), host.port);
        let port = host.port;
        return vec![match links::reach(&identity, &trust, links::Channel::Udp(own)).await {
            Ok(_) => Check::ok(NAME, format!("the daemon answers at UDP port {port}")),
            Err(error) => {
                let cause =
                    format!("the daemon does not answer at UDP port {port} of this host: {error}");
                let allow = format!(
                    "let the host's firewall accept UDP port {port} on the interface lo too"
                );
                Check::fail(NAME, Diagnosis::new(cause).advise(allow).run("systemctl restart weft"))
            }
        }];
    }
    let mut checks = Vec::new();
    let udp = SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), host.port);
    checks.push(match udp::bind_group(udp, NonZeroU8::MIN) {
        Ok(_) => Check::ok(NAME, format!("UDP port {} is free", host.port)),
        Err(BindError::InUse { port }) => in_use("UDP", port, &["udp", "udp6"]),
        Err(error) => Check::fail(NAME, error.to_string()),
    });
    if let Some(address) = host.status_addr
        && let Err(error) = TcpListener::bind(address)
        && error.kind() == ErrorKind::AddrInUse
    {
        checks.push(in_use("TCP", address.port(), &["tcp", "tcp6"]));
    }
    checks
}

/// Describes the process that uses a port. `tables` are the files of `/proc/net` with its sockets.
fn in_use(protocol: &str, port: u16, tables: &[&str]) -> Check {
    let (user, release) = match process_at(port, tables) {
        Some((id, name)) => {
            let kill = Fix::run([&format!("kill {id}")]).only_if("nothing needs that process");
            (format!(" by {name} (process {id})"), kill)
        }
        None => {
            let find = format!(
                "find its user with `ss -Hlnp 'sport = :{port}'` or `ip -d link show type vxlan`"
            );
            (String::new(), Fix::manual(find))
        }
    };
    let cause = Diagnosis::new(format!("{protocol} port {port} is in use{user}"));
    let setting = if protocol == "UDP" { "port" } else { "status-addr" };
    Check::fail("port", cause.advise(format!("set another {setting}")).fix(release))
}

fn process_at(port: u16, tables: &[&str]) -> Option<(u32, String)> {
    let tables = tables.iter().map(|table| format!("/proc/thread-self/net/{table}"));
    let tables: String = tables.filter_map(|path| fs::read_to_string(path).ok()).collect();
    let inodes = tables.lines().filter_map(|line| inode_at(line, port));
    let sockets: Vec<_> = inodes.map(|inode| format!("socket:[{inode}]")).collect();
    let has_socket = |id: u32| {
        let files = fs::read_dir(format!("/proc/{id}/fd")).ok()?.flatten();
        let mut targets = files.filter_map(|file| fs::read_link(file.path()).ok());
        targets
            .any(|target| sockets.iter().any(|socket| target.as_os_str() == socket.as_str()))
            .then_some(id)
    };
    let processes = fs::read_dir("/proc").ok()?.flatten();
    let id = processes
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .find_map(has_socket)?;
    let name = fs::read_to_string(format!("/proc/{id}/comm")).unwrap_or_default();
    Some((id, name.trim().escape_debug().to_string()))
}

/// Returns the inode of the socket in a line of `/proc/net/udp`, if it uses this port and waits for packets.
fn inode_at(line: &str, port: u16) -> Option<&str> {
    let mut fields = line.split_whitespace();
    let (_, local) = fields.nth(1)?.rsplit_once(':')?;
    // The states of a listening TCP socket and of an unconnected UDP socket.
    let is_open = fields.nth(1).is_some_and(|state| state == "0A" || state == "07");
    (is_open && u16::from_str_radix(local, 16) == Ok(port)).then(|| fields.nth(5))?
}

async fn range(host: &HostSettings) -> Result<Check, HostError> {
    const NAME: &str = "range";
    let overlap =
        weft_host::overlapping_route(&weft_host::connect()?, &host.ranges, &host.bridge).await?;
    Ok(match overlap {
        None => {
            let ranges: Vec<_> = host.ranges.iter().map(ToString::to_string).collect();
            Check::ok(NAME, format!("no route of this host overlaps {}", ranges.join(" or ")))
        }
        Some(overlap) => {
            // The first start fails, later ones do not.
            let has_started = Store::has_identity(&host.data_dir);
            let is_fatal = !has_started && overlap.is_fatal();
            let severity = if is_fatal { Severity::Fail } else { Severity::Warn };
            Check::of(NAME, severity, overlap.diagnosis()).with_code(Code::RouteConflict)
        }
    })
}

/// Finds interfaces of other networks for containers.
async fn leftovers() -> Result<Vec<Check>, HostError> {
    const NAME: &str = "leftovers";
    let mut found: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for interface in weft_host::interfaces(&weft_host::connect()?).await? {
        let other = OTHER_NETWORKS.iter().find(|(start, _)| interface.starts_with(start));
        if let Some((_, network)) = other {
            found.entry(network).or_default().push(interface);
        }
    }
    if found.is_empty() {
        return Ok(vec![Check::ok(NAME, "no interfaces of other container networks")]);
    }
    let describe = |(network, interfaces): (&str, Vec<String>)| {
        let deletions: Vec<_> = interfaces
            .iter()
            .map(|name| format!("ip link delete {}", weft_input::for_shell(name)))
            .collect();
        let cause = format!("{network} has interfaces on this host ({})", interfaces.join(", "));
        // The second end of a pair disappears with the first.
        let delete = Fix::run([&deletions.join("; ")]).only_if("Weft replaces it");
        Check::warn(NAME, Diagnosis::new(cause).fix(delete))
    };
    Ok(found.into_iter().map(describe).collect())
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;

    use super::*;

    #[test]
    fn process_that_uses_a_port_is_found() {
        let udp = UdpSocket::bind("[::]:0").unwrap();
        let tcp = TcpListener::bind("127.0.0.1:0").unwrap();
        for (port, tables) in [
            (udp.local_addr().unwrap().port(), ["udp", "udp6"]),
            (tcp.local_addr().unwrap().port(), ["tcp", "tcp6"]),
        ] {
            let (id, name) = process_at(port, &tables).unwrap();
            assert_eq!(id, std::process::id());
            assert!(!name.is_empty());
        }
        assert_eq!(process_at(0, &["udp", "udp6"]), None);
    }
}
