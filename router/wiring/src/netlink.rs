//! A netlink socket in one network namespace, and queries on it.

use std::io;

use netlink_packet_route::link::LinkMessage;
use rtnetlink::{Handle, LinkUnspec};
use tokio::task::JoinHandle;

use super::WireError;
use super::messages::find_link;
use super::namespace::Namespace;

/// A netlink socket. Closed on drop.
#[derive(Debug)]
pub(super) struct Netlink {
    pub(super) handle: Handle,
    driver: JoinHandle<()>,
}

impl Netlink {
    /// Opens a socket in the caller's namespace.
    pub(super) fn open() -> Result<Self, WireError> {
        let (connection, handle, _) =
            rtnetlink::new_connection().map_err(kernel("open a netlink socket"))?;
        Ok(Self { handle, driver: tokio::spawn(connection) })
    }

    /// Opens a socket in a Pod's namespace. It stays in that namespace, whichever thread uses it.
    pub(super) async fn open_in(namespace: &Namespace) -> Result<Self, WireError> {
        let (connection, handle, _) = namespace.run(rtnetlink::new_connection).await?;
        Ok(Self { handle, driver: tokio::spawn(connection) })
    }

    /// Uses a socket that another process has opened.
    pub(super) fn with(socket: rtnetlink::sys::TokioSocket) -> Self {
        let (connection, handle, _) = rtnetlink::from_socket(socket);
        Self { handle, driver: tokio::spawn(connection) }
    }

    /// Returns the interface `name`, if it exists.
    pub(super) async fn link(&self, name: &str) -> Result<Option<LinkMessage>, WireError> {
        let found = find_link(self.handle.link().get().match_name(name)).await;
        found.map_err(refused(format!("look up interface \"{name}\"")))
    }

    /// Returns the bridge `name`, which must exist.
    pub(super) async fn bridge(&self, name: &str) -> Result<LinkMessage, WireError> {
        self.link(name).await?.ok_or_else(|| WireError::NoBridge { bridge: name.to_owned() })
    }

    /// Brings up the interface with this name and index.
    pub(super) async fn set_up(&self, name: &str, index: u32) -> Result<(), WireError> {
        let request = self.handle.link().change(LinkUnspec::new_with_index(index).up().build());
        request.execute().await.map_err(refused(format!("bring up interface \"{name}\"")))
    }
}

impl Drop for Netlink {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

/// Returns a function that converts the error of a netlink request to "cannot {step}".
pub(super) fn refused(step: impl Into<String>) -> impl FnOnce(rtnetlink::Error) -> WireError {
    move |error| match error {
        rtnetlink::Error::NetlinkError(message) => kernel(step)(message.to_io()),
        other => kernel(step)(io::Error::other(other.to_string())),
    }
}

/// Returns a function that converts the error of a system call to "cannot {step}".
pub(super) fn kernel(step: impl Into<String>) -> impl FnOnce(io::Error) -> WireError {
    move |source| WireError::Kernel { step: step.into(), source }
}
