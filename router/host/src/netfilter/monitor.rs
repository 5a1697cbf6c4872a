//! The kernel's notifications about the transactions of nftables by any program.

use std::io;

use super::listener::Listener;
use super::netlink::{Netfilter, number, text};
use super::objects::{GENERATION, TABLE};

/// The multicast group of nftables, the message that ends a transaction, and its attributes.
const GROUP: u32 = 7;
const NEW_GENERATION: u8 = 15;
const PROCESS_ID: u16 = 2;
const PROCESS_NAME: u16 = 3;

/// A transaction that the kernel has reported.
#[derive(Debug)]
pub(crate) enum Seen {
    /// It changed none of Weft's tables, and led to this generation.
    Elsewhere(u32),
    /// It changed only the tables of a trace.
    InTrace(u32),
    /// It changed one of Weft's other tables, and came from this program.
    InOwnTables { generation: u32, author: String },
}

/// Starts a thread that passes each transaction to `report`, unless notifications about it were lost.
///
/// # Errors
/// The kernel refused the subscription.
pub(crate) fn start(report: impl Fn(Seen) + Send + 'static) -> io::Result<Listener> {
    let (mut is_own_table, mut is_other_table, mut is_incomplete) = (false, false, false);
    Listener::start("weft-nftables", Netfilter::subscribed(GROUP)?, move |message| match message {
        None => is_incomplete = true,
        Some((NEW_GENERATION, message)) => {
            let generation = number(message, GENERATION).unwrap_or_default();
            let id = number(message, PROCESS_ID).unwrap_or_default();
            let name = text(message, PROCESS_NAME);
            let author = format!("{}, process {id}", name.escape_debug());
            let is_trace = !std::mem::take(&mut is_other_table);
            match (std::mem::take(&mut is_own_table), std::mem::take(&mut is_incomplete)) {
                (true, _) => report(Seen::InOwnTables { generation, author }),
                (false, false) if is_trace => report(Seen::InTrace(generation)),
                (false, false) => report(Seen::Elsewhere(generation)),
                (false, true) => {}
            }
        }
        Some((_, message)) => match text(message, TABLE) {
            table if table.starts_with(crate::trace::PREFIX) => {}
            table if table.starts_with("weft_") => is_own_table = true,
            _ => is_other_table = true,
        },
    })
}
