//! The alert rules and the dashboard in `deploy/monitoring`, with a real Prometheus that scrapes a running lab.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::harness::{Background, Lab, PATIENCE, eventually, repository};

/// Starts Prometheus on host 1, with the alert rules. It scrapes the daemon there every second.
fn prometheus(lab: &Lab) -> Background {
    let config = json!({
        "global": {"scrape_interval": "1s", "scrape_timeout": "1s", "evaluation_interval": "250ms"},
        "rule_files": [repository().join("deploy/monitoring/alerts.yaml")],
        "scrape_configs": [{"job_name": "weft", "static_configs": [{"targets": ["127.0.0.1:6782"]}]}],
    });
    let file = lab.dir().join("prometheus.yaml");
    // JSON is YAML, too.
    std::fs::write(&file, config.to_string()).expect("the lab's directory is writable");
    let config = format!("--config.file={}", file.display());
    let data = format!("--storage.tsdb.path={}", lab.dir().join("prometheus").display());
    lab.spawn(1, &["prometheus", &config, &data, "--web.listen-address=127.0.0.1:9090"])
}

fn query(lab: &Lab, path: &str, arguments: &[&str]) -> Result<Value, String> {
    let url = format!("http://127.0.0.1:9090/api/v1/{path}");
    let curl = [&["curl", "-sS", "--max-time", "5", "-G", &url], arguments].concat();
    let answer = lab.exec(1, &curl);
    let answer: Value = serde_json::from_str(&answer.stdout).map_err(|_| answer.stderr)?;
    if answer["status"] == "success" { Ok(answer["data"].clone()) } else { Err(answer.to_string()) }
}

/// Waits until exactly these alerts are pending or firing.
#[track_caller]
fn await_alerts(lab: &Lab, expected: &[&str]) {
    eventually(&format!("the alerts {expected:?}"), PATIENCE, || {
        let alerts = query(lab, "alerts", &[])?;
        let names = alerts["alerts"].as_array().into_iter().flatten();
        let names: BTreeSet<_> =
            names.filter_map(|it| it["labels"]["alertname"].as_str()).collect();
        if names == expected.iter().copied().collect() { Ok(()) } else { Err(format!("{names:?}")) }
    });
}

#[test]
#[ignore = "needs prometheus"]
fn alerts_and_dashboard_work_with_a_real_prometheus() {
    let lab = Lab::pair("monitoring", &[]);
    let _prometheus = prometheus(&lab);
    let scraped = || query(&lab, "query", &["--data-urlencode", "query=weft_ready"]);
    eventually("metrics", PATIENCE, || match scraped()? {
        data if data["result"].as_array().is_some_and(|rows| !rows.is_empty()) => Ok(()),
        data => Err(data.to_string()),
    });
    await_alerts(&lab, &[]);

    let dashboard = std::fs::read_to_string(repository().join("deploy/monitoring/dashboard.json"));
    let dashboard: Value =
        serde_json::from_str(&dashboard.expect("it exists")).expect("it is JSON");
    for panel in dashboard["panels"].as_array().expect("panels") {
        for target in panel["targets"].as_array().expect("queries") {
            // Grafana replaces these variables.
            let text = target["expr"].as_str().expect("a query");
            let text = text.replace("$node", ".*").replace("$__rate_interval", "1m");
            let query_text = format!("query={text}");
            eventually(&format!("data for {text}"), PATIENCE, || {
                let data = query(&lab, "query", &["--data-urlencode", &query_text])?;
                let has_rows = data["result"].as_array().is_some_and(|rows| !rows.is_empty());
                // Without drops, this one has no rows.
                if has_rows || text.ends_with("> 0") { Ok(()) } else { Err(data.to_string()) }
            });
        }
    }

    lab.ok(["kill", "2", "-9"]);
    await_alerts(&lab, &["WeftNodeUnreachable"]);
    lab.ok(["kill", "1", "-9"]);
    await_alerts(&lab, &["WeftDown"]);
}
