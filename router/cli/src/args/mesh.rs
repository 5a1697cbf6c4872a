//! The arguments of commands about peers, rings and the secret.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use weft_config::PeerAddr;

use super::LockArgs;

#[derive(Debug, Args)]
pub(crate) struct ConnectArgs {
    /// Dial only these peers; without PEER, none
    #[arg(long)]
    pub(crate) replace: bool,
    /// Peers as host[:port], as [address]:port for IPv6, or as https://host[:port][/path]
    #[allow(
        rustdoc::broken_intra_doc_links,
        rustdoc::bare_urls,
        reason = "this is the text of --help"
    )]
    #[arg(value_name = "PEER", required_unless_present = "replace")]
    pub(crate) peers: Vec<PeerAddr>,
}

#[derive(Debug, Args)]
pub(crate) struct ForgetArgs {
    /// Peers as given to launch or connect; `weft status targets` lists them
    #[arg(value_name = "PEER", required = true)]
    pub(crate) peers: Vec<PeerAddr>,
}

#[derive(Debug, Args)]
pub(crate) struct MergeArgs {
    /// Only show which nodes would move, and which Pods would lose their addresses
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Move this mesh's ring, even if it is the larger one
    #[arg(long)]
    pub(crate) join: bool,
    /// File with the secret, which a locked mesh requires
    #[arg(long, value_name = "FILE")]
    pub(crate) secret_file: Option<PathBuf>,
    /// A node of the other mesh: full name, its first ten digits, or a unique nickname
    #[arg(value_name = "NODE")]
    pub(crate) peer: String,
}

#[derive(Debug, Subcommand)]
pub(crate) enum SecretCommand {
    /// Print a new secret
    ///
    /// Save it in a file that only root can read, and copy that file to every node: `umask 077;
    /// test -s /etc/weft/secret || weft secret new > /etc/weft/secret`.
    New,
    /// Make the daemon read its secret file again
    ///
    /// To replace the secret of a mesh, first add the new one as a second line to the secret file
    /// of every node, and run this command on each node. The daemons then accept both. After that,
    /// remove the old secret from every file and run the command on each node again. No connection
    /// is interrupted.
    #[command(alias = "rotate")]
    Reload,
    /// Lock the mesh: replace the secret by one that no node has
    ///
    /// A compromised node then cannot admit others, or give itself more rights.
    ///
    /// Create a secret with `weft secret new` in a file that only operators have, and name this file
    /// here. All present nodes stay members. From then on, new hosts join with `weft token new`, and
    /// `weft member revoke` expels a node.
    Lock(LockArgs),
}
