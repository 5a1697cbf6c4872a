//! The arguments of `weft policy`.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use weft_api::policy::ObjectName;
use weft_policy::PortSpec;

use crate::parse::object_name;

#[derive(Debug, Subcommand)]
pub(crate) enum PolicyCommand {
    /// Create or update policies and Namespaces on all nodes
    ///
    /// Policies are NetworkPolicies and ClusterNetworkPolicies. Applies all objects in the files, or none if
    /// one of them is invalid. Objects of the same name are replaced. The command returns when the objects are in force on this node;
    /// `weft wait` waits for the others. Other kinds of objects are skipped with a note.
    Apply(FilesArgs),
    /// Show the applied policies and Namespaces
    Get(GetPolicyArgs),
    /// Delete policies and Namespaces on all nodes
    ///
    /// Deletes all named objects, or none if one of them does not exist.
    Delete(DeletePolicyArgs),
    /// Print NetworkPolicies that allow the recorded connections of a namespace, and nothing else
    ///
    /// Only connections that were answered count. The command changes nothing.
    #[command(after_help = "Example:\n  weft policy suggest shop > shop.yaml")]
    Suggest(super::SuggestArgs),
    /// Explain why a connection between two Pods is allowed or denied
    ///
    /// Asks this node's daemon, which uses the policies and Pods that it knows.
    #[command(after_help = "Example:\n  weft policy explain shop/web-0 shop/db-0 5432")]
    Explain(ExplainArgs),
    /// List the packets that policies dropped most recently
    ///
    /// The log is limited to a few packets per second; `weft status policy` counts all of them.
    Drops(DropsArgs),
    /// Show which Pods in a set of manifests may connect to each other
    ///
    /// Reads manifests of Pods, Namespaces and policies. Deployments and other workloads stand
    /// for their Pods. No daemon is needed.
    Matrix(MatrixArgs),
}

#[derive(Debug, Args)]
pub(crate) struct ExplainArgs {
    /// Source: name or NAMESPACE/NAME of a Pod, or an IP address
    #[arg(value_name = "FROM", required = true, conflicts_with_all = EXPLAIN_FLAGS)]
    from: Option<String>,
    /// Destination: name or NAMESPACE/NAME of a Pod, or an IP address
    #[arg(value_name = "TO", required = true, conflicts_with_all = EXPLAIN_FLAGS)]
    to: Option<String>,
    /// Port of the destination: a number or a name, with tcp, udp or sctp
    #[arg(value_name = "PORT", required = true, conflicts_with_all = EXPLAIN_FLAGS)]
    port: Option<PortSpec>,
    /// The same as FROM
    #[arg(long = "from", value_name = "FROM", hide = true, requires_all = ["to_flag", "port_flag"])]
    from_flag: Option<String>,
    /// The same as TO
    #[arg(long = "to", value_name = "TO", hide = true, requires_all = ["from_flag", "port_flag"])]
    to_flag: Option<String>,
    /// The same as PORT
    #[arg(long = "port", value_name = "PORT", hide = true, requires_all = ["from_flag", "to_flag"])]
    port_flag: Option<PortSpec>,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// The flags with which programs for 0.3.0 name the connection.
const EXPLAIN_FLAGS: [&str; 3] = ["from_flag", "to_flag", "port_flag"];

impl ExplainArgs {
    /// Returns the source, the destination and the port. The parser ensures that all are given.
    pub(crate) fn connection(&self) -> Option<(&str, &str, &PortSpec)> {
        let from = self.from.as_ref().or(self.from_flag.as_ref())?;
        let to = self.to.as_ref().or(self.to_flag.as_ref())?;
        Some((from, to, self.port.as_ref().or(self.port_flag.as_ref())?))
    }
}

#[derive(Debug, Args)]
pub(crate) struct DropsArgs {
    /// Continue with new packets until interrupted
    #[arg(long)]
    pub(crate) follow: bool,
    /// Include the packets that all other nodes dropped
    #[arg(long)]
    pub(crate) all: bool,
    /// Print JSON: a list, or with --follow one object per line
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct FilesArgs {
    /// Manifests in YAML or JSON, or directories with them; repeatable; - is standard input
    #[arg(short = 'f', long = "file", value_name = "FILE", required = true, num_args = 1..)]
    pub(crate) files: Vec<String>,
    /// Change nothing; show the changes between the present Pods, and the recorded connections that would be denied
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// File with the secret of the mesh, on a node that may not write policies
    #[arg(long, value_name = "FILE")]
    pub(crate) secret_file: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct GetPolicyArgs {
    /// NAMESPACE/NAME or ClusterNetworkPolicy/NAME of a policy, or NAME of a Namespace [default: all]
    #[arg(value_name = "NS/NAME", value_parser = object_name)]
    pub(crate) names: Vec<ObjectName>,
    /// Output format; `weft policy apply` accepts yaml and json
    #[arg(short, long, value_enum, value_name = "FORMAT", default_value = "table")]
    pub(crate) output: ObjectFormat,
    /// Print JSON, as --output json does
    #[arg(long, conflicts_with = "output")]
    pub(crate) json: bool,
}

/// An output format for objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ObjectFormat {
    /// One line per object
    Table,
    /// Kubernetes YAML, one document per object
    Yaml,
    /// Kubernetes JSON: a single object if one is named, otherwise a List
    Json,
}

#[derive(Debug, Args)]
pub(crate) struct DeletePolicyArgs {
    /// NAMESPACE/NAME or ClusterNetworkPolicy/NAME of a policy, or NAME of a Namespace
    #[arg(value_name = "NS/NAME", required_unless_present = "files", value_parser = object_name)]
    pub(crate) names: Vec<ObjectName>,
    /// Manifests of the objects to delete, or directories with them; repeatable; - is standard input
    #[arg(short = 'f', long = "file", value_name = "FILE", num_args = 1..)]
    pub(crate) files: Vec<String>,
    /// File with the secret of the mesh, on a node that may not write policies
    #[arg(long, value_name = "FILE")]
    pub(crate) secret_file: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct MatrixArgs {
    /// Manifests in YAML or JSON, or directories with them; repeatable; - is standard input
    #[arg(short = 'f', long = "file", value_name = "FILE", required = true, num_args = 1..)]
    pub(crate) files: Vec<String>,
    /// Port of the destination: a number or a name, with tcp, udp or sctp
    #[arg(long, value_name = "80/tcp")]
    pub(crate) port: PortSpec,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}
