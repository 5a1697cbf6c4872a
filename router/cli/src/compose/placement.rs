//! The services that run on this host, and the limits of a split between hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use itertools::Itertools;
use serde_json::json;
use weft_api::container::REPLICA_LABEL;

use super::changes::Override;
use super::project::{Project, Service, Volume};

/// The profile of the services that run on other hosts.
const ELSEWHERE: &str = "weft-elsewhere";

/// The error if the project as Compose reports it lacks what an earlier override has removed.
pub(super) const EARLIER: &str = "Compose reads an earlier output of this command: replace that file with >, or name only the project's own files with --file";

/// The folders whose files belong to the host, and are no data of a service.
const OF_HOST: [&str; 7] =
    ["/dev", "/etc/localtime", "/etc/timezone", "/proc", "/run", "/sys", "/var/run"];

/// Returns the name in `NAME` or `NAME:MORE`.
fn name_in(text: &str) -> &str {
    text.split(':').next().unwrap_or(text)
}

/// Returns the services whose namespaces or volumes a service uses.
fn partners(service: &Service) -> impl Iterator<Item = &str> {
    let modes = ["ipc", "pid"].into_iter().filter_map(|it| service.rest.get(it)?.as_str());
    let shared = modes.chain([&*service.network_mode]).filter_map(|it| it.strip_prefix("service:"));
    shared.chain(service.volumes_from.iter().map(|it| name_in(it)).filter(|it| *it != "container"))
}

impl Override {
    /// Lets a plain `up` start only the services in `here`, or all if it is empty.
    pub(super) fn place(&mut self, project: &Project, here: &[String]) -> Result<(), String> {
        let is_here = |name: &str| here.is_empty() || here.iter().any(|it| it == name);
        if project.services.values().any(|it| it.rest.get("profiles") == Some(&json!([ELSEWHERE])))
        {
            return Err(EARLIER.to_owned());
        }
        for name in here {
            let Some(service) = project.services.get(name) else {
                let all = project.services.keys().join(", ");
                return Err(format!("the project has no service {name:?}: choose among {all}"));
            };
            if let Some(partner) = partners(service).find(|it| !is_here(it)) {
                return Err(format!(
                    "{name} must run on the same host as {partner}: name both, or neither"
                ));
            }
            let needed: BTreeMap<_, _> =
                service.depends_on.iter().filter(|(it, _)| is_here(it)).collect();
            if needed.len() < service.depends_on.len() {
                self.set(&["services", name, "depends_on"], format!("!override {}", json!(needed)));
            }
            let links: Vec<_> = service.links.iter().filter(|it| is_here(name_in(it))).collect();
            if links.len() < service.links.len() {
                self.set(&["services", name, "links"], format!("!override {}", json!(links)));
            }
            if service.replicas() > 1 {
                self.set(&["services", name, "labels", REPLICA_LABEL], json!("true"));
            }
        }
        for name in project.services.keys().filter(|it| !is_here(it)) {
            self.set(&["services", name, "profiles"], format!("!override [{ELSEWHERE}]"));
        }
        self.note_limits(project, |name, partner| {
            here.is_empty() || is_here(name) != is_here(partner)
        });
        self.note_shared_data(project);
        if here.is_empty() && project.services.len() > 1 {
            self.notes.push("every host with this file runs all services: to split them, name those of each host as arguments".into());
        }
        Ok(())
    }

    fn note_limits(&mut self, project: &Project, may_be_apart: impl Fn(&str, &str) -> bool) {
        for (name, service) in &project.services {
            let mode = &service.network_mode;
            if ["host", "bridge"].contains(&mode.as_str()) {
                self.notes.push(format!(
                    "{name} has `network_mode: {mode}`, so it stays outside the mesh"
                ));
            }
            let outside = service
                .volumes_from
                .iter()
                .chain([mode])
                .filter_map(|it| it.strip_prefix("container:"));
            for partner in
                partners(service).chain(outside).unique().filter(|it| may_be_apart(name, it))
            {
                self.notes.push(format!("{name} must run on the same host as {partner}"));
            }
        }
    }

    /// Notes the volumes that several services have, and the folders that one of several can write.
    fn note_shared_data(&mut self, project: &Project) {
        let is_data = |it: &&Volume| {
            !["", "/"].contains(&&*it.source)
                && !OF_HOST.iter().any(|own| Path::new(&it.source).starts_with(own))
        };
        let mounts = project
            .services
            .iter()
            .flat_map(|(name, it)| it.volumes.iter().filter(is_data).map(move |it| (name, it)));
        for (_, outer) in mounts.clone().unique_by(|(_, it)| &it.source) {
            let mut within =
                mounts.clone().filter(|(_, it)| Path::new(&it.source).starts_with(&outer.source));
            let users: BTreeSet<_> = within.clone().map(|(name, _)| name).collect();
            let kind = match outer.kind.as_str() {
                "volume" => "volume",
                "bind" if within.any(|(_, it)| !it.read_only) => "path",
                _ => continue,
            };
            if users.len() > 1 {
                let (users, source) = (users.iter().join(", "), &outer.source);
                self.notes.push(format!(
                    "{users} share the {kind} {source}, which each host has for itself"
                ));
            }
        }
    }
}
