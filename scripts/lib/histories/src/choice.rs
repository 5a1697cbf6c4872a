//! The choice among gateways, exits and paths that all work.

use std::cmp::Ordering;

use crate::world::{EDGE, HUBS, Host, SPARE};
use crate::{Exemption, Fate, Flow, Model, Sender, Source, Target};

/// The priority of a gateway that states none.
const DEFAULT_PRIORITY: u8 = 100;

impl Model {
    /// Returns the source that a flow must get if it begins in the settled mesh, if that is one of several that work.
    pub fn first_choice(&self, flow: Flow) -> Option<Result<Source, Exemption>> {
        let Fate::Arrives(sources) = self.fate(flow) else { return None };
        let ranked = |source: Source| match source {
            Source::Lan(host) => {
                let priority = self.mesh.priority_of(host).unwrap_or(DEFAULT_PRIORITY);
                Some((host, (usize::from(priority), self.mesh.is_metered(host))))
            }
            Source::Uplink(host) => {
                Some((host, (self.exit_nodes(flow)?.iter().position(|it| *it == host)?, false)))
            }
            Source::Own | Source::Alias | Source::Host(_) => None,
        };
        let [one, other] = sources[..] else { return None };
        let [(first, first_rank), (second, second_rank)] = [ranked(one)?, ranked(other)?];
        let (host, source) = match first_rank.cmp(&second_rank) {
            Ordering::Less => (first, one),
            Ordering::Greater => (second, other),
            Ordering::Equal => return None,
        };
        // A node serves its own Pods while it is as healthy as the other one.
        let entry = self.entry(flow);
        let (host, source) = match entry {
            _ if entry == first => (first, one),
            _ if entry == second => (second, other),
            _ => (host, source),
        };
        Some(if self.doubting.contains(&host) { Err(Exemption::RecentOutage) } else { Ok(source) })
    }

    /// Returns the two hosts of a flow if its packets must take a relay, because their direct path loses packets.
    pub fn needs_relay(&self, flow: Flow) -> Option<Result<[Host; 2], Exemption>> {
        let (Sender::Pod(_), Target::Pod(_)) = (flow.from, flow.to) else { return None };
        let hosts = [self.entry(flow), self.receiver(flow)?.1.host];
        // A metered node that has chosen a second neighbour in vain seeks no other while the first one works.
        let may_be_alone =
            self.mesh.metered_spare && self.mesh.tcp_only && self.members.contains(&EDGE);
        let has_relay = HUBS.into_iter().all(|it| self.is_present(it));
        let is_lossy = self.mesh.lossy && matches!(hosts, [1, SPARE] | [SPARE, 1]);
        (is_lossy && has_relay && matches!(self.fate(flow), Fate::Arrives(_)))
            .then_some(if may_be_alone { Err(Exemption::MeteredWithoutRelay) } else { Ok(hosts) })
    }
}
