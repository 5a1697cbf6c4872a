//! Confirms that the changes so far are in force on this node.
//!
//! A call waits for the rules that were ordered before it, and not for later ones. So it also ends in a mesh that never
//! stops changing.

use weft_gossip::Time;

use super::{Caller, Engine, Output};
use crate::errors::not_ready;

/// The changes that a call of [`Engine::confirm`] waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// The rules in the kernel.
    Rules,
    /// The host's address, which a gateway or an exit needs, and then the rules.
    AddressAndRules,
}

/// A waiting call of [`Engine::confirm`].
#[derive(Debug)]
pub(super) struct Confirmation {
    caller: Caller<()>,
    scope: Scope,
    /// The token of the awaited order for the rules; `None` while the mesh or the host's address is awaited.
    rules: Option<u64>,
    pub(super) deadline: Time,
}

/// The reason why a change is not in force.
#[derive(Debug)]
pub(super) enum Unfinished {
    /// The work goes on.
    Pending(String),
    /// The work has failed, and is tried again.
    Failed(String),
}

impl Engine {
    /// Replies when the changes so far are in force. The reply is an error if that fails, or has not happened by `deadline`.
    pub fn confirm(&mut self, caller: Caller<()>, scope: Scope, deadline: Time, now: Time) {
        self.settle(now);
        self.confirmations.push(Confirmation { caller, scope, rules: None, deadline });
        self.settle_confirmations(now);
    }

    /// Replies to the calls that need not wait any longer. Call this after the outputs of all parts were collected.
    pub(super) fn settle_confirmations(&mut self, now: Time) {
        for mut call in std::mem::take(&mut self.confirmations) {
            let result = match self.check_confirmation(&mut call) {
                Err(Unfinished::Pending(_)) if now < call.deadline => {
                    self.confirmations.push(call);
                    continue;
                }
                Err(Unfinished::Pending(why) | Unfinished::Failed(why)) => Err(not_ready(why)),
                Ok(()) => Ok(()),
            };
            self.outputs.push_back(Output::reply(call.caller, result));
        }
    }

    fn check_confirmation(&self, call: &mut Confirmation) -> Result<(), Unfinished> {
        if let Some(why) = self.catch_up.why_waiting().filter(|_| self.keeps_rules()) {
            return Err(Unfinished::Pending(why.to_owned()));
        }
        if call.rules.is_none() && call.scope == Scope::AddressAndRules {
            self.pods.check_host_address(&self.mesh.node)?;
        }
        if self.kubernetes.as_ref().is_some_and(|it| !it.knows_policies()) {
            let why = "the NetworkPolicies of this cluster are not known yet";
            return Err(Unfinished::Failed(why.to_owned()));
        }
        self.policy.check_order(*call.rules.get_or_insert(self.policy.last_order()))
    }

    /// Returns the reason why this node's records may not reflect the state of the mesh yet, if there is one.
    pub fn why_unsettled(&self, now: Time) -> Option<String> {
        if !self.mesh.node.is_published() {
            let failure = self.saving.failure().map(|it| it.to_string());
            return Some(failure.unwrap_or_else(|| "it is saving a change".to_owned()));
        }
        let node = &self.mesh.node;
        if !node.knows_ring() || node.own_removal().is_some() {
            return Some(format!("it is not part of a mesh (ipam: {})", node.ipam_state()));
        }
        if node.holds_changes() {
            return Some("it is receiving changes that it has missed".to_owned());
        }
        let connecting =
            self.mesh.first_contact(now).map(|peer| format!("it is connecting to {peer}"));
        self.catch_up.why_waiting().map(str::to_owned).or(connecting)
    }
}
