//! The Pods at the bridge that the node does not know, because its data directory was lost or replaced while they ran.
//!
//! They are not adopted: their addresses may belong to another node, and their labels are lost, which policies need.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use rtnetlink::packet_route::AddressFamily;
use weft_api::diagnosis::{Diagnosis, few};
use weft_layout::is_host_ifname;
use weft_wiring::messages::{entry_mac, name_of};

use crate::{Bridge, HostError, list, ports_of};

/// The ports that an earlier daemon has left.
#[derive(Debug, Default)]
pub(crate) struct Orphans {
    /// The Pods' addresses by the names of their ports; `None` before the first look at the bridge.
    ports: Option<BTreeMap<String, Option<Ipv4Addr>>>,
}

impl Orphans {
    /// Finds the orphans at the first call, and later forgets those that are gone. No new ones can appear while the
    /// daemon runs, so a host without any is not asked again.
    pub(crate) async fn update(
        &mut self,
        bridge: &Bridge,
        is_known: impl Fn(&str) -> bool,
    ) -> Result<(), HostError> {
        if self.ports.as_ref().is_some_and(BTreeMap::is_empty) {
            return Ok(());
        }
        let links = ports_of(bridge.handle(), bridge.index()).await?;
        let unknown: BTreeMap<_, _> = links
            .iter()
            .filter_map(|link| Some((name_of(link)?, link.header.index)))
            .filter(|(name, _)| is_host_ifname(name) && !is_known(name))
            .collect();
        if self.ports.is_some() || unknown.is_empty() {
            self.ports.get_or_insert_default().retain(|name, _| unknown.contains_key(&**name));
            return Ok(());
        }
        let get = bridge.handle().neighbours().get().set_address_family(AddressFamily::Bridge);
        let entries = list("read the bridge's forwarding table", || get.execute()).await?;
        let addresses: BTreeMap<_, _> = entries
            .iter()
            .filter_map(|entry| Some((entry.header.ifindex, entry_mac(entry)?.pod_ipv4()?)))
            .collect();
        let with_address =
            |(name, index): (&str, u32)| (name.to_owned(), addresses.get(&index).copied());
        self.ports = Some(unknown.into_iter().map(with_address).collect());
        Ok(())
    }

    /// Returns one warning for all orphans.
    pub(crate) fn warning(&self) -> Option<Diagnosis> {
        let ports = self.ports.as_ref().filter(|ports| !ports.is_empty())?;
        let pods = few(ports.iter().map(|(name, address)| match address {
            Some(address) => format!("{address} at {name}"),
            None => name.clone(),
        }));
        let cause = format!(
            "Pods on this host have no network, because the data directory was lost or replaced while they ran ({pods})"
        );
        Some(Diagnosis::new(cause).advise("recreate them"))
    }
}
