//! Puts the latches of one interface into the kernel.

use std::io;
use std::io::ErrorKind::{InvalidInput, NotFound, Unsupported};

use netlink_packet_route::RouteNetlinkMessage as Message;
use netlink_packet_route::tc::{
    TcAttribute, TcBpfFlags, TcFilterBpfOption, TcHandle, TcMessage, TcOption,
};
use netlink_sys::Socket;
use rtnetlink::packet_core::DefaultNla;

use super::Pair;
use crate::tc;

/// The priority and the handle of the filters.
const PRIORITY: u16 = 67;
const HANDLE: TcHandle = TcHandle { major: 0, minor: 6783 };

/// `TCA_BPF_OPS_LEN` and `TCA_BPF_OPS`.
const LENGTH: u16 = 4;
const INSTRUCTIONS: u16 = 5;

fn identity(interface: u32, place: TcHandle) -> TcMessage {
    let mut filter = tc::filter(interface, place, PRIORITY, "bpf");
    filter.header.handle = HANDLE;
    filter
}

/// Returns whether an interface has a filter for each of these latches.
pub(super) fn exist(socket: &Socket, interface: u32, latches: &Pair) -> bool {
    let mut places = [tc::INGRESS, tc::EGRESS].into_iter().zip(latches);
    places
        .all(|(place, latch)| latch.is_none() || tc::has_filter(socket, identity(interface, place)))
}

/// Sets the latches of an interface. The kernel replaces each without a gap.
pub(super) fn set(socket: &Socket, interface: u32, latches: &Pair) -> io::Result<()> {
    if latches.iter().any(Option::is_some) {
        ensure_queue(socket, interface)?;
    }
    for (place, latch) in [tc::INGRESS, tc::EGRESS].into_iter().zip(latches) {
        let mut filter = identity(interface, place);
        let Some(latch) = latch else {
            // The error for a missing filter depends on what else is missing.
            match tc::send(socket, Message::DelTrafficFilter(filter), 0) {
                Err(error) if ![NotFound, InvalidInput, Unsupported].contains(&error.kind()) => {
                    return Err(error);
                }
                _ => continue,
            }
        };
        let program = latch.encode();
        let length = u16::try_from(program.len() / 8).map_err(io::Error::other)?;
        filter.attributes.push(TcAttribute::Options(vec![
            TcOption::Other(DefaultNla::new(LENGTH, length.to_ne_bytes().into())),
            TcOption::Other(DefaultNla::new(INSTRUCTIONS, program)),
            TcOption::Bpf(TcFilterBpfOption::Flags(TcBpfFlags::DirectAction)),
        ]));
        tc::create(socket, Message::NewTrafficFilter(filter)).map_err(needs("cls_bpf"))?;
    }
    Ok(())
}

/// Gives an interface the qdisc `clsact`. It replaces the qdisc `ingress` of the CNI plugin `bandwidth`, and gets its filter.
fn ensure_queue(socket: &Socket, interface: u32) -> io::Result<()> {
    let create = || tc::create(socket, Message::NewQueueDiscipline(tc::queue(interface, "clsact")));
    match create() {
        Err(error) if error.kind() == InvalidInput => {}
        outcome => return outcome.map_err(needs("sch_ingress")),
    }
    let mirror = tc::only_redirection(socket, interface)?
        .ok_or_else(|| io::Error::other("other software has given it the qdisc ingress"))?;
    tc::send(socket, Message::DelQueueDiscipline(tc::queue(interface, "ingress")), 0)?;
    create()?;
    tc::create(socket, tc::redirection(interface, PRIORITY + 1, mirror.eaction, mirror.ifindex))
}

/// Returns a function that names the module if the kernel does not know a kind of object.
fn needs(module: &str) -> impl FnOnce(io::Error) -> io::Error {
    move |error| match error.kind() {
        NotFound => io::Error::other(format!("the kernel lacks the module {module}")),
        _ => error,
    }
}
