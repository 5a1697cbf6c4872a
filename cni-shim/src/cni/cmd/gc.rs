//! GC: release the attachments of this network whose containers the runtime no longer knows.

use weft_api::attach::{Attachment, AttachmentQuery};
use weft_wiring::fault;

use super::Call;
use crate::cni::Plugin;
use crate::cni::error::{CniError, Code};

/// Removes the interfaces and releases the addresses of all attachments of this network that are
/// not in the list of valid ones. Attachments of `weft attach` and of other networks are kept. For
/// `weft-ipam` only the addresses are released, because the interfaces belong to another plugin.
/// Continues after a failure.
///
/// # Errors
/// [`Code::CONFIG`] if there is no list; then nothing is released. Otherwise the first failure,
/// with the others in its details.
pub async fn run(call: &Call, plugin: Plugin) -> Result<(), CniError> {
    let valid = call.config.valid_attachments.as_ref().ok_or_else(|| {
        Code::CONFIG.with("cni.dev/valid-attachments is missing: nothing is released")
    })?;
    let network =
        AttachmentQuery { network: Some(call.config.name.clone()), ..AttachmentQuery::default() };
    let known = call.with_retry(|| call.client.attachments(&network)).await?;
    let mut failures = Vec::new();
    for attachment in known {
        let key = (attachment.container.clone(), attachment.ifname.clone());
        if !valid.contains(&key)
            && let Err(error) = release(call, plugin, &attachment).await
        {
            failures.push(error.details(format!("container {}, interface {}", key.0, key.1)));
        }
    }
    let mut failures = failures.into_iter();
    let Some(first) = failures.next() else { return Ok(()) };
    Err(failures.fold(first, |all, next| all.details(format!("{}: {}", next.msg, next.details))))
}

async fn release(call: &Call, plugin: Plugin, attachment: &Attachment) -> Result<(), CniError> {
    if plugin == Plugin::Net {
        weft_wiring::detach(&attachment.container, &attachment.ifname).await?;
    }
    fault::point("collected");
    let key = AttachmentQuery {
        container: Some(attachment.container.clone()),
        ifname: Some(attachment.ifname.clone()),
        network: attachment.network.clone(),
    };
    call.client.detach(&key).await?;
    Ok(())
}
