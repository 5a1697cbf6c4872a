//! Arranges the map of services from left to right, with a port of dagre.

use dugong::graphlib::{Graph, GraphOptions};
use dugong::{EdgeLabel, GraphLabel, NodeLabel, RankDir};
use serde::{Deserialize, Serialize};

/// The maximum number of cards and arrows together. The page draws fewer.
const MAX_PARTS: usize = 1500;

/// The things to arrange.
#[derive(Debug, Deserialize)]
pub(super) struct Parts {
    /// The width, the height and the group of each card.
    cards: Vec<(u16, u16, Option<u16>)>,
    /// The indices of the cards that each arrow joins.
    arrows: Vec<(usize, usize)>,
}

/// The centre of each card, and the points of each arrow.
#[derive(Debug, Serialize)]
pub(super) struct Layout {
    cards: Vec<(f64, f64)>,
    arrows: Vec<Vec<(f64, f64)>>,
}

/// Returns the places of the parts, or `None` if they are too many or do not fit together.
pub(super) fn arrange(Parts { cards, arrows }: &Parts) -> Option<Layout> {
    if cards.len() + arrows.len() > MAX_PARTS
        || arrows.iter().any(|(from, to)| from == to || *from.max(to) >= cards.len())
    {
        return None;
    }
    let mut graph = Graph::new(GraphOptions { multigraph: true, compound: true, directed: true });
    graph.set_graph(GraphLabel {
        rankdir: RankDir::LR,
        nodesep: 26.0,
        ranksep: 64.0,
        edgesep: 18.0,
        ..GraphLabel::default()
    });
    for (index, &(width, height, group)) in cards.iter().enumerate() {
        graph.set_node(
            index.to_string(),
            NodeLabel {
                width: width.max(1).into(),
                height: height.max(1).into(),
                ..NodeLabel::default()
            },
        );
        if let Some(group) = group {
            graph.set_parent(index.to_string(), format!("group {group}"));
        }
    }
    for (from, to) in arrows {
        graph.set_edge_with_label(
            from.to_string(),
            to.to_string(),
            EdgeLabel { weight: 1.0, ..EdgeLabel::default() },
        );
    }
    dugong::layout(&mut graph).ok()?;
    let centre = |index: usize| graph.node(&index.to_string()).and_then(|node| node.x.zip(node.y));
    let points = |(from, to): &(usize, usize)| {
        Some(
            graph
                .edge(&from.to_string(), &to.to_string(), None)?
                .points
                .iter()
                .map(|point| (point.x, point.y))
                .collect(),
        )
    };
    Some(Layout {
        cards: (0..cards.len()).map(centre).collect::<Option<_>>()?,
        arrows: arrows.iter().map(points).collect::<Option<_>>()?,
    })
}

#[cfg(test)]
mod tests {
    use itertools::Itertools;

    use super::*;

    #[test]
    fn cards_of_tangled_graphs_do_not_overlap() {
        for count in 1..40_u16 {
            let cards = Vec::from_iter(
                (0..count).map(|index| (100, 40, Some(index % 4).filter(|group| *group > 0))),
            );
            let arrows = (0..2 * cards.len())
                .map(|step| (step % cards.len(), (step * step / 3 + 1) % cards.len()));
            let arrows = arrows.filter(|(from, to)| from != to).collect();
            let layout = arrange(&Parts { cards, arrows }).unwrap();
            let mut pairs = layout.cards.iter().tuple_combinations();
            assert!(
                pairs.all(|(a, b)| (a.0 - b.0).abs() >= 100.0 || (a.1 - b.1).abs() >= 40.0),
                "{layout:?}"
            );
        }
        assert!(arrange(&Parts { cards: vec![(1, 1, None)], arrows: vec![(0, 1)] }).is_none());
    }
}
