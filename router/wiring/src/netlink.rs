//! A netlink socket in one network namespace, and queries on it.

use std::io;

use futures_util::{StreamExt, TryStreamExt};
use netlink_packet_route::link::{
    InfoBridgePort, InfoPortData, LinkAttribute, LinkFlags, LinkInfo, LinkMessage, State,
};
use nix::errno::Errno;
use rtnetlink::Handle;
use tokio::task::JoinHandle;
use weft_layout::Mac;

use super::WireError;
use super::namespace::Namespace;

/// A netlink socket. Closed on drop.
#[derive(Debug)]
pub(super) struct Netlink {
    pub(super) handle: Handle,
    driver: JoinHandle<()>,
}

/// The state of an interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Link {
    pub(super) index: u32,
    pub(super) mac: Option<Mac>,
    pub(super) up: bool,
    /// Whether the interface can send.
    pub(super) running: bool,
    /// The index of the bridge, if the interface is a port of one.
    pub(super) master: Option<u32>,
    /// Whether the bridge sends frames back to the port that they came from. `None` if the
    /// interface is not a port.
    pub(super) hairpin: Option<bool>,
}

impl Netlink {
    /// Opens a socket in the caller's namespace.
    pub(super) fn open() -> Result<Self, WireError> {
        let (connection, handle, _) = rtnetlink::new_connection()
            .map_err(|source| kernel("open a netlink socket", source))?;
        Ok(Self { handle, driver: tokio::spawn(connection) })
    }

    /// Opens a socket in a Pod's namespace. It stays in that namespace, whichever thread uses it.
    pub(super) async fn open_in(namespace: &Namespace) -> Result<Self, WireError> {
        let (connection, handle) = namespace
            .run(|| rtnetlink::new_connection().map(|(connection, handle, _)| (connection, handle)))
            .await?;
        Ok(Self { handle, driver: tokio::spawn(connection) })
    }

    /// Returns the interface `name`, if it exists.
    pub(super) async fn link(&self, name: &str) -> Result<Option<Link>, WireError> {
        let mut found = self.handle.link().get().match_name(name).execute();
        match found.try_next().await {
            Ok(message) => Ok(message.map(Link::from)),
            Err(error) if errno(&error) == Some(Errno::ENODEV) => Ok(None),
            Err(error) => Err(refused(format!("look up interface \"{name}\""), error)),
        }
    }
}

impl Drop for Netlink {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

impl From<LinkMessage> for Link {
    fn from(message: LinkMessage) -> Self {
        let mut link = Self {
            index: message.header.index,
            mac: None,
            up: message.header.flags.contains(LinkFlags::Up),
            running: message.attributes.contains(&LinkAttribute::OperState(State::Up)),
            master: None,
            hairpin: None,
        };
        for attribute in message.attributes {
            if let LinkAttribute::Address(bytes) = &attribute {
                link.mac = <[u8; 6]>::try_from(bytes.as_slice()).ok().map(Mac::new);
            }
            if let LinkAttribute::LinkInfo(infos) = &attribute {
                link.hairpin = infos.iter().find_map(hairpin);
            }
            if let LinkAttribute::Controller(index) = attribute {
                link.master = Some(index);
            }
        }
        link
    }
}

fn hairpin(info: &LinkInfo) -> Option<bool> {
    let LinkInfo::PortData(InfoPortData::BridgePort(port)) = info else { return None };
    port.iter().find_map(|attribute| match attribute {
        InfoBridgePort::HairpinMode(on) => Some(*on),
        _ => None,
    })
}

/// Collects the messages of a dump. A message that the netlink library cannot parse fails the dump.
pub(super) async fn collect<T>(
    step: &str,
    dump: impl futures_util::Stream<Item = Result<T, rtnetlink::Error>>,
) -> Result<Vec<T>, WireError> {
    let mut dump = std::pin::pin!(dump);
    let mut all = Vec::new();
    while let Some(item) = dump.next().await {
        all.push(item.map_err(|error| refused(step, error))?);
    }
    Ok(all)
}

/// Converts the error of a netlink request to "cannot {step}".
pub(super) fn refused(step: impl Into<String>, error: rtnetlink::Error) -> WireError {
    let source = match error {
        rtnetlink::Error::NetlinkError(message) => message.to_io(),
        other => io::Error::other(other.to_string()),
    };
    kernel(step, source)
}

/// Returns the error number with which the kernel refused a netlink request.
pub(super) fn errno(error: &rtnetlink::Error) -> Option<Errno> {
    if let rtnetlink::Error::NetlinkError(message) = error {
        message.to_io().raw_os_error().map(Errno::from_raw)
    } else {
        None
    }
}

fn kernel(step: impl Into<String>, source: io::Error) -> WireError {
    WireError::Kernel { step: step.into(), source }
}
