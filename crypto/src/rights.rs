//! The rights of members, and their encoding in permits.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;

/// The rights of a member. The authority signs them, and the other nodes enforce them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Rights {
    /// Whether the member may write NetworkPolicies and Namespaces for the whole mesh.
    pub policies: bool,
    /// Whether it may send packets from addresses outside the mesh.
    pub outside_sources: bool,
    /// The namespaces of its Pods; `None` allows all.
    pub namespaces: Option<BTreeSet<String>>,
    /// The prefixes within which it may announce networks in a locked mesh.
    pub networks: BTreeSet<IpNet>,
    /// The only nickname that the member may use. If this is empty, the member may use any.
    pub nickname: String,
}

impl Rights {
    /// The rights of a node that knows the secret.
    pub const ALL: Self = Self {
        policies: true,
        outside_sources: true,
        namespaces: None,
        networks: BTreeSet::new(),
        nickname: String::new(),
    };

    /// The rights of a member whose certificate has not arrived yet.
    pub const NONE: Self = Self {
        policies: false,
        outside_sources: false,
        namespaces: Some(BTreeSet::new()),
        networks: BTreeSet::new(),
        nickname: String::new(),
    };

    /// The maximum length of the nickname, in bytes.
    pub const MAX_NICKNAME: usize = 63;

    /// The maximum length of all namespaces, with one byte more for each.
    pub const MAX_NAMESPACES: usize = 900;

    /// The maximum length of the encoded namespaces and networks together.
    pub(crate) const MAX_LISTS: usize = Self::MAX_NAMESPACES + 80;

    /// Returns whether the member may announce a prefix in a locked mesh.
    pub fn allows_network(&self, prefix: IpNet) -> bool {
        self.networks.iter().any(|allowed| allowed.contains(&prefix))
    }

    /// Returns whether a certificate has room for the networks. A prefix of 24 bits takes 5 bytes, one of 64 bits 10.
    pub fn has_room(&self) -> bool {
        let namespaces = self.namespaces.iter().flatten().map(|name| name.len() + 1);
        let networks = self.networks.iter().map(|it| 2 + usize::from(it.prefix_len().div_ceil(8)));
        self.networks.len() <= u8::MAX.into()
            && namespaces.chain(networks).sum::<usize>() <= Self::MAX_LISTS
    }

    /// Returns whether the member may have Pods in a namespace.
    pub fn allows_namespace(&self, namespace: &str) -> bool {
        self.namespaces.as_ref().is_none_or(|allowed| allowed.contains(namespace))
    }

    /// Returns whether the member's namespaces or source addresses are limited. The first release cannot read such rights.
    pub fn has_limits(&self) -> bool {
        !self.outside_sources || self.namespaces.is_some()
    }

    /// Shortens the nickname, and leaves out the namespaces and networks that cannot be encoded.
    pub(crate) fn shorten(&mut self) {
        self.nickname.truncate(self.nickname.floor_char_boundary(Self::MAX_NICKNAME));
        let mut length = 0;
        if let Some(namespaces) = &mut self.namespaces {
            namespaces.retain(|namespace| {
                length += namespace.len() + 1;
                length <= Self::MAX_NAMESPACES && !namespace.contains(END)
            });
        }
        self.networks = self.networks.iter().map(IpNet::trunc).collect();
        while !self.has_room() && self.networks.pop_last().is_some() {}
    }
}

impl Default for Rights {
    /// Returns all rights except that to write policies.
    fn default() -> Self {
        Self { policies: false, ..Self::ALL }
    }
}

/// The character after each encoded namespace.
const END: char = ',';

/// Appends the encoded namespaces of [shortened](Rights::shorten) rights.
pub(crate) fn encode_namespaces(namespaces: &BTreeSet<String>, bytes: &mut Vec<u8>) {
    let text: String = namespaces.iter().map(|namespace| format!("{namespace}{END}")).collect();
    let len = u16::try_from(text.len()).expect("invariant: at most MAX_NAMESPACES bytes");
    bytes.extend_from_slice(&len.to_le_bytes());
    bytes.extend_from_slice(text.as_bytes());
}

/// Decodes namespaces, and returns them with the bytes that follow. Each set has only one accepted encoding.
pub(crate) fn decode_namespaces(bytes: &[u8]) -> Option<(BTreeSet<String>, &[u8])> {
    let (len, bytes) = bytes.split_first_chunk::<2>()?;
    let len = usize::from(u16::from_le_bytes(*len));
    let (text, rest) = bytes.split_at_checked(len).filter(|_| len <= Rights::MAX_NAMESPACES)?;
    let parts = str::from_utf8(text).ok()?.split_inclusive(END);
    let names: Vec<&str> = parts.map(|part| part.strip_suffix(END)).collect::<Option<_>>()?;
    names.is_sorted_by(|a, b| a < b).then(|| (names.into_iter().map(Into::into).collect(), rest))
}

/// Appends the encoded networks of [shortened](Rights::shorten) rights: their number, and for each one the IP version, the
/// length, and the bytes that the length covers.
pub(crate) fn encode_networks(networks: &BTreeSet<IpNet>, bytes: &mut Vec<u8>) {
    bytes.push(u8::try_from(networks.len()).expect("invariant: the rights have room"));
    for network in networks {
        let (version, octets) = match network.addr() {
            IpAddr::V4(address) => (4, address.octets().to_vec()),
            IpAddr::V6(address) => (6, address.octets().to_vec()),
        };
        bytes.extend([version, network.prefix_len()]);
        bytes.extend(octets.into_iter().take(network.prefix_len().div_ceil(8).into()));
    }
}

/// Decodes networks, and returns them with the bytes that follow. Each set has only one accepted encoding.
pub(crate) fn decode_networks(bytes: &[u8]) -> Option<(BTreeSet<IpNet>, &[u8])> {
    let (count, mut bytes) = bytes.split_first().filter(|(count, _)| **count > 0)?;
    let mut networks = BTreeSet::new();
    for _ in 0..*count {
        let ([version, len], rest) = bytes.split_first_chunk()?;
        let (given, rest) = rest.split_at_checked(len.div_ceil(8).into())?;
        let mut octets = [0; 16];
        octets.get_mut(..given.len())?.copy_from_slice(given);
        let address = match version {
            4 => IpAddr::from(*octets.first_chunk::<4>()?),
            6 => IpAddr::from(octets),
            _ => return None,
        };
        let network = IpNet::new(address, *len).ok().filter(|it| *it == it.trunc())?;
        networks.last().is_none_or(|last| *last < network).then(|| networks.insert(network))?;
        bytes = rest;
    }
    Some((networks, bytes))
}
