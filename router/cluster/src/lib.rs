//! `weft cluster`: moves a Kubernetes cluster to Weft, changes its range, or removes Weft. Decision 64 has the reasons.
//!
//! | module | content |
//! |---|---|
//! | `state`, `task` | what the API and the nodes tell about the cluster; the work that a node can be given |
//! | `plan` | a pure function from that state to steps. After an interruption, it returns steps that lead to the same end |
//! | `run` | reads the state, and carries out the steps |
//! | `node` | does a task, in a Pod on its node |

mod node;
mod plan;
mod ranges;
mod run;
mod state;
mod task;
#[cfg(test)]
mod tests;

pub use node::work_on_node;
pub use plan::{Goal, Migration};
pub use run::{Consent, Options, run};

type Outcome<T = ()> = Result<T, weft_diagnosis::Diagnosis>;
