//! The CNI plugin `weft-net`, which is also the plugin of netavark.

use std::process::ExitCode;

use weft_cni_shim::cni::{self, Plugin};
use weft_cni_shim::netavark;

fn main() -> ExitCode {
    // CNI passes no arguments.
    let first = std::env::args_os().nth(1).unwrap_or_default();
    match netavark::COMMANDS.into_iter().find(|command| first == *command) {
        Some(command) => netavark::main(command),
        None => cni::main(Plugin::of_weft_net()),
    }
}
