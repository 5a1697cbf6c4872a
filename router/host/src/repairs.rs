//! Tells a repair from a first set-up, and keeps Weft from fighting with other software.
//!
//! A *subject* is something that Weft wants on the host, in the words of a warning: `interface weft`. A change of a subject
//! is a repair only if this daemon has seen the subject intact before.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tracing::{debug, warn};
use weft_api::diagnosis::Diagnosis;
use weft_rate::{Allowance, Rate};

/// The repairs of one subject, each of which costs [`COST`]: ten in a row, and then one every ten seconds.
const RATE: Rate = Rate { per_second: 1, burst: 100 };
const COST: usize = 10;

/// The time for which a repair stays among the warnings.
const REMEMBERED: Duration = Duration::from_secs(60);

/// The subjects that have been intact, and the last repair.
#[derive(Debug)]
pub(crate) struct Repairs {
    subjects: BTreeMap<String, Subject>,
    /// The first repair of this round. The others often follow from it.
    first: Option<Diagnosis>,
    /// The warning about the last round with a repair, and the time at which it ends.
    warning: Option<(Diagnosis, Instant)>,
    started: Instant,
}

#[derive(Debug, Default)]
struct Subject {
    /// The index, if it is an interface.
    index: Option<u32>,
    repairs: Allowance,
    /// The damage that is being repaired.
    damage: Option<&'static str>,
}

impl Repairs {
    pub(crate) fn new() -> Self {
        Self { subjects: BTreeMap::new(), first: None, warning: None, started: Instant::now() }
    }

    /// Checks whether a subject may be changed now. `what` describes the damage: `was deleted`.
    ///
    /// # Errors
    /// The subject was repaired too often.
    pub(crate) fn begin(&mut self, subject: &str, what: &'static str) -> Result<(), Diagnosis> {
        let Some(known) = self.subjects.get_mut(subject) else {
            debug!("setting up {subject}");
            return Ok(());
        };
        // A repair that failed is no new damage.
        if known.damage.is_none() && !known.repairs.try_take(RATE, COST, self.started.elapsed()) {
            let cause = format!(
                "{subject} {what} again and again, so weft restores it only every ten seconds"
            );
            return Err(diagnose(cause, known.index));
        }
        known.damage.get_or_insert(what);
        Ok(())
    }

    /// Notes that a subject is intact.
    pub(crate) fn done(&mut self, subject: &str) {
        let known = self.subjects.entry(subject.to_owned()).or_default();
        if let Some(what) = known.damage.take() {
            let cause = format!("{subject} {what}; weft restored it");
            warn!("{cause}");
            self.first.get_or_insert_with(|| diagnose(cause, known.index));
        }
    }

    /// Notes that an interface is intact. Returns whether it had another index before, or none.
    pub(crate) fn done_at(&mut self, subject: &str, index: u32) -> bool {
        let before = self.subjects.entry(subject.to_owned()).or_default().index.replace(index);
        self.done(subject);
        before != Some(index)
    }

    /// Returns the index that an interface had when it was last intact.
    pub(crate) fn index_of(&self, subject: &str) -> Option<u32> {
        self.subjects.get(subject)?.index
    }

    /// Returns the subject that last had this index.
    pub(crate) fn subject_at(&self, index: u32) -> Option<&str> {
        let found = self.subjects.iter().find(|(_, known)| known.index == Some(index));
        found.map(|(subject, _)| subject.as_str())
    }

    /// Forgets a subject that Weft no longer wants.
    pub(crate) fn forget(&mut self, subject: &str) {
        self.subjects.remove(subject);
    }

    /// Ends a round. Returns the warning about the last repair, if that was recently.
    pub(crate) fn end_round(&mut self) -> Option<Diagnosis> {
        let now = Instant::now();
        if let Some(first) = self.first.take() {
            self.warning = Some((first, now + REMEMBERED));
        }
        self.warning.take_if(|(_, end)| *end <= now);
        self.warning.as_ref().map(|(warning, _)| warning.clone())
    }
}

/// Adds the fix for damage by other software. For an interface, the state files of network managers show which one
/// manages it.
fn diagnose(cause: String, index: Option<u32>) -> Diagnosis {
    let state = |directory: &str| {
        let path = index.map(|index| format!("/run/{directory}/{index}"));
        path.and_then(|path| std::fs::read_to_string(path).ok()).unwrap_or_default()
    };
    if state("systemd/netif/links").lines().any(|line| line.starts_with("ADMIN_STATE=config")) {
        Diagnosis::new(format!("{cause}: systemd-networkd manages it"))
            .advise("add a .network file with Unmanaged=yes for it")
    } else if state("NetworkManager/devices").lines().any(|line| line == "managed=true") {
        Diagnosis::new(format!("{cause}: NetworkManager manages it"))
            .advise("add it to unmanaged-devices in NetworkManager.conf")
    } else {
        Diagnosis::new(cause).advise("find the software that changes it")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_set_up_is_no_repair() {
        let mut repairs = Repairs::new();
        repairs.begin("address A", "was removed").unwrap();
        repairs.done("address A");
        assert_eq!(repairs.end_round(), None);
        repairs.forget("address A");
        repairs.begin("address A", "was removed").unwrap();
        repairs.done("address A");
        assert_eq!(repairs.end_round(), None);
    }

    #[test]
    fn subject_that_is_changed_again_and_again_does_not_hold_up_others() {
        let mut repairs = Repairs::new();
        let mut repair = |subject| {
            let outcome = repairs.begin(subject, "was removed");
            outcome.is_ok().then(|| repairs.done(subject)).is_some()
        };
        assert!(repair("address A") && repair("address B"));
        assert_eq!((0..100).filter(|_| repair("address A")).count(), 10);
        assert!(repair("address B"));
        assert_eq!(repairs.end_round().unwrap().cause, "address A was removed; weft restored it");
    }
}
