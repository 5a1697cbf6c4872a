//! Membership and links as nodes report them, for display and for the connector.

use std::net::{IpAddr, SocketAddr};

use bincode::{Decode, Encode};
use weft_crypto::PeerName;

use crate::{
    codec::{self, Fields},
    credentials::{self, Credentials, pasteable},
    limits::{MAX_COPIES, MAX_LINKS, MAX_TEXT},
    record::Content,
    text::check_text,
};

/// A node that is or was part of the mesh.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The node's name.
    pub name: PeerName,
    /// The node's name for people. Empty until its record has arrived.
    pub nickname: String,
    /// The node's software version. Empty until its record has arrived.
    pub version: String,
    /// The UDP port on which the node listens; 0 until its record has arrived.
    pub port: u16,
    /// A number that is higher after each start of the node; 0 until its record has arrived.
    pub boot_id: u64,
    /// The boot IDs of other daemons with the node's identity that the node has found, the latest last.
    pub copies: Vec<u64>,
    /// Whether a chain of links that both ends report leads from this node to the member.
    pub reachable: bool,
    /// The links that the node reports, sorted by peer.
    pub links: Vec<LinkView>,
}

/// A link as one of its ends reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkView {
    /// The peer at the other end.
    pub peer: PeerName,
    /// The peer's address as the reporting node sees it.
    pub address: SocketAddr,
    /// Whether the reporting node dialled.
    pub outbound: bool,
    /// The path of data packets from the reporting node to the peer.
    pub state: LinkState,
}

/// The path of data packets along a link, as one end reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum LinkState {
    /// The path is not known yet.
    Pending,
    /// Packets take the direct path. The round-trip time is given as a class: class `n` stands for 1 ms times 2^n.
    /// The classes are coarse so that they rarely change.
    Direct(u8),
    /// Packets travel through other nodes. Such a link does not relay packets for others.
    Relayed,
    /// No packets arrive at present.
    Dead,
}

impl LinkState {
    /// Returns whether data packets arrive in both directions.
    pub fn is_established(self) -> bool {
        match self {
            Self::Direct(_) | Self::Relayed => true,
            Self::Pending | Self::Dead => false,
        }
    }
}

/// The value of a record of [`crate::Kind::NODE`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct NodeInfo {
    pub(crate) nickname: String,
    pub(crate) version: String,
    pub(crate) boot_id: u64,
    pub(crate) port: u16,
    /// The encoded certificates that make the node a member.
    pub(crate) certificates: Vec<Vec<u8>>,
    /// The boot IDs of later daemons with the same identity.
    pub(crate) copies: Vec<u64>,
    pub(crate) fields: Fields,
}

/// The content of a record of [`crate::Kind::NODE`].
#[derive(Debug)]
pub(crate) struct NodeRecord {
    /// The value, or the reason why it is invalid.
    pub(crate) info: Result<NodeInfo, &'static str>,
    /// The certificates. They count even if the rest is invalid.
    pub(crate) credentials: Credentials,
}

impl Content for NodeRecord {
    fn read(value: &[u8], origin: PeerName) -> Result<Self, String> {
        let info: NodeInfo = codec::decode(value).map_err(|error| error.to_string())?;
        let certificates =
            credentials::unpack(&info.certificates).ok_or("too many certificates")?;
        let credentials = Credentials::check(origin, &certificates);
        let info = info.check().map(|()| NodeInfo { nickname: pasteable(&info.nickname), ..info });
        Ok(Self { info, credentials })
    }
}

/// A link in a record of [`crate::Kind::LINKS`]. The record's value is a list of them, sorted by peer.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
struct LinkInfo {
    peer: [u8; 32],
    address: SocketAddr,
    outbound: bool,
    state: LinkState,
}

impl NodeInfo {
    /// Rejects values that no honest node publishes. Nicknames are printed on terminals, so they must not contain
    /// control characters.
    pub(crate) fn check(&self) -> Result<(), &'static str> {
        check_text(&self.nickname, MAX_TEXT)?;
        check_text(&self.version, MAX_TEXT)?;
        if self.copies.len() > MAX_COPIES {
            return Err("too many copies");
        }
        Ok(())
    }
}

impl Content for Vec<LinkView> {
    fn read(value: &[u8], origin: PeerName) -> Result<Self, String> {
        let links: Vec<LinkInfo> = codec::decode(value).map_err(|error| error.to_string())?;
        if links.len() > MAX_LINKS {
            return Err("too many links".into());
        }
        if !links.is_sorted_by(|a, b| a.peer < b.peer) {
            return Err("links out of order".into());
        }
        if links.iter().any(|link| link.peer == *origin.as_bytes()) {
            return Err("a link to itself".into());
        }
        let view = |LinkInfo { peer, address, outbound, state }| LinkView {
            peer: PeerName::from_bytes(peer),
            address,
            outbound,
            state,
        };
        Ok(links.into_iter().map(view).collect())
    }
}

/// Returns the value of a record of [`crate::Kind::LINKS`].
pub(crate) fn encode_links(links: &[LinkView]) -> Vec<u8> {
    let info = |&LinkView { peer, address, outbound, state }| LinkInfo {
        peer: *peer.as_bytes(),
        address,
        outbound,
        state,
    };
    codec::encode(&links.iter().take(MAX_LINKS).map(info).collect::<Vec<_>>())
}

/// Returns whether a datagram can be sent to this address.
pub(crate) fn is_dialable(address: &SocketAddr) -> bool {
    let unusable = match address.ip() {
        IpAddr::V4(ip) => ip.is_unspecified() || ip.is_multicast() || ip.is_broadcast(),
        IpAddr::V6(ip) => ip.is_unspecified() || ip.is_multicast(),
    };
    address.port() != 0 && !unusable
}

/// Returns the address without the IPv4-mapped IPv6 form that a dual-stack socket reports.
pub(crate) fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}
