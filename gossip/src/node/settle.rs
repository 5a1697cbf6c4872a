//! Updates all dependent state after an input.

use super::Node;
use crate::{
    Event, Time,
    ipam::{AllocateError, Revocation},
};

impl Node {
    /// Updates all dependent state. Every public input method ends with this call.
    pub(super) fn settle(&mut self, now: Time) {
        self.last_input = now;
        self.commit_own(now);
        if self.forgotten.update(&self.ipam, self.name) {
            self.drop_forgotten(now);
            self.forget_late_transfers(now);
        }
        self.update_ledger_room();
        self.update_reachable(now);
        self.drain_ipam();
        self.raise_level();
        self.settle_catch_up();
        self.settle_missed(now);
        self.settle_inheritance(now);
        self.commit_own(now);
        self.settle_retained(now);
        self.release_outcomes();
        self.release_writes();
        self.spread.settle(self.decoded.nodes.len(), now);
        let generation = self.ipam.routes_generation();
        if generation != self.routes_generation {
            self.routes_generation = generation;
            self.events.push_back(Event::RoutesChanged);
            self.recheck_pods();
        }
    }

    fn update_reachable(&mut self, now: Time) {
        let generation = self.topology.generation();
        if std::mem::replace(&mut self.links_generation, generation) == generation {
            return;
        }
        self.events.push_back(Event::LinksChanged);
        self.spread.handle_links_changed(now);
        let changed = self.topology.take_changed();
        if !changed.is_empty() {
            changed.iter().for_each(|node| self.note_presence(*node, now));
            self.events.extend(changed.iter().copied().map(Event::MemberChanged));
            let changes = changed.into_iter().map(|node| (node, self.topology.is_reachable(node)));
            self.ipam.change_reachable(changes, now);
        }
    }

    fn drain_ipam(&mut self) {
        while let Some(publish) = self.ipam.poll_publish() {
            self.publish_ipam(publish);
        }
        if self.ipam.dirty() {
            self.own.need_persist();
        }
        while let Some((id, result)) = self.ipam.poll_outcome() {
            self.outcomes.push_back((self.own.covering_token(), id, result));
        }
        while let Some(Revocation { key, addresses, holder }) = self.ipam.poll_revocation() {
            // Do not report addresses that are already revoked.
            for (_, _, result) in &mut self.outcomes {
                if result.as_ref().is_ok_and(|nets| *nets == addresses) {
                    *result = Err(AllocateError::Released);
                }
            }
            if let Some((node, holder)) = holder {
                let lost: Vec<String> = addresses.iter().map(ToString::to_string).collect();
                self.events.push_back(Event::Warning(format!(
                    "{key} lost {}: {holder} on {} has the same address in the ring that this node moved to",
                    lost.join(", "),
                    self.label(node)
                )));
            }
            self.events.push_back(Event::AddressesRevoked { key, addresses });
        }
    }

    fn release_outcomes(&mut self) {
        while let Some((token, ..)) = self.outcomes.front()
            && self.own.is_persisted(*token)
            && let Some((_, id, result)) = self.outcomes.pop_front()
        {
            self.events.push_back(Event::Allocated { id, result });
        }
    }
}
