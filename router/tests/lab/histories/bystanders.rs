//! Compares the fate of other machines' packets on one host with their fate on its twin, which has the same software but no Weft.

use std::cell::RefCell;

use nix::sys::signal::Signal;
use serde_json::json;
use weft_histories::world::{Host, lan_of};
use weft_histories::{Change, Exemption, Fault, Model, Software, Step};
use weft_lab::namespace::{ip, run};

use super::Outcome;
use super::hosts::Hosts;
use super::services::NO_SERVICES;
use super::site::{Arrivals, Site};

/// The host with bystanders, and its twin.
pub(super) struct Twins {
    host: Site,
    twin: Site,
    /// The probes that have arrived at the twin after the last step.
    expected: RefCell<Arrivals>,
}

impl Hosts {
    /// Boots the bystanders of a host with a new network namespace, if it has any, and its twin.
    pub(super) fn boot_bystanders(&self, host: Host) {
        if self.mesh.bystanders != Some(host) {
            return;
        }
        self.twins.take();
        let twin = self.lab.pod_namespace(host, "twin");
        super::site::renew(&twin);
        let _ = ip(None, &format!("netns del {}", self.lab.pod_namespace(host, "container")));
        let [host, twin] = [self.lab.namespace(host), twin].map(|it| Site::new(it, lan_of(host)));
        let expected = RefCell::new(twin.probe());
        self.twins.replace(Some(Twins { host, twin, expected }));
    }

    /// Lets other software act on the host and on its twin.
    pub(super) fn start_software(&self, host: Host, software: Software) -> Outcome {
        if software == Software::Podman {
            return self.start_container(host);
        }
        let mut twins = self.twins.borrow_mut();
        let Twins { host, twin, expected } = twins.as_mut().expect("the host has bystanders");
        if matches!(software, Software::Vpn(Some(_))) {
            // Between two VPNs, both hosts have none.
            twin.start(Software::Vpn(None));
            expected.get_mut().extend(twin.probe());
        }
        [host, twin].into_iter().for_each(|site| site.start(software));
        Ok(())
    }

    /// Connects a container as netavark does, unless the host has it already.
    fn start_container(&self, host: Host) -> Outcome {
        let namespace = self.lab.pod_namespace(host, "container");
        if ip(None, &format!("netns add {namespace}")).is_err() {
            return Ok(());
        }
        let call = json!({
            "container_id": "c".repeat(64), "container_name": "container", "network": {"name": "weft"},
            "network_options": {"interface_name": "eth0"},
        });
        let (plugin, path) =
            (crate::harness::binaries().join("weft-net"), format!("/run/netns/{namespace}"));
        let mut plugin = self.lab.host_command(host, plugin, &["setup", &path]).expect("the host");
        run(&mut plugin, &call.to_string())
            .map(drop)
            .map_err(|it| (Fault::Command, format!("{it:#}")))
    }

    /// Runs a script on the twin of a host, if it has one.
    pub(super) fn on_twin(&self, host: Host, script: &str) {
        if let Some(twins) =
            self.twins.borrow().as_ref().filter(|_| self.mesh.bystanders == Some(host))
        {
            twins.twin.shell(script);
        }
    }

    /// Waits until the packets of bystanders meet the same fate on both hosts.
    pub(super) fn compare_bystanders(&self, change: &Change) -> Outcome {
        let (Some(number), Some(twins)) = (self.mesh.bystanders, &*self.twins.borrow()) else {
            return Ok(());
        };
        let before = twins.expected.take();
        let is_router = Exemption::RouterWithoutRules.skips_if(change.lifts_rules(number));
        self.await_twins(twins, change.after.lacks_rules(number))?;
        let is_docker = Exemption::DockerStarts
            .skips_if(matches!(change.step, Step::Software(_, Software::Docker)));
        let mut crossed = twins.host.take_crossings();
        crossed.retain(|it| !before.contains(it) && !twins.expected.borrow().contains(it));
        if !crossed.is_empty() && !is_docker && !is_router {
            let detail = format!("during the step, only with Weft: {crossed:?}");
            self.traffic().faults.push((Fault::Disturbed, detail));
        }
        self.await_that(|| Ok(()))
    }

    fn await_twins(&self, Twins { host, twin, expected }: &Twins, may_pass_more: bool) -> Outcome {
        self.await_else(Fault::Disturbed, || {
            let [with, without] = [host, twin].map(Site::probe);
            let differences = [&with - &without, &without - &with];
            let is_equal = (with == without || may_pass_more && with.is_superset(&without))
                && Site::is_wired(&without);
            expected.replace(without);
            let [gained, lost] = differences;
            is_equal
                .then_some(())
                .ok_or(format!("only with Weft: {gained:?}; only without: {lost:?}"))
        })
    }

    /// Kills the daemon of a host with bystanders and uninstalls Weft, after which the host must be like its twin.
    pub(super) fn uninstall(&self, host: Host, model: &Model) -> Outcome {
        self.lab.kill(host, Signal::SIGKILL).expect("the daemon runs");
        self.traffic().remove_machine(super::traffic::Machine::Host(host));
        model
            .pods()
            .filter(|(_, pod)| pod.host == host)
            .for_each(|(id, pod)| self.destroy(id, pod));
        let dir = self.lab.host_dir(host).display().to_string();
        let line =
            format!("uninstall --force --keep-data --bin-dir {dir}/cni --conf-dir {dir}/cni");
        self.weft(host, &line, "")?;
        let twins = self.twins.borrow();
        let twins = twins.as_ref().expect("the host has bystanders");
        self.await_twins(twins, false)?;
        twins.host.shell(&format!("nft '{NO_SERVICES}'"));
        let [with, without] = [&twins.host, &twins.twin].map(Site::settings);
        if with != without {
            let detail =
                format!("after the removal: {:?}, not {:?}", &with - &without, &without - &with);
            self.traffic().faults.push((Fault::Disturbed, detail));
        }
        self.await_that(|| Ok(()))
    }
}
