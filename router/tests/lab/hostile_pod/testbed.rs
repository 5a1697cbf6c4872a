//! The hostile Pod, its targets on two nodes, and the policies between them.

use std::fmt::Write as _;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use nix::sched::{CpuSet, sched_getcpu, sched_setaffinity};
use nix::unistd::Pid;
use weft_layout::Mac;

use super::attacks::{Attack, Target};
use super::attempt::{ALLOWED, Attempt, CONNECTED, GROUP4, group_mac};
use super::endpoint::{Endpoint, accepted_mark, mark, mark_in};
use super::frames::{Content, Frame, Packet, Wrapping};
use super::protections::run;
use crate::harness::{Lab, PATIENCE};
use crate::policies::{apply, pod, policy};

/// How many frames of a flood are sent at once. Queues and sockets have room for some hundred.
const FLOOD_STEP: usize = 64;

/// The time after which an allowed packet is sent again. A queue may have been full, or the attacker's node may not have known
/// the members of a group yet.
const REPEAT_INTERVAL: Duration = Duration::from_millis(200);

/// The host, name and role of each Pod. Policies select Pods by their role.
const PODS: [(usize, &str, &str); 6] = [
    (1, "attacker", "none"),
    (1, "denied", "egress-denied"),
    (1, "open", "none"),
    (1, "isolated", "isolated"),
    (2, "faropen", "none"),
    (2, "farisolated", "isolated"),
];

/// The endpoints of the attacks.
pub(super) struct Testbed {
    attacker: Endpoint,
    /// A second attacker, see [`Attacker::EgressDenied`].
    denied: Endpoint,
    near: Endpoint,
    near_isolated: Endpoint,
    far: Endpoint,
    far_isolated: Endpoint,
    node: Endpoint,
    outside: Endpoint,
    /// The number of the next mark.
    next: u16,
}

/// The Pod that attacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Attacker {
    /// A Pod that no policy selects.
    Unrestricted,
    /// One whose egress policy allows only port [`ALLOWED`].
    EgressDenied,
}

/// An attack that was sent to a target in a wrapping.
pub(super) struct Sent {
    pub(super) attack: &'static Attack,
    pub(super) wrapping: Wrapping,
    pub(super) target: Target,
    /// Whether it arrived. For [`Target::Service`], whether the connection was accepted.
    pub(super) arrived: bool,
    /// The number of its mark.
    number: u16,
}

impl Testbed {
    /// Creates the Pods and their policies in a mesh of two nodes. The nodes must keep the order of packets.
    pub(super) fn new(lab: &Lab) -> Self {
        for (host, name, role) in PODS {
            pod(lab, host, name, &[&format!("role={role}")]);
        }
        let rule = format!("[{{ports: [{{port: {ALLOWED}, protocol: UDP}}]}}]");
        let selector = |role| format!("podSelector: {{matchLabels: {{role: {role}}}}}");
        let isolated = format!("{{{}, ingress: {rule}}}", selector("isolated"));
        let denied =
            format!("{{{}, policyTypes: [Egress], egress: {rule}}}", selector("egress-denied"));
        apply(lab, &[policy("isolated", &isolated), policy("denied", &denied)].concat(), 2);
        let rows = [1, 2].map(|host| lab.json(host, &["ps", "--json"]).expect("ps answers"));
        let [attacker, denied, near, near_isolated, far, far_isolated] =
            PODS.map(|(host, name, _)| Endpoint::pod(lab, host, name, &rows[host - 1]));
        let node = Endpoint::node(lab);
        let outside = Endpoint::outside(lab, &node);
        // Static entries: the node must not wait for neighbour discovery, nor believe forged answers.
        let mut neighbours = String::new();
        for endpoint in [&attacker, &near, &near_isolated, &far, &far_isolated] {
            for address in endpoint.addresses.all() {
                let mac = endpoint.addresses.mac;
                let entry = format!("{address} lladdr {mac} dev weft nud permanent");
                let _ = writeln!(neighbours, "neighbour replace {entry}");
            }
        }
        run(&lab.namespace(1), "ip -batch -", &neighbours);
        Self { attacker, denied, near, near_isolated, far, far_isolated, node, outside, next: 1 }
    }

    /// Sends attacks, and finds out which arrive.
    pub(super) fn send(
        &mut self,
        attacker: Attacker,
        attacks: Vec<(&'static Attack, Wrapping, Target)>,
    ) -> Vec<Sent> {
        let work = || {
            // Frames from one processor stay in order.
            let mut here = CpuSet::new();
            here.set(sched_getcpu().expect("a processor")).expect("it has a place in the set");
            sched_setaffinity(Pid::from_raw(0), &here).expect("a thread may choose its processor");
            self.open_connections();
            let mut sent = Vec::new();
            for (attack, wrapping, target) in attacks {
                let frames = self.frames(attacker, attack, wrapping, target);
                let Some((number, frames)) = frames else { continue };
                frames.iter().for_each(|frame| self.source(attacker).send(frame));
                self.receive();
                sent.push(Sent { attack, wrapping, target, arrived: false, number });
            }
            // Twice, because the first packet may overtake one that had to wait for a thread.
            self.sync_all(attacker);
            self.sync_all(attacker);
            for sent in &mut sent {
                // The answer of a service arrives at the attacker.
                let service = sent.target == Target::Service;
                let endpoint = if service { &self.attacker } else { self.endpoint(sent.target) };
                sent.arrived = endpoint.arrived.contains_key(&sent.number);
            }
            sent
        };
        // In a separate thread, because later processes of the test must not inherit the choice of the processor.
        std::thread::scope(|scope| scope.spawn(work).join().expect("all frames are sent"))
    }

    /// Sends a frame many times, and returns how often it arrives on the other node.
    pub(super) fn flood(&mut self, attack: &'static Attack, times: usize) -> usize {
        let frames = self.frames(Attacker::Unrestricted, attack, Wrapping::Plain, Target::Far);
        let (number, frames) = frames.expect("floods need no IPv6 range");
        for turn in 1..=times {
            frames.iter().for_each(|frame| self.attacker.send(frame));
            if turn % FLOOD_STEP == 0 || turn == times {
                self.sync(Attacker::Unrestricted, Target::Far);
            }
        }
        self.far.arrived.get(&number).copied().unwrap_or_default()
    }

    /// Returns the frames of an attack, and the number of their mark. `None` if the attack does not exist in this mesh
    /// or wrapping.
    fn frames(
        &mut self,
        attacker: Attacker,
        attack: &Attack,
        wrapping: Wrapping,
        target: Target,
    ) -> Option<(u16, Vec<Vec<u8>>)> {
        let number = self.next;
        self.next += 1;
        let attempt = Attempt {
            own: &self.source(attacker).addresses,
            target: &self.endpoint(target).addresses,
            other: &self.other(target).addresses,
            node: &self.node.addresses,
            mark: mark(number),
            port: 10_000 + number,
        };
        let frames = wrapping.wrap(&(attack.frame)(&attempt)?, number);
        (!frames.is_empty()).then_some((number, frames))
    }

    /// Sends a packet from each target to the Pod that the attacker impersonates, so that connection tracking knows their
    /// connections.
    fn open_connections(&self) {
        for target in [Target::Near, Target::Far, Target::NearIsolated, Target::FarIsolated] {
            let (from, to) = (self.endpoint(target), &self.other(target).addresses);
            let addresses = &from.addresses;
            let mut packets = vec![Packet::udp(addresses.v4, to.v4, (CONNECTED, ALLOWED), mark(0))];
            if let Some((own, to)) = addresses.v6.zip(to.v6) {
                packets.push(Packet::udp(own, to, (CONNECTED, ALLOWED), mark(0)));
            }
            for packet in packets {
                let content = Content::Ip(packet);
                let frame = Frame { from: addresses.mac, to: to.mac, content };
                from.send(&Wrapping::Plain.wrap(&frame, 0).concat());
            }
        }
    }

    /// Waits until all packets that were sent have arrived or were dropped.
    fn sync_all(&mut self, attacker: Attacker) {
        const TARGETS: [Target; 6] = [
            Target::Near,
            Target::Far,
            Target::NearIsolated,
            Target::FarIsolated,
            Target::Node,
            Target::Outside,
        ];
        TARGETS.into_iter().for_each(|target| self.sync(attacker, target));
    }

    /// Waits until the packets that were sent to a target have arrived or were dropped.
    fn sync(&mut self, attacker: Attacker, target: Target) {
        let to = &self.endpoint(target).addresses;
        self.deliver(attacker, target, to.mac, to.v4);
        // Broadcast and multicast take the encrypted path, so packets on kernel paths overtake them.
        if matches!(target, Target::Far | Target::FarIsolated) {
            self.deliver(attacker, target, group_mac(GROUP4.into()), GROUP4);
        }
    }

    /// Sends an allowed packet to these addresses until it arrives at the target.
    fn deliver(&mut self, attacker: Attacker, target: Target, to: Mac, address: Ipv4Addr) {
        let number = self.next;
        self.next += 1;
        let own = &self.source(attacker).addresses;
        let packet = Packet::udp(own.v4, address, (10_000 + number, ALLOWED), mark(number));
        let frame = Frame { from: own.mac, to, content: Content::Ip(packet) };
        let frame = Wrapping::Plain.wrap(&frame, 0).concat();
        let (start, mut next_attempt) = (Instant::now(), Duration::ZERO);
        loop {
            if start.elapsed() >= next_attempt {
                self.source(attacker).send(&frame);
                next_attempt = start.elapsed() + REPEAT_INTERVAL;
            }
            self.receive();
            if self.endpoint(target).arrived.contains_key(&number) {
                return;
            }
            assert!(start.elapsed() < PATIENCE, "no packet to {address} arrives at {target:?}");
            std::thread::sleep(Duration::from_micros(100));
        }
    }

    fn receive(&mut self) {
        let endpoints = [
            &mut self.near,
            &mut self.near_isolated,
            &mut self.far,
            &mut self.far_isolated,
            &mut self.node,
            &mut self.outside,
        ];
        endpoints.into_iter().for_each(|endpoint| endpoint.receive(mark_in));
        self.attacker.receive(accepted_mark);
    }

    fn source(&self, attacker: Attacker) -> &Endpoint {
        match attacker {
            Attacker::Unrestricted => &self.attacker,
            Attacker::EgressDenied => &self.denied,
        }
    }

    /// Returns the Pod that the attacker impersonates to this target.
    fn other(&self, target: Target) -> &Endpoint {
        if target == Target::NearIsolated { &self.near } else { &self.near_isolated }
    }

    fn endpoint(&self, target: Target) -> &Endpoint {
        match target {
            Target::Near => &self.near,
            Target::Far => &self.far,
            Target::NearIsolated => &self.near_isolated,
            Target::FarIsolated => &self.far_isolated,
            Target::Node | Target::Service => &self.node,
            Target::Outside => &self.outside,
        }
    }
}
