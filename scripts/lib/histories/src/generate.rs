//! Turns a seed into a history.

use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};

use crate::world::HOSTS;
use crate::{
    Damage, End, Exit, Harm, History, Mesh, Mode, Model, Namespace, Peer, Pod, PodId, Policy,
    Software, Step, Vpn,
};

/// The number of names for Pods.
pub(crate) const PODS: PodId = 8;

/// The number of first steps that only build, so that the others have something to disturb.
const OPENING: usize = 9;

/// A source of choices that a seed determines.
#[derive(Debug)]
pub struct Dice(ChaCha8Rng);

impl Dice {
    /// Creates the dice of a seed.
    pub fn new(seed: u64) -> Self {
        Self(ChaCha8Rng::seed_from_u64(seed))
    }

    /// Returns a number below `bound`.
    pub fn below(&mut self, bound: u8) -> u8 {
        u8::try_from(self.0.next_u32() % u32::from(bound)).unwrap_or(0)
    }

    /// Returns true in this many of a hundred cases.
    pub fn percent(&mut self, chance: u8) -> bool {
        self.below(100) < chance
    }

    /// Returns one of some values.
    pub fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.0.next_u32() as usize % all.len()]
    }

    fn mesh(&mut self) -> Mesh {
        let nat = self.percent(45);
        Mesh {
            nat,
            tcp_only: nat && self.percent(40),
            metered: self.percent(20),
            slow_line: self.percent(20),
            trusted: self.percent(20),
            dual_stack: self.percent(50),
            locked: self.percent(35),
            low_limit: self.percent(12),
            salt: self.0.next_u32(),
            ..Mesh::default()
        }
    }

    /// Adds the properties that decide between gateways and between paths, and the way in which nodes go.
    fn with_ranks(&mut self, mesh: Mesh) -> Mesh {
        let [priority, metered_spare, lossy, ephemeral] =
            [40, 30, 25, 25].map(|it| self.percent(it));
        Mesh { priority, metered_spare, lossy, ephemeral: ephemeral && !mesh.locked, ..mesh }
    }

    /// Adds the kinds of the hosts that are not plain servers.
    fn with_hosts(&mut self, mesh: Mesh) -> Mesh {
        let [cloud_hub, cloud_spare, second_vpn] =
            [45, 45, 45].map(|it| self.percent(it) && !mesh.trusted);
        Mesh { cloud_hub, cloud_spare, second_vpn, ..mesh }
    }

    fn damage(&mut self) -> Damage {
        let all = [
            Damage::SavedRules,
            Damage::Table(self.below(60)),
            Damage::BridgeFilter,
            Damage::Forwarding,
            Damage::Routes,
            Damage::Rules,
            Damage::Addresses,
            Damage::Bridge(self.pick(&[Harm::Delete, Harm::Down])),
            Damage::Tap(self.pick(&[Harm::Delete, Harm::Down, Harm::Detach])),
            Damage::Ports(self.pick(&[Harm::Down, Harm::Detach])),
            Damage::Blockade,
        ];
        self.pick(&all)
    }

    fn software(&mut self) -> Software {
        let all = [
            Software::Docker,
            Software::Podman,
            Software::Router,
            Software::OneInterface,
            Software::BridgeFilter,
            Software::Firewall(self.percent(60)),
            Software::Vpn(Some(Vpn::WgQuick)),
            Software::Vpn(Some(Vpn::Tailscale)),
            Software::Vpn(None),
            Software::NameServer,
        ];
        self.pick(&all)
    }

    /// Returns a step that lets the ranking of gateways and exits matter, or opens a gateway for other LANs.
    fn site_step(&mut self) -> Step {
        let (host, works) = (self.pick(&HOSTS), self.percent(75));
        match self.below(14) {
            0..4 => Step::Switch(host, works),
            4..7 => Step::Internet(host, works),
            7..10 => Step::Route(host, Some(Mode::Masquerade)),
            _ => Step::Expose(host, true),
        }
    }

    /// Returns any step. The model rejects most of those that need a particular state, so these have more weight.
    fn step(&mut self, is_opening: bool, model: &Model) -> Step {
        let (host, id, app) = (self.pick(&HOSTS), self.below(PODS), self.below(2));
        let namespace = self.pick(&[Namespace::Office, Namespace::Shop, Namespace::Shop]);
        let [is_web, has_gateway, publishes, is_router] =
            [30, 70, 30, 15].map(|it| self.percent(it));
        let pod =
            Pod { host, namespace, app, is_web, has_gateway, publishes, is_router, networks: 0 };
        let end = self.pick(&[End::Clean, End::Clean, End::Crash, End::Crash, End::PowerCut]);
        let adds = is_opening || self.percent(65);
        match self.below(if is_opening { 80 } else { 255 }) {
            0..30 => Step::Attach(id, pod),
            30..55 => Step::Join(id, pod),
            55..62 => {
                let peer = Peer::App(self.below(2));
                let allows = self.pick(&[
                    Peer::Nobody,
                    peer,
                    peer,
                    Peer::Namespace,
                    Peer::Pods,
                    Peer::Outside,
                ]);
                let policy = Policy {
                    app: self.percent(60).then_some(app),
                    is_egress: self.percent(25),
                    allows,
                };
                Step::Policy(host, namespace, self.below(2), adds.then_some(policy))
            }
            62..76 => {
                let mode =
                    self.pick(&[Mode::Masquerade, Mode::Masquerade, Mode::Keep, Mode::Alias]);
                Step::Route(host, adds.then_some(mode))
            }
            76..83 => {
                let mut via = vec![self.pick(&HOSTS[..3]), self.pick(&HOSTS[..3])];
                via.dedup();
                let namespace = self.percent(30).then_some(namespace);
                Step::Exit(host, adds.then_some(Exit { app, namespace, via }))
            }
            83..89 => Step::Detach(id),
            89..90 => Step::Vanish(id),
            90..102 => Step::Move(id, pod),
            102..112 => Step::Label(id, app),
            112..117 => Step::Name(id, is_web),
            117..124 => Step::Expose(host, adds),
            124..127 => Step::Cable(host, false),
            127..140 => Step::Cable(host, true),
            140..142 => Step::Remove(host),
            142..157 => Step::Restart(host, end),
            157..160 => Step::Stop(host, end),
            160..162 => Step::Partition(host),
            162..167 => Step::Damage(host, Damage::Firewall),
            167..175 => Step::Damage(host, self.damage()),
            175..195 if !model.is_running(host) => Step::Damage(host, Damage::Firewall),
            175..222 => Step::Start(host),
            _ => Step::Heal(host),
        }
    }
}

impl History {
    /// Returns the first steps of the history of a seed. Those of other software come in addition to `length`.
    pub fn generate(seed: u64, length: usize) -> Self {
        let mut dice = Dice::new(seed);
        // Bystanders have dice of their own, because only one of the players has them.
        let mut others = Dice::new(!seed);
        let host = others.pick(&HOSTS[1..]);
        let mut members = Dice::new(seed.rotate_left(32));
        let networks = members.percent(40);
        let mut sites = Dice::new(seed.rotate_left(16));
        let targets = sites.percent(50);
        let mut administrator = Dice::new(seed.rotate_left(8));
        let tiers = administrator.percent(50);
        let mut firewall = Dice::new(seed.rotate_left(24));
        let mut tracking = Dice::new(seed.rotate_left(40));
        let [services, partners] = [50, 60].map(|chance| tracking.percent(chance));
        let mesh = Mesh {
            bystanders: Some(host),
            services,
            partners,
            networks,
            tiers,
            targets,
            ..dice.mesh()
        };
        let mesh = Dice::new(seed.rotate_left(56)).with_hosts(mesh);
        let mut model = Model::new(Dice::new(seed.rotate_left(48)).with_ranks(mesh));
        let (mut steps, mut count) = (Vec::new(), 0);
        while count < length {
            let is_opening = count < OPENING;
            let mut step = if !is_opening && sites.percent(16) {
                sites.site_step()
            } else if tiers && administrator.percent(if is_opening { 5 } else { 7 }) {
                administrator.tier_step(&model)
            } else {
                dice.step(is_opening, &model)
            };
            if let Step::Attach(_, pod) | Step::Join(_, pod) | Step::Move(_, pod) = &mut step
                && networks
            {
                pod.networks = members.pick(&[0, 0, 0b1, 0b1, 0b10, 0b11, 0b100, 0b101]);
            }
            if model.allows(&step) {
                let software = Step::Software(host, others.software());
                steps.extend((others.percent(25) && model.allows(&software)).then_some(software));
                model.apply(&step);
                steps.push(step);
                count += 1;
                let forget = Step::Forget(tracking.pick(&HOSTS));
                steps.extend(
                    (!is_opening && tracking.percent(6) && model.allows(&forget)).then_some(forget),
                );
                let filter = Step::Filter(firewall.filter());
                steps.extend(
                    (!is_opening && firewall.percent(15) && model.allows(&filter))
                        .then_some(filter),
                );
            }
        }
        Self { mesh: model.mesh, steps }
    }
}
