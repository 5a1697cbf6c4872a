//! The task that configures the host as the engine orders: addresses, forwarding, masquerading.

use ipnet::IpNet;
use tokio::sync::mpsc;
use tracing::error;
use weft_effects::host::HostState;

use super::announce::announce;
use super::{Bridge, HostError, addresses};
use crate::policy::OptionalTables;

/// The result of an order, which includes all earlier ones.
#[derive(Debug)]
pub struct HostDone {
    /// The order's token.
    pub token: u64,
    /// An error message if it failed.
    pub result: Result<(), String>,
}

/// The handle of the task.
#[derive(Debug)]
pub struct Outbound {
    orders: mpsc::UnboundedSender<(u64, HostState)>,
}

impl Outbound {
    /// Starts the task on the current runtime. It reports each completed order on `done`. If a newer order replaces
    /// one, only the newer one is reported.
    pub fn start(
        bridge: Bridge,
        ranges: Vec<IpNet>,
        tables: OptionalTables,
        done: mpsc::Sender<HostDone>,
    ) -> Self {
        let (orders, mut queue) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            while let Some(order) = queue.recv().await {
                // Each order contains the complete state, so only the last one matters.
                let (token, state) =
                    std::iter::from_fn(|| queue.try_recv().ok()).last().unwrap_or(order);
                let result = carry_out(&bridge, &ranges, state, &tables).await;
                let result = result.map_err(|error| error.to_string());
                if done.send(HostDone { token, result }).await.is_err() {
                    return;
                }
            }
        });
        Self { orders }
    }

    /// Orders the task to configure the host like this.
    pub fn set(&self, token: u64, state: HostState) {
        if self.orders.send((token, state)).is_err() {
            error!("the task that configures the host has ended: restart weft");
        }
    }
}

async fn carry_out(
    bridge: &Bridge,
    ranges: &[IpNet],
    state: HostState,
    tables: &OptionalTables,
) -> Result<(), HostError> {
    addresses::set(bridge, ranges, &state.addresses).await?;
    addresses::forward(&state.addresses, bridge.name())?;
    announce(bridge, ranges, if state.is_exposed { &state.addresses } else { &[] }).await;
    let exempt = state.masquerade.then_some(state.exempt);
    tables.masquerade(exempt).await.map_err(HostError::Masquerade)
}
