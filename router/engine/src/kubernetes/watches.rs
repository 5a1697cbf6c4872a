//! The state of the watches of the Kubernetes API.

use std::collections::BTreeMap;
use std::mem::discriminant;
use std::time::Duration;

use weft_api::status::KubernetesState;
use weft_desired::kubernetes::Resource;
use weft_gossip::Time;

/// The time for which a watch may fail although the API server answers, before this node is not ready. Waiting does not
/// help in this case: an operator must act. The API server can restart within this time.
const MAX_FAILING: Duration = Duration::from_secs(30);

/// The time for which the API server may be unreachable before this node is not ready. An API server can be replaced
/// within this time. If it is unreachable only from this node, the operator should notice this before the next outage.
const MAX_UNREACHABLE: Duration = Duration::from_secs(120);

/// The state of a watch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum WatchState {
    /// There was no event of the watch yet.
    Starting,
    Watching,
    Failing {
        why: String,
        answered: bool,
    },
}

#[derive(Debug, Clone)]
struct Watch {
    state: WatchState,
    /// Whether the watch has listed all objects since the daemon started.
    listed: bool,
    /// The time of the last change between working and failing: in seconds since the Unix epoch, and by the engine's
    /// clock.
    since: u64,
    at: Time,
    /// The number of times that the watch started to fail.
    failures: u64,
}

impl Watch {
    fn health(&self) -> KubernetesState {
        match self.state {
            WatchState::Watching => KubernetesState::Watching,
            WatchState::Failing { answered: true, .. } => KubernetesState::Failing,
            WatchState::Starting | WatchState::Failing { .. } => KubernetesState::Away,
        }
    }
}

/// The watches of all resources.
#[derive(Debug)]
pub(super) struct Watches(BTreeMap<Resource, Watch>);

impl Watches {
    pub(super) fn new(now: Time) -> Self {
        let watch =
            Watch { state: WatchState::Starting, listed: false, since: 0, at: now, failures: 0 };
        Self(Resource::ALL.into_iter().map(|resource| (resource, watch.clone())).collect())
    }

    /// Records that all objects of a resource were listed.
    pub(super) fn listed(&mut self, resource: Resource, seconds: u64, now: Time) {
        self.set(resource, WatchState::Watching, seconds, now);
        if let Some(watch) = self.0.get_mut(&resource) {
            watch.listed = true;
        }
    }

    /// Records the state of a watch. `seconds` is the time of day.
    pub(super) fn set(&mut self, resource: Resource, state: WatchState, seconds: u64, now: Time) {
        let Some(watch) = self.0.get_mut(&resource) else { return };
        // If only the error text changes, the failure still began at the same time.
        if discriminant(&watch.state) != discriminant(&state) {
            (watch.since, watch.at) = (seconds, now);
            watch.failures += u64::from(matches!(state, WatchState::Failing { .. }));
        }
        watch.state = state;
    }

    /// Sets the time at which the watches started. The engine does not know the time of day before its first input.
    pub(super) fn set_start_time(&mut self, seconds: u64) {
        self.0.values_mut().filter(|it| it.since == 0).for_each(|it| it.since = seconds);
    }

    /// Returns whether all objects of a resource were listed since the daemon started.
    pub(super) fn is_listed(&self, resource: Resource) -> bool {
        self.0.get(&resource).is_some_and(|watch| watch.listed)
    }

    /// Returns whether the known objects of a resource are complete and up to date.
    pub(super) fn works(&self, resource: Resource) -> bool {
        let works = |watch: &Watch| watch.listed && watch.state == WatchState::Watching;
        self.0.get(&resource).is_some_and(works)
    }

    /// Returns whether the watch of any of these resources fails because the API server is unreachable.
    pub(super) fn is_unreachable(&self, resources: &[Resource]) -> bool {
        let unreachable =
            |watch: &Watch| matches!(watch.state, WatchState::Failing { answered: false, .. });
        resources.iter().filter_map(|resource| self.0.get(resource)).any(unreachable)
    }

    /// Returns the state of all watches together, the time since which it has lasted (in seconds since the Unix epoch),
    /// and the errors.
    pub(super) fn summary(&self) -> (KubernetesState, u64, Option<String>) {
        let of = |health| self.0.iter().filter(move |(_, watch)| watch.health() == health);
        let worst_first = [KubernetesState::Failing, KubernetesState::Away];
        let worst = worst_first.into_iter().find(|health| of(*health).count() > 0);
        let Some(worst) = worst else {
            let since = self.0.values().map(|watch| watch.since).max().unwrap_or_default();
            return (KubernetesState::Watching, since, None);
        };
        let since = of(worst).map(|(_, watch)| watch.since).min().unwrap_or_default();
        let mut reasons: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for (resource, watch) in of(worst) {
            let why = match &watch.state {
                WatchState::Failing { why, .. } => why.as_str(),
                WatchState::Starting | WatchState::Watching => "no answer yet",
            };
            reasons.entry(why).or_default().push(resource.as_str());
        }
        let reasons: Vec<String> =
            reasons.into_iter().map(|(why, of)| format!("{}: {why}", of.join(", "))).collect();
        (worst, since, Some(reasons.join("; ")))
    }

    /// Returns whether any watch has failed for too long for this node to be ready.
    pub(super) fn is_overdue(&self, now: Time) -> bool {
        self.0.values().any(|watch| match watch.health() {
            KubernetesState::Watching => false,
            KubernetesState::Failing => now.since(watch.at) >= MAX_FAILING,
            _ => now.since(watch.at) >= MAX_UNREACHABLE,
        })
    }

    /// Returns for each watch its resource, whether it works, and how often it started to fail.
    pub(super) fn metrics(&self) -> impl Iterator<Item = (&'static str, bool, u64)> {
        self.0.iter().map(|(resource, watch)| {
            (resource.as_str(), watch.state == WatchState::Watching, watch.failures)
        })
    }
}
