//! STATUS: report whether an ADD would succeed.

use super::Call;
use crate::cni::error::{CniError, Code};

/// Asks the daemon once; the runtime repeats STATUS by itself.
///
/// # Errors
/// [`Code::UNAVAILABLE`] if the daemon cannot assign addresses yet, with the reason.
/// [`Code::IMPAIRED`] if existing Pods may be affected too, for example because the daemon has stopped.
pub async fn run(call: &Call) -> Result<(), CniError> {
    let status = call.client.status().await.map_err(|it| Code::IMPAIRED.with(it.to_string()))?;
    if status.ready || status.kubernetes.as_ref().is_some_and(|it| it.serves_pods) {
        return Ok(());
    }
    let details = status.warnings.join("; ");
    if status.ipam.why_not_ready().is_none() {
        let text = "weft has addresses, but cannot serve Pods: see `weft status`";
        return Err(Code::IMPAIRED.with(text).details(details));
    }
    let text = format!("weft is not ready to assign addresses: ipam is {}", status.ipam.state);
    Err(Code::UNAVAILABLE.with(text).details(details))
}
