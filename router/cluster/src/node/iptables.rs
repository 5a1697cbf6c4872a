//! Deletes the old network's rules, with the host's own programs.

use std::io::{self, Write};
use std::process::{Command, Stdio};

use ipnet::IpNet;
use itertools::Itertools;

use crate::task::Network;

/// k3s brings programs for hosts that lack them.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:\
                    /var/lib/rancher/k3s/data/current/bin:/var/lib/rancher/k3s/data/current/bin/aux";

/// Returns the beginnings of the names of a network's chains and sets. k3s enforces policies for Flannel with kube-router, whose
/// rules outlast it, and would then judge new Pods by the policies of former ones.
fn prefixes(network: Network) -> &'static [&'static str] {
    match network {
        Network::Weave => &["WEAVE", "weave"],
        Network::Flannel => {
            &["FLANNEL-", "KUBE-ROUTER-", "KUBE-POD-FW-", "KUBE-NWPLCY-", "KUBE-SRC-", "KUBE-DST-"]
        }
    }
}

/// Returns the output of a program. It has none if the host lacks it, or the kernel its part.
fn ask(program: &str, arguments: &[&str]) -> String {
    let output = Command::new(program).env("PATH", PATH).args(arguments).output();
    output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default()
}

pub(super) fn remove(network: Network, ranges: &[IpNet]) -> io::Result<()> {
    for (variant, family) in ["-nft", "-legacy", ""].into_iter().cartesian_product(["ip", "ip6"]) {
        let program = format!("{family}tables{variant}");
        let script = deletions(&ask(&format!("{program}-save"), &[]), network, ranges);
        if script.is_empty() {
            continue;
        }
        let mut restore = Command::new(format!("{program}-restore"));
        let mut child = restore
            .env("PATH", PATH)
            .args(["--noflush", "--wait"])
            .stdin(Stdio::piped())
            .spawn()?;
        child.stdin.take().map(|mut input| input.write_all(script.as_bytes())).transpose()?;
        if !child.wait()?.success() {
            return Err(io::Error::other(format!(
                "{program} cannot delete the rules of {network}"
            )));
        }
    }
    let sets = ask("ipset", &["list", "-n"]);
    // Sets that contain others must be empty first.
    for (step, set) in ["flush", "destroy"].into_iter().cartesian_product(sets.lines()) {
        if prefixes(network).iter().any(|prefix| set.starts_with(prefix)) {
            ask("ipset", &[step, set]);
        }
    }
    Ok(())
}

/// Returns the script that deletes a network's chains from a listing, and its rules in other chains.
fn deletions(listing: &str, network: Network, ranges: &[IpNet]) -> String {
    let is_own = |chain: &str| prefixes(network).iter().any(|prefix| chain.starts_with(prefix));
    let is_old = |rule: &&str| {
        let masquerades = rule.contains("-j MASQUERADE");
        let names_it = |pair| match pair {
            ("-j" | "-g", chain) => is_own(chain),
            ("-s" | "-d", range) => {
                masquerades && range.parse().is_ok_and(|range| ranges.contains(&range))
            }
            ("-i" | "-o", "weave") => network == Network::Weave,
            _ => false,
        };
        let comment = if network == Network::Weave { "Weave Net" } else { "KUBE-ROUTER" };
        !is_own(rule) && (rule.split(' ').tuple_windows().any(names_it) || rule.contains(comment))
    };
    let table = |text: &str| {
        let name = text.lines().find(|line| line.starts_with('*'))?;
        let rules = text.lines().filter_map(|line| line.strip_prefix("-A ")).filter(is_old);
        let chains = text
            .lines()
            .filter_map(|line| line.strip_prefix(':')?.split(' ').next())
            .filter(|chain| is_own(chain));
        let steps =
            rules.map(|rule| ("D", rule)).chain(["F", "X"].into_iter().cartesian_product(chains));
        let steps = steps.map(|(step, what)| format!("-{step} {what}\n")).join("");
        (!steps.is_empty()).then(|| format!("{name}\n{steps}COMMIT\n"))
    };
    listing.split("\nCOMMIT\n").filter_map(table).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_old_networks_rules_are_deleted() {
        let listing = "# Generated\n*raw\n:OUTPUT ACCEPT [0:0]\nCOMMIT\n*nat\n:FLANNEL-POSTRTG - [0:0]\n:KUBE-SERVICES - [0:0]\n\
            -A POSTROUTING -j FLANNEL-POSTRTG\n-A POSTROUTING -s 10.42.0.0/16 -j MASQUERADE\n-A POSTROUTING -s 172.17.0.0/16 -j MASQUERADE\n\
            -A KUBE-SERVICES ! -s 10.42.0.0/16 -j KUBE-MARK-MASQ\n-A FLANNEL-POSTRTG -s 10.42.0.0/16 -j MASQUERADE\nCOMMIT\n";
        assert_eq!(
            deletions(listing, Network::Flannel, &crate::ranges::parse("10.42.0.0/16")),
            "*nat\n-D POSTROUTING -j FLANNEL-POSTRTG\n-D POSTROUTING -s 10.42.0.0/16 -j MASQUERADE\n-F FLANNEL-POSTRTG\n-X FLANNEL-POSTRTG\nCOMMIT\n"
        );
    }
}
