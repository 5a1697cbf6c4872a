//! Compares `weft flows` with the connections that a history has made.

use std::cell::Cell;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use weft_api::flows::{self, End, EndKind};
use weft_histories::world::HOSTS;
use weft_histories::{Exemption, Fate, Fault, Flow, Model, PodId, Sender, Target};

use super::Outcome;
use super::flows::PORT;
use super::hosts::Hosts;
use super::traffic::Machine;
use crate::flows::read;

/// The number of connections that are counted after each step.
const COUNTED: u64 = 3;

thread_local! {
    /// The last port to which counted connections went. Each attempt has a port of its own.
    static LAST_PORT: Cell<u16> = const { Cell::new(10_000) };
}

fn pod_of(end: &End) -> Option<PodId> {
    end.name.strip_prefix('p')?.parse().ok().filter(|_| end.kind == EndKind::Workload)
}

/// Returns whether a row has the ends of a flow, as its sending Pod sees them, or else its receiving one.
fn has_ends(row: &flows::Flow, flow: Flow, server: SocketAddr, model: &Model) -> bool {
    let is_source = match flow.from {
        Sender::Pod(id) => pod_of(&row.from) == Some(id),
        Sender::Host(host) => row.from.kind == EndKind::Node && row.from.name == format!("h{host}"),
        Sender::Device | Sender::Internet => row.from.kind != EndKind::Workload,
    };
    is_source
        && match (flow.to, model.receiver(flow)) {
            (Target::Host(host), _) => {
                row.to.kind == EndKind::Node && row.to.name == format!("h{host}")
            }
            (Target::Further(_), _) | (_, None) => row.to.addresses.is_some(),
            (_, Some((id, _))) => pod_of(&row.to) == Some(id),
        }
        && (flow.to != Target::Internet || row.to.addresses == Some(server.ip().into()))
}

impl Hosts {
    pub(super) fn compare_record(&self, model: &Model, step: usize) -> Outcome {
        let asker = HOSTS.into_iter().find(|host| model.is_present(*host));
        let Some(asker) =
            asker.filter(|_| !Exemption::ConnectionLimit.skips_if(self.mesh.low_limit))
        else {
            return Ok(());
        };
        let mut watched =
            Vec::from_iter(self.traffic().flows.values().map(|one| (one.flow, one.ends.1)));
        watched.retain(|(flow, _)| {
            let has_pod = matches!(flow.from, Sender::Pod(_)) || model.receiver(*flow).is_some();
            has_pod
                && !matches!(flow.to, Target::Group(_))
                && model.hosts_of(*flow).into_iter().all(|host| model.is_present(host))
        });
        let arrives = |flow: Flow| matches!(model.fate(flow), Fate::Arrives(_));
        let countable =
            watched.iter().filter(|(flow, _)| arrives(*flow)).filter_map(|&(flow, server)| {
                match flow.to {
                    Target::Pod(id) => Some((flow, server, Machine::Pod(id))),
                    Target::Host(host) => Some((flow, server, Machine::Host(host))),
                    Target::Device(lan) => Some((flow, server, Machine::Device(lan))),
                    Target::Internet => Some((flow, server, Machine::Internet)),
                    _ => None,
                }
            });
        if let Some((flow, server, machine)) = countable.cycle().nth(step) {
            self.await_else(Fault::Record, || {
                let port = LAST_PORT.replace(LAST_PORT.get() + 1);
                self.connect(flow, machine, (server.ip(), port).into())
                    .map_err(|error| format!("{flow:?}: {error}"))?;
                match &read(&self.lab, asker, &format!("--port {port}"))?.flows[..] {
                    [row]
                        if has_ends(row, flow, server, model)
                            && (row.outcome, row.connections)
                                == (flows::Outcome::Answered, COUNTED) =>
                    {
                        Ok(())
                    }
                    rows => {
                        Err(format!("{COUNTED} connections of {flow:?} are listed as {rows:?}"))
                    }
                }
            })?;
        }
        self.await_else(Fault::Record, || {
            let list = read(&self.lab, asker, &format!("--port {PORT}"))?;
            for &(flow, server) in &watched {
                let outcome = match (flow.from, flow.to) {
                    _ if arrives(flow) => flows::Outcome::Answered,
                    (Sender::Pod(_), Target::Pod(_)) if model.denials(flow) != [None; 2] => {
                        flows::Outcome::Denied
                    }
                    _ => continue,
                };
                if !list
                    .flows
                    .iter()
                    .any(|row| row.outcome == outcome && has_ends(row, flow, server, model))
                {
                    let rows = Vec::from_iter(list.flows.iter().map(|row| {
                        format!("{} > {} {} {}", row.from, row.to, row.outcome, row.connections)
                    }));
                    return Err(format!(
                        "{flow:?} is not listed as {outcome} in {rows:?}: {:?}",
                        list.coverage
                    ));
                }
            }
            let made = self.traffic().made.clone();
            let is_invented = |row: &&flows::Flow| {
                let Some((from, to)) = pod_of(&row.from).zip(pod_of(&row.to)) else { return false };
                let targets = [
                    Target::Pod(to),
                    Target::Service(to),
                    Target::NodePort(to),
                    Target::Further(to),
                ];
                !made
                    .iter()
                    .any(|flow| flow.from == Sender::Pod(from) && targets.contains(&flow.to))
            };
            let mut answered =
                list.flows.iter().filter(|row| row.outcome == flows::Outcome::Answered);
            answered.find(is_invented).map_or(Ok(()), |row| Err(format!("nobody has made {row:?}")))
        })
    }

    /// Opens and closes the connections that are counted.
    fn connect(&self, flow: Flow, machine: Machine, server: SocketAddr) -> io::Result<()> {
        let traffic = self.traffic();
        let listener = traffic.machines[&machine].0.run(|| TcpListener::bind(server))??;
        let from = traffic.flows.values().find(|one| one.flow == flow).and_then(|one| one.ends.0);
        let open = || {
            Vec::from_iter(
                (0..COUNTED).map(|_| super::flows::socket(server, socket2::Type::STREAM)),
            )
        };
        let clients = traffic.machines[&flow.from.into()].0.run(open)?;
        drop(traffic);
        for client in clients {
            from.iter()
                .try_for_each(|address| client.bind(&SocketAddr::new(*address, 0).into()))?;
            client.connect_timeout(&listener.local_addr()?.into(), Duration::from_secs(3))?;
        }
        Ok(())
    }
}
