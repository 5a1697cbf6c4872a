//! Takes the steps of a history by calls to the engines.

use weft_api::attach::{ChangeRequest, Outbound};
use weft_api::networks::{Exit, ExitRequest, LanRoute, RoutesRequest};
use weft_api::policy::ObjectName;
use weft_crypto::Rights;
use weft_desired::network::HostNetwork;
use weft_gossip::{DiskWrite, ObjectKey};
use weft_histories::world::{HUBS, MACHINE, Network, RANGES, SPARE, group_of, lan_of};
use weft_histories::{End, Mode, Pod, Step};

use super::super::underlay::{IPV6_UPLINK, Line, address_on};
use super::*;

/// The absence after which an ephemeral node is removed. No host is away that long.
const ABSENCE: Duration = Duration::from_secs(1200);

pub(super) fn prefix(network: Network, is_ipv6: bool) -> IpNet {
    network.cidr(0, is_ipv6).parse().unwrap()
}

fn uplinks(host: Host, model: &Model) -> &'static [u8] {
    match model.mesh.salt % 3 {
        1 if model.mesh.dual_stack => &[IPV6_UPLINK],
        2 if model.mesh.dual_stack && host != EDGE => &[IPV6_UPLINK, 0],
        _ => &[0],
    }
}

fn web_label(pod: Pod) -> String {
    format!("dns.weft.internal/web.{}", pod.namespace.as_str())
}

impl Simulation {
    /// Starts the mesh that [`Model::new`] describes.
    pub(super) fn found(&mut self, model: &Model) -> Outcome {
        (1..=if model.mesh.low_limit { LOW_LIMIT.1 } else { EDGE })
            .for_each(|host| self.launch(host, model));
        self.node(EDGE).is_alive = false;
        // A node without the secret joins only a ring that the authority has confirmed.
        let founder = &mut self.node(1).engine;
        let confirmation =
            weft_gossip::Statement::Order(founder.mesh.node.ipam().confirmation().unwrap());
        let signed = weft_gossip::LogEntry::sign(
            &rights::authority(),
            founder.mesh.node.next_statement(),
            1,
            "operator",
            &confirmation,
        );
        self.call(1, |engine, caller, now| engine.publish_statements(caller, &[signed], now))?;
        if model.mesh.lossy {
            self.mesh
                .underlay
                .losses
                .extend([[0, SPARE - 1], [SPARE - 1, 0]].map(|hop| (hop, 0.3)));
        }
        if model.mesh.slow_line {
            self.mesh
                .underlay
                .lines
                .insert(EDGE - 1, Line::new(62_500, Duration::from_millis(200), self.mesh.now));
            self.apply(2, model.mesh.ballast())?;
        }
        self.await_that(|it| it.check_quiet(model))
    }

    pub(super) fn take_step(&mut self, Change { before, step, after, .. }: &Change) -> Outcome {
        let pod = |id| before.pod(id).unwrap();
        match *step {
            Step::Attach(id, pod) => self.attach(id, pod, Vec::new(), after)?,
            Step::Move(id, pod) => match (
                self.attach(id, pod, self.addresses[&id].clone(), after),
                before.refuses(step),
            ) {
                (Ok(()), true) => return Err((Fault::Command, "the address has moved".to_owned())),
                (Err((_, why)), true) if why.contains("kept for") => {}
                (result, _) => result?,
            },
            Step::Join(id, pod) => {
                self.launch(pod.host, after);
                self.attach(id, pod, Vec::new(), after)?;
            }
            Step::Detach(id) | Step::Vanish(id) => {
                self.call(pod(id).host, |engine, caller, now| {
                    engine.detach(caller, &query(&format!("p{id}")), now)
                })?;
                self.pods.remove(&id);
            }
            Step::Label(id, app) => {
                self.label(id, pod(id), "app".to_owned(), Some(app.to_string()))?
            }
            Step::Name(id, is_web) => {
                self.label(id, pod(id), web_label(pod(id)), is_web.then(String::new))?
            }
            Step::Policy(on, namespace, number, Some(policy)) => {
                self.apply(on, vec![policy.manifest(namespace, number)])?
            }
            Step::Policy(on, namespace, number, None) => {
                let namespace = Some(namespace.as_str().to_owned());
                let name = ObjectName {
                    kind: "NetworkPolicy".into(),
                    namespace,
                    name: format!("n{number}"),
                };
                self.call(on, |engine, caller, now| {
                    engine.policy.delete(caller, &[name], false, &mut engine.mesh.node, now)
                })?;
            }
            Step::Tier(on, number, Some(policy)) => {
                self.apply(on, vec![policy.manifest(number)])?
            }
            Step::Tier(on, number, None) => {
                let kind = weft_policy::CLUSTER_POLICY.into();
                let name = ObjectName { kind, namespace: None, name: format!("c{number}") };
                self.call(on, |engine, caller, now| {
                    engine.delete_objects(caller, &[name], false, now)
                })?;
            }
            Step::Route(host, mode) => {
                let routes = after.mesh.families().map(|is_ipv6| LanRoute {
                    network: prefix(Network::Lan(lan_of(host).unwrap()), is_ipv6),
                    alias: (mode == Some(Mode::Alias)).then(|| prefix(Network::Alias, is_ipv6)),
                    keep_addresses: mode == Some(Mode::Keep),
                    priority: after.mesh.priority_of(host),
                });
                let request = match mode {
                    Some(_) => RoutesRequest { add: routes.collect(), remove: Vec::new() },
                    None => RoutesRequest {
                        add: Vec::new(),
                        remove: routes.map(|it| it.network).collect(),
                    },
                };
                self.call(host, |engine, caller, now| {
                    engine.networks.change_routes(caller, &request, &mut engine.mesh, |_| true, now)
                })?;
            }
            Step::Exit(on, ref exit) => {
                let exit = exit.as_ref().map(|exit| Exit {
                    via: exit.via.iter().map(|host| format!("h{host}")).collect(),
                    labels: [("app".to_owned(), exit.app.to_string())].into(),
                    namespace: exit.namespace.map(|it| it.as_str().to_owned()),
                    ..Exit::default()
                });
                let request = ExitRequest { name: "out".into(), exit, can_sign: false };
                self.call(on, |engine, caller, now| engine.change_exit(caller, &request, now))?;
            }
            Step::Expose(host, is_on) => {
                self.call(host, |engine, caller, now| match is_on {
                    true => engine.expose(caller, now),
                    false => engine.pods.unexpose(caller),
                })?;
                // This must neither begin nor end the exposure.
                self.call(host, Engine::take_address)?;
            }
            Step::Cable(host, _) | Step::Switch(host, _) | Step::Internet(host, _) => {
                self.report_network(host, after)
            }
            Step::Remove(host) => {
                self.stop(host, End::PowerCut);
                self.node(host).disk.clear();
                self.identities.entry(host).and_modify(|number| *number = number.wrapping_add(100));
                if after.mesh.ephemeral {
                    let name = self.mesh.name(host - 1);
                    self.mesh.run_until(self.mesh.now + ABSENCE);
                    return self.await_that(|it| {
                        let is_removed = it.node(1).engine.mesh.node.ipam().is_removed(name);
                        is_removed.then_some(()).ok_or(format!("h{host} is still a member"))
                    });
                }
                let request = RemoveRequest { peers: vec![format!("h{host}")], force: false };
                // The command refuses a node that still seems to be alive.
                self.await_that(|it| {
                    it.call(1, |engine, caller, now| engine.remove(caller, &request, now))
                        .map(drop)
                        .map_err(|(_, why)| why)
                })?;
            }
            Step::Restart(host, end) => {
                self.stop(host, end);
                self.start(host, end == End::PowerCut, after)?;
            }
            Step::Stop(host, end) => self.stop(host, end),
            Step::Start(host) => self.start(host, !before.is_on(host), after)?,
            Step::Partition(host) => self.mesh.underlay.places[host - 1].site = 1,
            Step::Heal(host) => self.mesh.underlay.places[host - 1].site = 0,
            Step::Damage(host, _) if !before.is_running(host) => {
                self.node(host).shell.as_mut().unwrap().published.kernel.rules = None
            }
            // The time lets timers fire that short histories would never reach.
            Step::Damage(..) => self.run(15_000),
            Step::Software(..) | Step::Filter(_) | Step::Forget(_) => {}
        }
        Ok(())
    }

    /// Calls the engine of a host, and waits for the reply.
    pub(super) fn call<T: Send + 'static>(
        &mut self,
        host: Host,
        make: impl FnOnce(&mut Engine, Caller<T>, Time),
    ) -> Outcome<T> {
        let made =
            self.mesh.command(host - 1, |engine, now| call(|caller| make(engine, caller, now)));
        self.await_that(|_| if made.is_waiting() { Err("no reply".to_owned()) } else { Ok(()) })?;
        made.reply().map_err(|error| (Fault::Command, error.message))
    }

    fn apply(&mut self, on: Host, manifests: Vec<String>) -> Outcome {
        let object = |manifest: String| {
            let value: serde_json::Value = serde_json::from_str(&manifest).unwrap();
            let [kind, namespace, name] =
                [&value["kind"], &value["metadata"]["namespace"], &value["metadata"]["name"]]
                    .map(|it| it.as_str().unwrap_or_default().to_owned());
            (ObjectKey { kind, namespace, name }, manifest.into_bytes())
        };
        let objects = manifests.into_iter().map(object).collect();
        self.call(on, |engine, caller, now| {
            engine.policy.apply(caller, objects, false, &mut engine.mesh.node, now)
        })
        .map(drop)
    }

    fn label(&mut self, id: PodId, pod: Pod, key: String, value: Option<String>) -> Outcome {
        let request = ChangeRequest {
            pod: format!("p{id}"),
            labels: [(key, value)].into(),
            ..Default::default()
        };
        self.call(pod.host, |engine, caller, _| engine.pods.change(caller, &request)).map(drop)
    }

    fn attach(&mut self, id: PodId, pod: Pod, wanted: Vec<IpAddr>, model: &Model) -> Outcome {
        let web = pod.is_web.then(|| (web_label(pod), String::new()));
        let request = AttachRequest {
            namespace: Some(pod.namespace.as_str().to_owned()),
            pod: Some(format!("p{id}")),
            labels: [("app".to_owned(), pod.app.to_string())].into_iter().chain(web).collect(),
            ips: wanted
                .into_iter()
                .map(|ip| IpNet::new(ip, if ip.is_ipv4() { 12 } else { 48 }).unwrap())
                .collect(),
            networks: Vec::from_iter(pod.networks().map(|(name, is_internal)| {
                weft_api::container::Membership::from_options(name, Some("true"), is_internal)
                    .unwrap()
            })),
            hairpin: Some(false),
            outbound: pod.has_gateway.then(|| Outbound { masquerade: true, exempt: Vec::new() }),
            published: Vec::from_iter(pod.publishes.then(|| "8000:7000".parse().unwrap())),
            allowed_addresses: model
                .mesh
                .families()
                .filter(|_| pod.is_router)
                .map(|it| prefix(Network::Further(id), it))
                .collect(),
            ..request(&format!("p{id}"))
        };
        let reply =
            self.call(pod.host, |engine, caller, now| engine.attach(caller, request, now))?;
        let now = self.mesh.command(pod.host - 1, |_, now| now);
        let SimulatedNode { engine, outside, .. } = self.node(pod.host);
        outside.groups.extend([false, true].map(|is_ipv6| group_of(id, is_ipv6)));
        outside.report_groups(engine, now);
        self.addresses.insert(id, reply.attachment.ips.iter().map(IpNet::addr).collect());
        self.pods.insert(id, pod);
        Ok(())
    }

    fn stop(&mut self, host: Host, end: End) {
        let node = self.node(host);
        if end == End::Clean {
            let records = node.engine.unsaved_peer_records().map(DiskWrite::Append);
            records
                .into_iter()
                .for_each(|write| node.disk.entry(Kind::PeerRecords).or_default().write(write));
            for link in node.connections.keys().copied().collect::<Vec<_>>() {
                self.mesh.carry_out(host - 1, Output::Close { link, code: CloseCode::Shutdown });
            }
        }
        self.mesh.close_streams(host - 1, true);
        self.node(host).is_alive = false;
        if end == End::PowerCut {
            self.node(host).shell = Some(Shell::default());
            self.pods.retain(|_, pod| pod.host != host);
        }
        self.run(if end == End::Clean { 200 } else { 1000 });
    }

    fn start(&mut self, host: Host, has_lost_pods: bool, model: &Model) -> Outcome {
        self.launch(host, model);
        let mut lost = model.pods().filter(|(_, pod)| has_lost_pods && pod.host == host);
        lost.try_for_each(|(id, pod)| self.attach(id, pod, Vec::new(), model))
    }

    fn launch(&mut self, host: Host, model: &Model) {
        let (mesh, now, is_edge) = (model.mesh, self.mesh.now, host == EDGE);
        let earlier = self.mesh.hosts.get_mut(host - 1);
        let (disk, kernel) = earlier
            .map(|it| (std::mem::take(&mut it.disk), it.shell.take().unwrap().published.kernel))
            .unwrap_or_default();
        let is_new_boot = kernel == Kernel::default();
        let at_start = HostAtStart {
            is_new_boot,
            is_new_bridge: is_new_boot,
            has_policies: kernel.rules.is_some(),
            has_translations: kernel.rules.is_some(),
            ..HostAtStart::default()
        };
        let number = *self
            .identities
            .entry(host)
            .or_insert(u16::try_from(mesh.salt as usize % 60_000 + host).unwrap());
        let (init, hub) = (
            if host == 1 { Init::Founder } else { Init::Auto },
            address_on(0, uplinks(host, model)[0]),
        );
        let mut engine = engine_of(
            number,
            init,
            Restored { host: Some(at_start), ..restored(&disk) },
            now,
            |settings| {
                let url = (is_edge && mesh.tcp_only)
                    .then(|| format!("https://{}", SocketAddr::new(hub.ip(), 443)));
                settings.nickname = format!("h{host}");
                settings.ranges =
                    mesh.families().map(|it| RANGES[usize::from(it)].parse().unwrap()).collect();
                settings.conn_limit = if mesh.low_limit { LOW_LIMIT.0 } else { CONN_LIMIT };
                settings.launch_peers =
                    (host != 1).then(|| hub.to_string()).into_iter().chain(url).collect();
                settings.listening =
                    (mesh.tcp_only && HUBS.contains(&host)).then_some(Listening::Port(443));
                let targets = mesh.families().filter(|_| mesh.targets);
                settings.health_targets = targets
                    .map(|it| Network::Internet.address(MACHINE, it).to_string().parse().unwrap())
                    .collect();
                settings.ephemeral =
                    (mesh.ephemeral && (SPARE..=EDGE).contains(&host)).then_some(ABSENCE);
                if mesh.is_metered(host) {
                    settings.metered = weft_forwarding::Metered::Always;
                }
            },
        );
        engine.set_clock(
            1_800_000_000_000 + u64::try_from(now.since_start().as_millis()).unwrap(),
            now,
        );
        if is_edge && mesh.locked {
            let (authority, namespaces) = (rights::authority(), Some(["shop".to_owned()].into()));
            let certificate = authority
                .certify(engine.name(), Rights { policies: false, namespaces, ..Rights::ALL });
            engine.set_trust(Trust::new([authority.key()].into(), vec![certificate]), now);
        }
        let mut node = self.mesh.node(engine, disk);
        node.shell = Some(Shell::on(kernel));
        // In half of the meshes. The lower bits of the salt seed the underlay.
        node.outside.lacks_neighbours = mesh.salt >> 16 & 1 == 1;
        let pods = model.pods().filter(|(_, pod)| pod.host == host);
        node.outside.groups =
            pods.flat_map(|(id, _)| [false, true].map(|it| group_of(id, it))).collect();
        let nat = (is_edge && mesh.nat).then_some(Nat::Restricted);
        let place = Place {
            nat,
            lacks_udp: is_edge && mesh.tcp_only,
            uplinks: uplinks(host, model),
            ..Place::default()
        };
        self.mesh.install(host - 1, place, node);
        self.report_network(host, model);
    }

    fn report_network(&mut self, host: Host, model: &Model) {
        let (uplinks, lan) =
            (uplinks(host, model), lan_of(host).filter(|_| model.is_plugged(host)));
        self.lans.remove(&host);
        self.lans.extend(lan.map(|lan| (host, lan)));
        let own = || uplinks.iter().map(|it| IpNet::from(address_on(host - 1, *it).ip()));
        let lans =
            lan.into_iter().flat_map(|lan| [false, true].map(|it| prefix(Network::Lan(lan), it)));
        // A VPN has a default route, but leads to no node.
        let vpn = (model.mesh.bystanders == Some(host)).then(|| "fd21:5::/64".parse().unwrap());
        let network = HostNetwork {
            addresses: own().map(|it| it.addr()).collect(),
            dialable: own().collect(),
            uplink_networks: own().chain(vpn).collect(),
            networks: lans.chain(own()).collect(),
            uplinks: uplinks.iter().map(|it| u32::from(*it) + 1).collect(),
            ..HostNetwork::default()
        };
        self.mesh.command(host - 1, |engine, _| engine.mesh.handle_network(network));
        let lans = lan_of(host)
            .filter(|_| !model.reaches_lan(host))
            .into_iter()
            .flat_map(|lan| [false, true].map(|it| prefix(Network::Lan(lan), it)));
        let far = ["0.0.0.0/0", "::/0"].into_iter().filter(|_| !model.reaches_internet(host));
        self.node(host).outside.dead = lans.chain(far.map(|it| it.parse().unwrap())).collect();
    }
}
