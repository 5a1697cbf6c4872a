//! The arguments of the commands with which a host joins and leaves a mesh.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::Args;

/// Make this host a member of a mesh, with a token from `weft token new`
///
/// Redeems the token, enables and starts the service, and waits until the node is ready. The service
/// takes its settings from /etc/weft/weft.toml. There, the command disables secret-file and join, and
/// sets peers if they are not set. If the token is refused, nothing is changed. On a host that
/// already runs as a member, the command succeeds and changes nothing.
///
/// The daemon runs in the foreground instead, as with `weft launch --join`, if the host has no systemd
/// service weft, or if flags or environment variables of `weft launch` are given.
#[derive(Debug, Args)]
pub(crate) struct JoinArgs {
    /// File with the token, or with the whole line that `weft token new` printed
    #[arg(long, value_name = "FILE")]
    pub(crate) token_file: Option<PathBuf>,
    /// The token, or - for standard input. Other users can see arguments while the command runs
    #[arg(required_unless_present = "token_file", allow_hyphen_values = true)]
    pub(crate) token: Option<OsString>,
    /// Flags and peers for `weft launch`
    #[arg(value_name = "LAUNCH_FLAG", trailing_var_arg = true, allow_hyphen_values = true)]
    pub(crate) launch: Vec<OsString>,
}

#[derive(Debug, Args)]
pub(crate) struct ResetArgs {
    /// Disconnect the attached Pods, and abandon addresses that no other node accepts
    #[arg(long)]
    pub(crate) force: bool,
    /// Directory to reset if no daemon is running [default: as for launch]
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<String>,
    /// Configuration file that names the directory, if no daemon is running [env: WEFT_CONFIG]
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<String>,
}
