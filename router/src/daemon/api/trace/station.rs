//! One node's part in a trace. A thread owns the rules, and removes them if the leading node falls silent.
//!
//! The leader may be a compromised member. So no order names a packet: this node only passes on, or answers, what has
//! really arrived and passed all rules.

use std::io;
use std::sync::mpsc;
use std::time::Duration;

use tokio::sync::oneshot;
use weft_api::publish::PortProtocol;
use weft_api::trace::{LegEnd, Machine, Order, WatchReply};
use weft_dataplane::{Action, Drops, classify};
use weft_engine::{FirstPacket, Sender};
use weft_host::trace::{self, Entry, Probe, Sighting, Watch};
use weft_layout::{ROUTER_MAC, mac_for};

use super::words::is_mesh_port;
use super::{MAX_TRACES, busy};
use crate::daemon::api::{ApiError, CommandSender, not_ready};
use crate::daemon::components::Components;
use crate::daemon::traces::{Call, Task};

/// The time without an order after which the rules are removed.
const IDLE_TIME: Duration = Duration::from_secs(20);
/// The maximum number of tasks of one trace.
const MAX_TASKS: usize = 128;
/// The time that a node waits for a packet. It includes the repetition of an ARP request.
const PATIENCE: Duration = Duration::from_millis(1200);
/// Passes a task to the thread of a trace. [`Order::Begin`] starts the thread.
pub(super) async fn ask(
    commands: &CommandSender,
    token: u32,
    key: u64,
    task: Task,
) -> Result<WatchReply, ApiError> {
    let (token, own, (caller, done)) = (token & !1, commands.clone(), oneshot::channel());
    let passed = commands.call(move |node, reply| {
        let stations = &mut node.traces.stations;
        if let Some((known, thread)) = stations.get(&token) {
            if *known == key {
                // If this fails, the caller is dropped.
                let _ = thread.try_send((task, caller));
            }
        } else if let Task::Order(Order::Begin { protocol }) = task {
            if stations.len() >= MAX_TRACES {
                return reply.send(Err(busy().0));
            }
            let (handle, calls) = mpsc::sync_channel(1);
            let (bridge, drops) =
                (node.engine.bridge().to_owned(), node.dataplane.counters().drops);
            let work = move || {
                match Watch::begin(&bridge, token, protocol) {
                    Ok(watch) => {
                        drop(caller.send(Ok(WatchReply::Done)));
                        Station {
                            commands: &own,
                            watch,
                            drops,
                            first: None,
                            held: None,
                            request: None,
                        }
                        .run(calls);
                    }
                    Err(error) => drop(caller.send(Err(error))),
                }
                let _ = own
                    .0
                    .blocking_send(Box::new(move |node| drop(node.traces.stations.remove(&token))));
            };
            if std::thread::Builder::new().name("weft-trace".to_owned()).spawn(work).is_ok() {
                stations.insert(token, (key, handle));
            }
        }
        reply.send(Ok(()));
    });
    passed.await.map(drop)?;
    let result = done.await.unwrap_or_else(|_| Err(io::Error::other("the trace has ended")));
    result.map_err(|error| not_ready(error.to_string()))
}

/// The state of the thread.
struct Station<'a> {
    commands: &'a CommandSender,
    watch: Watch,
    /// The data plane's counters at the beginning.
    drops: Drops,
    /// The first packet, if this node sends it.
    first: Option<(Probe, Entry)>,
    /// The last packet that was held, with the interface by which it would have left.
    held: Option<(Probe, Option<String>)>,
    /// The same for the last one that was no reply.
    request: Option<(Probe, Option<String>)>,
}

fn declined(reason: &str) -> io::Result<WatchReply> {
    Ok(WatchReply::Declined { reason: reason.to_owned() })
}

impl Station<'_> {
    fn run(mut self, calls: mpsc::Receiver<Call>) {
        for (task, caller) in
            std::iter::from_fn(|| calls.recv_timeout(IDLE_TIME).ok()).take(MAX_TASKS)
        {
            let result = match task {
                Task::Order(Order::End) if self.watch.lingering().is_zero() => {
                    drop(self);
                    return drop(caller.send(Ok(WatchReply::Done)));
                }
                Task::Order(Order::End) => break,
                Task::Order(Order::Begin { .. }) => Ok(WatchReply::Done),
                Task::Order(Order::Identify(machine)) => self.identify(machine),
                Task::Order(Order::Read) => self.read(),
                Task::Order(Order::Release) => self.release(),
                Task::Order(Order::Reply) => self.reply(),
                Task::Send(packet) => self.send(packet),
            };
            drop(caller.send(result));
        }
        drop(calls);
        std::thread::sleep(self.watch.lingering());
    }

    /// Returns data of the node.
    fn look<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Components) -> T + Send + 'static,
    ) -> io::Result<T> {
        let (sender, reply) = oneshot::channel();
        let _ = self.commands.0.blocking_send(Box::new(move |node| drop(sender.send(read(node)))));
        reply.blocking_recv().map_err(|_| io::Error::other("weft is stopping"))
    }

    fn identify(&self, Machine { address, mac }: Machine) -> io::Result<WatchReply> {
        let has_mac = mac.is_none_or(|mac| trace::macs().any(|(_, own)| own == mac));
        match has_mac && self.look(move |node| node.engine.mesh.network().has_address(address))? {
            true => Ok(WatchReply::Done),
            false => declined("another machine has this address"),
        }
    }

    fn send(&mut self, FirstPacket { mut tuple, sender }: FirstPacket) -> io::Result<WatchReply> {
        let (probe, entry) = match &self.first {
            Some(known) => known,
            None => {
                let source = tuple.source.ip();
                let entry = match sender {
                    Sender::Pod { port, macs: [from, to] } => {
                        Entry::Interface { name: port, from, to }
                    }
                    Sender::Outside => {
                        let bridge = self.look(|node| node.engine.bridge().to_owned())?;
                        // A member must not get packets into the bridge that its own node could not send.
                        let is_outside = |entry: &Entry| matches!(entry, Entry::Interface { name, .. } if *name != bridge && name != "lo");
                        let lack = || {
                            io::Error::other(format!("no route outside the mesh leads to {source}"))
                        };
                        [
                            Entry::from_client(source, tuple.destination.ip()),
                            Entry::from_outside(source),
                        ]
                        .into_iter()
                        .flatten()
                        .find(is_outside)
                        .ok_or_else(lack)?
                    }
                    Sender::Host => {
                        tuple.source.set_ip(trace::own_address(tuple.destination)?);
                        Entry::Host
                    }
                };
                self.first.insert((self.watch.prepare(tuple)?, entry))
            }
        };
        self.watch.send(*probe, entry).map(|()| WatchReply::Done)
    }

    fn read(&mut self) -> io::Result<WatchReply> {
        let Some(sighting) = self.watch.read(PATIENCE)? else {
            let now = self.look(|node| node.dataplane.counters().drops)?;
            let new = now
                .iter()
                .filter(|(reason, count)| !reason.is_normal() && *count > self.drops.get(*reason));
            let drops =
                new.map(|(reason, _)| format!("{} ({})", reason.as_str(), reason.meaning()));
            return Ok(WatchReply::Unseen { drops: drops.collect() });
        };
        if let LegEnd::Held { interface } = &sighting.leg.end {
            self.held = Some((sighting.probe, interface.clone()));
            if !sighting.probe.is_reply() {
                self.request.clone_from(&self.held);
            }
        }
        self.look(move |node| with_next_node(node, sighting))
    }

    fn release(&self) -> io::Result<WatchReply> {
        match &self.held {
            Some((probe, Some(interface))) => {
                self.watch.release(*probe, interface).map(|()| WatchReply::Done)
            }
            _ => declined("no packet was held"),
        }
    }

    fn reply(&mut self) -> io::Result<WatchReply> {
        let Some((request, interface)) = self.request.clone() else {
            return declined("no packet was held");
        };
        let probe = Probe { tuple: request.tuple.reversed(), number: request.number | 1 };
        let entry = match interface {
            _ if !self.watch.can_reply() => {
                return declined(
                    "that needs Linux 5.16 and nftables 1.0.1, outside a user namespace",
                );
            }
            None if probe.tuple.protocol == PortProtocol::Sctp => {
                return declined("weft cannot send SCTP from a host");
            }
            None => Entry::Host,
            Some(name) if is_mesh_port(&name) => return declined("the packet is for another node"),
            Some(name) => {
                let (port, to) = (name.clone(), probe.tuple.destination.ip());
                match self.look(move |node| node.engine.macs_from(&port, to))? {
                    Some([from, to]) => Entry::Interface { name, from, to },
                    None if trace::is_bridge_port(&name) => {
                        return declined("other software has connected the destination");
                    }
                    None => Entry::from_link(&name, probe.tuple.source.ip()),
                }
            }
        };
        self.watch.send(probe, &entry).map(|()| WatchReply::Done)
    }
}

/// Adds the node that would get a held packet.
fn with_next_node(
    node: &Components,
    Sighting { mut leg, probe, next_hop, .. }: Sighting,
) -> WatchReply {
    let (mut next, mut machine, address) = (None, None, leg.last.destination.ip());
    match &leg.end {
        LegEnd::Held { interface: Some(name) } if is_mesh_port(name) => {
            let tables = node.tables.load();
            let frame = probe.frame(mac_for(leg.last.source.ip()), next_hop.unwrap_or(ROUTER_MAC));
            let action = classify(&frame.unwrap_or_default(), &tables);
            next = match action {
                Action::Send(slot) => tables.peer(slot).map(|peer| peer.name),
                Action::Hold(place) => tables.awaited(place).copied(),
                _ => None,
            };
            if next.is_none() {
                let why = match action {
                    Action::Drop(reason) => format!("{} ({})", reason.as_str(), reason.meaning()),
                    _ => format!("no node leads to {address}"),
                };
                let place = format!("reaches weft's data plane, whose tables refuse it: {why}");
                leg.end = LegEnd::Lost { place, is_certain: true };
            }
        }
        LegEnd::Held { interface: Some(name) } => {
            // Many sites use the same private addresses.
            let mac = trace::neighbour_mac(name, address);
            if let Some((peer, is_linked)) = node.engine.host_with(address)
                && (is_linked || mac.is_some())
            {
                next = Some(peer);
                machine = Some(Machine { address, mac: mac.filter(|_| !is_linked) });
            }
        }
        _ => {}
    }
    WatchReply::Seen { leg: Box::new(leg), next: next.map(|peer| peer.to_string()), machine }
}
