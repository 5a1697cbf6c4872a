//! The output of `weft trace`.

use serde::Serialize;
use weft_api::enforcement::DroppedPacket;
use weft_api::trace::Rule;
pub(crate) use weft_api::trace::Verdict;

use super::table::table;
use super::{clean, dropped};

/// The result of `weft trace --json`.
#[derive(Debug, Serialize)]
pub(crate) struct Trace {
    /// Whether no step stops the packet.
    pub(crate) passes: bool,
    pub(crate) steps: Vec<Step>,
    /// The other warnings of both nodes.
    pub(crate) warnings: Vec<Note>,
    /// The packets between these ends that policies dropped most recently.
    pub(crate) dropped: Vec<DroppedPacket>,
}

/// A step of the packet.
#[derive(Debug, Serialize)]
pub(crate) struct Step {
    pub(crate) step: String,
    /// The node that reports it.
    pub(crate) node: String,
    pub(crate) verdict: Verdict,
    pub(crate) reason: String,
    /// Whether the verdict comes from a real packet.
    pub(crate) observed: bool,
    /// The rule that has dropped that packet.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) rule: Option<Rule>,
}

impl Step {
    /// Returns a step that follows from a node's state.
    pub(crate) fn computed(step: &str, node: &str, verdict: Verdict, reason: String) -> Self {
        Self {
            step: step.to_owned(),
            node: node.to_owned(),
            verdict,
            reason,
            observed: false,
            rule: None,
        }
    }
}

/// A warning of a node.
#[derive(Debug, Serialize)]
pub(crate) struct Note {
    pub(crate) node: String,
    pub(crate) text: String,
}

/// Renders the steps of a packet, then what may explain them.
pub(crate) fn trace(trace: &Trace) -> String {
    let rows = trace.steps.iter().map(|step| {
        let verdict = match step.verdict {
            Verdict::Ok => "ok",
            Verdict::Stopped => "STOPPED",
            Verdict::Unknown => "unknown",
        };
        let basis = if step.observed { "packet" } else { "computed" };
        [
            clean(&step.step),
            clean(&step.node),
            verdict.to_owned(),
            basis.to_owned(),
            clean(&step.reason),
        ]
    });
    let headings = ["STEP", "NODE", "VERDICT", "BASIS", "REASON"];
    let mut text = table(headings, rows);
    if !trace.dropped.is_empty() {
        text.push_str("\nPackets that policies dropped recently:\n");
        trace.dropped.iter().for_each(|packet| text.push_str(&dropped(packet)));
    }
    if !trace.warnings.is_empty() {
        text.push_str("\nOther problems on these nodes:\n");
        for warning in &trace.warnings {
            text.push_str(&format!("{}: {}\n", clean(&warning.node), clean(&warning.text)));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_are_a_table() {
        let step = |step: &str, verdict, reason: &str| Step {
            observed: step == "route",
            ..Step::computed(step, "h1", verdict, reason.to_owned())
        };
        let steps = vec![
            step("egress policy", Verdict::Ok, "no policy isolates the Pod"),
            step("route", Verdict::Stopped, "no path to h2: no reply"),
        ];
        let warnings = vec![Note { node: "h1".to_owned(), text: "the disk is full".to_owned() }];
        let expected = "\
STEP           NODE  VERDICT  BASIS     REASON
egress policy  h1    ok       computed  no policy isolates the Pod
route          h1    STOPPED  packet    no path to h2: no reply

Other problems on these nodes:
h1: the disk is full
";
        let all = Trace { passes: false, steps, warnings, dropped: Vec::new() };
        assert_eq!(trace(&all), expected);
    }
}
