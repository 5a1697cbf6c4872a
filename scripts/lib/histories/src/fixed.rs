//! The histories that every run of the tests plays on real hosts.

/// The seeds. Together they have each property of a mesh, and each kind of step.
pub const FIXED_SEEDS: [u64; 5] = [134, 415, 615, 791, 865];

/// The number of steps of each.
pub const FIXED_STEPS: usize = 40;

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::world::SPARE;
    use crate::{Change, Damage, Fate, Flow, History, Model, Sender, Source, Step, Target};

    /// Returns the kind of a step: its name, and what sets it apart from others of that name.
    fn kind(Change { before, step, after, .. }: &Change) -> String {
        let works = |flow: Flow| matches!(after.fate(flow), Fate::Arrives(_));
        let has_moved = |flow: &Flow| works(*flow) && before.fate(*flow) != after.fate(*flow);
        let name = |it: &dyn std::fmt::Debug| {
            format!("{it:?}").split('(').next().unwrap_or_default().to_owned()
        };
        let detail = match step {
            Step::Damage(host, Damage::Firewall) if !before.is_running(*host) => "stopped".into(),
            Step::Damage(_, damage) => name(damage),
            Step::Software(_, software) => format!("{software:?}"),
            Step::Remove(host) if before.mesh.bystanders == Some(*host) => "with bystanders".into(),
            Step::Filter(filter) if after.filtered(*filter).is_some() => name(&filter.hook),
            Step::Filter(_) => return String::new(),
            Step::Restart(_, end) => name(end),
            Step::Route(_, mode) => format!("{mode:?}"),
            Step::Tier(..) => {
                let is_cut =
                    |it: &&Flow| !works(**it) && matches!(before.fate(**it), Fate::Arrives(_));
                let flows = after.flows();
                let last = flows.iter().filter(is_cut).map(|it| match it.to {
                    Target::Host(host) if host == after.entry(*it) => "cuts from the own node",
                    Target::Pod(_) => "cuts from a Pod",
                    _ => "",
                });
                last.max().unwrap_or_default().into()
            }
            Step::Exit(_, exit) => format!("{:?}", exit.as_ref().map(|it| it.via.len())),
            Step::Attach(_, pod) if !before.is_present(pod.host) => "cut off".into(),
            Step::Move(..) if before.refuses(step) => "refused".into(),
            Step::Switch(_, false) | Step::Internet(_, false)
                if after.flows().iter().any(has_moved) =>
            {
                "with a spare".into()
            }
            Step::Expose(_, true)
                if [false, true].iter().any(|&is_ipv6| {
                    has_moved(&Flow { from: Sender::Device, to: Target::Device(0), is_ipv6 })
                }) =>
            {
                "between LANs".into()
            }
            _ => String::new(),
        };
        format!("{} {detail}", name(step))
    }

    /// Returns the reasons for which flows must take one of two nodes.
    fn choices(model: &Model) -> Vec<String> {
        let chosen =
            model.flows().into_iter().filter_map(|it| Some((it, model.first_choice(it)?.ok()?)));
        let reason = |(flow, source)| match source {
            Source::Lan(host) | Source::Uplink(host) if host == model.entry(flow) => None,
            Source::Lan(SPARE) => Some("priority"),
            Source::Lan(_) => Some("cost"),
            _ => Some("order"),
        };
        chosen.filter_map(reason).map(|it| format!("choice by {it}")).collect()
    }

    fn coverage(seed: u64) -> BTreeSet<String> {
        let history = History::generate(seed, FIXED_STEPS);
        let mesh = serde_json::json!(history.mesh);
        let properties = mesh.as_object().into_iter().flatten().filter(|(_, it)| **it == true);
        properties
            .filter(|(name, _)| !["lossy", "ephemeral"].contains(&name.as_str()))
            .map(|(name, _)| name.clone())
            .chain(history.changes().map(|it| kind(&it)).filter(|kind| !kind.is_empty()))
            .chain(history.changes().flat_map(|it| choices(&it.after)))
            .collect()
    }

    /// Searches among the first seeds for some that leave nothing out.
    fn suggest(all: &[BTreeSet<String>], wanted: &BTreeSet<String>) -> Option<Vec<usize>> {
        (0..all.len()).find_map(|first| {
            let (mut seeds, mut missing) = (vec![first], wanted - &all[first]);
            while seeds.len() < FIXED_SEEDS.len() {
                let best =
                    (0..all.len()).max_by_key(|it| all[*it].intersection(&missing).count())?;
                missing = &missing - &all[best];
                seeds.push(best);
            }
            missing.is_empty().then_some(seeds)
        })
    }

    #[test]
    fn fixed_histories_have_every_kind_of_mesh_and_step() {
        let all: Vec<_> = (0..1000).map(coverage).collect();
        let wanted: BTreeSet<_> = all.iter().flatten().cloned().collect();
        let missing = &wanted - &FIXED_SEEDS.into_iter().flat_map(coverage).collect();
        assert!(missing.is_empty(), "they lack {missing:?}; take {:?}", suggest(&all, &wanted));
    }
}
