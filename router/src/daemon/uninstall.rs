//! `weft uninstall`: removes what a daemon has left in the kernel, in Docker and in its data directory.

use std::path::Path;

use weft_api::diagnosis::few;
use weft_config::Config;
use weft_netio::netns::Netns;

use super::store::Store;

/// Removes interfaces and rules, and the node's state unless it `keeps_data`. Returns what it has removed. With `force`, it
/// disconnects Pods and removes Docker's networks; otherwise connected Pods prevent it.
///
/// # Errors
/// Text for the operator. After some errors, a part has been removed: the call can be repeated.
pub async fn uninstall(
    config: &Config,
    keeps_data: bool,
    force: bool,
) -> Result<Vec<String>, String> {
    let data_dir = Some(&*config.data_dir).filter(|_| !keeps_data);
    // The lock keeps a daemon from starting meanwhile.
    let store = data_dir.filter(|it| it.exists()).map(Store::open).transpose();
    let store = store.map_err(|error| error.to_string())?;
    weft_host::may_uninstall(force).await?;
    let networks = if force && is_known_to_docker(&config.socket) {
        weft_docker::remove_networks(&config.socket).await
    } else {
        Ok(Vec::new())
    };
    let mut removed = weft_host::uninstall(&config.bridge).await?;
    let networks =
        networks.map_err(|error| format!("cannot remove Weft's networks from Docker: {error}"))?;
    for (name, sandboxes) in networks {
        // A container may have ended meanwhile.
        for namespace in sandboxes.iter().flat_map(|(_, path)| Netns::open(path)) {
            let _ = namespace.run(weft_host::sandbox::remove_tables);
        }
        removed.push(match few(sandboxes.iter().map(|(container, _)| container)).as_str() {
            "" => format!("the network {name} of Docker"),
            containers => format!(
                "the network {name} of Docker, and disconnected {containers}: to connect a container again, \
                 recreate it, in Compose with --force-recreate"
            ),
        });
    }
    if let Some((store, data_dir)) = store.zip(data_dir) {
        let had_node = Store::has_identity(data_dir);
        store.delete().map_err(|error| error.to_string())?;
        removed.extend(had_node.then(|| format!("the node in {}", data_dir.display())));
    }
    Ok(removed)
}

/// Returns whether Docker looks for the drivers next to this control socket. Several nodes can share a machine.
fn is_known_to_docker(control: &Path) -> bool {
    let address = format!("unix://{}", weft_docker::socket_path(control).display());
    let specs = ["/etc/docker/plugins/weft.spec", "/usr/lib/docker/plugins/weft.spec"];
    specs
        .iter()
        .find_map(|it| std::fs::read_to_string(it).ok())
        .is_some_and(|it| it.trim() == address)
}
