//! Traefik takes a container's port from Docker, which knows none on the networks of other drivers than its own. So it needs a label.

use super::project::{Project, Service};

/// A function that returns the ports of an image, such as `80/tcp`, if it is there.
pub(super) type ImagePorts<'a> = &'a dyn Fn(&str) -> Option<Vec<String>>;

/// Returns the labels that a service lacks, each with the port if that is known.
pub(super) fn missing_labels(
    project: &Project,
    (name, service): (&str, &Service),
    image_ports: ImagePorts<'_>,
) -> Vec<(String, Option<u16>)> {
    let labels: Vec<_> =
        service.labels.keys().map(|key| key.split('.').collect::<Vec<_>>()).collect();
    let labels: Vec<_> =
        labels.iter().filter_map(|parts| parts.strip_prefix(&["traefik"])).collect();
    let is_off =
        service.labels.get("traefik.enable").is_some_and(|it| it.eq_ignore_ascii_case("false"));
    // By default, Traefik serves all containers of its host.
    let is_seen = !labels.is_empty() || project.services.values().any(serves_all);
    if is_off || !is_seen {
        return Vec::new();
    }
    let has_kind = |kind: &&str| labels.iter().any(|parts| parts.first() == Some(kind));
    let mut kinds: Vec<_> = ["http", "tcp", "udp"].into_iter().filter(has_kind).collect();
    kinds.extend(kinds.is_empty().then_some("http"));
    let mut missing = Vec::new();
    for kind in kinds {
        let of_kind = labels
            .iter()
            .filter_map(|parts| parts.strip_prefix(&[kind, "services"])?.split_first());
        let has_port = |name: &&str| {
            of_kind
                .clone()
                .any(|(of, rest)| of == name && matches!(rest.last(), Some(&("port" | "url"))))
        };
        let mut names: Vec<&str> = of_kind.clone().map(|(name, _)| *name).collect();
        names.dedup();
        let default =
            format!("{name}_{}", project.name).replace(|c: char| !c.is_alphanumeric(), "-");
        names.extend(names.is_empty().then_some(&*default));
        for name in names.into_iter().filter(|it| !has_port(it)) {
            missing
                .push((kind, format!("traefik.{kind}.services.{name}.loadbalancer.server.port")));
        }
    }
    let image = if service.image.is_empty() {
        format!("{}-{name}", project.name)
    } else {
        service.image.clone()
    };
    let of_image = (!missing.is_empty()).then(|| image_ports(&image)).flatten().unwrap_or_default();
    let missing = missing
        .into_iter()
        .map(|(kind, label)| (label, lowest_port(service, &of_image, kind == "udp")));
    missing.filter(|(_, port)| port.is_some() || !labels.is_empty()).collect()
}

/// Returns whether a service is Traefik, and may serve containers without labels.
fn serves_all(service: &Service) -> bool {
    let program = service.image.rsplit('/').next().and_then(|it| it.split([':', '@']).next());
    let settings = serde_json::json!(service.rest).to_string().to_ascii_lowercase();
    program == Some("traefik")
        && !["exposedbydefault=false", "exposedbydefault\":\"false"]
            .iter()
            .any(|it| settings.contains(it))
}

/// Returns the port that Traefik would take on a bridge.
fn lowest_port(service: &Service, of_image: &[String], is_udp: bool) -> Option<u16> {
    let published = service.ports.iter().map(|it| format!("{}/{}", it.target, it.protocol));
    let exposed = service.expose.iter().map(|it| it.to_string().replace('"', ""));
    let all = published.chain(exposed).chain(of_image.iter().cloned());
    all.filter(|it| it.ends_with("/udp") == is_udp)
        .filter_map(|it| it.split(['/', '-']).next()?.parse().ok())
        .min()
}
