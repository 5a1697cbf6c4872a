//! Turns a container of Docker or Podman into a Pod: a project of Compose is a namespace, and aliases are given names.

use std::collections::BTreeSet;

use weft_api::attach::{AttachRequest, Attachment};
use weft_api::container::{
    ALL_LABELS, ContainerState, Description, Isolation, PROJECT_LABEL, Profile,
};
use weft_api::dns::NAME_LABEL;
use weft_input::{LabelKey, LabelValue, NamespaceName, PodName};

use super::forms::check_attachment;

/// The labels with which Compose names the service of a container, and marks one of `docker compose run`.
const SERVICE_LABEL: &str = "com.docker.compose.service";
const ONE_OFF_LABEL: &str = "com.docker.compose.oneoff";

/// The beginnings of labels that are the bookkeeping of tools. Every node would have to store them.
const BOOKKEEPING: [&str; 5] = [
    "com.docker.compose.",
    "io.podman.compose.",
    "io.buildah.",
    "org.opencontainers.",
    "org.label-schema.",
];

/// The length of the beginning of an ID that runtimes add as an alias.
const SHORT_ID: usize = 12;

/// The number of labels for which aliases leave room in a Pod's record.
const SPARE_LABELS: usize = 16;

/// Returns whether a label is left out of every Pod.
pub(crate) fn is_bookkeeping(key: &str) -> bool {
    ![PROJECT_LABEL, SERVICE_LABEL].contains(&key)
        && BOOKKEEPING.iter().any(|it| key.starts_with(it))
}

/// Moves the description of a container into the namespace, the labels and the profile of its request. `isolates` is whether
/// networks are isolated by default.
pub(crate) fn apply_description(request: &mut AttachRequest, isolates: bool) {
    for network in &mut request.networks {
        network.isolation = network.isolation.or(isolates.then_some(Isolation::Isolated));
    }
    let Some(description) = request.description.take() else { return };
    let Description { labels, mut aliases, host_names, subnets, lacks_labels, unready } =
        description;
    let namespace = request.namespace.as_ref().or(labels.get(PROJECT_LABEL));
    request.namespace =
        namespace.and_then(|name| NamespaceName::derived_from(name)).map(String::from);
    request.pod = request.pod.as_deref().and_then(PodName::derived_from).map(String::from);
    // An image that Compose has built passes the labels of project and service on to all its containers, but not the
    // one-off label.
    if labels.get(ONE_OFF_LABEL).is_some_and(|it| it == "False") {
        aliases.extend(labels.get(SERVICE_LABEL).cloned());
    }
    aliases.splice(..0, request.pod.clone());
    let profile = &mut request.profile;
    profile.unready = unready;
    profile.subnets = if subnets.is_empty() { request.subnets.clone() } else { subnets };
    profile.unmapped_labels.extend(lacks_labels.then(|| ALL_LABELS.to_owned()));
    for (key, value) in labels.into_iter().filter(|(key, _)| !is_bookkeeping(key)) {
        let (has_key, has_value) =
            (LabelKey::check(&key).is_ok(), LabelValue::check(&value).is_ok());
        profile.unmapped_labels.extend((!has_key || !has_value).then(|| key.clone()));
        if has_key {
            // No policy can name such a value, but one may ask whether the label exists.
            request.labels.entry(key).or_insert(if has_value { value } else { String::new() });
        }
    }
    let (namespace, id) = (request.namespace.as_deref(), &request.container);
    request.labels.extend(name_labels(&aliases, namespace, id));
    if request.networks.is_empty() {
        let has_label =
            |it: &String| name_labels(std::slice::from_ref(it), namespace, "").count() > 0;
        profile.unmapped_names = aliases.into_iter().filter(|it| !has_label(it)).collect();
    } else {
        set_aliases(profile, aliases.iter().chain(&host_names));
    }
}

/// Replaces the names that a container has in its network.
fn set_aliases<'a>(profile: &mut Profile, names: impl Iterator<Item = &'a String>) {
    let names: BTreeSet<_> =
        names.map(|it| it.trim_end_matches('.').to_ascii_lowercase()).collect();
    (profile.aliases, profile.unmapped_names) =
        names.into_iter().partition(|it| weft_dns::is_host_name(it));
}

/// Gives the Pod of a container its present names and health. Leaves out the last aliases if its record has no room for them.
pub(super) fn apply_state(pod: &mut Attachment, state: &ContainerState) {
    let name = PodName::derived_from(&state.name).map(String::from).or(pod.pod.clone());
    let former = std::mem::replace(&mut pod.pod, name).filter(|it| Some(it) != pod.pod.as_ref());
    // As with Docker, an isolated network to which a container was connected later lacks the name of its service.
    let service =
        pod.labels.get(SERVICE_LABEL).filter(|_| pod.networks.iter().any(|it| !it.is_open()));
    let is_gone =
        |name: &&String| pod.profile.aliases.contains(name) && !state.aliases.contains(name);
    let gone: Vec<_> = former.iter().chain(service.filter(is_gone)).cloned().collect();
    for (key, _) in name_labels(&gone, pod.namespace.as_deref(), &pod.container) {
        pod.labels.remove(&key);
    }
    (pod.profile.unhealthy, pod.profile.unready) = (state.unhealthy, state.unready);
    let with = |count: usize| {
        let (mut pod, aliases) = (pod.clone(), state.aliases.iter().take(count));
        let given: Vec<_> = pod.pod.iter().chain(aliases).cloned().collect();
        pod.labels.extend(name_labels(&given, pod.namespace.as_deref(), &pod.container));
        set_aliases(&mut pod.profile, given.iter().chain(&state.host_names));
        pod.profile.unmapped_names.extend(state.aliases.iter().skip(count).cloned());
        pod
    };
    let counts: Vec<_> = (1..=state.aliases.len()).collect();
    // Further networks and a failing health check take labels of the record too.
    let leaves_room = |mut pod: Attachment| {
        pod.labels.extend((0..SPARE_LABELS).map(|it| (format!("{it:063}"), String::new())));
        check_attachment(&pod).is_ok()
    };
    *pod = with(counts.partition_point(|count| leaves_room(with(*count))));
}

/// Returns the labels that give a container these names within its namespace. Names that DNS cannot have are left out.
pub(super) fn name_labels(
    aliases: &[String],
    namespace: Option<&str>,
    id: &str,
) -> impl Iterator<Item = (String, String)> {
    let suffix =
        namespace.filter(|it| *it != "default").map(|it| format!(".{it}")).unwrap_or_default();
    let aliases = aliases.iter().filter(move |alias| id.get(..SHORT_ID) != Some(alias));
    let names =
        aliases.filter_map(move |alias| weft_dns::given_name(&format!("{alias}{suffix}")).ok());
    names.map(|name| (format!("{NAME_LABEL}{name}"), String::new()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn described(
        name: &str,
        labels: &[(&str, &str)],
        aliases: &[&str],
    ) -> (Option<String>, Vec<String>) {
        let description = Description {
            labels: labels
                .iter()
                .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
                .collect(),
            aliases: aliases.iter().map(|it| (*it).to_owned()).collect(),
            ..Description::default()
        };
        let mut request = AttachRequest {
            container: "0123456789abcdef".into(),
            pod: Some(name.into()),
            description: Some(description),
            ..AttachRequest::default()
        };
        apply_description(&mut request, false);
        (
            request.namespace,
            request.labels.iter().map(|(key, value)| format!("{key}={value}")).collect(),
        )
    }

    #[test]
    fn service_of_compose_has_its_names_in_its_project() {
        let labels = [
            (PROJECT_LABEL, "My_Shop"),
            (SERVICE_LABEL, "db"),
            (ONE_OFF_LABEL, "False"),
            ("com.docker.compose.version", "2"),
        ];
        let (namespace, labels) =
            described("shop-db-1", &labels, &["sql", "0123456789ab", "no name"]);
        assert_eq!(namespace.unwrap(), "my-shop");
        let expected = [
            "com.docker.compose.project=My_Shop",
            "com.docker.compose.service=db",
            "dns.weft.internal/db.my-shop=",
            "dns.weft.internal/shop-db-1.my-shop=",
            "dns.weft.internal/sql.my-shop=",
        ];
        assert_eq!(labels, expected);
    }

    #[test]
    fn container_of_an_image_from_compose_is_not_the_service() {
        let (_, labels) = described("try", &[(PROJECT_LABEL, "shop"), (SERVICE_LABEL, "db")], &[]);
        assert_eq!(labels[2..], ["dns.weft.internal/try.shop="]);
    }

    #[test]
    fn rename_replaces_the_name_and_aliases_beyond_the_room_of_a_record_are_listed() {
        let labels = [(format!("{NAME_LABEL}old"), String::new())].into();
        let mut pod = Attachment {
            container: "c".into(),
            pod: Some("old".into()),
            labels,
            ..Attachment::default()
        };
        let aliases = ["no name".to_owned()]
            .into_iter()
            .chain((100..300).map(|it| format!("a{it}")))
            .collect();
        let state = ContainerState { name: "New".into(), aliases, ..ContainerState::default() };
        apply_state(&mut pod, &state);
        let Profile { aliases, unmapped_names, .. } = &pod.profile;
        assert!(
            check_attachment(&pod).is_ok()
                && aliases.len() > 100
                && aliases.contains(&"new".into())
        );
        assert_eq!(aliases.len() + unmapped_names.len(), 202);
        assert_eq!([&unmapped_names[0], unmapped_names.last().unwrap()], ["no name", "a299"]);
        assert_eq!(
            ["old", "new"].map(|it| pod.labels.contains_key(&format!("{NAME_LABEL}{it}"))),
            [false, true]
        );
    }

    #[test]
    fn labels_are_kept_as_far_as_policies_can_select_them() {
        let labels = [
            ("app", "db"),
            ("rule", "Host(`a`)"),
            ("no key", "x"),
            ("org.opencontainers.image.title", "x"),
        ];
        assert_eq!(
            described("DB", &labels, &[]),
            (None, ["app=db", "dns.weft.internal/db=", "rule="].map(String::from).into())
        );
    }
}
