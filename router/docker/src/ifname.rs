//! The names of a container's interfaces, which tell their endpoints and who has set them up.

use weft_api::attach::Attachment;
use weft_api::container::Runtime;

/// The beginnings of the names of interfaces: those that Docker sets up and renames, and further ones.
pub(crate) const OF_DOCKER: &str = "ep-";
pub(crate) const FURTHER: &str = "wf-";

/// Returns the part of an endpoint's ID that the name of its interface has.
pub(crate) fn short_id(id: &str) -> &str {
    id.get(..12).unwrap_or(id)
}

/// Returns the short ID of an attachment's endpoint.
pub(crate) fn endpoint_of(attachment: &Attachment) -> Option<&str> {
    let is_of_docker = Runtime::of(attachment.network.as_deref()) == Some(Runtime::Docker);
    attachment.ifname.get(OF_DOCKER.len()..).filter(|_| is_of_docker)
}

pub(crate) fn is_further(attachment: &Attachment) -> bool {
    attachment.ifname.starts_with(FURTHER)
}
