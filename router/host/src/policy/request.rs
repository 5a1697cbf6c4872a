//! The requests to the thread that enforces policies.

use std::sync::Arc;

use tokio::sync::oneshot;
use weft_api::attach::Attachment;
use weft_api::diagnosis::Diagnosis;
use weft_api::enforcement::PolicyStatus;
use weft_desired::host::HostState;
use weft_desired::policy::PolicyState;
use weft_policy::nft::{Key, Table, TableId};

use crate::Kept;
use crate::firewall::dropped::Sample;
use crate::forwarding::Routers;
use crate::netfilter::monitor::Seen;

/// A request to the thread.
#[derive(Debug)]
pub(super) enum Request {
    Enforce(u64, Arc<PolicyState>),
    Host(HostState, Routers, Reply<bool>),
    Interfaces(Vec<String>),
    Latch(Reply<()>),
    Bypassed(Reply<()>),
    Replace(&'static TableId, Option<Table>, Reply<()>),
    Find(&'static TableId, &'static str, Vec<Key>, Reply<Vec<Key>>),
    Count(Vec<PolicyStatus>, oneshot::Sender<Vec<PolicyStatus>>),
    Check(Vec<Attachment>, oneshot::Sender<Vec<Attachment>>),
    Rerouted(Vec<ipnet::IpNet>, Reply<()>),
    Note(Seen),
    Sample(Sample),
    Stop(Kept),
}

/// The channel for the result of a request about an optional table.
pub(super) type Reply<T> = oneshot::Sender<Result<T, Diagnosis>>;
