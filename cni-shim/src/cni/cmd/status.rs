//! STATUS: report whether an ADD would succeed.

use super::Call;
use crate::cni::error::{CniError, Code};

/// Asks the daemon once; the runtime repeats STATUS by itself.
///
/// # Errors
/// [`Code::UNAVAILABLE`] if the daemon cannot assign addresses yet, with the reason.
/// [`Code::IMPAIRED`] if existing Pods may be affected too, for example because the daemon has stopped.
pub async fn run(call: &Call) -> Result<(), CniError> {
    let status = call
        .client
        .status()
        .await
        .map_err(|error| CniError::new(Code::IMPAIRED, error.to_string()))?;
    if status.ready || status.kubernetes.as_ref().is_some_and(|it| it.serves_pods) {
        return Ok(());
    }
    let details = status.warnings.join("; ");
    if status.ipam.why_not_ready().is_none() {
        return Err(CniError::new(
            Code::IMPAIRED,
            "weft has addresses, but cannot serve Pods: see `weft status`",
        )
        .details(details));
    }
    let text = format!("weft is not ready to assign addresses: ipam is {}", status.ipam.state);
    Err(CniError::new(Code::UNAVAILABLE, text).details(details))
}
