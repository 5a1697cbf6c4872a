//! `weft dns`: the names of Pods and nodes.

use weft_api::attach::{Attachment, ChangeRequest};
use weft_api::dns::{NameRequest, NamedAddress};
use weft_api::path;
use weft_client::Client;

use super::args::NameArgs;
use super::render::table::table;
use super::{Failure, call, get, output, post, render};

/// Lists all names, one line for each address.
pub(super) fn list(client: &Client, json: bool) -> Result<(), Failure> {
    let names: Vec<NamedAddress> = get(client, path::NAMES)?;
    let row = |it: &NamedAddress| {
        let state = if it.reachable { "" } else { "unreachable" };
        [render::clean(&it.name), it.address.to_string(), state.to_owned()]
    };
    output::show(json, &names, |names| table(["NAME", "ADDRESS", "STATE"], names.iter().map(row)))
}

/// Gives a name to a Pod, or removes it.
pub(super) fn set(client: &Client, args: NameArgs, remove: bool) -> Result<(), Failure> {
    let address = match args.pod.parse() {
        Ok(address) => address,
        Err(_) => {
            let unchanged = ChangeRequest { pod: args.pod, ..ChangeRequest::default() };
            let ips = call(client.change(&unchanged))?.attachment.ips;
            let no_address = || Failure::Failed(format!("{} has no address", unchanged.pod));
            ips.first().ok_or_else(no_address)?.addr()
        }
    };
    let request = NameRequest { name: args.name, address, remove };
    post::<Attachment>(client, path::NAMES, &request).map(drop)
}
