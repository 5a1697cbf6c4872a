//! The one list of cases in which a player skips a verdict, and the count of such verdicts.

use std::cell::RefCell;
use std::collections::BTreeMap;

/// Defines [`Exemption`] and the list of its variants together, so that a report cannot miss one.
macro_rules! exemptions {
    ($($group:literal { $($(#[$reason:meta])+ $name:ident,)+ })+) => {
        /// A reason to skip a verdict.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Exemption { $($($(#[$reason])+ $name,)+)+ }

        const GROUPS: &[(&str, &[Exemption])] = &[$(($group, &[$(Exemption::$name),+])),+];
    };
}

exemptions! {
    "no design can remove" {
        /// A host cannot guard a Pod's further addresses before it has heard of them.
        UnknownPrefix,
        /// A power cut ends the connections that a host translates, and parts the hosts whose last relay it was.
        PowerCut,
        /// A connection ends when its sender gets or loses an alias, because its source address changes.
        NewAlias,
        /// Only its tracking entry has the translation of a connection, and shows which end has opened it.
        LostTracking,
        /// A flow pauses while a host on its way is stopped, damaged or cut off, or while a new node of its exit finds
        /// out that it lacks the Internet. It must work again afterwards.
        HostOnTheWay,
        /// The operator's limit leaves a host too few connections, or a question of the player would evict one.
        ConnectionLimit,
        /// Docker enables forwarding before it closes the firewall, with or without Weft.
        DockerStarts,
    }
    "another design could remove" {
        /// Other software loads Weft's rules of an earlier day, which admit what was allowed then.
        OutdatedRules,
        /// A saved ruleset does not load while the interface that its plain routes name is missing.
        SavedPlainRoutes,
        /// Other software deletes a single table or bypasses it, while that of the latches stays.
        EditedRules,
        /// Without nftables, a host that is not exposed admits a LAN, except to isolated Pods.
        ExposedWithoutRules,
        /// Without nftables, a host forwards between its other networks.
        RouterWithoutRules,
        /// Without nftables, nothing is translated.
        Untranslated,
        /// Nothing guards the packets of a host and its LAN until the host has its address in the mesh.
        HostWithoutAddress,
        /// Only routing rules guard the packets of a host and its LAN to announced networks.
        DeletedRoutingRules,
        /// A new gateway takes over the connections that its Pods have opened through another one.
        NewGateway,
        /// A crash loses the gateway of a young connection, because a daemon saves these only once a second.
        UnsavedGateway,
        /// A stopped daemon answers for no next hop, and does not return from another gateway to its own.
        StoppedDaemon,
        /// A LAN's flow may take a gateway that is not exposed, beside one that is.
        ClosedGateway,
        /// The manual does not say whether a host forwards for a LAN that is not announced at its real addresses.
        UnannouncedLan,
        /// An exit without the Internet tries it again from time to time, with the streams of its own Pods too.
        ExitOnTrial,
    }
    "a better oracle could remove" {
        /// The model does not know for how long a gateway or an exit is avoided after an outage.
        RecentOutage,
        /// The model does not know whether a metered node has a second neighbour, which a lossy path needs.
        MeteredWithoutRelay,
        /// The model does not know when the names of an absent host's Pods expire.
        NameOfAbsentPod,
        /// The model does not know what `weft trace` and `weft policy explain` must say about this flow.
        Undiagnosed,
        /// `weft wait` would wait for dials over blocked UDP, so the player compares the hosts itself.
        WaitWithoutUdp,
        /// The simulator has no latches, and assumes that a starting daemon keeps them closed until it has caught up.
        AssumedLatch,
    }
}

thread_local! {
    static SKIPPED: RefCell<Skipped> = RefCell::default();
}

impl Exemption {
    /// Counts skipped verdicts for the history that this thread plays.
    pub fn count(self, verdicts: usize) {
        SKIPPED.with_borrow_mut(|skipped| *skipped.0.entry(self).or_default() += verdicts);
    }

    /// Counts one skipped verdict if the exemption applies. Returns whether it does.
    pub fn skips_if(self, applies: bool) -> bool {
        self.count(applies.into());
        applies
    }
}

/// The number of verdicts that each exemption has skipped.
#[derive(Debug, Default)]
pub(crate) struct Skipped(BTreeMap<Exemption, usize>);

impl Skipped {
    /// Returns the counts of this thread, and resets them.
    pub(crate) fn take() -> Self {
        SKIPPED.take()
    }

    pub(crate) fn add(&mut self, other: Self) {
        for (exemption, count) in other.0 {
            *self.0.entry(exemption).or_default() += count;
        }
    }
}

impl std::fmt::Display for Skipped {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for (group, exemptions) in GROUPS {
            writeln!(f, "verdicts skipped by exemptions that {group}:")?;
            for exemption in *exemptions {
                writeln!(f, "{:>9} {exemption:?}", self.0.get(exemption).unwrap_or(&0))?;
            }
        }
        Ok(())
    }
}
