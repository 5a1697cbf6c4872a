//! The outputs of the engine.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use weft_api::attach::Attachment;
use weft_api::error::ErrorBody;
use weft_api::nodes::NamedNode;
use weft_api::reset::ResetReply;
use weft_crypto::PeerName;
use weft_desired::host::{DisconnectedPort, HostState};
use weft_desired::policy::PolicyState;
use weft_forwarding::{Path, ProbeKind};
use weft_gossip::{DiskWrite, Endpoint};

use crate::link::{CloseCode, LinkId};
use crate::saved::{Kind, to_json};

/// The caller of a change that the control socket requested. It waits for a reply of type `T`.
pub struct Caller<T>(Box<dyn FnOnce(Result<T, ErrorBody>) + Send>);

impl<T> Caller<T> {
    /// Creates a caller from the function that delivers its reply. If the engine ends first, the function is dropped.
    pub fn new(deliver: impl FnOnce(Result<T, ErrorBody>) + Send + 'static) -> Self {
        Self(Box::new(deliver))
    }

    /// Delivers the reply. The engine itself returns an [`Output::Reply`] instead.
    pub fn send(self, reply: Result<T, ErrorBody>) {
        (self.0)(reply);
    }
}

impl<T> fmt::Debug for Caller<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Caller")
    }
}

/// A reply to a caller.
pub struct Reply(Box<dyn FnOnce() + Send>);

impl Reply {
    /// Sends the reply. If the client has disconnected, nothing happens.
    pub fn send(self) {
        (self.0)();
    }
}

impl fmt::Debug for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Reply")
    }
}

/// A reply that is held back until its change is on disk.
pub(super) struct HeldReply(Box<dyn FnOnce(Result<(), ErrorBody>) -> Output + Send>);

impl HeldReply {
    pub(super) fn new<T: Send + 'static>(caller: Caller<T>, reply: T) -> Self {
        Self(Box::new(|result| Output::reply(caller, result.map(|()| reply))))
    }

    /// Returns the reply, or the error if the change failed.
    pub(super) fn complete(self, result: Result<(), ErrorBody>) -> Output {
        (self.0)(result)
    }
}

/// The datagrams that ask whether a node listens at an address.
#[derive(Debug, Clone, Copy)]
pub struct Knock {
    /// Their number.
    pub count: u32,
    /// Whether each is also sent with the length that releases up to 0.4.0 answer.
    pub is_large: bool,
}

impl Knock {
    /// The time to wait for the answer to each.
    pub const INTERVAL: Duration = Duration::from_secs(3);
    /// The length of a small and of a large one, in bytes.
    pub const LENGTHS: [usize; 2] = [15, 1200];
}

/// An action for the event loop. Actions must be carried out in their order.
#[derive(Debug)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum Output {
    /// Write data to disk, then call [`crate::Engine::handle_saved`] with the token. While the write fails, call
    /// [`crate::Engine::handle_save_failed`] and retry.
    Save { kind: Kind, token: u64, what: DiskWrite },
    /// Replace everything that was written of these kinds. Nothing waits for this write.
    Checkpoint(Vec<(Kind, Vec<u8>)>),
    /// Send a gossip message over a link.
    Send { link: LinkId, bytes: Vec<u8> },
    /// Tell the peer of a link whether this node wants to exchange gossip on it.
    Neighbour { link: LinkId, wanted: bool },
    /// Ask the peer of a link to start a round of hole punching, as this node does.
    Punch { link: LinkId },
    /// Send a frame that the peer of a link must acknowledge.
    Ping { link: LinkId },
    /// Close a link.
    Close { link: LinkId, code: CloseCode },
    /// Start or stop reading the gossip messages of a link.
    ReadGossip { link: LinkId, enabled: bool },
    /// Dial an endpoint, then call [`crate::Mesh::handle_admitted`] or [`crate::Mesh::handle_dial_failed`].
    /// `is_fresh` asks for [`weft_forwarding::Local::FreshPort`]. With `knock`, the handshake follows only after an answer.
    Dial { endpoint: Endpoint, is_fresh: bool, knock: Option<Knock> },
    /// Open a stream, then call [`crate::Mesh::handle_stream_dialled`].
    DialStream {
        /// The URL of the listener.
        url: String,
        /// Whether the URL is a target. Otherwise it comes from gossip.
        is_target: bool,
    },
    /// Bind another port as [`weft_forwarding::Local::FreshPort`], unless the present one is new.
    RenewFreshPort,
    /// Send a probe to a peer on this path. When the reply arrives, call [`crate::Mesh::handle_probe_reply`] with the
    /// token.
    Probe { peer: PeerName, path: Path, token: u32, kind: ProbeKind },
    /// Ask the kernel to which peers it has sent packets, then call [`crate::Engine::handle_host`].
    CheckKernelUse,
    /// Find out whether these networks answer, then call [`crate::Engine::handle_host`].
    CheckNetworks(Vec<weft_desired::evidence::Check>),
    /// Ask the Pods for their multicast groups, then call [`crate::Pods::handle_groups`] with the reports.
    QueryGroups,
    /// Configure the host, then call [`crate::Engine::handle_host`] with the token. A newer state replaces an older
    /// one.
    Host { token: u64, state: HostState },
    /// Enforce the policies, then call [`crate::Policy::handle_event`] with the token. A newer state replaces an older
    /// one.
    Policy { token: u64, state: Arc<PolicyState> },
    /// Disconnect these ports, then call [`crate::Engine::handle_host`] with the token. A newer list
    /// replaces an older one.
    DisconnectPods { token: u64, ports: Vec<DisconnectedPort> },
    /// Restart with a new identity.
    Reset(Reset),
    /// Publish a status update to the Kubernetes API.
    Kubernetes(weft_desired::kubernetes::StatusUpdate),
    /// Send a reply.
    Reply(Reply),
}

impl Output {
    /// Creates the write of a JSON file.
    pub(super) fn save_json(kind: Kind, token: u64, value: &impl serde::Serialize) -> Self {
        Self::Save { kind, token, what: DiskWrite::Snapshot(to_json(value)) }
    }

    /// Creates a reply.
    pub(super) fn reply<T: Send + 'static>(
        caller: Caller<T>,
        result: Result<T, ErrorBody>,
    ) -> Self {
        Self::Reply(Reply(Box::new(move || caller.send(result))))
    }
}

/// The reason for a reset.
#[derive(Debug)]
pub enum ResetCause {
    /// The operator asked for it, and waits for the reply.
    Request(Caller<ResetReply>),
    /// The daemon was stopped while its node was provisional.
    Stop,
    /// The data directory is a copy of that of a running node. In a locked mesh, the new node needs a join token.
    Copy {
        /// Whether the mesh is locked.
        locked: bool,
    },
    /// The node was removed from the ring, and has a Kubernetes Node again.
    Returned,
    /// The state belongs to another Kubernetes cluster, and so do the peers that it names.
    OtherCluster,
}

/// A reset that is ready to be executed.
#[derive(Debug)]
pub struct Reset {
    /// The reason.
    pub cause: ResetCause,
    /// The node before the reset.
    pub former: NamedNode,
    /// The number of abandoned addresses.
    pub left_behind: u64,
    /// The descriptions of the Pods that the reset disconnected.
    pub cut_off: Vec<String>,
    /// All disconnected Pods. They remain known after the reset, so that they can be detached.
    pub disconnected: Vec<Attachment>,
}
