//! The plugin `loopback`: it brings up a Pod's loopback interface. Runtimes such as containerd need
//! a plugin of this name. The standard one is a part of other packages, so `weft setup-cni` installs
//! this one where there is none.

use serde_json::Value;

use super::cmd::Call;
use super::env::Command;
use super::error::CniError;
use super::result::{CniResult, Interface, IpEntry};

/// Runs a command. DEL has nothing to do, because the interface disappears with its namespace.
///
/// # Errors
/// The namespace does not exist, or CHECK finds the interface down.
pub async fn run(call: &Call) -> Result<Option<Value>, CniError> {
    let netns = call.environment.netns.clone().unwrap_or_default();
    match call.environment.command {
        Command::Add => {
            let addresses = weft_wiring::set_loopback_up(&netns).await?;
            let result = call.config.previous()?.unwrap_or_else(|| result(call, &addresses));
            Ok(Some(result.to_json(call.config.version)))
        }
        Command::Check => {
            weft_wiring::check_loopback(&netns).await.map(|()| None).map_err(Into::into)
        }
        _ => Ok(None),
    }
}

fn result(call: &Call, addresses: &[ipnet::IpNet]) -> CniResult {
    let interface = Interface {
        name: call.environment.ifname.clone(),
        mac: Some("00:00:00:00:00:00".to_owned()),
        sandbox: Some(call.sandbox()),
        ..Interface::default()
    };
    let ips = addresses.iter().map(|address| IpEntry::new(*address, &[], Some(0))).collect();
    CniResult { interfaces: vec![interface], ips, ..CniResult::default() }
}
