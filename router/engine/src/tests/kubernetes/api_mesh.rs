//! A mesh of engines in API mode, in virtual time.

use super::*;

/// Several engines in API mode, connected to each other.
pub(super) struct ApiMesh {
    pub(super) engines: Vec<Engine>,
    disks: Vec<BTreeMap<Kind, Saved>>,
    pub(super) now: Time,
    pub(super) disconnected: BTreeSet<usize>,
    pub(super) nodes: Vec<NodeInfo>,
}

impl ApiMesh {
    /// Creates nodes that have received no events yet.
    pub(super) fn new(count: u8) -> Self {
        let engines = (1..=count).map(|n| in_api_mode(n, Init::Auto, Restored::default()));
        let disks = (0..count).map(|_| BTreeMap::new()).collect();
        let nodes = (1..=count).map(|n| node(n, None)).collect();
        Self { engines: engines.collect(), disks, now: at(0), disconnected: BTreeSet::new(), nodes }
    }

    /// Connects all nodes that are not disconnected.
    pub(super) fn connect(&mut self) {
        for a in 0..self.engines.len() {
            for b in 0..self.engines.len() {
                if a < b && !self.disconnected.contains(&a) && !self.disconnected.contains(&b) {
                    self.link(a, b, true);
                    self.link(b, a, false);
                }
            }
        }
        self.settle();
    }

    /// Ends all connections of a node.
    pub(super) fn disconnect(&mut self, node: usize) {
        self.disconnected.insert(node);
        for other in (0..self.engines.len()).filter(|other| *other != node) {
            self.engines[other].mesh.handle_closed(node as u64, "timed out", self.now);
            self.engines[node].mesh.handle_closed(other as u64, "timed out", self.now);
        }
        self.settle();
    }

    fn link(&mut self, at: usize, to: usize, dialled: bool) {
        let peer = u8::try_from(to + 1).unwrap();
        self.engines[at].mesh.handle_admitted(&link(to as u64, peer, dialled, 5, 1), self.now);
    }

    /// Delivers messages, completes writes and replies to probes until no outputs are left.
    fn settle(&mut self) {
        loop {
            let mut quiet = true;
            for at in 0..self.engines.len() {
                while let Some(output) = poll(&mut self.engines[at], self.now) {
                    quiet = false;
                    self.carry_out(at, output);
                }
            }
            if quiet {
                return;
            }
        }
    }

    fn carry_out(&mut self, at: usize, output: Output) {
        let now = self.now;
        match output {
            Output::Save { kind, token, what } => {
                self.disks[at].entry(kind).or_default().write(what);
                self.engines[at].handle_saved(kind, token, now);
            }
            Output::Policy { token, .. } => self.engines[at].policy.handle_event(enforced(token)),
            Output::Host { token, .. } => self.engines[at].pods.handle_host(token, Ok(())),
            Output::Send { link, bytes } => {
                let to = usize::try_from(link).unwrap();
                if !self.disconnected.contains(&at) && !self.disconnected.contains(&to) {
                    self.engines[to].mesh.handle_message(at as u64, &bytes, now);
                }
            }
            Output::Probe { peer, token, .. } => {
                self.engines[at].mesh.handle_probe_reply(peer, token, now);
            }
            Output::Kubernetes(StatusUpdate::Node { .. }) => {
                // The Node gets the name at once.
                self.nodes[at].peer = Some(self.engines[at].settings.name.to_string());
            }
            Output::Reply(reply) => reply.send(),
            _ => {}
        }
    }

    pub(super) fn list(&mut self, at: usize) {
        let nodes = self.nodes.clone();
        let now = self.now;
        handle(&mut self.engines[at], Event::Nodes(nodes), now);
        self.settle();
    }

    pub(super) fn run(&mut self, seconds: u64) {
        for _ in 0..seconds * 2 {
            self.now += Duration::from_millis(500);
            for at in 0..self.engines.len() {
                let now = self.now;
                self.engines[at].handle_timeout(now);
            }
            self.settle();
        }
    }

    pub(super) fn rings(&self) -> usize {
        let conflicts = |engine: &Engine| engine.mesh.node.warnings();
        assert!(self.engines.iter().all(|engine| conflicts(engine).is_empty()));
        let owned: u64 = self.engines.iter().map(|engine| engine.status(self.now).ipam.owned).sum();
        usize::try_from(owned).unwrap() / (1 << 20)
    }
}
