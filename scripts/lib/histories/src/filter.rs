//! A rule of other software that drops one kind of a Pod's packets for a while.

use serde::{Deserialize, Serialize};

use crate::world::Host;
use crate::{Dice, Fate, Flow, Model, Sender, Target};

/// The rule. It concerns a port that no watched flow has, so all promises about these stay in force.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Filter {
    /// The number that selects the ends, and the port.
    pub choice: u8,
    /// The hook.
    pub hook: Hook,
    /// Whether it is on the host of the receiving Pod instead of the sender's.
    pub is_at_receiver: bool,
    /// Whether it drops replies instead of requests.
    pub drops_replies: bool,
    /// Whether it is for TCP instead of UDP.
    pub is_tcp: bool,
    /// Whether `iptables` writes it instead of `nft`.
    pub is_iptables: bool,
}

/// A hook of netfilter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Hook {
    /// Before routing.
    Prerouting,
    /// For forwarded and bridged packets.
    Forward,
    /// After routing.
    Postrouting,
}

impl Dice {
    pub(crate) fn filter(&mut self) -> Filter {
        let [is_at_receiver, drops_replies, is_tcp, is_iptables] =
            [50, 35, 50, 40].map(|chance| self.percent(chance));
        let hook = self.pick(&[Hook::Prerouting, Hook::Forward, Hook::Postrouting]);
        Filter {
            choice: self.below(u8::MAX),
            hook,
            is_at_receiver,
            drops_replies,
            is_tcp,
            is_iptables,
        }
    }
}

impl Model {
    /// Returns a working flow between the ends that a filter concerns, and the filter's host.
    pub fn filtered(&self, filter: Filter) -> Option<(Flow, Host)> {
        let mut flows = self.flows();
        flows.retain(|flow| {
            matches!(flow.from, Sender::Pod(_))
                && !matches!(flow.to, Target::Group(_) | Target::Port(_) | Target::Host(_))
                && !flow.to.is_service()
                && matches!(self.fate(*flow), Fate::Arrives(_))
                && self.is_present(self.entry(*flow))
        });
        let flow = *flows.get(usize::from(filter.choice).checked_rem(flows.len())?)?;
        Some(match flow.to {
            Target::Pod(id) | Target::Further(id) if filter.is_at_receiver => {
                (flow, self.pod(id)?.host)
            }
            _ => (flow, self.entry(flow)),
        })
    }
}
