//! `weft policy matrix`, which evaluates manifests without a daemon. The commands that need a
//! daemon are in [`objects`].

mod files;
pub(super) mod objects;

use std::collections::BTreeMap;

use weft_policy::{Cluster, Host, Manifest, Matrix, Object, Peer, Pod, PortSpec, Severity};

use super::args::MatrixArgs;
use super::{Failure, output, render};
use files::Remarks;

/// The maximum number of Pods; the table has one cell for each pair.
const MAX_PODS: usize = 5_000;

/// Prints the table for the Pods in the files.
pub(super) fn matrix(args: &MatrixArgs) -> Result<(), Failure> {
    let (cluster, mut remarks) = read(&args.files)?;
    remarks.notes.extend(unknown_port(&cluster, &args.port));
    remarks.finish()?;
    let matrix = Matrix::new(&cluster, &args.port);
    let pods: Vec<_> = cluster.all_pods().map(Pod::full_name).collect();
    if !args.json {
        return output::print(&render::matrix(&args.port, &pods, &matrix, output::has_colour()));
    }
    output::print_json(&matrix.report(&cluster, &args.port))
}

/// Reads the files. Returns their running Pods, namespaces and policies.
fn read(files: &[String]) -> Result<(Cluster, Remarks), Failure> {
    let (mut objects, mut workloads) = (Vec::new(), Vec::new());
    let (mut seen, mut hosts) = (BTreeMap::new(), Vec::new());
    let mut remarks = files::read(files, |source, Manifest { value, parsed }, remarks| {
        if let Some(host) = node(&value) {
            hosts.push(host);
            return Ok(());
        }
        for fault in parsed.faults {
            match fault.severity {
                Severity::Invalid => remarks.problems.push(fault.to_string()),
                Severity::Unknown => remarks.notes.push(fault.to_string()),
            }
        }
        remarks.skipped.extend(parsed.ignored);
        // The owner of a ReplicaSet or Job stands for its Pods.
        let stands_alone = |pod: &Pod| {
            value.pointer("/metadata/ownerReferences/0").is_none() && !is_patch(&value, pod)
        };
        let templates =
            parsed.workloads.into_iter().filter(stands_alone).map(|pod| (Object::Pod(pod), true));
        for (object, is_template) in
            parsed.objects.into_iter().map(|it| (it, false)).chain(templates)
        {
            match seen.insert(title(&object), (object.clone(), source.to_owned())) {
                Some((earlier, _)) if earlier == object => {}
                Some((_, other)) => remarks.problems.push(format!("{source}: {} is given twice, and differs from that in {other}: leave one of them out", title(&object))),
                None if is_template => workloads.push(object),
                None => objects.push(object),
            }
        }
        Ok(())
    })?;
    let mut cluster = Cluster::default();
    cluster.tiers.hosts = hosts.into();
    remarks.problems.extend(cluster.add(objects).err().map(|error| error.to_string()));
    remove_finished(&mut cluster, &mut remarks.notes);
    remarks.problems.extend(no_table(&cluster).filter(|_| !cluster.pods.is_empty()));
    if remarks.problems.is_empty() {
        // The output of `kubectl get all` has both a workload and its Pods.
        workloads.retain(|it| !matches!(it, Object::Pod(template) if cluster.pods.iter().any(|pod| is_made_from(pod, template))));
        remarks.problems.extend(cluster.add(workloads).err().map(|error| error.to_string()));
        remarks.problems.extend(no_table(&cluster));
    }
    if remarks.problems.is_empty() {
        remarks.notes.extend(unknown_addresses(&cluster));
        let unused = cluster.policies.values().filter_map(|policy| cluster.why_unused(policy));
        remarks.notes.extend(unused);
        let tiers = cluster.tiers.policies().iter();
        remarks.notes.extend(tiers.filter_map(|policy| cluster.why_tier_unused(policy)));
        remarks.notes.extend(unknown_nodes(&cluster));
    }
    Ok((cluster, remarks))
}

/// Returns the host of a Node. Pods on its network have its addresses.
fn node(value: &serde_json::Value) -> Option<Host> {
    let name = value["metadata"]["name"].as_str().filter(|_| value["kind"] == "Node")?;
    let addresses = value["status"]["addresses"].as_array().into_iter().flatten();
    Some(Host {
        node: name.to_owned(),
        name: name.to_owned(),
        labels: serde_json::from_value(value["metadata"]["labels"].clone()).unwrap_or_default(),
        addresses: addresses.filter_map(|it| it["address"].as_str()?.parse().ok()).collect(),
    })
}

/// Warns about Pods on the network of hosts that the files lack, because the peer `nodes` does not match them.
fn unknown_nodes(cluster: &Cluster) -> Option<String> {
    let is_known =
        |pod: &Pod| cluster.tiers.hosts.iter().any(|it| pod.node.as_ref() == Some(&it.node));
    let pod = cluster.all_pods().find(|pod| pod.host_network && !is_known(pod))?;
    cluster.tiers.names_nodes().then(|| {
        format!(
            "Pod {} uses the network of an unknown Node: add the Nodes, since a policy names them",
            pod.full_name()
        )
    })
}

fn title(object: &Object) -> String {
    match object {
        Object::NetworkPolicy(policy) => {
            format!("NetworkPolicy {}/{}", policy.namespace, policy.name)
        }
        Object::ClusterNetworkPolicy(policy) => format!("ClusterNetworkPolicy {}", policy.name),
        Object::Namespace(namespace) => format!("Namespace {}", namespace.name),
        Object::Pod(pod) => format!("Pod {}", pod.full_name()),
    }
}

/// Returns whether a workload is only a patch of Kustomize. A complete workload has labels, unless it is a Job.
fn is_patch(workload: &serde_json::Value, template: &Pod) -> bool {
    let is_job = workload["kind"].as_str().is_some_and(|kind| kind.ends_with("Job"));
    !is_job && template.labels.is_empty()
}

fn is_made_from(pod: &Pod, template: &Pod) -> bool {
    let workload = template.name.split('[').next().unwrap_or_default();
    pod.namespace == template.namespace
        && pod.name.strip_prefix(workload).is_some_and(|rest| rest.starts_with('-'))
        && template.labels.iter().all(|(key, value)| pod.labels.get(key) == Some(value))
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
        0 => Some("the files contain no Pod: add the manifests of some Pods or workloads".into()),
        1..=MAX_PODS => None,
        many => Some(format!("the files contain {many} Pods: use at most {MAX_PODS}")),
    }
}

/// Warns about Pods without an address, because no `ipBlock` matches them.
fn unknown_addresses(cluster: &Cluster) -> Option<String> {
    if !cluster.peers().any(|peer| matches!(peer, Peer::Block(_))) {
        return None;
    }
    let without = cluster.pods.iter().filter(|pod| pod.addresses.is_empty()).count();
    let networks =
        if cluster.tiers.is_empty() { "" } else { ", nor do networks other than 0.0.0.0/0" };
    (without > 0).then(|| {
        format!(
            "{without} of {} Pods have no status.podIP: ipBlock rules do not match them{networks}",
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
