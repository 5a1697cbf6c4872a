//! The boot ID of this start, and the machine that the data directory was last used on.
//!
//! A data directory that comes from another machine was moved or copied. Nothing on this host tells which of the two, so
//! the node asks the mesh before it assigns addresses (`copies` in `weft-engine`).

use std::fs;

use tracing::{info, warn};
use weft_engine::{Kind, Machine, Place, SavedStart};

use super::clock::Clock;
use super::random::random;
use super::store::Store;

fn this_machine() -> Machine {
    let read = |path| {
        let text = fs::read_to_string(path).ok()?.trim().to_lowercase();
        (!text.is_empty() && text != "uninitialized").then_some(text)
    };
    Machine { hardware: read("/sys/class/dmi/id/product_uuid"), system: read("/etc/machine-id") }
}

/// Returns whether these are certainly two machines. The hardware decides, if both tell theirs.
fn are_different(one: &Machine, other: &Machine) -> bool {
    let differ = |one: &Option<String>, other: &Option<String>| match (one, other) {
        (Some(one), Some(other)) => Some(one != other),
        _ => None,
    };
    differ(&one.hardware, &other.hardware).or(differ(&one.system, &other.system)).unwrap_or(false)
}

/// The start of a daemon, compared with the last one.
#[derive(Debug)]
pub(super) struct Start {
    pub(super) boot_id: u64,
    /// The new content of the file if the data directory comes from another machine. It must be saved when the mesh has
    /// confirmed that the other machine is off.
    pub(super) moved: Option<SavedStart>,
    /// Whether the host has booted since. `None` if the last daemon may have run elsewhere, or on other files.
    pub(super) is_new_boot: Option<bool>,
}

/// Reads the record of the last start.
pub(super) fn last_start(store: &Store) -> Option<SavedStart> {
    store.load_json(Kind::Start).unwrap_or_else(|error| {
        warn!(%error, "continuing without the number of the last start");
        None
    })
}

/// Chooses the boot ID of this start, and saves it.
pub(super) fn begin_start(store: &Store, last: Option<SavedStart>) -> Start {
    let boot_id = next_boot_id(last.as_ref().map(|last| last.boot_id), Clock::unix_millis());
    let place = store.identity_changed().map(|identity_changed| Place {
        identity_changed,
        kernel: fs::read_to_string("/proc/sys/kernel/random/boot_id").ok(),
    });
    let start = SavedStart { boot_id, machine: this_machine(), place };
    let last = last.unwrap_or_default();
    let moved = are_different(&start.machine, &last.machine);
    let places = start.place.as_ref().zip(last.place.as_ref());
    let same = places.filter(|(now, last)| !moved && now.identity_changed == last.identity_changed);
    let is_new_boot = same.map(|(now, last)| {
        now.kernel.as_ref().zip(last.kernel.as_ref()).is_some_and(|(now, last)| now != last)
    });
    let machine = if moved { last.machine } else { start.machine.clone() };
    // If the disk is full, the clock alone makes the next boot ID higher.
    if let Err(error) = store.save_json(Kind::Start, &SavedStart { machine, ..start.clone() }) {
        warn!(%error, "cannot save the number of this start");
    }
    if moved {
        info!("the data directory was last used on another machine");
    }
    Start { boot_id, moved: moved.then_some(start), is_new_boot }
}

/// Returns a boot ID: the time in 1/1024 s, and 22 random bits. It is higher than the last one, even if the clock was set
/// back. So a daemon that runs on a copy has a higher one than the daemon that ran when the copy was made.
fn next_boot_id(last: Option<u64>, unix_millis: u64) -> u64 {
    const RANDOM_BITS: u32 = 22;
    let ticks = unix_millis.saturating_mul(1024) / 1000;
    let ticks = ticks.max(last.map_or(0, |last| (last >> RANDOM_BITS) + 1));
    let random = u64::from_le_bytes(random()) % (1 << RANDOM_BITS);
    ticks.min(u64::MAX >> RANDOM_BITS) << RANDOM_BITS | random
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine(hardware: &str, system: &str) -> Machine {
        let known = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        Machine { hardware: known(hardware), system: known(system) }
    }

    fn begin(store: &Store) -> Start {
        begin_start(store, last_start(store))
    }

    #[test]
    fn boot_is_known_only_on_the_files_of_the_last_start() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path()).unwrap();
        store.identity().unwrap();
        assert_eq!([begin(&store).is_new_boot, begin(&store).is_new_boot], [None, Some(false)]);
        let changed = |change: fn(&mut Place)| {
            let mut last = last_start(&store).unwrap();
            change(last.place.as_mut().unwrap());
            begin_start(&store, Some(last)).is_new_boot
        };
        assert_eq!(changed(|place| place.kernel = Some("earlier".to_owned())), Some(true));
        assert_eq!(changed(|place| place.identity_changed.0 -= 1), None);
    }

    #[test]
    fn hardware_decides_whether_the_machine_is_another_one() {
        for (one, other, differs) in [
            (machine("a", "1"), machine("a", "1"), false),
            // The operating system was installed again.
            (machine("a", "1"), machine("a", "2"), false),
            // A virtual machine was cloned.
            (machine("a", "1"), machine("b", "1"), true),
            // Not all hardware has a UUID.
            (machine("", "1"), machine("", "2"), true),
            (machine("a", "1"), machine("", "2"), true),
            // A container may know neither.
            (machine("a", "1"), machine("", ""), false),
        ] {
            assert_eq!(are_different(&one, &other), differs, "{one:?} {other:?}");
        }
    }

    #[test]
    fn boot_ids_increase_even_if_the_clock_is_set_back() {
        let next_year = next_boot_id(None, 365 * 86_400_000);
        assert_eq!(next_year >> 32, 365 * 86_400, "earlier releases have the seconds there");
        let next = next_boot_id(Some(next_year), 0);
        assert!(next > next_year);
        assert!(next_boot_id(Some(next), 0) > next);
        assert_eq!(next_boot_id(Some(u64::MAX), 0) >> 32, u64::from(u32::MAX));
    }

    #[test]
    fn starts_from_one_directory_are_ordered_within_a_second() {
        let last = Some(next_boot_id(None, 5000));
        assert!((5001..6001).map(|millis| next_boot_id(last, millis)).is_sorted());
    }

    #[test]
    fn directory_of_another_machine_is_noticed_until_the_move_is_confirmed() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path()).unwrap();
        assert_eq!(begin(&store).moved, None);
        let elsewhere =
            SavedStart { boot_id: 1, machine: machine("elsewhere", "elsewhere"), place: None };
        store.save_json(Kind::Start, &elsewhere).unwrap();
        for _ in 0..2 {
            let Start { boot_id, moved, .. } = begin(&store);
            let moved = moved.expect("it is noticed at each start");
            assert_eq!(moved, SavedStart { boot_id, machine: this_machine(), place: None });
        }
        let moved = begin(&store).moved;
        store.save_json(Kind::Start, &moved).unwrap();
        assert_eq!(begin(&store).moved, None);
    }
}
