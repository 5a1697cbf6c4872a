//! Simulates many nodes in one process. Each has the same watches and status updates as a daemon.
//! `scripts/bench herd` uses it to load an API server.
//!
//!     herd KUBECONFIG NODES
//!
//! The nodes are `herd-0`, `herd-1` and so on, and their Node objects must exist. Whenever the sums
//! change, it prints a line of JSON: the number of working watches, the number of all watches, and
//! the number of objects and Nodes received since the start.

use std::collections::BTreeSet;
use std::error::Error;
use std::path::PathBuf;
use std::time::Duration;

use tokio::sync::mpsc;
use weft_kubernetes::{Access, Event, Kubernetes, Resource, Settings, StatusUpdate};

/// The same size as the daemon's queue.
const EVENTS: usize = 1024;

/// The minimum time between two lines.
const PAUSE: Duration = Duration::from_millis(100);

#[derive(Default, PartialEq, Clone)]
struct Sums {
    working: BTreeSet<(usize, Resource)>,
    applied: u64,
    nodes: u64,
    named: u64,
}

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().collect();
    let [_, kubeconfig, nodes] = arguments.as_slice() else {
        return Err("usage: herd KUBECONFIG NODES".into());
    };
    let nodes: usize = nodes.parse()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(herd(kubeconfig.into(), nodes))
}

async fn herd(kubeconfig: PathBuf, nodes: usize) -> Result<(), Box<dyn Error>> {
    let (sender, mut receiver) = mpsc::channel(EVENTS);
    let mut clients = Vec::new();
    for number in 0..nodes {
        let settings = Settings {
            access: Access::Kubeconfig(kubeconfig.clone()),
            server: None,
            node: format!("herd-{number}"),
            peer: format!("{number:064x}"),
            ranges: None,
        };
        let (events, mut own) = mpsc::channel(EVENTS);
        let client = Kubernetes::start(settings, events)?;
        client.publish(StatusUpdate::Node { up: true, message: "weft serves Pods".to_owned() });
        clients.push(client);
        let sender = sender.clone();
        tokio::spawn(async move {
            while let Some(event) = own.recv().await {
                if sender.send((number, event)).await.is_err() {
                    return;
                }
            }
        });
    }
    let (mut sums, mut printed) = (Sums::default(), None);
    let mut tick = tokio::time::interval(PAUSE);
    loop {
        tokio::select! {
            Some((number, event)) = receiver.recv() => sums.take(number, event),
            _ = tick.tick() => {
                if printed.as_ref() != Some(&sums) {
                    println!(
                        "{{\"working\": {}, \"watches\": {}, \"applied\": {}, \"nodes\": {}, \"named\": {}}}",
                        sums.working.len(),
                        nodes * Resource::ALL.len(),
                        sums.applied,
                        sums.nodes,
                        sums.named
                    );
                    printed = Some(sums.clone());
                }
            }
        }
    }
}

impl Sums {
    fn take(&mut self, number: usize, event: Event) {
        match event {
            Event::Watching(resource) => {
                self.working.insert((number, resource));
            }
            Event::Failing { resource, .. } => {
                self.working.remove(&(number, resource));
            }
            Event::Applied(..) | Event::Deleted(..) => self.applied += 1,
            Event::Nodes(nodes) => {
                self.nodes += 1;
                // The last list is complete when its length is the number of nodes.
                let named = nodes.iter().filter(|node| node.peer.is_some()).count();
                self.named = u64::try_from(named).unwrap_or(u64::MAX);
            }
            Event::Listed(..) | Event::Ranges(_) | Event::PublishError(_) => {}
        }
    }
}
