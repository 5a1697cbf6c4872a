//! The table of shared policies and namespaces.

use itertools::Itertools;
use weft_api::policy::{PodSample, Preview, StoredObject};
use weft_api::utc::utc;
use weft_policy::{Expression, Labels, Object, Operator, Selector, TierPolicy, parse_value};

use super::table::table;
use super::{clean, name};

/// Renders `weft policy get`: kind and name, a summary, and the time and node of the last change.
pub(crate) fn objects(objects: &[StoredObject]) -> String {
    let rows = objects.iter().map(|row| {
        let (when, whose) = (utc(row.written_ms / 1000), name(&row.writer, &row.nickname));
        [clean(&row.id.kind), clean(&row.id.full_name()), summary(row), when, whose]
    });
    let headings = ["KIND", "NAME", "SELECTS", "CHANGED", "BY"];
    table(headings, rows)
}

/// Renders the connections that `weft policy apply --dry-run` would change.
pub(crate) fn preview(preview: &Preview) -> String {
    if preview.connections.is_empty() {
        return "no connection between the present Pods would change\n".to_owned();
    }
    let pods = |pods: &PodSample| match pods.count {
        0 | 1 => clean(&pods.first),
        count => format!("{} and {} alike", clean(&pods.first), count - 1),
    };
    let rows = preview.connections.iter().map(|it| {
        [
            pods(&it.from),
            pods(&it.to),
            if it.allowed { "allowed" } else { "denied" }.to_owned(),
            clean(&it.traffic),
            clean(&it.reason),
        ]
    });
    let table = table(["FROM", "TO", "WOULD BE", "TRAFFIC", "BY"], rows);
    let end = if preview.is_truncated { "and more: apply fewer objects to see all\n" } else { "" };
    format!("\n{table}{end}")
}

fn summary(row: &StoredObject) -> String {
    let text = match parse_value("object", &row.object).objects.first() {
        Some(Object::NetworkPolicy(policy)) => {
            let directions = directions(policy.ingress.is_some(), policy.egress.is_some());
            format!("{directions} of {}", selected(&policy.subjects))
        }
        Some(Object::ClusterNetworkPolicy(policy)) => {
            let TierPolicy { tier, priority, namespaces, pods, ingress, egress, .. } = policy;
            let directions = directions(!ingress.is_empty(), !egress.is_empty());
            let of = namespaces
                .keys()
                .next()
                .map(|_| format!(" in namespaces {}", selected(namespaces)));
            let (tier, of) = (tier.as_str(), of.unwrap_or_default());
            format!("{tier} {priority}: {directions} of {}{of}", selected(pods))
        }
        Some(Object::Namespace(namespace)) => labels(&namespace.labels).join(","),
        Some(Object::Pod(_)) | None => "?".to_owned(),
    };
    clean(&text)
}

fn directions(has_ingress: bool, has_egress: bool) -> &'static str {
    match (has_ingress, has_egress) {
        (true, true) => "ingress and egress",
        (true, false) => "ingress",
        (false, true) => "egress",
        (false, false) => "nothing",
    }
}

fn selected(selector: &Selector) -> String {
    let mut parts = labels(&selector.labels);
    parts.extend(selector.expressions.iter().map(expression));
    if parts.is_empty() { "all Pods".to_owned() } else { parts.join(",") }
}

fn labels(labels: &Labels) -> Vec<String> {
    labels.iter().map(|(key, value)| format!("{key}={value}")).collect()
}

fn expression(expression: &Expression) -> String {
    let (key, values) = (&expression.key, expression.values.iter().join(" "));
    match expression.operator {
        Operator::In => format!("{key} in ({values})"),
        Operator::NotIn => format!("{key} not in ({values})"),
        Operator::Exists => key.clone(),
        Operator::DoesNotExist => format!("!{key}"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use weft_api::policy::ObjectName;

    use super::*;

    #[test]
    fn table_summarises_policies_and_escapes_foreign_text() {
        let row = |kind: &str, namespace: Option<&str>, object| StoredObject {
            id: ObjectName {
                kind: kind.into(),
                namespace: namespace.map(str::to_owned),
                name: "web".into(),
            },
            written_ms: 1_786_042_538_000,
            writer: "a1b2c3d4e5f6".into(),
            nickname: "h\u{7}".into(),
            object,
        };
        let policy = json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
            "metadata": { "name": "web", "namespace": "prod" },
            "spec": { "podSelector": { "matchLabels": { "app": "web" }, "matchExpressions": [
                { "key": "tier", "operator": "In", "values": ["a", "b"] } ] } },
        });
        let namespace =
            json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": "web" } });
        let text = objects(&[
            row("Namespace", None, namespace),
            row("NetworkPolicy", Some("prod"), policy),
            row("NetworkPolicy", Some("prod"), json!("garbage")),
        ]);
        let lines: Vec<_> = text.lines().collect();
        assert!(lines[1].starts_with("Namespace      web       kubernetes.io/metadata.name=web"));
        assert!(
            lines[2].starts_with("NetworkPolicy  prod/web  ingress of app=web,tier in (a b)"),
            "{text}"
        );
        assert!(lines[2].ends_with(r"2026-08-06 18:55:38 UTC  a1b2c3d4e5(h\u{7})"), "{text}");
        assert!(lines[3].starts_with("NetworkPolicy  prod/web  ?"), "{text}");
        assert_eq!(objects(&[]), "none\n");
    }
}
