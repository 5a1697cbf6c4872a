//! The advice in warnings and errors works, in an open and in a locked mesh.
//!
//! [`table`] describes the rows, [`play`] follows one, and [`coverage`] finds advice without a row. With `WEFT_ADVICE`,
//! only those rows are played whose code or text contains its value.

mod coverage;
mod mesh;
mod play;
mod table;

use std::panic::{AssertUnwindSafe, catch_unwind};

use mesh::Mesh;
use table::{Mode, Row, Stage};

/// Defines the tests of the table's files. The lock has little to do with the rows after the semicolon, so only
/// `scripts/test --long` repeats those in a locked mesh.
macro_rules! files {
    ($($file:ident),*; $($plain:ident),*) => {
        const FILES: &[&str] = &[$(stringify!($file),)* $(stringify!($plain)),*];

        $(mod $file {
            #[test]
            fn advice_works_in_an_open_mesh() {
                super::play_file(stringify!($file), super::Mode::Open);
            }

            #[test]
            fn advice_works_in_a_locked_mesh() {
                super::play_file(stringify!($file), super::Mode::Locked);
            }
        })*

        $(mod $plain {
            #[test]
            fn advice_works_in_an_open_mesh() {
                super::play_file(stringify!($plain), super::Mode::Open);
            }

            #[test]
            #[ignore = "run by scripts/test --long"]
            fn advice_also_works_in_a_locked_mesh() {
                super::play_file(stringify!($plain), super::Mode::Locked);
            }
        })*
    };
}

files!(commands, connections, members, networks, policies, ring, start; host, pods);

/// The files whose rows need programs that a machine may lack. They have no slow rows.
const OPTIONAL_FILES: [&str; 2] = ["clocks", "kubernetes"];

#[test]
#[ignore = "needs faketime"]
fn advice_about_clocks_works() {
    play_file("clocks", Mode::Open);
    play_file("clocks", Mode::Locked);
}

#[test]
#[ignore = "needs an API server"]
fn advice_works_on_kubernetes() {
    play_file("kubernetes", Mode::Open);
}

#[test]
#[ignore = "run by scripts/test --long"]
fn slow_advice_works_in_an_open_mesh() {
    play_rows(FILES.iter().copied().flat_map(table::rows), Mode::Open, true);
}

#[test]
#[ignore = "run by scripts/test --long"]
fn slow_advice_works_in_a_locked_mesh() {
    play_rows(FILES.iter().copied().flat_map(table::rows), Mode::Locked, true);
}

fn play_file(file: &str, mode: Mode) {
    play_rows(table::rows(file).into_iter(), mode, false);
}

/// Plays either the slow rows or the others. It goes on after a failure, with a new mesh.
fn play_rows(rows: impl Iterator<Item = Row>, mode: Mode, slow: bool) {
    let wanted = std::env::var("WEFT_ADVICE").unwrap_or_default();
    let rows = rows.filter(|row| row.slow == slow && row.only.is_none_or(|only| only == mode));
    let (mut shared, mut failed) = (None, Vec::new());
    for row in rows.filter(|row| row.name().contains(&wanted)) {
        println!("row: {}", row.name());
        let outcome = catch_unwind(AssertUnwindSafe(|| {
            let is_shared = matches!(row.stage, Stage::Shared | Stage::Cluster);
            let mesh = shared.take_if(|_| is_shared);
            let mesh = mesh.unwrap_or_else(|| Mesh::new(row.stage, row.hosts, mode));
            play::play(&row, &mesh);
            if is_shared {
                shared = Some(mesh);
            }
        }));
        failed.extend(outcome.is_err().then(|| row.name()));
    }
    drop(shared);
    assert!(failed.is_empty(), "these rows failed: {failed:#?}");
}
