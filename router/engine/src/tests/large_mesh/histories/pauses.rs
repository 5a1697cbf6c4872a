//! Checks that the flows which a step does not concern keep working during it.

use weft_histories::Flow;

use super::*;

/// The longest pause of such a flow: the time in which it must have left a failed path.
const LONGEST_PAUSE: Duration = Duration::from_secs(3);

pub(super) struct Pauses {
    model: Model,
    /// The flows, each with the time since which it fails.
    failing_since: BTreeMap<Flow, Option<Time>>,
    too_long: BTreeMap<Flow, Duration>,
}

impl Simulation {
    pub(super) fn watch_pauses(&mut self, change: &Change) {
        let has_rules = |flow| !change.before.lacks_rules(change.after.entry(flow));
        let steady = change
            .after
            .flows()
            .into_iter()
            .filter(|flow| has_rules(*flow) && change.is_steady(*flow));
        let failing_since = steady.map(|flow| (flow, None)).collect();
        self.pauses =
            Some(Pauses { model: change.before.clone(), failing_since, too_long: BTreeMap::new() });
    }

    pub(super) fn sample_pauses(&mut self) {
        let Some(mut pauses) = self.pauses.take() else { return };
        let now = self.mesh.now;
        for (flow, since) in &mut pauses.failing_since {
            *since = self.follow(*flow).is_none().then(|| since.unwrap_or(now));
            let pause = since.map(|since| now.since(since)).filter(|pause| *pause > LONGEST_PAUSE);
            pauses.too_long.extend(pause.map(|pause| (*flow, pause)));
        }
        self.pauses = Some(pauses);
    }

    /// Ends the watch. `full` are the hosts at their limit of connections.
    pub(super) fn check_pauses(&mut self, full: &[Host]) -> Outcome {
        let Pauses { model, mut too_long, .. } = self.pauses.take().unwrap();
        too_long.retain(|flow, _| {
            !Exemption::ConnectionLimit.skips_if(model.needs_connection(*flow, full))
        });
        too_long
            .pop_first()
            .map_or(Ok(()), |(flow, pause)| Err((Fault::Paused, format!("{flow:?} for {pause:?}"))))
    }
}
