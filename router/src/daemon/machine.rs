//! The boot ID of this start, and the machine that the data directory was last used on.
//!
//! A data directory that comes from another machine was moved or copied. Nothing on this host tells which of the two, so
//! the node asks the mesh before it assigns addresses (`copies` in `weft-engine`).

use std::fs;

use tracing::{info, warn};
use weft_engine::{Kind, Machine, SavedStart};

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

/// Chooses the boot ID of this start, and saves it. Also returns the new content of the file if the data directory
/// comes from another machine. It must be saved when the mesh has confirmed that the other machine is off.
pub(super) fn begin_start(store: &Store) -> (u64, Option<SavedStart>) {
    let last: Option<SavedStart> = store.load_json(Kind::Start).unwrap_or_else(|error| {
        warn!(%error, "continuing without the number of the last start");
        None
    });
    let boot_id = next_boot_id(last.as_ref().map(|last| last.boot_id));
    let start = SavedStart { boot_id, machine: this_machine() };
    let moved = last.as_ref().is_some_and(|last| are_different(&start.machine, &last.machine));
    let machine = if moved { last.unwrap_or_default().machine } else { start.machine.clone() };
    // If the disk is full, the clock alone makes the next boot ID higher.
    if let Err(error) = store.save_json(Kind::Start, &SavedStart { boot_id, machine }) {
        warn!(%error, "cannot save the number of this start");
    }
    if moved {
        info!("the data directory was last used on another machine");
    }
    (boot_id, moved.then_some(start))
}

/// Returns a boot ID: the time in seconds, and 32 random bits. It is higher than the last one, even if the clock was set
/// back. So a daemon that runs on a copy has a higher one than the daemon that ran when the copy was made.
fn next_boot_id(last: Option<u64>) -> u64 {
    let seconds = Clock::millis_of_day() / 1000;
    let seconds = seconds.max(last.map_or(0, |last| (last >> 32).saturating_add(1)));
    let random = u32::from_le_bytes(random());
    seconds.min(u32::MAX.into()) << 32 | u64::from(random)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine(hardware: &str, system: &str) -> Machine {
        let known = |text: &str| (!text.is_empty()).then(|| text.to_owned());
        Machine { hardware: known(hardware), system: known(system) }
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
        let next_year = next_boot_id(None) + ((365 * 86_400) << 32);
        let next = next_boot_id(Some(next_year));
        assert!(next > next_year);
        assert!(next_boot_id(Some(next)) > next);
        assert_eq!(next_boot_id(Some(u64::MAX)) >> 32, u64::from(u32::MAX));
    }

    #[test]
    fn directory_of_another_machine_is_noticed_until_the_move_is_confirmed() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path()).unwrap();
        assert_eq!(begin_start(&store).1, None);
        let elsewhere = SavedStart { boot_id: 1, machine: machine("elsewhere", "elsewhere") };
        store.save_json(Kind::Start, &elsewhere).unwrap();
        for _ in 0..2 {
            let (boot_id, moved) = begin_start(&store);
            let moved = moved.expect("it is noticed at each start");
            assert_eq!(moved, SavedStart { boot_id, machine: this_machine() });
        }
        let (_, moved) = begin_start(&store);
        store.save_json(Kind::Start, &moved).unwrap();
        assert_eq!(begin_start(&store).1, None);
    }
}
