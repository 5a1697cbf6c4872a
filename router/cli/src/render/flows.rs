//! The recorded flows.

use std::time::{Duration, UNIX_EPOCH};

use weft_api::flows::{Coverage, Flow, FlowList};

use super::clean;
use super::table::{grouped, rounded, table};

/// Renders the output of `weft flows`.
pub(crate) fn list(FlowList { flows, coverage, .. }: &FlowList) -> String {
    format!("{}\nthe record covers {}\n{}", rows(flows, "REASON"), period(coverage), gaps(coverage))
}

/// Renders the flows that a dry run would deny.
pub(crate) fn denied(FlowList { flows, coverage, .. }: &FlowList) -> String {
    let (period, gaps) = (period(coverage), gaps(coverage));
    match flows.is_empty() {
        true => format!("\nthe change cuts none of the connections seen in {period}\n{gaps}"),
        false => format!(
            "\nthese connections were seen in {period}, and would be denied:\n{}{gaps}",
            rows(flows, "WOULD BE DENIED BY")
        ),
    }
}

/// Renders a flow for `--follow`, with the time of its last connection.
pub(crate) fn line(flow: &Flow) -> String {
    let [from, to, port, outcome, count, _, rule] = cells(flow);
    let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let time = weft_api::utc::utc(now.saturating_sub(flow.age_s.into()));
    format!(
        "{}\n",
        format!("{time}  {from} -> {to}  {port}  {outcome}  +{count}  {rule}").trim_end()
    )
}

pub(crate) fn period(coverage: &Coverage) -> String {
    format!("the last {}", time(coverage.covers_s))
}

pub(crate) fn gap(text: &str) -> String {
    format!("the record is incomplete: {}", clean(text))
}

fn gaps(coverage: &Coverage) -> String {
    coverage.gaps.iter().map(|text| format!("! {}\n", gap(text))).collect()
}

fn time(seconds: u32) -> String {
    rounded(Duration::from_secs(seconds.into()))
}

fn rows(flows: &[Flow], last_heading: &str) -> String {
    table(
        ["FROM", "TO", "PORT", "OUTCOME", ">COUNT", ">AGO", last_heading],
        flows.iter().map(cells),
    )
}

fn cells(Flow { from, to, port, outcome, rule, connections, age_s }: &Flow) -> [String; 7] {
    let [from, to] = [from, to].map(|end| clean(&end.to_string()));
    [
        from,
        to,
        port.to_string(),
        outcome.to_string(),
        grouped(*connections),
        time(*age_s),
        clean(rule.as_deref().unwrap_or_default()),
    ]
}
