//! CHECK: compare the interface with the result of ADD and with the daemon's state.

use weft_wiring::{InterfacePlan, WireError};

use super::Call;
use crate::cni::error::{CniError, Code};
use crate::cni::result::CniResult;

/// Checks that everything that ADD created exists. A later plugin in the chain may have changed,
/// for example, the MAC address or the MTU. The previous result contains these changes, so they are
/// compared as they are there.
///
/// # Errors
/// [`Code::CHECK`], naming the first thing that is missing or different.
pub async fn run(call: &Call) -> Result<(), CniError> {
    let previous = call.config.previous_of_check()?;
    let mut plan = plan(call, &previous)?;
    let attachment = call.attachment().await?;
    if let Some(missing) = &attachment.unprotected {
        return Err(differs(format!(
            "the policy rules for the Pod's port are not installed: {missing}"
        )));
    }
    if let Some(ip) = attachment.ips.iter().find(|ip| !plan.ips.contains(ip)) {
        return Err(differs(format!("address {ip} is missing in prevResult")));
    }
    if let Some(ip) = plan.ips.iter().find(|ip| !attachment.ips.contains(ip)) {
        return Err(differs(format!(
            "address {ip} of prevResult does not belong to the container"
        )));
    }
    plan.routes = call.routes(&attachment.gateways);
    // If the Pod already had a default route, ADD did not create one, so it is not missing.
    plan.default_via = attachment.gateways.clone();
    plan.default_via.retain(|via| {
        let reported = previous.routes.iter();
        let reported = reported.filter(|r| r.dst.prefix_len() == 0 && r.gw == Some(*via)).count();
        let configured = plan.routes.iter();
        let configured =
            configured.filter(|r| r.dst.prefix_len() == 0 && r.via == Some(*via)).count();
        reported > configured
    });
    weft_wiring::check(&plan).await.map_err(CniError::from)
}

/// Reconstructs the plan of ADD from its result.
fn plan(call: &Call, previous: &CniResult) -> Result<InterfacePlan, CniError> {
    let environment = &call.environment;
    let (ifname, sandbox) = (&environment.ifname, call.sandbox());
    let host_ifname = weft_layout::host_ifname(&environment.container, ifname);
    let absent = |name: &str| differs(format!("interface \"{name}\" is missing in prevResult"));
    let (index, pod) = previous.interface(ifname, &sandbox).ok_or_else(|| absent(ifname))?;
    let host = previous.host_interface(&host_ifname).ok_or_else(|| absent(&host_ifname))?;
    // ADD puts the bridge directly before the veth's host end, wherever in the chain that is.
    let bridge = host.checked_sub(1).and_then(|bridge| previous.interfaces.get(bridge));
    let bridge = bridge.ok_or_else(|| absent("the bridge"))?;
    let mac =
        pod.mac.as_deref().ok_or_else(|| differs(format!("\"{ifname}\" has no MAC address")))?;
    let ips = previous.ips.iter().filter(|ip| ip.interface == Some(index));
    Ok(InterfacePlan {
        reaches_networks: false,
        netns: environment.netns.clone().unwrap_or_default(),
        ifname: ifname.clone(),
        host_ifname,
        bridge: bridge.name.clone(),
        mac: mac.parse().map_err(WireError::from)?,
        ips: ips.clone().map(|ip| ip.address).collect(),
        // The MTU is not compared. Any valid value will do if the result's version has none.
        mtu: pod.mtu.unwrap_or(weft_wiring::MIN_MTU),
        routes: Vec::new(),
        default_via: Vec::new(),
        hairpin: call.config.hairpin,
        publishes: false,
        multicast_route: ips.clone().any(|ip| ip.address.addr().is_ipv4()),
    })
}

fn differs(text: String) -> CniError {
    Code::CHECK.with(text)
}
