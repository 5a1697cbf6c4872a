//! Random histories of a mesh, and a reference model that says what must be true during and after each step.
//!
//! The model follows the operators' manual, and shares no code with the product. Two players use it: the lab tests
//! `histories` on real hosts, and the engine's tests `histories` in virtual time.
//!
//! | module | content |
//! |---|---|
//! | [`world`] | the hosts and networks, and their addresses |
//! | `step` | the actions of operators and hosts |
//! | `orders`, `model` | the orders of operators, and the whole state after some steps |
//! | `flows`, `denials` | the flows to watch, and the hosts that must drop them |
//! | `fate` | the fate of each flow in such a state, and the meaning of each name |
//! | `tiers` | ClusterNetworkPolicies and their verdicts |
//! | `choice` | the choice among gateways, exits and paths that all work |
//! | `change` | the promises that hold during a step |
//! | `exemptions` | the cases in which a verdict is skipped |
//! | `generate` | turns a seed into a history |
//! | `fixed` | the seeds that every run plays |
//! | `search` | plays seeds, and shortens a history that fails |

mod alarms;
mod change;
mod choice;
mod denials;
mod exemptions;
mod fate;
mod filter;
mod fixed;
mod flows;
mod generate;
mod model;
mod orders;
mod search;
mod step;
mod tiers;
pub mod world;

pub use change::Change;
pub use exemptions::Exemption;
pub use fate::{Answer, Fate, Limits, Name, Source};
pub use filter::{Filter, Hook};
pub use fixed::{FIXED_SEEDS, FIXED_STEPS};
pub use flows::{Flow, Sender, Target};
pub use generate::Dice;
pub use model::Model;
pub use search::{Failure, Fault, History, Search};
pub use step::{
    Damage, End, Exit, Harm, Mesh, Mode, Namespace, Peer, Pod, PodId, Policy, Software, Step, Vpn,
};
pub use tiers::{Action, Pods, TierPeer, TierPolicy};
