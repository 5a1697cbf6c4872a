//! The traces in which this node takes part. `api::trace` carries them out.

use std::collections::BTreeMap;
use std::io;
use std::sync::mpsc;

use tokio::sync::{oneshot, watch};
use weft_api::trace::{Journey, Order, WatchReply};
use weft_engine::FirstPacket;

/// The traces in which this node takes part.
#[derive(Debug, Default)]
pub(super) struct Traces {
    /// Those that it leads, by the client's number.
    pub(super) journeys: BTreeMap<u32, watch::Receiver<Option<Journey>>>,
    /// Those that it watches, by their token, each with its leader's key.
    pub(super) stations: BTreeMap<u32, (u64, mpsc::SyncSender<Call>)>,
}

/// A task of the thread that watches a trace.
#[derive(Debug)]
pub(super) enum Task {
    Order(Order),
    /// Send the first packet. Only this node itself asks for that.
    Send(FirstPacket),
}

pub(super) type Call = (Task, oneshot::Sender<io::Result<WatchReply>>);
