//! `weft policy matrix`, which evaluates manifests without a daemon. The commands that need a
//! daemon are in [`objects`].

pub(super) mod objects;

use std::fs;
use std::io::{self, Read};
use std::path::Path;

use weft_policy::{Cluster, Matrix, Parsed, Peer, PortSpec, Severity, parse};

use super::args::MatrixArgs;
use super::{Failure, output, render};

/// The file name for standard input.
const STDIN: &str = "-";
/// The maximum number of Pods; the table has one cell for each pair.
const MAX_PODS: usize = 5_000;

/// Prints the table for the Pods in the files.
pub(super) fn matrix(args: &MatrixArgs) -> Result<(), Failure> {
    let (cluster, mut warnings) = read(&args.files)?;
    warnings.extend(unknown_port(&cluster, &args.port));
    output::eprint_lines(&warnings.join("\n"));
    let matrix = Matrix::new(&cluster, &args.port);
    let pods: Vec<_> = cluster.pods.iter().map(weft_policy::Pod::full_name).collect();
    if args.json {
        let port = args.port.to_string();
        let answer = weft_api::enforcement::Matrix { port, pods, matrix: matrix.rows() };
        output::print_json(&answer)?;
    } else {
        let table = render::matrix(&args.port, &pods, &matrix, output::has_colour());
        output::print(&table)?;
    }
    Ok(())
}

/// Reads the files. Returns their running Pods, namespaces and policies, and warnings.
fn read(files: &[String]) -> Result<(Cluster, Vec<String>), Failure> {
    let mut cluster = Cluster::default();
    let (mut problems, mut warnings) = (Vec::new(), Vec::new());
    for file in files {
        let parsed = contents(file)
            .and_then(|text| parse(shown(file), &text).map_err(|error| error.to_string()));
        let Parsed { objects, faults, ignored } = match parsed {
            Ok(parsed) => parsed,
            Err(problem) => {
                problems.push(problem);
                continue;
            }
        };
        for fault in faults {
            match fault.severity {
                Severity::Invalid => problems.push(fault.to_string()),
                Severity::Unknown => warnings.push(fault.to_string()),
            }
        }
        if !ignored.is_empty() {
            warnings.push(format!("{}: ignored: {}", shown(file), ignored.join(", ")));
        }
        if let Err(error) = cluster.add(objects) {
            problems.push(format!("{}: {error}", shown(file)));
        }
    }
    if problems.is_empty() {
        remove_finished(&mut cluster, &mut warnings);
        problems.extend(no_table(&cluster));
    }
    if !problems.is_empty() {
        return Err(Failure::Failed(problems.join("\n")));
    }
    warnings.extend(unknown_addresses(&cluster));
    Ok((cluster, warnings))
}

fn contents(file: &str) -> Result<String, String> {
    let read = if file == STDIN {
        let mut text = String::new();
        io::stdin().lock().read_to_string(&mut text).map(|_| text)
    } else {
        fs::read_to_string(Path::new(file))
    };
    read.map_err(|error| format!("cannot read {}: {error}", shown(file)))
}

fn shown(file: &str) -> &str {
    if file == STDIN { "standard input" } else { file }
}

/// Removes finished Pods, which neither send nor receive.
fn remove_finished(cluster: &mut Cluster, warnings: &mut Vec<String>) {
    cluster.pods.retain(|pod| {
        if pod.finished {
            warnings.push(format!("Pod {} has finished: ignored", pod.full_name()));
        }
        !pod.finished
    });
}

/// Returns the reason if no table can be printed.
fn no_table(cluster: &Cluster) -> Option<String> {
    match cluster.pods.len() {
        0 => Some("the files contain no Pod: add the manifests of some Pods".into()),
        1..=MAX_PODS => None,
        many => Some(format!("the files contain {many} Pods: use at most {MAX_PODS}")),
    }
}

/// Warns about Pods without an address, because no `ipBlock` matches them.
fn unknown_addresses(cluster: &Cluster) -> Option<String> {
    let rules = cluster.policies.values().flat_map(|policy| [&policy.ingress, &policy.egress]);
    let mut peers = rules.flatten().flatten().flat_map(|rule| &rule.peers);
    if !peers.any(|peer| matches!(peer, Peer::Block(_))) {
        return None;
    }
    let without = cluster.pods.iter().filter(|pod| pod.addresses.is_empty()).count();
    (without > 0).then(|| {
        format!(
            "{without} of {} Pods have no status.podIP: ipBlock rules do not match them",
            cluster.pods.len()
        )
    })
}

/// Warns about a port name that no Pod uses, which may be a typing error.
fn unknown_port(cluster: &Cluster, port: &PortSpec) -> Option<String> {
    let PortSpec::Name(name, protocol) = port else { return None };
    let unknown = cluster.pods.iter().all(|pod| pod.numbers(name, *protocol).next().is_none());
    unknown
        .then(|| format!("no Pod has a port {port}: use a number, or the name of a containerPort"))
}

#[cfg(test)]
mod tests;
