//! The status port: the health checks, and the metrics with their types and labels.

use super::survey::Survey;

/// Surveys the status port of a host. Only the metrics whose names begin with `prefix` are recorded.
pub(super) fn survey(survey: &mut Survey<'_>, host: usize, situation: &str, prefix: &str) {
    for path in ["/healthz", "/readyz", "/metrics"] {
        survey.observe(&format!("monitor {path} ({situation})"), |survey| {
            let (status, body) = survey.http(host, &[&format!("http://127.0.0.1:6782{path}")]);
            let metrics = body.lines().flat_map(describe).filter(|it| it.starts_with(prefix));
            metrics.chain([format!("status {status}")]).collect()
        });
    }
}

/// Describes a line of the OpenMetrics format: the type of a family, or the name and each label of a sample.
fn describe(line: &str) -> Vec<String> {
    if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|it| it.split_once(' ')) {
        return vec![format!("{name} is a {kind}")];
    }
    let series = line.rsplit_once(' ').map_or("", |(series, _)| series);
    let (name, labels) = series.trim_end_matches('}').split_once('{').unwrap_or((series, ""));
    let labels = labels.split_terminator(',').map(|label| format!("{name}{{{label}}}"));
    labels.chain([name.to_owned()]).collect()
}
