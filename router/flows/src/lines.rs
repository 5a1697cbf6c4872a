//! Joins what the two ends of connections have seen, so that each counts once.

use std::collections::{BTreeMap, BTreeSet};

use itertools::Itertools;
use weft_api::flows::{End, EndKind, Flow, Outcome, Port};

use crate::Side;
use crate::row::Row;

/// Connections as one end has seen them.
#[derive(Debug, Clone)]
pub(crate) struct Line<'a> {
    row: &'a Row,
    from: End,
    to: End,
    port: Port,
    rule: Option<String>,
    count: u64,
}

impl<'a> Line<'a> {
    pub(crate) fn new(row: &'a Row, rule: Option<String>) -> Self {
        let (from, to) = row.ends();
        Self { row, from, to, port: row.key.port, rule, count: row.count }
    }

    /// Returns what both ends see alike if a host has replaced the source.
    fn target(&self) -> (End, Port, bool) {
        (self.to.clone(), self.port, self.row.key.outcome == Outcome::Answered)
    }
}

/// Returns the lines of all rows. Where a Pod has seen a node that stood for another Pod, they name that Pod.
/// With `lacks_nodes`, some connections may have gone to nodes whose rows are missing.
pub(crate) fn undo_nat(rows: &[Row], lacks_nodes: bool) -> Vec<Line<'_>> {
    let lines = rows.iter().map(|row| Line::new(row, row.key.rule.clone()));
    let (mut sent, mut received): (Vec<_>, Vec<_>) =
        lines.partition(|line| line.row.key.side == Side::Egress);
    follow_published_ports(&mut sent, &received);
    let mut of_nodes = BTreeMap::<_, Vec<_>>::new();
    for line in &mut received {
        if line.from.kind == EndKind::Node && line.from.name != *line.row.nickname {
            of_nodes.entry((line.from.name.clone(), line.target())).or_default().push(line);
        }
    }
    let mut renamed = Vec::new();
    for line in sent.iter().filter(|line| line.row.key.is_masqueraded) {
        let mut left = line.count;
        for masqueraded in
            of_nodes.get_mut(&(line.row.nickname.to_string(), line.target())).into_iter().flatten()
        {
            let count = masqueraded.count.min(left);
            left -= count;
            // A partial count does not show whether the node has made connections of its own.
            masqueraded.count -= if masqueraded.row.is_partial || lacks_nodes { 0 } else { count };
            renamed.extend((count > 0).then(|| Line {
                from: line.from.clone(),
                count,
                ..masqueraded.clone()
            }));
        }
    }
    received.retain(|line| line.count > 0 || line.row.count == 0);
    sent.into_iter().chain(received).chain(renamed).collect()
}

/// Replaces a node as the destination by the Pod to which it has passed all that arrived at that port.
fn follow_published_ports(sent: &mut [Line<'_>], received: &[Line<'_>]) {
    let mut published = BTreeMap::<_, BTreeSet<_>>::new();
    for Line { row, from, to, port, .. } in
        received.iter().filter(|line| line.row.key.host_port.is_some())
    {
        let asked = (
            row.nickname.to_string(),
            Port { port: row.key.host_port, ..*port },
            from.name.clone(),
        );
        published.entry(asked).or_default().insert((to, *port));
    }
    for line in sent
        .iter_mut()
        .filter(|line| line.to.kind == EndKind::Node && line.to.name != *line.row.nickname)
    {
        let sources = [line.from.name.clone(), line.row.nickname.to_string()];
        let found = sources
            .into_iter()
            .find_map(|source| published.get(&(line.to.name.clone(), line.port, source)));
        if let Ok(&(to, port)) = found.into_iter().flatten().exactly_one() {
            (line.to, line.port) = (to.clone(), port);
        }
    }
}

/// Sums the lines with the same ends, port, outcome and rule.
pub(crate) fn sum<'a>(lines: impl IntoIterator<Item = Line<'a>>) -> Vec<Flow> {
    let mut all = BTreeMap::<_, BTreeMap<_, _>>::new();
    for Line { row, from, to, port, rule, count } in lines {
        let outcomes = all.entry(((from, to), port)).or_default();
        let (sent, received, age) =
            outcomes.entry((row.key.outcome, rule)).or_insert((0, 0, row.age));
        *if row.key.side == Side::Egress { sent } else { received } += count;
        *age = row.age.min(*age);
    }
    let mut flows = Vec::new();
    for (((from, to), port), outcomes) in all {
        // If another node denies a connection, that of its source only sees that it is unanswered. Denials are sorted first.
        let mut denied_elsewhere = 0;
        for ((outcome, rule), (mut sent, received, age_s)) in outcomes {
            if outcome == Outcome::Denied {
                denied_elsewhere += received.saturating_sub(sent);
            } else if outcome == Outcome::Unanswered && denied_elsewhere > 0 {
                sent = sent.saturating_sub(denied_elsewhere);
                if sent + received == 0 {
                    continue;
                }
            }
            let connections = sent.max(received).max(1);
            flows.push(Flow {
                from: from.clone(),
                to: to.clone(),
                port,
                outcome,
                rule,
                connections,
                age_s,
            });
        }
    }
    flows
}
