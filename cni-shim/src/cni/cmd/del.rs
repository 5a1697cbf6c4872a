//! DEL: remove the interface and release its addresses.

use weft_wiring::fault;

use super::Call;
use crate::cni::error::CniError;
use crate::cni::ipam;

/// Removes the veth pair, then releases the addresses of (container, interface). The order matters:
/// an address must not be free while an interface still answers to it. DEL needs neither the
/// namespace nor an earlier ADD, and may be repeated.
///
/// # Errors
/// [`crate::cni::error::Code::TRY_AGAIN`] if the daemon does not answer. If DEL reported success,
/// the runtime would forget the container and the addresses would never be released.
pub async fn run(call: &Call) -> Result<(), CniError> {
    let environment = &call.environment;
    weft_wiring::detach(&environment.container, &environment.ifname).await?;
    fault::point("unwired");
    ipam::del(call).await
}
