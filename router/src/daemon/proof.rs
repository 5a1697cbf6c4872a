//! Tells the probes and the next Pod of a rollout whether this daemon works, and keeps the settings with which it does.

use std::time::Duration;

use tracing::{info, warn};
use weft_config::Pairs;
use weft_gossip::Time;
use weft_kubernetes::StatusUpdate;

use super::components::Components;
use super::declared::Origin;
use super::pod::{self, Health};
use super::store::{SETTINGS, write_json};

/// The time for which the daemon must have been ready. The test packets take about two seconds to find a closed firewall.
const TRIAL: Duration = Duration::from_secs(3);

/// The evidence that a daemon in a cluster works.
#[derive(Debug, Default)]
pub(super) struct Proof {
    /// The name of its Pod, if it has one.
    pod: Option<String>,
    /// The source of its settings, if that is a ConfigMap.
    pub(super) origin: Option<Origin>,
    /// The labels of the Node, once they select other settings.
    pub(super) new_labels: Option<Pairs>,
    ready_since: Option<Time>,
    /// The last published result.
    was_proven: Option<bool>,
    is_saved: bool,
}

impl Proof {
    pub(super) fn new(pod: Option<String>) -> Self {
        Self { pod, ..Self::default() }
    }

    /// Judges the daemon, and passes the result on. Call this regularly.
    pub(super) fn check(&mut self, parts: &Components, now: Time) {
        let Components { engine, store, kubernetes: Some(api), .. } = parts else { return };
        if !engine.has_data_plane() {
            return;
        }
        let labels = engine.kubernetes.as_ref().and_then(|it| it.node_labels());
        let refusal = self.origin.as_ref().and_then(|it| it.refusal.clone());
        let health = match (engine.why_unproven(now), refusal) {
            (Some(why), _) => Health::Unready(why),
            (None, Some(why)) => Health::FallenBack(why),
            (None, None) => Health::Serving,
        };
        let is_proven = self.judge(matches!(health, Health::Serving) && labels.is_some(), now);
        if let Some((origin, labels)) = self.origin.as_ref().zip(labels) {
            if origin.is_outdated(labels) {
                info!("restarting, because the labels of this Node select other settings");
                self.new_labels = Some(labels.clone());
                return;
            }
            if is_proven && !std::mem::replace(&mut self.is_saved, true) {
                let saved = write_json(store.dir(), SETTINGS, &origin.wanted);
                saved
                    .unwrap_or_else(|error| warn!(%error, "cannot keep the settings for a reboot"));
            }
        }
        if let Some(name) = &self.pod {
            pod::report(&health);
            if self.was_proven.replace(is_proven) != Some(is_proven) {
                api.publish(StatusUpdate::Proof(if is_proven {
                    name.clone()
                } else {
                    String::new()
                }));
            }
        }
    }

    /// Returns whether the daemon has been ready for long enough.
    fn judge(&mut self, is_ready: bool, now: Time) -> bool {
        self.ready_since = is_ready.then(|| self.ready_since.unwrap_or(now));
        self.ready_since.is_some_and(|since| now.since(since) >= TRIAL)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proof_needs_three_seconds_without_a_fault() {
        let mut proof = Proof::default();
        let results =
            [(0, true), (2, true), (3, false), (4, true), (6, true), (7, true), (8, false)].map(
                |(second, is_ready)| {
                    proof.judge(is_ready, Time::START + Duration::from_secs(second))
                },
            );
        assert_eq!(results, [false, false, false, false, false, true, false]);
    }
}
