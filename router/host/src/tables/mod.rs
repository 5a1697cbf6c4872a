//! The content of the nftables tables that carry or translate packets. Nothing here talks to the kernel.
//! [`weft_layout::rules`] has their hooks, and a packet's path through them.
//!
//! | module | content |
//! |---|---|
//! | `nat` | the table that translates the addresses of Pods |
//! | `masquerade`, `published`, `queries` | the rules for traffic that leaves the mesh, for published ports, and for DNS queries |
//! | `transit` | the rules for forwarded packets that have nothing to do with the mesh |
//! | `latch` | the table that opens the latches |
//! | `networks` | the rules for networks outside the mesh, and for exits |
//! | `plain_routes` | the table that carries packets between nodes over plain routes |
//! | `vxlan` | the table that checks packets between nodes over VXLAN |

mod latch;
mod masquerade;
mod nat;
mod networks;
mod plain_routes;
mod published;
mod queries;
#[cfg(test)]
mod tests;
mod transit;
mod vxlan;

pub(crate) use latch::{latch, pass_to_pods};
pub(crate) use masquerade::{OUTSIDE, masquerade};
pub(crate) use nat::{balanced, host_nat, host_without_nat};
pub(crate) use networks::{ALIASES, evidence, local_networks, networks};
pub(crate) use plain_routes::{
    Card, NextHop, ROUTE_USE_SECONDS, RouteEnds, USED_ROUTES, plain_routes,
};
pub(crate) use published::{port_maps, protocol};
pub(crate) use queries::add_dns_port;
pub(crate) use transit::{add_transit, refused_ipv6_packets};
pub(crate) use vxlan::{NOBODY, NumberedRange, Sender, VXLAN_ID, vxlan};
