//! Talks to the kernel's netfilter: nftables and connection tracking. Nothing here knows what Weft's rules mean.
//!
//! | module | content |
//! |---|---|
//! | `netlink`, `objects`, `expressions`, `listener` | messages to and from netfilter |
//! | `transaction` | executes a transaction, with netlink or the program `nft` |
//! | `staging` | puts sets of intervals into the kernel before their rules |
//! | `monitor` | learns of the transactions of other software |
//! | `compare`, `content` | finds their changes of chains, and of rules and elements; reads the counters of the rules |
//! | `conntrack`, `flow` | lists and deletes tracked flows; finds a single one |

pub(crate) mod compare;
pub(crate) mod conntrack;
pub(crate) mod content;
pub(crate) mod expressions;
pub(crate) mod flow;
pub(crate) mod listener;
pub(crate) mod monitor;
pub(crate) mod netlink;
pub(crate) mod objects;
pub(crate) mod staging;
pub(crate) mod transaction;
