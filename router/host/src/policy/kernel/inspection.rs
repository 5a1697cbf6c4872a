//! Reads back what is in force.

use std::collections::BTreeMap;
use std::io;

use weft_api::diagnosis::Diagnosis;
use weft_policy::nft::{self, Key, POLICIES, PORTS, pod_number};

use super::Kernel;
use crate::netfilter::compare::{self, Counts};
use crate::netfilter::transaction;
use crate::policy::abilities::without_rewrites;
use crate::policy::step::Installed;
use crate::sysctl::{ignore_routers, refuses_loopback, route_loopback};

/// A change by other software that breaks the enforcement of policies, as text for the operator.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(in crate::policy) enum Damage {
    /// A table differs from its installed content, so a transaction has changed it.
    #[error("{0}")]
    Table(String),
    /// A sysctl has another value, or the check of a Pod has failed.
    #[error("{0}")]
    Other(String),
}

impl Kernel {
    /// Returns the first damage by other software, if there is any. Sysctls are corrected at once.
    pub(in crate::policy) fn interference(&mut self) -> Option<Damage> {
        self.unverified = None;
        self.installed.as_ref()?;
        if let Err(error) = self.require_bridge_filter() {
            self.unverified = Some(error.to_string());
        }
        if let Ok(changed) = ignore_routers(&self.options.bridge)
            .inspect_err(|e| self.unverified = Some(e.to_string()))
            && let [first, ..] = &changed[..]
        {
            let effect = "a Pod could have posed as a router until it was disabled";
            return Some(Damage::Other(format!("{} was enabled: {effect}", first.display())));
        }
        if self.nat.host.as_ref().is_some_and(|(host, _)| host.published.is_some()) {
            route_loopback(&self.options.bridge);
        }
        match self.store.difference(self.installed.as_ref()?) {
            Ok(wrong) => wrong.map(Damage::Table),
            Err(error) => {
                self.unverified =
                    Some(format!("cannot check whether the rules are installed: {error}"));
                None
            }
        }
    }

    /// Returns a description of the first rule that a Pod's port lacks; `None` if it has all.
    pub(in crate::policy) fn lacking(&mut self, name: &str) -> io::Result<Option<String>> {
        let Some(Installed { state, ruleset, .. }) = &self.installed else {
            return Ok((!self.has_inherited_rules()).then(|| "no rules are installed".to_owned()));
        };
        let Some(port) = state.ports.get(name) else {
            return Ok(Some(format!("the port {name} is closed")));
        };
        let mut own = nft::ports(&BTreeMap::from([(name.to_owned(), port.clone())]));
        own.sets.remove(nft::PROBED);
        let addresses = port.addresses.iter().copied().map(Key::Address);
        let pod: Vec<_> = addresses.chain([Key::Pod(pod_number(port.mac))]).collect();
        let of_port =
            own.sets.iter().map(|(set, of)| (&PORTS, set, of.elements.keys().collect::<Vec<_>>()));
        let of_pod = ruleset.sets.iter().map(|(set, of)| {
            (&POLICIES, set, pod.iter().filter(|key| of.elements.contains_key(key)).collect())
        });
        for (table, set, keys) in of_port.chain(of_pod) {
            for key in keys {
                if !transaction::has_element(&mut self.store.netlink, table, set, key)? {
                    let table = table.name;
                    return Ok(Some(format!("{name} is missing in set {set} of table {table}")));
                }
            }
        }
        Ok(None)
    }

    /// Returns the packets that each policy allowed and denied.
    pub(in crate::policy) fn counts(&mut self) -> io::Result<Counts> {
        let Some(Installed { ruleset, .. }) = &self.installed else { return Ok(Counts::new()) };
        compare::counts(&mut self.store.netlink, ruleset)
    }

    /// Returns the warnings about features in use that this kernel does not allow.
    pub(in crate::policy) fn limits(&mut self) -> impl Iterator<Item = Diagnosis> {
        let networks = self.networks.as_ref().filter(|_| !self.abilities.rewrites);
        let is_stranded = networks.is_some_and(|state| {
            let mut pods = state.without_gateway.iter();
            pods.any(|pod| !state.served.is_empty() || state.local_exit_users.contains(pod))
        });
        let effect =
            "Pods without a default gateway do not reach the networks or the exit of this host";
        let latches = self.latches.failure().cloned().into_iter();
        latches.chain(is_stranded.then(|| without_rewrites(effect))).chain(self.without_loopback())
    }

    fn without_loopback(&mut self) -> Option<Diagnosis> {
        let mut ports = self.nat.host.iter().flat_map(|(host, _)| host.published.iter().flatten());
        let is_needed = ports.any(|(port, pod)| {
            pod.is_ipv4() && port.host_ip.is_none_or(|ip| ip.is_loopback() || ip.is_unspecified())
        });
        let bridge = &self.options.bridge;
        let is_refused = is_needed && refuses_loopback(bridge);
        // The CNI plugin may be about to change the setting.
        (std::mem::replace(&mut self.has_refused_loopback, is_refused) && is_refused).then(|| {
            Diagnosis::new(
                "published ports do not answer at localhost: weft cannot write to /proc/sys",
            )
            .advise(format!(
                "set net.ipv4.conf.{bridge}.route_localnet to 1 from outside weft's container"
            ))
        })
    }
}
