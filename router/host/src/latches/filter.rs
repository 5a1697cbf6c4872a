//! Puts the latches of one interface into the kernel.

use std::io;
use std::io::ErrorKind::{AlreadyExists, InvalidInput, NotFound, Unsupported};

use netlink_packet_route::RouteNetlinkMessage as Message;
use netlink_packet_route::tc::{
    TcAttribute, TcBpfFlags, TcFilterBpfOption, TcHandle, TcMessage, TcOption,
};
use netlink_sys::Socket;
use rtnetlink::packet_core::{DefaultNla, NLM_F_CREATE, NLM_F_EXCL};

use super::Pair;
use super::program::{Latch, Senders};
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

/// Gives a filter its program. The flags say whether it may be a new one.
fn write(socket: &Socket, mut filter: TcMessage, latch: &Latch, flags: u16) -> io::Result<()> {
    let program = latch.encode();
    let length = u16::try_from(program.len() / 8).map_err(io::Error::other)?;
    filter.attributes.push(TcAttribute::Options(vec![
        TcOption::Other(DefaultNla::new(LENGTH, length.to_ne_bytes().into())),
        TcOption::Other(DefaultNla::new(INSTRUCTIONS, program)),
        TcOption::Bpf(TcFilterBpfOption::Flags(TcBpfFlags::DirectAction)),
    ]));
    tc::send(socket, Message::NewTrafficFilter(filter), flags)
}

/// Writes the latches into their filters again, and returns whether all of these exist. Older kernels cannot show a long program.
pub(super) fn renew(socket: &Socket, interface: u32, latches: &Pair) -> bool {
    [tc::INGRESS, tc::EGRESS].into_iter().zip(latches).all(|(place, latch)| {
        latch
            .as_ref()
            .is_none_or(|latch| write(socket, identity(interface, place), latch, 0).is_ok())
    })
}

/// Sets the latches of an interface. The kernel replaces each without a gap.
pub(super) fn set(socket: &Socket, interface: u32, latches: &Pair) -> io::Result<()> {
    if latches.iter().any(Option::is_some) {
        ensure_queue(socket, interface)?;
    }
    for (place, latch) in [tc::INGRESS, tc::EGRESS].into_iter().zip(latches) {
        let filter = identity(interface, place);
        match latch {
            Some(latch) => write(socket, filter, latch, NLM_F_CREATE).map_err(needs("cls_bpf"))?,
            None => delete(socket, filter)?,
        }
    }
    Ok(())
}

/// Gives a port the latch for all frames, if the bridge has a latch and the port has none.
pub(super) fn close_like(socket: &Socket, bridge: u32, port: u32) -> io::Result<()> {
    let exists = |outcome: &io::Result<()>| {
        outcome.as_ref().is_err_and(|error| error.kind() == AlreadyExists)
    };
    // With this flag alone, the kernel neither creates nor changes a filter.
    if !exists(&write(socket, identity(bridge, tc::INGRESS), &Latch::All, NLM_F_EXCL)) {
        return Ok(());
    }
    ensure_queue(socket, port)?;
    let outcome = write(socket, identity(port, tc::EGRESS), &Latch::All, NLM_F_CREATE | NLM_F_EXCL);
    if exists(&outcome) { Ok(()) } else { outcome }
}

/// Older kernels keep a filter whose program does not fit into the notification, so it first gets a short one.
fn delete(socket: &Socket, filter: TcMessage) -> io::Result<()> {
    let shortened = write(socket, filter.clone(), &Latch::From(Senders::default()), 0);
    match shortened.and_then(|()| tc::send(socket, Message::DelTrafficFilter(filter), 0)) {
        // The error for a missing filter depends on what else is missing.
        Err(error) if [NotFound, InvalidInput, Unsupported].contains(&error.kind()) => Ok(()),
        outcome => outcome,
    }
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
