//! The Pods that nodes publish.
//!
//! Each Pod has its own record, so only changed Pods are sent. The records have numbered slots like those of objects,
//! and a new Pod can reuse the slot of a deleted one.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    ops::RangeInclusive,
};

use weft_crypto::{PeerName, Rights};

use super::{RecordSlot, Slot, types::PodInfo};
use crate::{
    codec,
    limits::{MAX_POD_ADDRESSES, MAX_PODS},
};

/// All known Pods, and the slots of this node's own.
#[derive(Debug, Default)]
pub(crate) struct Pods {
    held: BTreeMap<RecordSlot, PublishedPod>,
    own: BTreeMap<String, Slot>,
    /// The places for which the result of [`Self::view`] has changed since [`Self::poll_changed`] last returned them.
    changed: BTreeSet<RecordSlot>,
    /// The Pods in namespaces that their nodes may not use, each with its namespace.
    refused: BTreeMap<RecordSlot, String>,
}

/// A Pod as its node published it.
#[derive(Debug, PartialEq, Eq)]
struct PublishedPod {
    /// The encoded [`PodInfo`]. Decoded, it takes five times the memory, and it is needed only when it changes.
    encoded: Box<[u8]>,
    addresses: Box<[IpAddr]>,
    accepted: AcceptedMask,
}

/// The accepted addresses of a Pod, as one bit for each in their order.
type AcceptedMask = u16;
const _: () = assert!(MAX_POD_ADDRESSES <= AcceptedMask::BITS as usize);

impl PublishedPod {
    fn new(pod: PodInfo, origin: PeerName, accepts: impl Fn(PeerName, IpAddr) -> bool) -> Self {
        let accepted = Self::recheck(&pod.addresses, origin, accepts);
        Self {
            encoded: codec::encode(&pod).as_slice().into(),
            addresses: pod.addresses.into(),
            accepted,
        }
    }

    fn recheck(
        addresses: &[IpAddr],
        origin: PeerName,
        accepts: impl Fn(PeerName, IpAddr) -> bool,
    ) -> AcceptedMask {
        let accepted = addresses.iter().map(|address| accepts(origin, *address));
        accepted.enumerate().fold(0, |all, (index, yes)| all | (AcceptedMask::from(yes) << index))
    }

    /// Returns the Pod with its accepted addresses only, or `None` if it lists addresses and none is accepted.
    fn view(&self) -> Option<PodInfo> {
        let mut pod: PodInfo = codec::decode(&self.encoded).ok()?;
        let mut bits = self.accepted;
        pod.addresses.retain(|_| {
            let yes = bits & 1 == 1;
            bits >>= 1;
            yes
        });
        (self.addresses.is_empty() || self.accepted != 0).then_some(pod)
    }
}

impl Pods {
    /// Stores the Pod in a record, or removes it. Returns whether anything changed. `accepts` returns whether a Pod on
    /// a node may have an address.
    pub(crate) fn set(
        &mut self,
        place: RecordSlot,
        pod: Option<PodInfo>,
        accepts: impl Fn(PeerName, IpAddr) -> bool,
    ) -> bool {
        let changed = match pod.map(|pod| PublishedPod::new(pod, place.0, accepts)) {
            Some(new) if self.held.get(&place) == Some(&new) => false,
            Some(new) => {
                self.held.insert(place, new);
                true
            }
            None => self.held.remove(&place).is_some(),
        };
        if changed {
            self.changed.insert(place);
        }
        changed
    }

    /// Checks the namespaces of a node's Pods in some slots against its rights. Returns whether any result changed.
    pub(crate) fn check_namespaces(
        &mut self,
        origin: PeerName,
        slots: RangeInclusive<Slot>,
        rights: &Rights,
    ) -> bool {
        let places = (origin, *slots.start())..=(origin, *slots.end());
        let before: Vec<_> = self.refused.extract_if(places.clone(), |_, _| true).collect();
        let mut changed: BTreeSet<RecordSlot> =
            before.into_iter().map(|(place, _)| place).collect();
        for (place, held) in self.held.range(places).filter(|_| rights.namespaces.is_some()) {
            // The namespace is the first field.
            let namespace: String = codec::decode(&held.encoded).unwrap_or_default();
            if !rights.allows_namespace(&namespace) {
                self.refused.insert(*place, namespace);
                if !changed.remove(place) {
                    changed.insert(*place);
                }
            }
        }
        self.changed.extend(&changed);
        !changed.is_empty()
    }

    /// Reports all Pods of a node as changed. Returns whether there are any.
    pub(crate) fn touch(&mut self, origin: PeerName) -> bool {
        let places = self.held.range((origin, 0)..=(origin, Slot::MAX)).map(|(place, _)| *place);
        self.changed.extend(places.clone());
        places.count() > 0
    }

    /// Returns the nodes that have Pods in namespaces which they may not use, each with one such namespace.
    pub(crate) fn refused(&self) -> BTreeMap<PeerName, &str> {
        self.refused.iter().map(|((origin, _), namespace)| (*origin, namespace.as_str())).collect()
    }

    /// Checks the addresses of all Pods again. Returns whether any result changed.
    pub(crate) fn recheck(&mut self, accepts: impl Fn(PeerName, IpAddr) -> bool) -> bool {
        let mut any = false;
        for (place, held) in &mut self.held {
            let accepted = PublishedPod::recheck(&held.addresses, place.0, &accepts);
            if held.accepted != accepted {
                held.accepted = accepted;
                self.changed.insert(*place);
                any = true;
            }
        }
        any
    }

    /// Returns the next place whose Pod has changed.
    pub(crate) fn poll_changed(&mut self) -> Option<RecordSlot> {
        self.changed.pop_first()
    }

    /// Returns the Pod at a place, with its accepted addresses only, unless its namespace is refused.
    pub(crate) fn view(&self, place: RecordSlot) -> Option<PodInfo> {
        self.held
            .get(&place)
            .filter(|_| !self.refused.contains_key(&place))
            .and_then(PublishedPod::view)
    }

    /// Returns all Pods as their nodes published them, with addresses that these nodes may not own.
    pub(crate) fn published(&self) -> impl Iterator<Item = (PeerName, PodInfo)> {
        self.held
            .iter()
            .filter_map(|((origin, _), held)| Some((*origin, codec::decode(&held.encoded).ok()?)))
    }

    /// Returns all Pods, each with its node.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (PeerName, PodInfo)> {
        self.held.keys().filter_map(|place| Some((place.0, self.view(*place)?)))
    }

    /// Returns the keys of this node's Pods that have a slot.
    pub(crate) fn own_keys(&self) -> impl Iterator<Item = &String> {
        self.own.keys()
    }

    /// Frees the slot of a key, and returns it.
    pub(crate) fn free_slot(&mut self, key: &str) -> Option<Slot> {
        self.own.remove(key)
    }

    /// Gives each Pod of this node the slot that `wanted` has for its addresses, or else a free one. Removes the Pods until
    /// their records are applied, and returns them encoded, with their new slots.
    pub(crate) fn renumber(
        &mut self,
        us: PeerName,
        mut wanted: BTreeMap<Vec<IpAddr>, Slot>,
    ) -> Vec<(Slot, Vec<u8>)> {
        let mut pods = BTreeMap::new();
        for (key, slot) in std::mem::take(&mut self.own) {
            self.refused.remove(&(us, slot));
            let Some(pod) = self.held.remove(&(us, slot)) else { continue };
            self.own.extend(wanted.remove(&*pod.addresses).map(|slot| (key.clone(), slot)));
            pods.insert(key, pod.encoded.into_vec());
        }
        let slots = self.slots_for(pods.keys());
        slots
            .into_iter()
            .zip(pods.into_values())
            .filter_map(|(slot, pod)| Some((slot?, pod)))
            .collect()
    }

    /// Returns the slot of each key. A new key gets the lowest free one, if there is any.
    pub(crate) fn slots_for<'a>(
        &mut self,
        keys: impl Iterator<Item = &'a String>,
    ) -> Vec<Option<Slot>> {
        let used: BTreeSet<Slot> = self.own.values().copied().collect();
        let mut free = (0..MAX_PODS).filter(|slot| !used.contains(slot));
        let slot = |key: &String| match self.own.get(key) {
            Some(slot) => Some(*slot),
            None => Some(*self.own.entry(key.clone()).or_insert(free.next()?)),
        };
        keys.map(slot).collect()
    }
}
