//! Does a task on a node. It needs no program of the host, except the `iptables` with which the old network wrote its rules.

mod cni;
mod iptables;
mod kernel;

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use ipnet::IpNet;
use serde_json::json;
use weft_diagnosis::Diagnosis;

use crate::task::{Facts, HOST, Network, Order, Task};
use crate::{Outcome, ranges};
use cni::Cni;
use kernel::Kernel;

/// The file whose content the kubelet puts into the Pod's status. It takes 4 KiB.
const ANSWER: &str = "/dev/termination-log";

/// The time within which a daemon that has just started must reach another one.
const REACH_TIME: Duration = Duration::from_secs(30);

/// Carries out an order of [`crate::run()`], in the Pod that it has created for this.
///
/// # Errors
/// A part of the task may be done. It can be repeated.
pub async fn work_on_node(order: &str) -> Outcome {
    let Order { task, dirs, bridge } =
        serde_json::from_str(order).map_err(|error| format!("unknown order: {error}"))?;
    let answer = File::options().write(true).open(ANSWER);
    let mut answer =
        answer.map_err(|error| format!("this command is only for the Pods of a task: {error}"))?;
    // The links on a host lead to its own paths.
    let enter = || {
        std::os::unix::fs::chroot(HOST)?;
        std::env::set_current_dir("/")?;
        Cni::find(Path::new("/"), dirs.clone())
    };
    let done = async {
        match task {
            Task::Inspect { udp, tcp } => {
                let facts = inspect(enter, &bridge, udp, tcp).await?;
                answer.write_all(json!(facts).to_string().as_bytes())
            }
            Task::Reach(nodes) => nodes.iter().try_for_each(|node| reach(node)),
            Task::Switch => enter()?.switch(),
            Task::Unswitch => enter()?.unswitch(),
            Task::RemoveOld(network, ranges) => remove_old(enter, network, &ranges).await,
            Task::Wipe => {
                output(Command::new("weft").args(["uninstall", "--force", "--bridge", &bridge]))?;
                enter()?.unlink_plugins()
            }
        }
    };
    done.await.map_err(|error| Diagnosis::new(error.to_string()))
}

async fn inspect(
    enter: impl Fn() -> io::Result<Cni>,
    bridge: &str,
    udp: u16,
    tcp: u16,
) -> io::Result<Facts> {
    let (routes, mut old_ranges) = Kernel::open().await?.survey(bridge);
    let (udp, tcp) = (kernel::used_ports("udp", udp), kernel::used_ports("tcp", tcp));
    let cni = enter()?;
    for line in fs::read_to_string("/run/flannel/subnet.env").unwrap_or_default().lines() {
        if let Some(("FLANNEL_NETWORK" | "FLANNEL_IPV6_NETWORK", value)) = line.split_once('=') {
            old_ranges.extend(ranges::parse(value));
        }
    }
    let proxy = weft_kubernetes::proxy_ranges().await;
    Ok(Facts {
        other: cni.other()?,
        is_embedded: cni.is_embedded(),
        old_ranges,
        routes,
        udp,
        tcp,
        proxy,
    })
}

fn reach(node: &str) -> io::Result<()> {
    let start = Instant::now();
    while let Err(why) = output(Command::new("weft").args(["ping", node])) {
        if start.elapsed() > REACH_TIME {
            return Err(io::Error::other(format!(
                "it does not reach {node} ({why}): check that Weft's UDP port is open between them"
            )));
        }
        std::thread::sleep(Duration::from_secs(1));
    }
    Ok(())
}

async fn remove_old(
    enter: impl Fn() -> io::Result<Cni>,
    network: Network,
    ranges: &[IpNet],
) -> io::Result<()> {
    if network == Network::Flannel {
        for table in ["ip flannel-ipv4", "ip6 flannel-ipv6"] {
            output(Command::new("nft").arg(format!("add table {table}; delete table {table}")))?;
        }
    }
    enter()?.remove_old(network)?;
    Kernel::open().await?.remove(network, ranges).await?;
    iptables::remove(network, ranges)
}

/// Runs a program, and returns its output.
fn output(command: &mut Command) -> io::Result<String> {
    let output = command.output()?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        false => Err(io::Error::other(
            String::from_utf8_lossy(&output.stderr).trim().trim_start_matches("weft: "),
        )),
    }
}
