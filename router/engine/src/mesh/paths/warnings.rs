//! The warnings about paths that lose data.

use weft_api::diagnosis::{Diagnosis, few};
use weft_gossip::Time;

use super::PeerPaths;
use super::loss::Episode;
use crate::mesh::Mesh;

/// The number of peers up to which each has its own warning. The loss to more probably has one cause, near this node.
const MAX_SEPARATE: usize = 3;

impl Mesh {
    /// Returns the warnings about peers that answer probes, but miss much of the data.
    pub(in crate::mesh) fn loss_warnings(&self, now: Time) -> Vec<Diagnosis> {
        let lossy = self.links().filter_map(|(peer, link)| {
            let paths = self.paths.get(peer).filter(|paths| paths.is_established())?;
            let Episode { start, sent, lost, .. } = paths.loss.lasting(now)?;
            let row = self.connection(peer, link, &|_| None, now)?;
            let path = super::properties(&paths.selected()?.path);
            let way = match path.via {
                Some(relay) => format!("relayed by {}", self.label(relay)),
                None => format!("{} to {}", path.carrier, row.address),
            };
            let (name, seconds) = (self.label(peer), now.since(start).as_secs());
            let answered = 100_u8.saturating_sub(row.loss_percent.unwrap_or(0));
            let text = format!(
                "{lost} of {sent} packets from this node to {name} ({way}) were lost in the last {seconds} s, \
                 while {answered} % of the probes were answered"
            );
            Some((name, text))
        });
        let (names, mut texts): (Vec<_>, Vec<_>) = lossy.unzip();
        if texts.len() > MAX_SEPARATE {
            texts = vec![format!("{}; so were packets to {}", texts[0], few(&names[1..]))];
        }
        let fix = "look for a rate limit, a filter or a faulty NIC on that path";
        let bypass = "if the provider throttles UDP, set tunnel = \"tcp\"";
        texts.into_iter().map(|text| Diagnosis::new(text).advise(fix).advise(bypass)).collect()
    }

    /// Returns a warning if any path loses batches.
    pub(in crate::mesh) fn batch_warning(&self) -> Option<Diagnosis> {
        let peers = self
            .links()
            .filter(|(peer, _)| self.paths.get(*peer).is_some_and(PeerPaths::loses_batches));
        let names = few(peers.map(|(peer, _)| self.label(peer)));
        (!names.is_empty()).then(|| {
            Diagnosis::new(format!(
                "batches of packets to {names} were lost while single ones arrived, so weft sends these packets without \
                 UDP segmentation offload, which is slower"
            ))
            .advise("update the kernel of this host and of its hypervisor")
            .advise("set offload to off")
        })
    }
}
