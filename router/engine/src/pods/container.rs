//! Turns a container of Docker or Podman into a Pod: a project of Compose is a namespace, and aliases are given names.

use weft_api::attach::AttachRequest;
use weft_api::container::{Description, PROJECT_LABEL};
use weft_api::dns::NAME_LABEL;
use weft_input::{LabelKey, LabelValue, NamespaceName, PodName};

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

/// Moves the description of a container into the namespace and the labels of its request.
pub(crate) fn apply_description(request: &mut AttachRequest) {
    let Some(Description { labels, mut aliases }) = request.description.take() else { return };
    let namespace = request.namespace.as_ref().or(labels.get(PROJECT_LABEL));
    request.namespace =
        namespace.and_then(|name| NamespaceName::derived_from(name)).map(String::from);
    request.pod = request.pod.as_deref().and_then(PodName::derived_from).map(String::from);
    // An image that Compose has built passes the labels of project and service on to all its containers, but not the
    // one-off label.
    if labels.get(ONE_OFF_LABEL).is_some_and(|it| it == "False") {
        aliases.extend(labels.get(SERVICE_LABEL).cloned());
    }
    aliases.extend(request.pod.clone());
    let is_selectable = |key: &str| {
        LabelKey::check(key).is_ok()
            && ([PROJECT_LABEL, SERVICE_LABEL].contains(&key)
                || !BOOKKEEPING.iter().any(|it| key.starts_with(it)))
    };
    for (key, value) in labels.into_iter().filter(|(key, _)| is_selectable(key)) {
        // No policy can name such a value, but one may ask whether the label exists.
        let value = if LabelValue::check(&value).is_ok() { value } else { String::new() };
        request.labels.entry(key).or_insert(value);
    }
    let names = name_labels(&aliases, request.namespace.as_deref(), &request.container);
    request.labels.extend(names.collect::<Vec<_>>());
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
        };
        let mut request = AttachRequest {
            container: "0123456789abcdef".into(),
            pod: Some(name.into()),
            description: Some(description),
            ..AttachRequest::default()
        };
        apply_description(&mut request);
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
