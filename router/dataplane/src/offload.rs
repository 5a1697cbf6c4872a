//! Segmentation and checksum offload: work on frames that Pods and their kernels leave to others.
//!
//! A frame from the TAP may have a partial checksum, and may be a GSO frame: many segments of one flow behind one set
//! of headers. [`split()`] divides a GSO frame into the frames that a wire would have carried. Each of them becomes a
//! datagram, still with a partial checksum. The receiving node joins the segments that arrive in one batch into a GSO
//! frame again ([`Joiner`]), as a network card does. Both directions look at headers only.

pub(crate) mod checksum;
mod join;
mod layout;
mod split;
#[cfg(test)]
pub(crate) mod testing;
mod vnet;

pub(crate) use join::{Joiner, Written};
pub(crate) use split::split;
pub(crate) use vnet::{
    COMPLETE, GsoState, VnetHeader, complete_checksum, gso_state, has_partial_checksum,
    partial_header_of,
};
