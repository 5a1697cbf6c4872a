//! Runs the services of a Compose project with Podman's own commands.

use serde_json::Value;

use super::scene::{containers, entries, partner, texts};

/// Returns the script that creates the networks of a project, and starts some of its services.
pub(super) fn script(project: &Value, services: &[&str]) -> String {
    let mut script = String::new();
    for (_, network) in entries(&project["networks"]).filter(|(_, it)| it["external"] != true) {
        let internal = network["internal"] == true;
        script += &format!(
            "podman network create -d weft -o isolate=true --internal={internal} {}\n",
            network["name"]
        );
    }
    // A sidecar's name comes after that of its partner.
    for name in services {
        let service = &project["services"][name];
        let mut options = vec![format!(
            "--cap-add NET_RAW --label com.docker.compose.project={}",
            project["name"]
        )];
        for (key, endpoint) in entries(&service["networks"]) {
            let aliases: String =
                texts(&endpoint["aliases"]).map(|it| format!(",alias={it}")).collect();
            options.push(format!(
                "--network {}:alias={name}{aliases}",
                project["networks"][key]["name"]
            ));
        }
        options.extend(
            partner(service)
                .map(|it| format!("--network container:{}", containers(project, it)[0])),
        );
        options.extend(service["hostname"].as_str().map(|it| format!("--hostname {it}")));
        options.extend(service["ports"][0]["published"].as_str().map(|it| format!("-p {it}:80")));
        options.extend(texts(&service["dns_opt"]).map(|it| format!("--dns-option {it}")));
        options.extend(texts(&service["dns_search"]).map(|it| format!("--dns-search {it}")));
        let (options, command) =
            (options.join(" "), Vec::from_iter(texts(&service["command"])).join(" "));
        for container in containers(project, name) {
            script += &format!(
                "podman run -d --stop-signal KILL --name {container} {options} busybox {command}\n"
            );
        }
    }
    script
}
