//! The kernel module `br_netfilter`, which sends bridged packets through connection tracking and tables of the family `inet`.
//!
//! Weft's bridge asks for that with options of its own. The module's sysctls would do it for all bridges, and are on when it is
//! loaded. The host's firewall would then drop the packets of virtual machines that it has never seen.

use std::io;
use std::process::Command;
use std::sync::Once;

use tracing::{info, warn};

use crate::sysctl;

/// The sysctls for all bridges.
const SETTINGS: [&str; 3] = [
    "/proc/sys/net/bridge/bridge-nf-call-iptables",
    "/proc/sys/net/bridge/bridge-nf-call-ip6tables",
    "/proc/sys/net/bridge/bridge-nf-call-arptables",
];

/// The first version of Docker that does not load the module at each start.
const SPARING_DOCKER: (u32, u32) = (27, 3);

/// Checks that the module is loaded.
///
/// # Errors
/// Its sysctls cannot be read.
pub fn is_loaded() -> io::Result<()> {
    sysctl::watch(SETTINGS[0]).map(drop)
}

/// Loads the module if it is missing, and leaves other bridges as they are without it. A failure is logged.
pub fn load() {
    // If the module cannot be loaded, further attempts would not help either.
    static ATTEMPT: Once = Once::new();
    if is_loaded().is_err() {
        ATTEMPT.call_once(|| match load_for_own_bridge() {
            Ok(()) => info!("loaded the kernel module br_netfilter"),
            Err(error) => warn!(%error, "cannot load the kernel module br_netfilter"),
        });
    }
}

fn load_for_own_bridge() -> io::Result<()> {
    let docker = Command::new("dockerd").arg("--version").output();
    let is_wanted = docker.is_ok_and(|it| loads_module(&String::from_utf8_lossy(&it.stdout)));
    let output = Command::new("modprobe").arg("br_netfilter").output()?;
    if !output.status.success() {
        return Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim()));
    }
    if !is_wanted {
        SETTINGS.iter().try_for_each(|path| std::fs::write(path, "0"))?;
    }
    // The operator's files in sysctl.d have the last word. A host without systemd lacks the program.
    let _ = Command::new("/lib/systemd/systemd-sysctl").arg("--prefix=/net/bridge").output();
    Ok(())
}

/// Returns whether the Docker that prints this version would load the module, and rely on the defaults of its sysctls.
fn loads_module(version: &str) -> bool {
    let mut numbers =
        version.trim_start_matches("Docker version ").split('.').map_while(|it| it.parse().ok());
    numbers.next().zip(numbers.next()).is_some_and(|version| version < SPARING_DOCKER)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_old_docker_keeps_the_defaults() {
        for (version, expected) in [
            ("20.10.24+dfsg1", true),
            ("27.2.1", true),
            ("27.3.0", false),
            ("28.0.1", false),
            ("dev", false),
        ] {
            assert_eq!(
                loads_module(&format!("Docker version {version}, build 411e817\n")),
                expected,
                "{version}"
            );
        }
    }
}
