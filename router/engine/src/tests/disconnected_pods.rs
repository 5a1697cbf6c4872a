//! Tests of a node that was removed from the ring while it was unreachable.

use super::*;

/// The ID of the link between the two engines of a [`Pair`].
const LINK: u64 = 1;

/// Two engines with a link between them.
struct Pair {
    engines: [Engine; 2],
    disks: [BTreeMap<Kind, Saved>; 2],
    /// The messages in flight to each engine.
    inbox: [VecDeque<Vec<u8>>; 2],
    second: u64,
}

impl Pair {
    /// Creates a founder, and a node that has received a range from it and assigned addresses to `pods`.
    fn with_pods(pods: &[&str]) -> Self {
        let engines = [founder(1, Restored::default()), engine(2, Init::Auto, Restored::default())];
        let mut pair =
            Self { engines, disks: Default::default(), inbox: Default::default(), second: 0 };
        pair.connect();
        pair.run(5);
        for pod in pods {
            attach(&mut pair.engines[1], request(pod), at(pair.second));
            pair.run(5);
        }
        assert_eq!(pair.engines[1].select(&AttachmentQuery::default()).len(), pods.len());
        pair
    }

    fn connect(&mut self) {
        let now = at(self.second);
        let boot = self.second;
        self.engines[0].mesh.handle_admitted(&link(LINK, 2, true, boot, 1), now);
        self.engines[1].mesh.handle_admitted(&link(LINK, 1, false, boot, 1), now);
    }

    fn disconnect(&mut self) {
        for engine in &mut self.engines {
            engine.mesh.handle_closed(LINK, "cut", at(self.second));
        }
        self.inbox = Default::default();
    }

    /// Removes the second node on the first one while they are disconnected.
    fn remove_second(&mut self) {
        self.disconnect();
        let request = weft_api::peers::RemoveRequest {
            peers: vec![identity(2).name().to_string()],
            force: false,
        };
        call(|caller| self.engines[0].remove(caller, &request, at(self.second)));
        self.run(2);
    }

    /// Carries out the outputs of an engine. Returns those that are neither writes nor messages.
    fn drain(&mut self, index: usize) -> Vec<Output> {
        let outputs = drain(&mut self.engines[index], &mut self.disks[index], at(self.second));
        let mut left = Vec::new();
        for output in outputs {
            match output {
                Output::Send { bytes, .. } => self.inbox[1 - index].push_back(bytes),
                other => left.push(other),
            }
        }
        left
    }

    /// Lets seconds pass, and delivers all messages.
    fn run(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.second += 1;
            for engine in &mut self.engines {
                engine.handle_timeout(at(self.second));
            }
            loop {
                for index in 0..2 {
                    self.drain(index);
                }
                let Some(to) = (0..2).find(|to| !self.inbox[*to].is_empty()) else { break };
                let bytes = self.inbox[to].pop_front().unwrap();
                self.engines[to].mesh.handle_message(LINK, &bytes, at(self.second));
            }
        }
    }

    /// Delivers messages until the second engine orders Pods to be disconnected. Returns its outputs without carrying
    /// them out.
    fn run_until_disconnect(&mut self) -> Vec<Output> {
        for _ in 0..30 {
            self.second += 1;
            self.engines[0].handle_timeout(at(self.second));
            self.engines[1].handle_timeout(at(self.second));
            for _ in 0..100 {
                self.drain(0);
                let Some(bytes) = self.inbox[1].pop_front() else {
                    self.drain(1);
                    let Some(bytes) = self.inbox[0].pop_front() else { break };
                    self.engines[0].mesh.handle_message(LINK, &bytes, at(self.second));
                    continue;
                };
                self.drain(1);
                self.engines[1].take_tables_changed();
                self.engines[1].mesh.handle_message(LINK, &bytes, at(self.second));
                self.engines[1].settle(at(self.second));
                if self.engines[1].pods.has_pods_to_disconnect() {
                    return std::iter::from_fn(|| self.engines[1].poll_output()).collect();
                }
            }
        }
        panic!("the removed node never disconnects its Pods");
    }
}

#[test]
fn removed_node_has_no_peers_until_its_pods_are_disconnected() {
    let mut pair = Pair::with_pods(&["a", "b"]);
    let before = pair.engines[1].select(&query("a"));
    pair.remove_second();
    assert_eq!(
        pair.engines[1].pods.disconnected().count(),
        0,
        "the node does not know of its removal yet"
    );
    pair.connect();

    let outputs = pair.run_until_disconnect();
    assert!(pair.engines[1].take_tables_changed(), "the forwarding tables change first");
    let orders: Vec<_> = outputs
        .iter()
        .filter_map(|output| match output {
            Output::DisconnectPods { token, ports } => Some((*token, ports.clone())),
            _ => None,
        })
        .collect();
    assert_eq!(orders.len(), 1);
    let ifnames: Vec<_> = orders[0].1.iter().map(|port| port.ifname.clone()).collect();
    assert_eq!(ifnames, ["a", "b"].map(|pod| weft_layout::host_ifname(pod, "eth0")));
    let refused = "cannot disconnect a: Device or resource busy";
    pair.engines[1].pods.handle_disconnected(orders[0].0, Err(refused.to_owned()));
    assert!(
        pair.engines[1].pods.has_pods_to_disconnect(),
        "a Pod with a revoked address is still connected"
    );
    assert!(pair.engines[1].status(at(pair.second)).warnings.iter().any(|text| text == refused));
    pair.engines[1].pods.handle_disconnected(orders[0].0, Ok(()));
    pair.engines[1].settle(at(pair.second));
    assert!(
        !pair.engines[1].pods.has_pods_to_disconnect() && pair.engines[1].take_tables_changed()
    );
    assert!(!pair.engines[1].status(at(pair.second)).warnings.iter().any(|text| text == refused));

    for output in outputs {
        if let Output::Save { kind, token, what } = output {
            pair.disks[1].entry(kind).or_default().write(what);
            pair.engines[1].handle_saved(kind, token, at(pair.second));
        }
    }
    let status = pair.engines[1].status(at(pair.second));
    for words in [
        "eth0 of a is disconnected",
        "eth0 of b is disconnected",
        "removed from the ring",
        "weft reset",
    ] {
        assert!(status.warnings.iter().any(|text| text.contains(words)), "{words}: {status:?}");
    }
    let after = pair.engines[1].select(&query("a"));
    assert!(after[0].fenced.is_some());
    assert_eq!((&after[0].ips, &after[0].mac), (&before[0].ips, &before[0].mac));

    // The Pod gets no other addresses, but can be detached.
    let refused = attach(&mut pair.engines[1], request("a"), at(pair.second));
    pair.drain(1);
    assert!(refused.reply().unwrap_err().message.contains("disconnected"));
    let detached = detach(&mut pair.engines[1], &query("a"), at(pair.second));
    pair.drain(1);
    assert_eq!(detached.reply().unwrap().detached.len(), 1);

    // After a restart, the other Pod is still known, and is disconnected again.
    let mut again = engine(2, Init::Auto, restored(&pair.disks[1]));
    assert!(again.pods.has_pods_to_disconnect());
    drain(&mut again, &mut pair.disks[1], at(0));
    assert!(!again.pods.has_pods_to_disconnect() && again.pods.disconnected().count() == 1);
}

#[test]
fn address_revoked_before_the_reply_is_not_assigned() {
    let mut pair = Pair::with_pods(&["a"]);
    pair.remove_second();
    pair.connect();
    // The address is allocated and being written when the removal arrives.
    pair.drain(1);
    let late = attach(&mut pair.engines[1], request("late"), at(pair.second));
    pair.engines[1].settle(at(pair.second));
    let held: Vec<_> = std::iter::from_fn(|| pair.engines[1].poll_output()).collect();
    let outputs = pair.run_until_disconnect();
    for output in held.into_iter().chain(outputs) {
        match output {
            Output::Save { kind, token, .. } => {
                pair.engines[1].handle_saved(kind, token, at(pair.second));
            }
            Output::DisconnectPods { token, .. } => {
                pair.engines[1].pods.handle_disconnected(token, Ok(()));
            }
            _ => {}
        }
    }
    pair.drain(1);
    assert!(late.reply().is_err());
    assert!(pair.engines[1].select(&query("late")).is_empty());
    assert_eq!(pair.engines[1].pods.disconnected().count(), 1);
}

#[test]
fn pod_without_valid_address_is_disconnected_at_start() {
    let mut disk = BTreeMap::new();
    let mut engine = founder(1, Restored::default());
    attach(&mut engine, request("a"), at(1));
    drain(&mut engine, &mut disk, at(1));
    // The attachments are newer than the allocations. This happens if an old copy of the disk is restored.
    let mut saved = read_attachments(&disk[&Kind::Attachments]).unwrap();
    saved.push(Attachment {
        container: "b".to_owned(),
        ips: vec!["10.32.0.9/12".parse().unwrap()],
        ..saved[0].clone()
    });
    let snapshot = serde_json::to_vec(&saved).unwrap();
    disk.insert(Kind::Attachments, Saved { snapshot, appended: Vec::new() });

    let mut engine = founder(1, restored(&disk));
    assert!(engine.pods.has_pods_to_disconnect());
    drain(&mut engine, &mut disk, at(0));
    assert!(engine.select(&query("a"))[0].fenced.is_none());
    assert!(engine.select(&query("b"))[0].fenced.is_some());
    assert_eq!(engine.status(at(0)).ipam.active, 1);
}
