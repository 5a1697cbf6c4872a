//! Takes the steps of a history with the commands that operators and runtimes use.

use std::net::IpAddr;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use weft_histories::world::{Host, MACHINE, Network, group_of, lan_of};
use weft_histories::{Change, End, Fault, Mode, Model, Pod, PodId, Step};
use weft_lab::namespace::{ip, run};

use super::Outcome;
use super::flows::{PORT, PUBLISHED};
use super::hosts::{Hosts, add_addresses};
use super::traffic::Machine;

impl Hosts {
    /// Changes a host while its daemon is paused. Each stream then has a packet there, which comes before the daemon's reaction.
    fn with_packets_on_the_way(&self, host: Host, change: impl FnOnce()) -> Outcome {
        let daemon = self.lab.daemon(host).running().map(|it| Pid::from_raw(it.cast_signed()));
        let send = |signal| daemon.iter().for_each(|it| kill(*it, signal).expect("it runs"));
        send(Signal::SIGSTOP);
        let round = self.traffic().round();
        let has_passed = || self.traffic().round() > round + 1;
        let outcome = self.await_that(|| has_passed().then_some(()).ok_or("no traffic".into()));
        change();
        send(Signal::SIGCONT);
        outcome
    }

    pub(super) fn take_step(&self, Change { before, step, after, .. }: &Change) -> Outcome {
        let weft = |host, line: String| self.weft(host, &line, "").map(drop);
        let pod = |id| before.pod(id).expect("the Pod runs");
        match *step {
            Step::Attach(id, pod) => self.attach(id, pod, &[]),
            Step::Move(id, pod) => {
                let former = self.traffic().last_addresses(Machine::Pod(id));
                match (self.attach(id, pod, &former), before.refuses(step)) {
                    (Ok(()), true) => {
                        Err((Fault::Command, format!("h{} got {former:?}", pod.host)))
                    }
                    (Err((_, why)), true) if why.contains("kept for") => Ok(()),
                    (result, _) => result,
                }
            }
            Step::Join(id, pod) => self.join(pod.host).and_then(|()| self.attach(id, pod, &[])),
            Step::Detach(id) => {
                self.call_plugin("DEL", id, pod(id), &[]).map(|_| self.destroy(id, pod(id)))
            }
            Step::Vanish(id) => {
                self.destroy(id, pod(id));
                self.await_that(|| match self.lab.ps(pod(id).host)?.to_string() {
                    listed if listed.contains(&format!("\"p{id}\"")) => Err(listed),
                    _ => Ok(()),
                })
            }
            Step::Label(id, app) => weft(pod(id).host, format!("label p{id} app={app}")),
            Step::Name(id, is_web) => {
                let verb = if is_web { "add" } else { "remove" };
                weft(pod(id).host, format!("dns {verb} web.{} p{id}", pod(id).namespace.as_str()))
            }
            Step::Policy(on, namespace, number, Some(policy)) => {
                self.weft(on, "policy apply -f -", &policy.manifest(namespace, number)).map(drop)
            }
            Step::Policy(on, namespace, number, None) => {
                weft(on, format!("policy delete {}/n{number}", namespace.as_str()))
            }
            Step::Tier(on, number, Some(policy)) => {
                self.weft(on, "policy apply -f -", &policy.manifest(number)).map(drop)
            }
            Step::Tier(on, number, None) => {
                weft(on, format!("policy delete ClusterNetworkPolicy/c{number}"))
            }
            Step::Route(host, mode) => self.mesh.families().try_for_each(|is_ipv6| {
                let lan = Network::Lan(lan_of(host).expect("the host has a LAN")).cidr(0, is_ipv6);
                let line = match mode {
                    None => format!("route remove {lan}"),
                    Some(Mode::Masquerade) => format!("route add {lan}"),
                    Some(Mode::Keep) => format!("route add {lan} --keep-addresses"),
                    Some(Mode::Alias) => {
                        format!("route add {lan} --as {}", Network::Alias.cidr(0, is_ipv6))
                    }
                };
                let priority = mode.and(self.mesh.priority_of(host));
                weft(
                    host,
                    line + &priority.map(|it| format!(" --priority {it}")).unwrap_or_default(),
                )
            }),
            Step::Exit(on, Some(ref exit)) => {
                let via: Vec<_> = exit.via.iter().map(|host| format!("h{host}")).collect();
                let namespace = exit.namespace.map(|it| format!(" --namespace {}", it.as_str()));
                let pods = format!("--label app={}{}", exit.app, namespace.unwrap_or_default());
                weft(on, format!("exit add out --via {} {pods}", via.join(",")))
            }
            Step::Exit(on, None) => weft(on, "exit remove out".into()),
            Step::Expose(host, true) => weft(host, "expose".into()),
            Step::Expose(host, false) => weft(host, "hide --keep-address".into()),
            Step::Cable(host, is_up) => {
                self.with_packets_on_the_way(host, || self.set_cable(host, is_up))?;
                self.await_script(
                    host,
                    &format!(
                        "ip link show lan | grep 'state {}'",
                        if is_up { "UP" } else { "DOWN" }
                    ),
                )
            }
            Step::Switch(host, works) => {
                self.set_switch(host, works);
                Ok(())
            }
            Step::Internet(host, works) => {
                self.set_internet(host, works);
                Ok(())
            }
            Step::Remove(host) => {
                // While the node seems to be alive, its nickname stands for a removed predecessor.
                let status = self.lab.status(host).map_err(|why| (Fault::Command, why))?;
                let name = status["router"]["name"].as_str().expect("a node has a name");
                if self.mesh.bystanders == Some(host) {
                    self.uninstall(host, before)?;
                    self.renew(host, before.is_plugged(host));
                } else {
                    self.stop(host, End::PowerCut, before)?;
                }
                std::fs::remove_dir_all(self.lab.host_dir(host).join("data")).expect("it exists");
                // The command refuses a node that still seems to be alive.
                self.await_that(|| {
                    weft(1, format!("rmpeer {name} {}", self.authority())).map_err(|(_, why)| why)
                })
            }
            Step::Restart(host, end) => {
                self.stop(host, end, before).and_then(|()| self.start(host, after))
            }
            Step::Stop(host, end) => self.stop(host, end, before),
            Step::Start(host) => self.start(host, after),
            Step::Partition(host) => self.lab.partition(&[vec![host]]).map_err(failed),
            Step::Heal(_) => self.lab.heal().map_err(failed),
            Step::Damage(host, damage) => self.damage(host, damage, before.is_running(host)),
            Step::Forget(host) => {
                self.traffic()
                    .let_partners_speak_after(|| drop(self.lab.shell(host, "conntrack -F")));
                Ok(())
            }
            Step::Filter(filter) => self.trace_through(filter, after),
            Step::Software(host, software) => self.start_software(host, software),
        }
    }

    pub(super) fn await_script(&self, host: Host, script: &str) -> Outcome {
        self.await_that(|| {
            (self.lab.exec(host, &["sh", "-c", script]).code == 0)
                .then_some(())
                .ok_or(script.to_owned())
        })
    }

    fn stop(&self, host: Host, end: End, model: &Model) -> Outcome {
        let signal = if end == End::Clean { Signal::SIGTERM } else { Signal::SIGKILL };
        self.lab.kill(host, signal).map_err(failed)?;
        if end == End::PowerCut {
            model
                .pods()
                .filter(|(_, pod)| pod.host == host)
                .for_each(|(id, pod)| self.destroy(id, pod));
            self.renew(host, model.is_plugged(host));
        }
        Ok(())
    }

    /// Starts a daemon, and the Pods that its host has lost.
    fn start(&self, host: Host, model: &Model) -> Outcome {
        self.launch(host)?;
        let mut lost = model.pods().filter(|(id, _)| !self.traffic().has(Machine::Pod(*id)));
        lost.try_for_each(|(id, pod)| self.attach(id, pod, &[]))
    }

    fn namespace_of(&self, id: PodId, pod: Pod) -> String {
        self.lab.pod_namespace(pod.host, &format!("p{id}"))
    }

    fn attach(&self, id: PodId, pod: Pod, wanted: &[IpAddr]) -> Outcome {
        let namespace = self.namespace_of(id, pod);
        ip(None, &format!("netns add {namespace}")).map_err(failed)?;
        let printed =
            self.call_plugin("ADD", id, pod, wanted).inspect_err(|_| self.destroy(id, pod))?;
        let words = printed.split(['"', '\n']).filter_map(|word| word.parse::<ipnet::IpNet>().ok());
        let addresses = words.filter(|it| *it != it.trunc()).map(|it| it.addr()).collect();
        let mut further = Vec::new();
        if pod.is_router {
            let commands =
                format!("link set lo up\n{}", add_addresses(Network::Further(id), MACHINE, "lo"));
            ip(Some(&namespace), &commands).map_err(failed)?;
            further
                .extend(self.mesh.families().map(|it| Network::Further(id).address(MACHINE, it)));
        }
        further.extend(self.mesh.families().map(|it| group_of(id, it)));
        self.traffic().add_machine(Machine::Pod(id), &namespace, addresses, &further);
        Ok(())
    }

    /// Connects or disconnects a Pod: by CNI if it has a gateway and no networks, and otherwise by `weft attach`. Returns the output.
    fn call_plugin(&self, verb: &str, id: PodId, pod: Pod, wanted: &[IpAddr]) -> Outcome<String> {
        let (netns, namespace) = (self.namespace_of(id, pod), pod.namespace.as_str());
        let further = self
            .mesh
            .families()
            .filter(|_| pod.is_router)
            .map(|it| Network::Further(id).cidr(0, it));
        let wanted = wanted.iter().map(|it| format!("{it}/{}", if it.is_ipv4() { 12 } else { 48 }));
        let web = pod.is_web.then(|| (format!("dns.weft.internal/web.{namespace}"), String::new()));
        let labels = [("app".to_owned(), pod.app.to_string())].into_iter().chain(web);
        if !pod.has_gateway || pod.networks != 0 {
            let flags = labels.map(|(key, value)| format!(" --label {key}={value}"));
            let flags = flags.chain(further.map(|it| format!(" --allowed-addresses {it}")));
            let flags = flags.chain(pod.networks().map(|(name, is_internal)| {
                format!(" --{}network {name}", if is_internal { "internal-" } else { "" })
            }));
            // Any published port gives the Pod a gateway.
            let port = if pod.publishes { PUBLISHED } else { PUBLISHED + 1 + u16::from(id) };
            let ports = ["tcp", "udp"].into_iter().filter(|_| pod.has_gateway);
            let flags = flags.chain(ports.map(|it| format!(" --publish {port}:{PORT}/{it}")));
            let flags: String = flags.chain(wanted.map(|it| format!(" --ip {it}"))).collect();
            let attach = format!("attach --namespace {namespace} --pod p{id}{flags}");
            let command = if verb == "ADD" { &attach } else { "detach" };
            return self.weft(pod.host, &format!("{command} --netns /run/netns/{netns}"), "");
        }
        let ports = ["tcp", "udp"].into_iter().filter(|_| pod.publishes);
        let ports =
            ports.map(|it| json!({"hostPort": PUBLISHED, "containerPort": PORT, "protocol": it}));
        let config = json!({
            "cniVersion": "1.0.0", "name": "weft", "type": "weft-net", "ipMasq": true,
            "allowedAddresses": Value::from_iter(further),
            "args": {"cni": {"labels": Value::from_iter(labels.map(|(key, value)| json!({"key": key, "value": value})))}},
            "runtimeConfig": {"ips": Value::from_iter(wanted), "portMappings": Value::from_iter(ports)},
        });
        let mut plugin = self
            .lab
            .host_command(pod.host, crate::harness::binaries().join("weft-net"), &[])
            .map_err(failed)?;
        weft_lab::plugin_call(&mut plugin, verb, &netns)
            .env("CNI_ARGS", format!("K8S_POD_NAMESPACE={namespace};K8S_POD_NAME=p{id}"));
        run(&mut plugin, &config.to_string()).map_err(failed)
    }

    pub(super) fn destroy(&self, id: PodId, pod: Pod) {
        self.traffic().remove_machine(Machine::Pod(id));
        ip(None, &format!("netns del {}", self.namespace_of(id, pod)))
            .expect("the namespace exists");
    }
}

fn failed(error: impl std::fmt::Display) -> (Fault, String) {
    (Fault::Command, format!("{error:#}"))
}
