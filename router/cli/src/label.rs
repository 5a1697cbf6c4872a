//! `weft label`: the labels of a running Pod.

use weft_api::attach::ChangeRequest;
use weft_client::Client;

use super::args::LabelArgs;
use super::{Failure, block_on, output, parse, render};

/// Applies the changes, and prints all labels.
pub(super) fn label(client: &Client, args: LabelArgs) -> Result<(), Failure> {
    let request = ChangeRequest {
        pod: args.pod,
        labels: parse::distinct(args.changes)?,
        ..ChangeRequest::default()
    };
    let pod = block_on(async { Ok(client.change(&request).await?) })?.attachment;
    if args.json {
        return Ok(output::print_json(&pod)?);
    }
    let lines =
        pod.labels.iter().map(|(key, value)| render::clean(&format!("{key}={value}")) + "\n");
    Ok(output::print(&lines.collect::<String>())?)
}
