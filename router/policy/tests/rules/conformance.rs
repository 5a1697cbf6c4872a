//! The recorded verdicts of the Kubernetes e2e tests and of Cyclonus, cell by cell.
//!
//! The data lives outside the project: in the directory that `WEFT_CONFORMANCE_DIR` names, else in
//! `../shared/conformance` beside the repository. `scripts/test` runs these tests if it is there.

mod data;
mod replay;

/// The number of cells in each file, to detect a harness that skips some.
const UPSTREAM_CELLS: usize = 711;

#[test]
#[ignore = "needs the conformance data"]
fn upstream_cells_agree_through_the_evaluator() {
    let file = data::upstream();
    let cells = replay::upstream(&file, &replay::evaluator);
    assert_eq!(cells, UPSTREAM_CELLS);
    println!("upstream-netpol.json: {cells} cells agree");
}

#[test]
#[ignore = "needs the conformance data"]
fn cyclonus_cells_agree_through_the_evaluator() {
    let file = data::cyclonus();
    let cells = replay::cyclonus(&file, &replay::evaluator);
    assert!(cells > 60_000, "{cells}");
    println!("cyclonus.json: {cells} cells agree");
}

#[test]
#[ignore = "needs the conformance data"]
fn upstream_cells_agree_through_the_ruleset() {
    let file = data::upstream();
    let cells = replay::upstream(&file, &replay::ruleset);
    assert_eq!(cells, UPSTREAM_CELLS);
    println!("upstream-netpol.json: {cells} cells agree through the ruleset");
}

#[test]
#[ignore = "needs the conformance data"]
fn cyclonus_cells_agree_through_the_ruleset() {
    let file = data::cyclonus();
    let cells = replay::cyclonus(&file, &replay::ruleset);
    assert!(cells > 60_000, "{cells}");
    println!("cyclonus.json: {cells} cells agree through the ruleset");
}
