//! The base chains of the table of policies. Each way to or from a Pod leads to the chain [`JUDGE`].

use super::compiler::{Compiler, RECEIVERS};
use super::senders::SENDERS;
use super::{Action, BASE, JUDGE, Line, Match, OUTPUT, Stage, networks};

/// Returns the lines that take an action for the packets to which no policy applies.
pub(super) fn exemptions(action: &Action) -> [Line; 4] {
    [
        (Match::Established, "established"),
        (Match::RelatedError, "ICMP errors"),
        (Match::NeighbourDiscovery, "neighbour discovery"),
        (Match::Igmp, "IGMP"),
    ]
    .map(|(matching, comment)| Line {
        comment: comment.to_owned(),
        ..Line::new(vec![matching], action.clone())
    })
}

impl Compiler<'_> {
    /// Creates the base chains. This follows all other chains.
    pub(super) fn hooks(&mut self, bridge: &str) {
        let (ruleset, has_networks) = (&mut self.ruleset, self.cluster.mesh.is_some());
        let jump = |matches, chain: &str| Line::new(matches, Action::Jump(chain.to_owned()));
        let has_senders = ruleset.chains.contains_key(SENDERS);
        let maps = has_networks.then_some(networks::RECEIVERS).into_iter().chain([RECEIVERS]);
        let copies = maps.map(|map| Line::new(Vec::new(), Action::LookupReceiver(map.to_owned())));
        ruleset.add(BASE, Stage::Copies, copies);
        ruleset.add(BASE, Stage::Exempt, exemptions(&Action::Accept));
        let elsewhere = vec![Match::NotFrom(bridge.to_owned()), Match::NotTo(bridge.to_owned())];
        ruleset.add(BASE, Stage::Exempt, [Line::new(elsewhere, Action::Accept)]);
        let translated = has_senders.then(|| jump(vec![Match::Translated], SENDERS));
        ruleset.add(BASE, Stage::Verdict, [jump(Vec::new(), JUDGE)].into_iter().chain(translated));
        if !has_networks && self.cluster.policy_count() == 0 {
            return;
        }
        ruleset.add(OUTPUT, Stage::Exempt, exemptions(&Action::Accept));
        // IPVS passes its packets from the input hook to this one. Unlike the host's own, they have no user, and a
        // foreign source. That also holds for the resets with which rules refuse a segment.
        let own = [
            "ct state related meta l4proto 6 accept",
            "meta skuid >= 0 accept",
            "fib saddr type local accept",
        ];
        ruleset.add(OUTPUT, Stage::Verdict, own.map(str::to_owned));
        let chains = [JUDGE].into_iter().chain(has_senders.then_some(SENDERS));
        ruleset.add(OUTPUT, Stage::Verdict, chains.map(|chain| jump(Vec::new(), chain)));
    }
}
