//! `weft dns`: the names of Pods and nodes.

use ipnet::IpNet;
use weft_api::attach::{AttachReply, Attachment, ChangeRequest};
use weft_api::dns::{NameRequest, NamedAddress};
use weft_api::path;
use weft_client::Client;

use super::args::NameArgs;
use super::render::table::Table;
use super::{Failure, get, output, post, render};

/// Lists all names, one line for each address.
pub(super) fn list(client: &Client, json: bool) -> Result<(), Failure> {
    let names: Vec<NamedAddress> = get(client, path::NAMES)?;
    if json {
        return Ok(output::print_json(&names)?);
    }
    let row = |it: &NamedAddress| {
        let state = if it.reachable { "" } else { "unreachable" };
        [render::clean(&it.name), it.address.to_string(), state.to_owned()]
    };
    let rows = names.iter().map(row).collect();
    Ok(output::print(&Table { headings: ["NAME", "ADDRESS", "STATE"], rows }.to_string())?)
}

/// Gives a name to a Pod, or removes it.
pub(super) fn set(client: &Client, args: NameArgs, remove: bool) -> Result<(), Failure> {
    let address = match args.pod.parse() {
        Ok(address) => address,
        Err(_) => {
            let unchanged = ChangeRequest { pod: args.pod, ..ChangeRequest::default() };
            let ips =
                post::<AttachReply>(client, path::CHANGE_ATTACHMENT, &unchanged)?.attachment.ips;
            ips.first()
                .map(IpNet::addr)
                .ok_or_else(|| Failure::Failed(format!("{} has no address", unchanged.pod)))?
        }
    };
    let request = NameRequest { name: args.name, address, remove };
    post::<Attachment>(client, path::NAMES, &request).map(drop)
}
