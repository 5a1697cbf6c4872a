//! Requests for addresses that are in progress, and their replies.

use weft_api::attach::{AttachReply, AttachRequest, Attachment, AttachmentQuery, DetachReply};
use weft_api::error::{ErrorBody, ErrorCode};
use weft_gossip::Time;
use weft_gossip::ipam::AllocateError;

use super::attachments::AttachmentKey;
use super::{Caller, Output};

/// A request for addresses that is in progress.
#[derive(Debug)]
pub(crate) struct AttachCall {
    pub(crate) caller: Caller<AttachReply>,
    pub(crate) request: AttachRequest,
    pub(crate) deadline: Time,
}

/// A reply that waits until the change is on disk.
#[derive(Debug)]
pub(super) enum WaitingReply {
    Attach(Caller<AttachReply>, Box<AttachReply>),
    /// Like `Attach`, but the attachment stays if the write fails.
    Update(Caller<AttachReply>, Box<AttachReply>),
    Detach(Caller<DetachReply>, DetachReply),
    Replace(Caller<Attachment>, Box<Attachment>),
}

impl AttachCall {
    pub(super) fn key(&self) -> AttachmentKey {
        (self.request.container.clone(), self.request.ifname.clone())
    }

    pub(crate) fn refuse(self, code: ErrorCode, message: String) -> Output {
        Output::reply(self.caller, Err(ErrorBody { code, message }))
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
        self.refuse(ErrorCode::Conflict, message)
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
