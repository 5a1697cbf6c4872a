//! The host's network: its firewall and routes, the daemon's port, and what other networks left behind.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};

use weft_api::check::Check;
use weft_api::diagnosis::{Diagnosis, Fix};
use weft_api::problem::Severity;
use weft_config::HostSettings;
use weft_crypto::Identity;
use weft_gossip::Trust;
use weft_host::{HostError, examine};

use crate::daemon::links;
use crate::daemon::preflight::{self, Role};
use crate::daemon::random::random;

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
    if host.is_running {
        checks.push(own_port(host.port).await);
        checks.push(preflight::range(&host.ranges, &host.bridge, Role::Member).await);
    }
    let failed = |name| move |error: HostError| vec![Check::fail(name, error.diagnosis())];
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

/// Checks that the running daemon answers at its UDP port.
async fn own_port(port: u16) -> Check {
    const NAME: &str = "port";
    // A node without certificates needs no identity of its own.
    let (identity, trust) = (Identity::from_seed(random()), Trust::default());
    let own = SocketAddr::new(Ipv4Addr::LOCALHOST.into(), port);
    match links::reach(&identity, &trust, links::Channel::Udp(own)).await {
        Ok(_) => Check::ok(NAME, format!("the daemon answers at UDP port {port}")),
        Err(error) => {
            let cause =
                format!("the daemon does not answer at UDP port {port} of this host: {error}");
            let allow =
                format!("let the host's firewall accept UDP port {port} on the interface lo too");
            Check::fail(NAME, Diagnosis::new(cause).advise(allow).run("systemctl restart weft"))
        }
    }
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
