//! `weft uninstall`: leaves a host on which another network can be installed.

use weft_config::Config;

use super::args::UninstallArgs;
use super::sources::sources;
use super::{Failure, Local, block_on, output, setup_cni};

pub(super) fn uninstall(args: &UninstallArgs, local: &dyn Local) -> Result<(), Failure> {
    let flags = |id: &str| match id {
        "data_dir" => args.data_dir.clone(),
        "bridge" => args.bridge.clone(),
        _ => None,
    };
    let config = Config::settings(&sources(&flags))?;
    let removal = local.uninstall(&config, args.keep_data, args.force);
    let removed = block_on(async { removal.await.map_err(Failure::Failed) })?;
    let lines =
        removed.iter().map(|what| format!("removed {what}")).chain(setup_cni::remove(&args.dirs)?);
    let text: String = lines.map(|line| line + "\n").collect();
    output::print(if text.is_empty() { "there was nothing to remove\n" } else { &text })
}
