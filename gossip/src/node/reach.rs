//! The records in which gateways and the nodes of exits report how well they reach their networks.

use std::collections::BTreeMap;
use std::net::IpAddr;

use bincode::{Decode, Encode};
use ipnet::IpNet;
use weft_crypto::PeerName;

use super::Node;
use crate::{
    Event, Time, codec,
    limits::MAX_PREFIXES,
    record::{Key, Kind, Record},
};

/// The maximum number of reports of one node: one for each prefix, and one for the Internet in each address family.
const MAX_REPORTS: usize = MAX_PREFIXES + 2;

/// A node's report about one network.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct Reach {
    /// The operator's priority for this gateway, if there is one.
    pub priority: Option<u8>,
    /// The node's observations.
    pub evidence: Evidence,
}

/// The observation that decides whether a node counts as reaching a network.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub enum Evidence {
    /// There is none yet, or the node's release collects none.
    #[default]
    None,
    /// Flows have got replies.
    Replies,
    /// This machine in the network, or the router to it, answers ARP or neighbour discovery.
    Neighbour(IpAddr),
    /// The operator's target at this address answers.
    Target(IpAddr),
    /// The network answers again, but has recently failed more than once.
    Flapping,
    /// The last flows got no replies, and there have been none for a while.
    Untested,
    /// The host has no route.
    NoRoute,
    /// The host's firewall drops test packets.
    Blocked,
    /// No neighbour answers, and flows wait.
    Silent,
    /// No neighbour answers, but no flow waits. All machines may be off.
    Idle,
    /// The operator's target at this address has ceased to answer.
    TargetSilent(IpAddr),
    /// Flows get no replies.
    Unanswered,
}

/// The part of a gateway's rank that follows from its [`Evidence`], the best one first.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Health {
    /// Nothing speaks against it. An idle gateway has no evidence, and must not lose its priority for that.
    #[default]
    Good,
    /// It may work.
    Doubtful,
    /// It does not work, as far as it knows.
    Failing,
}

impl Evidence {
    /// Returns the health that follows from it.
    pub fn health(self) -> Health {
        match self {
            Self::None | Self::Replies | Self::Neighbour(_) | Self::Target(_) => Health::Good,
            Self::Flapping | Self::Untested => Health::Doubtful,
            Self::NoRoute
            | Self::Blocked
            | Self::Silent
            | Self::Idle
            | Self::TargetSilent(_)
            | Self::Unanswered => Health::Failing,
        }
    }
}

/// The value of a record of [`Kind::REACH`].
type Value = Vec<((IpAddr, u8), Reach)>;

fn encode(reports: &BTreeMap<IpNet, Reach>) -> Vec<u8> {
    let all = reports.iter().map(|(prefix, reach)| ((prefix.addr(), prefix.prefix_len()), *reach));
    codec::encode(&all.take(MAX_REPORTS).collect::<Value>())
}

impl Node {
    /// Publishes this node's reports, by the announced prefixes. The Internet has the prefix of length 0.
    pub fn set_reach(&mut self, reports: &BTreeMap<IpNet, Reach>, now: Time) {
        self.stage_if_new(Key::of(Kind::REACH), (!reports.is_empty()).then(|| encode(reports)));
        self.settle(now);
    }

    /// Returns a node's report about a prefix. It changes with [`Event::NetworksChanged`].
    pub fn reach(&self, node: PeerName, prefix: IpNet) -> Reach {
        self.decoded.reach.get(&node).and_then(|all| all.get(&prefix)).copied().unwrap_or_default()
    }

    /// Applies a record of [`Kind::REACH`].
    pub(super) fn apply_reach(&mut self, record: &Record) -> Result<(), String> {
        self.decoded.reach.remove(&record.origin());
        self.events.push_back(Event::NetworksChanged);
        let Some(value) = record.value_as::<Value>()? else { return Ok(()) };
        if value.len() > MAX_REPORTS {
            return Err("too many prefixes".into());
        }
        let unpack = |((address, len), reach)| Some((IpNet::new(address, len).ok()?, reach));
        let reports = value.into_iter().map(unpack).collect::<Option<_>>();
        self.decoded.reach.insert(record.origin(), reports.ok_or("an invalid prefix")?);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv6Addr;

    use super::*;
    use crate::limits::MAX_VALUE;

    #[test]
    fn most_reports_fit_into_a_record() {
        let report = |number: usize| {
            let address = IpAddr::from(Ipv6Addr::from_bits(0xfd << 120 | number as u128));
            let evidence = Evidence::TargetSilent(address);
            (address.into(), Reach { priority: Some(u8::MAX), evidence })
        };
        let bytes = encode(&(0..MAX_REPORTS + 1).map(report).collect());
        assert!(bytes.len() <= MAX_VALUE, "{}", bytes.len());
        assert_eq!(codec::decode::<Value>(&bytes).unwrap().len(), MAX_REPORTS);
    }

    /// The wire form. If this test fails, nodes of two builds no longer understand each other.
    #[test]
    fn golden_bytes() {
        let reach = Reach { priority: Some(7), evidence: Evidence::Unanswered };
        let bytes = encode(&[("192.0.2.0/24".parse().unwrap(), reach)].into());
        assert_eq!(bytes, [1, 1, 0, 192, 0, 2, 0, 24, 1, 7, 11]);
    }
}
