//! Translates the addresses of Services on each host, with the hooks and the mark of kube-proxy's iptables mode.

use std::collections::BTreeSet;

use weft_histories::Model;
use weft_histories::world::{HOSTS, SERVICES, service_of};

use super::hosts::Hosts;
use super::traffic::Machine;

/// The commands of `nft` that delete the rules, if there are any.
pub(super) const NO_SERVICES: &str = "table inet services; delete table inet services";

impl Hosts {
    /// Gives each running Pod its Services on the hosts that lack them.
    pub(super) fn update_services(&self, model: &Model) {
        let has_proxy =
            |host| self.mesh.services && model.has_address(host) && !model.lacks_rules(host);
        for host in HOSTS.into_iter().filter(|host| has_proxy(*host)) {
            let wanted: BTreeSet<_> = model.pods().map(|(id, _)| (host, id)).collect();
            if self.traffic().services.is_superset(&wanted) {
                continue;
            }
            let (rules, [four, six]) = (self.translations(model), SERVICES);
            // kube-proxy also drops the packets that it cannot translate.
            let script = format!(
                "ip route replace blackhole {four}; ip route replace blackhole {six}
                nft '{NO_SERVICES}; table inet services {{
                    chain prerouting {{ type nat hook prerouting priority -100; {rules} }}
                    chain postrouting {{ type nat hook postrouting priority 100
                        meta mark & 0x4000 != 0 meta mark set meta mark ^ 0x4000 masquerade fully-random; }}
                }}'"
            );
            self.lab.shell(host, &script);
            self.traffic().services.extend(wanted);
        }
    }

    fn translations(&self, model: &Model) -> String {
        let mut rules = String::new();
        for (id, _) in model.pods() {
            for pod in self.traffic().last_addresses(Machine::Pod(id)) {
                let ip = if pod.is_ipv6() { "ip6" } else { "ip" };
                for (is_masqueraded, mark) in
                    [(false, ""), (true, "meta mark set meta mark | 0x4000")]
                {
                    let service = service_of(id, is_masqueraded, pod.is_ipv6());
                    rules += &format!("{ip} daddr {service} {mark} dnat {ip} to {pod}; ");
                }
            }
        }
        rules
    }
}
