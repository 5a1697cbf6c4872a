//! `weft ipam check`: finds addresses that no Pod uses any more.

use std::time::Duration;

use weft_api::attach::{Attachment, AttachmentQuery, EXPOSED};
use weft_client::Client;
use weft_layout::TAP_NAME;

use super::{Failure, block_on, call, output, render};

/// The time for which an interface must be missing. An address is assigned a moment before its interface is created.
const SETTLING: Duration = Duration::from_secs(5);

/// Prints the attachments without an interface, and releases their addresses if that is wanted.
pub(super) fn check(client: &Client, release: bool) -> Result<(), Failure> {
    let leaked = block_on(leaked(client))?;
    if leaked.is_empty() {
        return output::print("all addresses are in use\n");
    }
    output::print(&render::ps(&leaked))?;
    let count: usize = leaked.iter().map(|row| row.ips.len()).sum();
    if !release {
        return Err(Failure::Failed(format!(
            "{count} addresses belong to interfaces that no longer exist: run `weft ipam check --release`"
        )));
    }
    for row in leaked {
        let interface = AttachmentQuery::of(&row.container, &row.ifname);
        call(client.detach(&AttachmentQuery { network: row.network, ..interface }))?;
    }
    output::print(&format!("released {count} addresses\n"))
}

/// Returns the attachments that have had no interface for a while.
async fn leaked(client: &Client) -> Result<Vec<Attachment>, Failure> {
    let first = without_interface(client).await?;
    if first.is_empty() {
        return Ok(first);
    }
    tokio::time::sleep(SETTLING).await;
    let mut still = without_interface(client).await?;
    still.retain(|row| first.contains(row));
    Ok(still)
}

async fn without_interface(client: &Client) -> Result<Vec<Attachment>, Failure> {
    let rows = client.attachments(&AttachmentQuery::default()).await?;
    if !weft_wiring::interface_exists(TAP_NAME).await? {
        return Err(Failure::Failed(format!(
            "interface {TAP_NAME} does not exist here: run this command in the network namespace of the daemon"
        )));
    }
    let mut missing = Vec::new();
    for row in rows.into_iter().filter(|row| row.container != EXPOSED && !row.external) {
        let name = weft_layout::host_ifname(&row.container, &row.ifname);
        if !weft_wiring::interface_exists(&name).await? {
            missing.push(row);
        }
    }
    Ok(missing)
}
