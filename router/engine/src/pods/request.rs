//! Requests for addresses that are in progress, and their replies.

use weft_api::attach::{
    AttachReply, AttachRequest, Attachment, AttachmentQuery, DetachReply, EXPOSED,
};
use weft_api::error::{ErrorBody, ErrorCode};
use weft_gossip::Time;
use weft_gossip::ipam::AllocateError;

use super::attachments::AttachmentKey;
use super::{Caller, Output};
use crate::errors::conflict;

/// A request for addresses that is in progress.
#[derive(Debug)]
pub(crate) struct AttachCall {
    pub(crate) caller: Caller<AttachReply>,
    pub(crate) request: AttachRequest,
    pub(crate) deadline: Time,
}

/// A reply that waits until its change is on disk, and then until the host is configured.
#[derive(Debug)]
pub(super) enum WaitingReply {
    Attach(Caller<AttachReply>, Box<AttachReply>),
    /// Like `Attach`, but the attachment stays if the write fails.
    Update(Caller<AttachReply>, Box<AttachReply>),
    Detach(Caller<DetachReply>, DetachReply),
    Replace(Caller<Attachment>, Box<Attachment>),
}

impl WaitingReply {
    /// Returns whether the reply is about the host's own addresses, or about a Pod that uses them as its gateway.
    pub(super) fn concerns_host(&self) -> bool {
        let attachments = match self {
            Self::Attach(_, reply) | Self::Update(_, reply) => {
                std::slice::from_ref(&reply.attachment)
            }
            Self::Detach(_, reply) => &reply.detached,
            Self::Replace(..) => return false,
        };
        attachments.iter().any(|it| it.container == EXPOSED || !it.gateways.is_empty())
    }

    /// Returns the reply after a failure of the disk or of the host. A detach succeeds anyway, because it is retried.
    pub(super) fn fail(self, error: &ErrorBody) -> Output {
        match self {
            Self::Attach(caller, _) | Self::Update(caller, _) => {
                Output::reply(caller, Err(error.clone()))
            }
            Self::Replace(caller, _) => Output::reply(caller, Err(error.clone())),
            Self::Detach(caller, reply) => Output::reply(caller, Ok(reply)),
        }
    }
}

impl AttachCall {
    pub(super) fn key(&self) -> AttachmentKey {
        (self.request.container.clone(), self.request.ifname.clone())
    }

    pub(crate) fn refuse(self, error: ErrorBody) -> Output {
        Output::reply(self.caller, Err(error))
    }

    /// Returns whether a request to detach selects this interface.
    pub(crate) fn is_selected(&self, query: &AttachmentQuery) -> bool {
        let request = &self.request;
        matches(query, &request.container, &request.ifname, request.network.as_deref())
    }

    /// Refuses the request because the interface was detached.
    pub(crate) fn cancel(self) -> Output {
        let AttachRequest { ifname, container, .. } = &self.request;
        let message = format!("{ifname} of {container} was detached during the request");
        self.refuse(conflict(message))
    }
}

fn matches(query: &AttachmentQuery, container: &str, ifname: &str, network: Option<&str>) -> bool {
    query.container.as_deref().is_none_or(|c| c == container)
        && query.ifname.as_deref().is_none_or(|i| i == ifname)
        && query.network.as_deref().is_none_or(|n| Some(n) == network)
}

pub(super) fn selects(query: &AttachmentQuery, a: &Attachment) -> bool {
    matches(query, &a.container, &a.ifname, a.network.as_deref())
}

pub(super) fn code_of(error: &AllocateError) -> ErrorCode {
    match error {
        AllocateError::OutsideRange { .. }
        | AllocateError::SubnetOutside { .. }
        | AllocateError::NotWithin { .. }
        | AllocateError::TwoParts(_)
        | AllocateError::Reserved(_)
        | AllocateError::Twice(_) => ErrorCode::Invalid,
        AllocateError::OwnedElsewhere { .. }
        | AllocateError::Kept { .. }
        | AllocateError::InUse { .. }
        | AllocateError::HeldOtherwise { .. }
        | AllocateError::Released => ErrorCode::Conflict,
        AllocateError::Deadline { .. } | AllocateError::Leaving | AllocateError::TooMany => {
            ErrorCode::NotReady
        }
    }
}
