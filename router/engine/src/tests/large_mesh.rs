//! Meshes of many nodes, with an event queue instead of a network. The engines are the real ones, with their choice of
//! neighbours, sessions, gossip and paths. QUIC, the data plane and the disk are simulated.
//!
//! `WEFT_MESH_NODES` changes the number of nodes, and `WEFT_MESH_SEED` the history.

mod addresses;
mod agreement;
mod conditions;
mod dataplane;
mod ephemeral;
mod failover;
mod figures;
mod fleets;
mod health;
mod histories;
mod lans;
mod loss;
mod outside;
mod scenarios;
mod shell;
mod simulator;
mod streams;
mod transfers;
mod transport;
mod underlay;
mod uplinks;

use std::str::FromStr;

use weft_api::peers::RemoveRequest;

use super::*;
use simulator::{LargeMesh, SimulatedNode};
use underlay::{Nat, Place, Underlay, address};

/// The default of `--conn-limit`.
const CONN_LIMIT: usize = 200;

/// Returns the value of an environment variable, or a default.
fn setting<T: FromStr>(name: &str, default: T) -> T {
    let parse = |text: String| text.parse().unwrap_or_else(|_| panic!("{name} must be a number"));
    std::env::var(name).map_or(default, parse)
}

impl LargeMesh {
    fn name(&self, host: usize) -> PeerName {
        self.hosts[host].engine.name()
    }

    fn living(&self) -> impl Iterator<Item = &SimulatedNode> {
        self.hosts.iter().filter(|host| host.is_alive)
    }

    /// Returns whether all living nodes fulfil a condition.
    fn all(&self, condition: impl Fn(&Engine) -> bool) -> bool {
        self.living().all(|host| condition(&host.engine))
    }

    /// Returns the sum of a figure of all living nodes.
    fn sum(&self, figure: impl Fn(&SimulatedNode) -> usize) -> usize {
        self.living().map(figure).sum()
    }

    /// Returns whether each living node reaches all others, can serve Pods, and has the same ring.
    fn is_complete(&self) -> bool {
        let others = self.living().count() - 1;
        let routes = self.living().next().unwrap().engine.routes();
        self.all(|engine| engine.mesh.node.ready())
            && self.all(|engine| {
                engine.mesh.node.topology().reachable().count() == others
                    && engine.routes() == routes
            })
    }

    /// Removes a node from the ring, by a command on another one.
    fn remove(&mut self, dead: usize, on: usize) {
        let request = RemoveRequest { peers: vec![self.name(dead).to_string()], force: false };
        self.command(on, |engine, now| call(|caller| engine.remove(caller, &request, now)));
    }

    /// Describes the nodes that reach the fewest others: the reachable nodes, and the links, those of neighbours with a star.
    fn describe(&self) -> String {
        let describe = |SimulatedNode { engine, .. }: &SimulatedNode| {
            let reachable = engine.mesh.node.topology().reachable().count();
            let links = engine.mesh.links().map(|(peer, link)| {
                let star = if link.purpose.is_neighbour() { "*" } else { "" };
                format!("{}{star}", self.names[&peer])
            });
            let links = links.collect::<Vec<_>>().join(" ");
            let (name, state) = (&engine.settings.nickname, engine.mesh.node.ipam_state());
            format!(
                "{name}: reaches {reachable}, {state}, links {links}, dials {:?}\n",
                engine.mesh.connector.attempts()
            )
        };
        let mut nodes = Vec::from_iter(self.living());
        nodes.sort_by_key(|node| node.engine.mesh.node.topology().reachable().count());
        nodes.into_iter().take(100).map(describe).collect()
    }
}
