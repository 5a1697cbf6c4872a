//! `weft uninstall`: removes what a daemon has left in the kernel and in its data directory.

use std::path::Path;

use super::store::Store;

/// Removes interfaces, rules and the state in `data_dir`. Returns what it has removed. Without `force`, connected Pods prevent this.
///
/// # Errors
/// Text for the operator. After some errors, a part has been removed: the call can be repeated.
pub async fn uninstall(
    data_dir: Option<&Path>,
    bridge: &str,
    force: bool,
) -> Result<Vec<String>, String> {
    // The lock keeps a daemon from starting meanwhile.
    let store = data_dir.filter(|it| it.exists()).map(Store::open).transpose();
    let store = store.map_err(|error| error.to_string())?;
    let mut removed = weft_host::uninstall(bridge, force).await?;
    if let Some((store, data_dir)) = store.zip(data_dir) {
        let had_node = Store::has_identity(data_dir);
        store.delete().map_err(|error| error.to_string())?;
        removed.extend(had_node.then(|| format!("the node in {}", data_dir.display())));
    }
    Ok(removed)
}
