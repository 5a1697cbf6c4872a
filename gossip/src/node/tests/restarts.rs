//! Tests of what a restart costs the neighbours, however messages, writes and timers interleave.

use rand_core::Rng;

use super::{
    objects::{WALL, pod, row, write},
    *,
};

/// Enough for the records of a node to need several messages.
const PODS: u16 = 400;

fn set_pods(node: &mut Node, now: Time) {
    let named = |n: u16| {
        let [high, low] = n.to_be_bytes();
        (n.to_string(), pod(&format!("web-{n}"), [10, 32, high, low].into()))
    };
    assert!(node.set_pods((0..PODS).map(named).collect(), now).is_empty());
}

impl Mesh {
    /// Lets two nodes take single steps in random order. Returns the bytes that the first one has received.
    fn interleave(&mut self, pace: Duration) -> usize {
        let mut received = 0;
        for _ in 0..2000 {
            let choice = self.nodes[0].rng.next_u32() as usize;
            let (at, now) = (choice % 2, self.now);
            let node = &mut self.nodes[at];
            match choice / 2 % 8 {
                0 => {
                    let Some(persist) = node.poll_persist() else { continue };
                    self.disks[at].write(persist.what);
                    node.persisted(persist.token, now);
                }
                1 => self.now = now + pace,
                2 if node.poll_timeout().is_some_and(|due| due <= now) => node.handle_timeout(now),
                _ => {
                    let Some(transmit) = node.poll_transmit() else { continue };
                    received += at * transmit.bytes.len();
                    let from = node.name;
                    self.nodes[1 - at].handle_message(from, &transmit.bytes, now).unwrap();
                }
            }
        }
        received
    }
}

#[test]
fn restarted_node_sends_only_what_has_changed() {
    let mut mesh = row(2);
    set_pods(&mut mesh.nodes[1], mesh.now);
    write(&mut mesh.nodes[1], "large", Some(&"x".repeat(30_000)), mesh.now);
    for round in 0..40 {
        mesh.pass(Duration::from_secs(30));
        assert!(mesh.agree());
        mesh.disconnect(0, 1);
        let config = Config { boot_id: 100 + round, ..config(2, Init::Observer) };
        mesh.nodes[1] =
            Node::new(config, identity(2), [2; 32], Some(&mesh.disks[1]), mesh.now).unwrap();
        mesh.nodes[1]
            .set_clock(WALL + u64::try_from(mesh.now.since_start().as_millis()).unwrap(), mesh.now);
        set_pods(&mut mesh.nodes[1], mesh.now);
        mesh.connect(0, 1);
        let received = mesh.interleave(Duration::from_millis(1 << (round % 8)));
        assert!(received < 20_000, "{received} bytes in round {round}");
    }
}
