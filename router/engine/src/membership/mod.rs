//! The part of the engine that changes who belongs to the mesh and to its ring.
//!
//! | module | content |
//! |---|---|
//! | `statements`, `plans` | the statements of the mesh's authority: those that it has signed, and those that it should |
//! | `removal`, `merge` | `weft member remove` and `weft merge` |
//! | `ephemeral` | removes nodes after the absence that they have stated |
//! | `reset`, `reset_notes` | `weft reset`: this node leaves, and says what is kept and lost |

mod ephemeral;
mod merge;
mod plans;
mod removal;
mod reset;
mod reset_notes;
mod statements;
pub(crate) mod tokens;

use std::collections::VecDeque;

use weft_api::diagnosis::{Diagnosis, few};
use weft_api::problem::{Code, Problem};
use weft_gossip::{Node, Time, Trust};

use super::output::Output;
use crate::saved::Kind;
pub use plans::plan_orders;
pub(super) use removal::removal_list;
use reset::PendingReset;
pub use reset_notes::reset_notes;
pub use statements::{SavedMembership, statement_log};
pub(super) use statements::{describe_membership, publish_statements};

/// The state machine of changes of membership.
#[derive(Default)]
pub(super) struct Membership {
    resetting: Option<PendingReset>,
    absent: ephemeral::Absent,
    /// The ring that this node was last in.
    ring: Option<weft_gossip::ipam::RingId>,
    /// Whether a reset has created this node, and nothing depends on its identity yet.
    pub(super) is_provisional: bool,
    /// The time of day in seconds since the Unix epoch; 0 until it is first set.
    unix_time: u64,
    /// Whether [`Membership::take_trust`] has returned the current trust.
    is_trust_taken: bool,
    outputs: VecDeque<Output>,
}

impl Membership {
    /// Returns the next output.
    pub(super) fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Returns the time at which [`Membership::drive_reset`] or [`Membership::remove_absent`] is due.
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.resetting
            .as_ref()
            .map(PendingReset::poll_timeout)
            .into_iter()
            .chain(self.absent.due)
            .min()
    }

    /// Sets the time of day, in seconds since the Unix epoch.
    pub(super) fn set_unix_time(&mut self, seconds: u64) {
        self.unix_time = seconds;
    }

    /// Saves the changed trust.
    pub(super) fn handle_trust_changed(&mut self, node: &Node) {
        self.is_trust_taken = false;
        let saved = SavedMembership::from(node.trust());
        self.outputs.push_back(Output::save_json(Kind::Membership, 0, &saved));
    }

    /// Returns the current trust if it has changed since the last call.
    pub(super) fn take_trust(&mut self, node: &Node) -> Option<Trust> {
        (!std::mem::replace(&mut self.is_trust_taken, true)).then(|| node.trust().clone())
    }

    /// Returns the warnings about secrets and removals.
    pub(super) fn warnings(&self, node: &Node) -> Vec<Problem> {
        let own = removal::own_removal_warning(node).into_iter().chain(self.leaving_warning(node));
        let mut all: Vec<_> = Code::TwoSecrets.each(secrets_warning(node)).collect();
        all.extend(Code::NodeRemoved.each(own));
        all.extend(Code::RemovalPending.each(removal::removal_warnings(node)));
        all.extend(Code::RemovalPending.each(self.absent.warnings(node)));
        all
    }
}

/// Returns a warning while two secrets are accepted.
fn secrets_warning(node: &Node) -> Option<Diagnosis> {
    if node.trust().authorities.len() < 2 {
        return None;
    }
    let lacking = few(node.without_all_certificates().into_iter().map(|name| node.label(name)));
    Some(if lacking.is_empty() {
        Diagnosis::new("two secrets are accepted, and all reachable nodes have both").advise(
            "remove the old one from each secret file, and run `weft secret reload` on each node",
        )
    } else {
        let cause = "two secrets are accepted, but some nodes have only one of them";
        let reload = "run `weft secret reload`";
        Diagnosis::new(format!("{cause} ({lacking})"))
            .advise(format!("if they lack the new one, add it to their secret file and {reload}"))
            .advise(format!("if they have only the new one, remove the old one here and {reload}"))
    })
}
