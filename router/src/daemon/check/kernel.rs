//! Checks of the kernel: devices, nftables and `br_netfilter`.

use std::path::Path;

use weft_api::check::Check;
use weft_api::diagnosis::Diagnosis;
use weft_api::problem::Severity;
use weft_config::HostSettings;
use weft_host::examine::KernelFeature;
use weft_host::{Bridge, DesiredHost, examine};
use weft_layout::{CHECK_PORT, Mac, TAP_NAME};
use weft_netio::netns::Netns;
use weft_netio::tap::Tap;

use super::modules::lacking;
use crate::daemon::preflight;

const KERNEL: &str = "kernel";
const NFT: &str = "nft";
const NETFILTER: &str = "br_netfilter";

const BRIDGE_NETFILTER: KernelFeature = KernelFeature {
    description: "the filtering of bridged packets that NetworkPolicy needs",
    option: "CONFIG_BRIDGE_NETFILTER",
    module: NETFILTER,
};

pub(super) fn check(host: &HostSettings) -> Vec<Check> {
    if let Err(error) = preflight::capabilities() {
        return vec![Check::fail(KERNEL, error)];
    }
    let mut checks = match Netns::unshared().and_then(|scratch| scratch.run(|| try_in(host))) {
        Ok(checks) => checks,
        // A container may not create namespaces. But a running daemon has what it needs.
        Err(_) if host.is_running => Vec::new(),
        Err(error) => {
            let cause = format!("cannot test the kernel in a network namespace: {error}");
            vec![Check::warn(KERNEL, Diagnosis::new(cause).run("unshare --net true"))]
        }
    };
    checks.push(netfilter(host.is_running));
    checks
}

/// Creates in the current network namespace what the daemon creates at its start.
fn try_in(host: &HostSettings) -> Vec<Check> {
    let devices = match try_devices(&host.bridge) {
        Ok(()) => {
            let limit = weft_host::neighbour_limit()
                .map(|it| format!("; all Pods together can have {it} partners (gc_thresh3)"));
            Check::ok(
                KERNEL,
                format!("can create bridges and TAP devices{}", limit.unwrap_or_default()),
            )
        }
        Err(error) => Check::fail(KERNEL, error),
    };
    let rules = match examine::try_tables(&host.bridge, &host.ranges) {
        Ok(version) => Check::ok(NFT, format!("{version} installs Weft's rules")),
        Err(error) => match examine::missing_feature() {
            Some(feature) => lacking(NFT, feature, Severity::Fail, Path::new("/")),
            None => Check::fail(NFT, error.diagnosis()),
        },
    };
    vec![devices, rules]
}

fn try_devices(bridge: &str) -> Result<(), String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let open = |name| Tap::open(name).map_err(|error| error.to_string());
    let (tap, test_port) = (open(TAP_NAME)?, open(CHECK_PORT)?);
    let created = runtime.map_err(|error| error.to_string())?.block_on(async {
        let mac = Mac::new([0x0a, 0x59, 0, 0, 0, 1]);
        let bridge = Bridge::new(weft_host::connect()?, bridge, mac, 1500).await?;
        DesiredHost::set_up(bridge, vec![tap], test_port, Vec::new()).await
    });
    created.map(drop).map_err(|error| error.to_string())
}

/// Checks the module that sends the packets between Pods through the rules.
fn netfilter(is_running: bool) -> Check {
    match weft_host::bridge_filter::is_loaded() {
        Ok(()) => Check::ok(NETFILTER, "passes the packets of Pods to nftables"),
        // The daemon loads the module if it may.
        Err(_) => {
            let severity = if is_running { Severity::Fail } else { Severity::Warn };
            lacking(NETFILTER, BRIDGE_NETFILTER, severity, Path::new("/"))
        }
    }
}
