//! The layouts of Weave Net's commands, for scripts that read them: `weft status --weave`, `weft ps --weave`
//! and `weft status all`.

mod connections;
mod ipam;
mod peers;
mod ps;
mod report;
mod status;
mod targets;

pub(crate) use connections::connections;
pub(crate) use ipam::ipam;
pub(crate) use peers::peers;
pub(crate) use ps::ps;
pub(crate) use report::{Report, report};
pub(crate) use status::status;
pub(crate) use targets::targets;

/// The width of the address column: `255.255.255.255:65535` (Weave Net's `%-21v`).
const ADDRESS_WIDTH: usize = 21;
/// The width of the name column (Weave Net's `%-37v`).
const NAME_WIDTH: usize = 37;

/// Data for the tests of all tables.
#[cfg(test)]
pub(super) mod examples {
    pub(in crate::render) use super::connections::tests::example as connections;
    pub(in crate::render) use super::ipam::tests::example as ipam;
    pub(in crate::render) use super::peers::tests::example as peers;
    pub(in crate::render) use super::ps::tests::example as attachments;
    pub(in crate::render) use super::status::tests::example as status;
    pub(in crate::render) use super::targets::tests::example as targets;
}
