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
    /// It changed one of them, and came from this program.
    InOwnTables { generation: u32, author: String },
}

/// Starts a thread that passes each transaction to `report`, unless notifications about it were lost.
///
/// # Errors
/// The kernel refused the subscription.
pub(crate) fn start(report: impl Fn(Seen) + Send + 'static) -> io::Result<Listener> {
    let (mut is_own_table, mut is_incomplete) = (false, false);
    Listener::start("weft-nftables", Netfilter::subscribed(GROUP)?, move |message| match message {
        None => is_incomplete = true,
        Some((NEW_GENERATION, message)) => {
            let generation = number(message, GENERATION).unwrap_or_default();
            let id = number(message, PROCESS_ID).unwrap_or_default();
            let name = text(message, PROCESS_NAME);
            let author = format!("{}, process {id}", name.escape_debug());
            match (std::mem::take(&mut is_own_table), std::mem::take(&mut is_incomplete)) {
                (true, _) => report(Seen::InOwnTables { generation, author }),
                (false, false) => report(Seen::Elsewhere(generation)),
                (false, true) => {}
            }
        }
        Some((_, message)) => is_own_table |= text(message, TABLE).starts_with("weft_"),
    })
}
