//! Compose projects that run side by side, and their generation from a seed.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde_json::{Value, json};
use weft_histories::Dice;

/// The network that the generated projects have in common.
const SHARED: &str = "proxy";

/// Projects, and commands that change their running containers.
#[derive(Debug)]
pub(super) struct Scene {
    pub(super) title: String,
    /// The files as `docker compose config` prints them. Each container serves HTTP at port 80.
    pub(super) projects: Vec<Value>,
    /// The arguments of commands of Docker, or `recreate`, each with the container that it changes.
    pub(super) changes: Vec<(String, String)>,
    /// The host, 1 or 2, of each service of each project.
    pub(super) places: Vec<BTreeMap<String, usize>>,
}

pub(super) fn entries(object: &Value) -> impl Iterator<Item = (&str, &Value)> {
    object.as_object().into_iter().flatten().map(|(key, value)| (key.as_str(), value))
}

pub(super) fn texts(list: &Value) -> impl Iterator<Item = &str> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str)
}

/// Returns the service whose network namespace a service uses.
pub(super) fn partner(service: &Value) -> Option<&str> {
    service["network_mode"].as_str()?.strip_prefix("service:")
}

/// Returns the names of the containers of a service.
pub(super) fn containers(project: &Value, name: &str) -> Vec<String> {
    let (service, project) =
        (&project["services"][name], project["name"].as_str().expect("a name"));
    let numbered = |number| format!("{project}-{name}-{number}");
    let replicas = (1..=service["deploy"]["replicas"].as_u64().unwrap_or(1)).map(numbered);
    service["container_name"].as_str().map_or_else(|| replicas.collect(), |it| vec![it.to_owned()])
}

/// Puts the services on the two hosts in turn, and each sidecar beside its partner.
fn place(project: &Value, first: usize) -> BTreeMap<String, usize> {
    let own = entries(&project["services"]).filter(|(_, it)| partner(it).is_none());
    let hosts: BTreeMap<_, _> =
        own.zip(first..).map(|((name, _), turn)| (name, turn % 2 + 1)).collect();
    let host =
        |(name, service): (&str, _)| (name.to_owned(), hosts[partner(service).unwrap_or(name)]);
    entries(&project["services"]).map(host).collect()
}

impl Scene {
    /// Reads a project from a file in `WEFT_COMPOSE_DIR`.
    pub(super) fn read(file: &Path) -> Self {
        let project: Value =
            serde_json::from_slice(&std::fs::read(file).expect("a file")).expect("JSON");
        let (title, places) = (file.display().to_string(), vec![place(&project, 0)]);
        Self { title, projects: vec![project], changes: Vec::new(), places }
    }

    /// Returns one or two projects. They have so few names that many collide.
    pub(super) fn generate(seed: u64) -> Self {
        let (mut dice, mut port) = (Dice::new(seed), 8000);
        let count = 1 + usize::from(dice.percent(70));
        let projects: Vec<_> = ["shop", "my_wiki"][..count]
            .iter()
            .map(|it| project(&mut dice, it, &mut port))
            .collect();
        let places = projects.iter().map(|it| place(it, dice.below(2).into())).collect();
        let services =
            projects.iter().flat_map(|of| entries(&of["services"]).map(move |it| (of, it)));
        let services: Vec<_> = services.filter(|(_, (_, it))| partner(it).is_none()).collect();
        let (of, (name, service)) = dice.pick(&services);
        let container = containers(of, name).remove(0);
        let own: Vec<_> = entries(&service["networks"])
            .map(|(key, _)| of["networks"][key]["name"].as_str().expect("a name"))
            .collect();
        let mut changes = Vec::new();
        if !own.contains(&SHARED) && dice.percent(60) {
            changes.push(format!("network connect --alias late {SHARED} {container}"));
        }
        if own.len() + changes.len() > 1 && dice.percent(70) {
            changes.push(format!("network disconnect {} {container}", dice.pick(&own)));
        }
        for verb in ["recreate", "restart"] {
            let is_alone = entries(&of["services"]).all(|(_, it)| partner(it) != Some(name));
            changes.extend((dice.percent(35) && is_alone).then(|| format!("{verb} {container}")));
        }
        changes.extend(dice.percent(30).then(|| format!("rename {container} renamed")));
        let changes = changes.into_iter().map(|it| (container.clone(), it)).collect();
        Self { title: format!("seed {seed}"), projects, changes, places }
    }

    /// Returns the networks that must exist before the projects start.
    pub(super) fn external_networks(&self) -> BTreeSet<&str> {
        let networks = self.projects.iter().flat_map(|it| entries(&it["networks"]));
        let external = networks.filter(|(_, it)| it["external"] == true);
        external.filter_map(|(_, it)| it["name"].as_str()).chain([SHARED]).collect()
    }
}

fn project(dice: &mut Dice, name: &str, port: &mut u16) -> Value {
    let mut networks = json!({"shared": {"name": SHARED, "external": true}});
    for (key, chance) in [("default", 0), ("front", 10), ("back", 50)] {
        networks[key] = json!({"name": format!("{name}_{key}"), "internal": dice.percent(chance)});
    }
    let mut services = json!({});
    for own in ["db", "web", "search.index", "api"].into_iter().take(2 + usize::from(dice.below(3)))
    {
        let mut service = json!({"image": "busybox", "command": ["httpd", "-f", "-h", "/etc"], "stop_signal": "SIGKILL"});
        for _ in 0..=dice.below(3) {
            let aliases = Vec::from_iter(
                dice.percent(40).then(|| dice.pick(&["sql", "db", "xmpp.meet.test", "Old_Name"])),
            );
            service["networks"][dice.pick(&["default", "front", "back", "back", "shared"])] =
                json!({"aliases": aliases});
        }
        if dice.percent(25) {
            service["hostname"] = json!(dice.pick(&["broker", "mail.example.test", "sql"]));
        }
        if dice.percent(20) {
            (service["dns_opt"], service["dns_search"]) =
                (json!(["ndots:5"]), json!(["corp.test"]));
        }
        if dice.percent(25) {
            service["deploy"]["replicas"] = json!(2 + dice.below(2));
        } else {
            if dice.percent(25) {
                service["container_name"] = json!(format!("{name}_{own}"));
            }
            if dice.percent(35) {
                *port += 1;
                service["ports"] = json!([{"target": 80, "published": port.to_string()}]);
            }
            if dice.percent(15) {
                let mode = format!("service:{own}");
                services[format!("{own}-sidecar")] = json!({"image": "busybox", "command": ["sleep", "1000"], "stop_signal": "SIGKILL", "network_mode": mode});
            }
        }
        services[own] = service;
    }
    json!({"name": name, "services": services, "networks": networks})
}

/// Returns the features that some scenes have.
pub(super) fn features(scenes: &[Scene]) -> BTreeSet<&'static str> {
    let mut found = BTreeSet::new();
    for scene in scenes {
        let changes = scene.changes.iter().flat_map(|(_, it)| it.split(' '));
        let mut words: Vec<_> = changes.map(str::to_owned).collect();
        for project in &scene.projects {
            for (_, service) in entries(&project["services"]) {
                words.extend(entries(service).map(|(key, _)| key.to_owned()));
                let own: Vec<_> = entries(&service["networks"])
                    .map(|(key, _)| &project["networks"][key])
                    .collect();
                let internal = own.iter().filter(|it| it["internal"] == true).count();
                words.extend(
                    (internal > 0)
                        .then(|| if internal < own.len() { "mixed" } else { "internal" }.into()),
                );
                words
                    .extend(own.iter().any(|it| it["external"] == true).then(|| "external".into()));
            }
        }
        found.extend(FEATURES.into_iter().filter(|it| words.iter().any(|word| word == it)));
    }
    found
}

/// The features of generated scenes.
pub(super) const FEATURES: [&str; 14] = [
    "connect",
    "container_name",
    "deploy",
    "disconnect",
    "dns_opt",
    "external",
    "hostname",
    "internal",
    "mixed",
    "network_mode",
    "ports",
    "recreate",
    "rename",
    "restart",
];
