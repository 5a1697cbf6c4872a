//! `weft uninstall`: removes what a daemon has left in the kernel and in its data directory.

use std::path::Path;

use super::store::Store;

/// Removes interfaces, rules and state. Returns what it has removed. Without `force`, connected Pods prevent this.
///
/// # Errors
/// Text for the operator. After some errors, a part has been removed: the call can be repeated.
pub async fn uninstall(data_dir: &Path, bridge: &str, force: bool) -> Result<Vec<String>, String> {
    // The lock keeps a daemon from starting meanwhile.
    let store = data_dir
        .exists()
        .then(|| Store::open(data_dir))
        .transpose()
        .map_err(|error| error.to_string())?;
    let mut removed = weft_host::uninstall(bridge, force).await?;
    if let Some(store) = store {
        let had_node = Store::has_identity(data_dir);
        store.delete().map_err(|error| error.to_string())?;
        removed.extend(had_node.then(|| format!("the node in {}", data_dir.display())));
    }
    Ok(removed)
}
