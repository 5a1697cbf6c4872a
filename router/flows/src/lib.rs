//! The record of the Pods' connections, and what follows from it for policies. Decision 66 has the reasons.
//!
//! Each node keeps a [`Record`], and answers questions with a [`Report`]. The node that asks joins the reports in a [`Survey`].
//!
//! | module | content |
//! |---|---|
//! | `key`, `workload`, `blocks` | the properties by which connections are summed: names of Pods, blocks of addresses |
//! | `record`, `tally`, `report` | the bounded record of one node; its counts over time; its answer |
//! | `survey`, `row`, `lines` | the flows of the mesh, each once |
//! | `dry_run` | the flows that other policies would deny |
//! | `suggest`, `selection` | the policies that allow them; their selectors |

mod blocks;
mod dry_run;
mod key;
mod lines;
mod record;
mod report;
mod row;
mod selection;
mod suggest;
mod survey;
mod tally;
#[cfg(test)]
mod tests;
mod workload;

pub use key::{Party, Side, Sighting, port_of};
pub use record::{Omission, Record, Saved};
pub use report::{Namespaces, Places, Report};
pub use survey::Survey;
pub use workload::Workload;

/// A time in seconds, on a clock that never jumps and goes on across restarts.
pub type Time = u32;

/// The time for which a connection is remembered.
const DAY: Time = 86_400;
