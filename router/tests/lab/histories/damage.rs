//! Does to a host what other software does, and waits for the repair.

use weft_histories::world::Host;
use weft_histories::{Damage, Exemption, Harm};

use super::Outcome;
use super::hosts::Hosts;

/// The command that lists Weft's tables. Those of kernel paths and traces come and go.
const TABLES: &str = "nft list tables | grep ' weft_' | grep -v 'vxlan\\|routes\\|trace'";

/// The command that lists the working interfaces and the addresses that Weft sets up.
const INTERFACES: &str = "(ip -o address show weft scope global; ip -o link show weft up
    ip -o link show master weft up | grep ': \\(wv\\|weft-tap\\)')";

const NO_BRIDGE_FILTER: &str =
    "sysctl -w net.bridge.bridge-nf-call-iptables=0 net.bridge.bridge-nf-call-ip6tables=0";
const NO_FORWARDING: &str = "sysctl -ew net.ipv4.ip_forward=0 net.ipv6.conf.all.forwarding=0 \
    net.ipv4.conf.weft.forwarding=0 net.ipv4.conf.eth0.forwarding=0";

fn harm(interface: &str, harm: Harm) -> String {
    match harm {
        Harm::Delete => format!("ip link delete {interface}"),
        Harm::Down => format!("ip link set {interface} down"),
        Harm::Detach => format!("ip link set {interface} nomaster"),
    }
}

/// Returns the script that does the damage, and one that prints a line for each item that must return.
fn scripts(damage: Damage, saved: &str) -> [String; 2] {
    let (script, listing) = match damage {
        Damage::Firewall => ("nft flush ruleset".into(), TABLES),
        Damage::SavedRules => (
            // The further chain shows whether the table has been replaced since.
            format!("(echo flush ruleset; cat {saved}; echo 'table inet weft_policy {{ chain saved {{}}; }}') | nft -f -"),
            "nft list chains inet | grep -c 'chain saved' | grep -x 0",
        ),
        Damage::Table(number) => (
            format!("{TABLES} | awk '{{ all[NR] = $0 }} END {{ print \"delete\", all[{number} % NR + 1] }}' | nft -f -"),
            TABLES,
        ),
        Damage::BridgeFilter => (
            format!("{NO_BRIDGE_FILTER}; ip link set weft type bridge nf_call_iptables 0 nf_call_ip6tables 0"),
            "ip -d link show weft | grep -o 'nf_call_ip6\\?tables 1'",
        ),
        Damage::Forwarding => (NO_FORWARDING.into(), "sysctl -n net.ipv4.conf.weft.forwarding | grep -x 67"),
        Damage::Routes => (
            "for v in -4 -6; do for t in $(ip $v route show table all dev weft | grep -Po 'table \\K\\d+' | uniq); do
                ip $v route flush table $t dev weft; done; done".into(),
            "ip route show table all dev weft | grep ' via '",
        ),
        Damage::Rules => (
            "ip -4 rule flush protocol 67; ip -6 rule flush protocol 67".into(),
            "(ip -4 rule; ip -6 rule)",
        ),
        Damage::Addresses => ("ip address flush dev weft scope global".into(), INTERFACES),
        Damage::Bridge(how) => (harm("weft", how), INTERFACES),
        Damage::Tap(how) => (harm("weft-tap", how), INTERFACES),
        Damage::Ports(how) => (
            format!("for it in $(ip -br link show master weft | grep -o '^wv[^@]*'); do {}; done", harm("$it", how)),
            INTERFACES,
        ),
        Damage::Blockade => ("nft delete table bridge theirs".into(), "true"),
    };
    [script, listing.into()]
}

impl Hosts {
    /// Damages a host. If its daemon runs, waits for the repair.
    pub(super) fn damage(&self, host: Host, damage: Damage, is_running: bool) -> Outcome {
        let await_ready = |is_ready: bool| {
            self.await_that(|| {
                let status = self.lab.status(host)?;
                (status["ready"] == is_ready).then_some(()).ok_or(status.to_string())
            })
        };
        if damage == Damage::Blockade {
            let table =
                "table bridge theirs { chain c { type filter hook forward priority 0; drop; }; }";
            self.lab.shell(host, &format!("nft '{table}'"));
            await_ready(false)?;
        }
        let saved = self.lab.host_dir(host).join("nftables.conf").display().to_string();
        let [script, listing] = scripts(damage, &saved);
        let count = self.lab.shell(host, &format!("touch {saved}; {listing} | wc -l"));
        if damage == Damage::SavedRules {
            self.leave_out_plain_routes(host, &saved);
        }
        self.lab.shell(host, &script);
        match damage {
            Damage::Firewall | Damage::Forwarding => self.on_twin(host, &script),
            Damage::SavedRules => self.on_twin(
                host,
                &format!("touch {saved}.twin; (echo flush ruleset; cat {saved}.twin) | nft -f -"),
            ),
            Damage::BridgeFilter => self.on_twin(host, NO_BRIDGE_FILTER),
            _ => {}
        }
        if is_running {
            self.await_script(host, &format!("test $( {listing} | wc -l) -ge {count}"))?;
            await_ready(true)?;
            self.lab.shell(host, &format!("nft list ruleset > {saved}"));
            self.on_twin(host, &format!("nft list ruleset > {saved}.twin"));
        }
        Ok(())
    }

    /// Removes the table of plain routes from a saved ruleset, if it names an interface that the host lacks.
    fn leave_out_plain_routes(&self, host: Host, saved: &str) {
        let [is_named, exists] = [&format!("cat {saved}"), "ip -o link"]
            .map(|script| self.lab.shell(host, script).contains("weft-route-end"));
        if Exemption::SavedPlainRoutes.skips_if(is_named && !exists) {
            self.lab.shell(host, &format!("sed -i '/^table netdev weft_routes/,/^}}/d' {saved}"));
        }
    }
}
