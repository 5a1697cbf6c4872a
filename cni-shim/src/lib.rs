//! The CNI plugins `weft-net` and `weft-ipam`, and the plugin of netavark.
//!
//! Nothing here outlives one call, and nothing here makes decisions. The daemon assigns the addresses (`weft-client`), and
//! the plugin connects a Pod's namespace to the bridge accordingly (`weft-wiring`). The command line uses the same two
//! crates, so `weft attach` and a runtime's ADD create the same interface.

pub mod cni;
pub mod netavark;
mod podman;
