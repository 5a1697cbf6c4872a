//! Measures a mesh for `scripts/bench gossip`: what it costs, and how fast it is.

use nix::time::{ClockId, clock_gettime};
use weft_gossip::{LinkState, ObjectKey};

use super::*;

/// Of this many nodes, one may learn of a change late.
const MOST: usize = 1000;

/// The number of changes that are measured, each from another node.
const CHANGES: usize = 9;

/// The length of a probe or reply with its IPv4 and UDP headers, in bytes.
const PROBE: f64 = 69.0;

/// More bytes than the caches of a processor hold.
const EVICTED: usize = 128 << 20;

/// Returns the processor time of this thread so far, in seconds.
fn processor_time() -> f64 {
    Duration::from(clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).unwrap()).as_secs_f64()
}

/// The cost of a phase for an average node.
#[derive(Debug, serde::Serialize)]
struct Cost {
    /// The simulated time until the phase had reached its goal, and the time after it.
    seconds: f64,
    tail: u64,
    gossip_bytes: f64,
    probe_bytes: f64,
    /// The records that were new, and those that arrived although they were known.
    new: f64,
    repeated: f64,
    /// The processor time, including that of the simulator.
    processor_seconds: f64,
}

impl LargeMesh {
    /// Starts nodes at the same time, and runs until they are idle. Returns the mesh and the cost of its start.
    fn started(nodes: usize) -> (Self, Cost) {
        let mut mesh = Self::new(nodes, CONN_LIMIT);
        mesh.has_disks = false;
        // The links that were needed at the start end after a minute.
        let cost = mesh.measure(120, |mesh| {
            mesh.await_that(600, Self::is_complete);
        });
        (mesh, cost)
    }

    /// Runs a phase and then some more seconds, and returns the cost of both.
    fn measure(&mut self, tail: u64, phase: impl FnOnce(&mut Self)) -> Cost {
        let totals = |mesh: &Self| {
            let sum =
                |figure: fn(&SimulatedNode) -> f64| mesh.hosts.iter().map(figure).sum::<f64>();
            [
                sum(|host| host.sent as f64),
                sum(|host| host.probes as f64 * PROBE),
                sum(|host| host.engine.mesh.gossip_stats().records_merged as f64),
                sum(|host| host.engine.mesh.gossip_stats().records_stale as f64),
                processor_time(),
            ]
        };
        let (start, before) = (self.now, totals(self));
        phase(self);
        let seconds = self.now.since(start).as_secs_f64();
        self.run(tail);
        let after = totals(self);
        let [gossip_bytes, probe_bytes, new, repeated, processor_seconds] =
            std::array::from_fn(|at| (after[at] - before[at]) / self.hosts.len() as f64);
        let cost =
            Cost { seconds, tail, gossip_bytes, probe_bytes, new, repeated, processor_seconds };
        println!("{cost:.3?}, {} dials so far", self.dials);
        cost
    }

    /// Returns the share of a core that an average node needs if its state is never in the processor's caches. Otherwise
    /// only small meshes fit into them, which makes their nodes seem cheaper.
    fn load_with_cold_caches(&mut self, seconds: u64) -> f64 {
        let mut other_data = vec![0_u8; EVICTED];
        let (end, mut spent) = (self.now + Duration::from_secs(seconds), 0.0);
        while self.now < end {
            other_data.iter_mut().step_by(64).for_each(|byte| *byte ^= 1);
            std::hint::black_box(&mut other_data);
            let before = processor_time();
            self.run_until(self.now + self.underlay.latency);
            spent += processor_time() - before;
        }
        spent / seconds as f64 / self.hosts.len() as f64
    }

    /// Writes an object on a node, and runs until nearly all nodes have it.
    fn spread_change(&mut self, number: usize) {
        let key = ObjectKey {
            kind: "Namespace".into(),
            namespace: String::new(),
            name: format!("n{number}"),
        };
        let change = vec![(key.clone(), Some(vec![1; 300]))];
        let writer = (1 + number * 37) % self.hosts.len();
        self.command(writer, |engine, now| engine.mesh.node.write_objects(change, now)).unwrap();
        self.await_that(60, |mesh| {
            let late =
                mesh.living().filter(|host| host.engine.mesh.node.object(&key, mesh.now).is_none());
            late.count() <= mesh.hosts.len() / MOST
        });
    }

    /// Returns the number of links whose direct path counts as failed.
    fn failed_links(&self) -> usize {
        self.sum(|SimulatedNode { engine, .. }| {
            let links = engine.mesh.node.topology().links_of(engine.name()).iter();
            links.filter(|link| matches!(link.state, LinkState::Relayed | LinkState::Dead)).count()
        })
    }
}

/// Prints the figures as one line of JSON.
#[test]
fn figures_of_a_mesh() {
    let nodes = setting("WEFT_MESH_NODES", 12);
    let (mut mesh, start) = LargeMesh::started(nodes);
    let idle = mesh.measure(0, |mesh| mesh.run(60));
    let cold_load = mesh.load_with_cold_caches(setting("WEFT_MESH_COLD_SECONDS", 1));
    let links = mesh.sum(|host| host.engine.mesh.links().count()) / 2;
    let changes: Vec<Cost> =
        (0..CHANGES).map(|n| mesh.measure(2, |mesh| mesh.spread_change(n))).collect();

    let new = mesh.add(Place::default(), &[0]);
    let name = mesh.name(new);
    let join = mesh.measure(20, |mesh| {
        mesh.await_that(60, LargeMesh::is_complete);
    });
    mesh.hosts[new].is_alive = false;
    let death = mesh.measure(20, |mesh| {
        mesh.await_that(60, |mesh| mesh.all(|engine| !engine.mesh.is_in_mesh(name)));
    });
    mesh.remove(new, 1);
    let removal = mesh.measure(10, |mesh| {
        mesh.await_that(120, |mesh| mesh.all(|engine| engine.mesh.node.ipam().is_gone(name)));
    });

    // A failed path needs at least a second to return.
    mesh.underlay.loss = 0.05;
    let mut false_alarms = 0;
    let lossy = mesh.measure(0, |mesh| {
        for _ in 0..60 * setting("WEFT_MESH_MINUTES", 2) {
            mesh.run(1);
            false_alarms += mesh.failed_links();
        }
    });
    let figures = serde_json::json!({
        "nodes": nodes, "links": links, "start": start, "idle": idle, "changes": changes, "join": join,
        "newcomer_bytes": mesh.hosts[new].received, "death": death, "removal": removal, "lossy": lossy,
        "false_alarms": false_alarms, "cold_load": cold_load,
    });
    println!("{figures}");
    // The benchmark judges the figures itself.
    assert!(false_alarms == 0 || std::env::var_os("WEFT_MESH_NODES").is_some());
}
