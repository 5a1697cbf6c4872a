//! `weft label`: the labels of a running Pod.

use weft_api::attach::ChangeRequest;
use weft_client::Client;

use super::args::LabelArgs;
use super::{Failure, call, output, parse, render};

/// Applies the changes, and prints all labels.
pub(super) fn label(client: &Client, args: LabelArgs) -> Result<(), Failure> {
    let labels = parse::distinct(args.changes)?;
    let request = ChangeRequest { pod: args.pod, labels, ..ChangeRequest::default() };
    let pod = call(client.change(&request))?.attachment;
    let line = |(key, value)| render::clean(&format!("{key}={value}")) + "\n";
    output::show(args.json, &pod, |_| pod.labels.iter().map(line).collect())
}
