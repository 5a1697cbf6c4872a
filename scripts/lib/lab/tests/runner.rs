//! `scripts/lib/run_tests.py` with the real cargo-nextest, on a crate whose tests fail on purpose.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::fs;
use std::path::Path;
use std::process::Command;

use weft_lab::namespace::run;
use weft_lab::project::repository;
use weft_lab::testing::Promise;

/// The tests, which serve both as pure tests and as those of whole hosts.
const TESTS: &str = "
fn fails_once(name: &str) { assert!(std::fs::create_dir(format!(\"seen/{name}\")).is_err(), \"first run\"); }
#[test] fn steady() {}
#[test] fn shaky() { fails_once(\"shaky\") }
#[test] fn broken() { panic!() }
#[test] fn leaky() { print!(\"{}\", include_str!(\"leak\")); fails_once(\"leaky\") }
#[test]\n#[ignore = \"needs no-such-program\"] fn needy() { panic!() }
#[test]\n#[ignore = \"run by scripts/test --long\"] fn lengthy() {}
";

const MANIFEST: &str = r#"package = { name = "toy", version = "0.1.0", edition = "2024" }
workspace = {}
test = [{ name = "lab", path = "tests.rs" }, { name = "pure", path = "tests.rs" }]"#;

#[test]
#[should_panic = "it has arrived"]
fn broken_promise_fails_its_test() {
    Promise::Isolation.check(|| panic!("it has arrived"));
}

/// Returns whether a run passes, and its summary.
fn run_tests(dir: &Path, arguments: &[&str]) -> (bool, String) {
    let _ = fs::remove_dir_all(dir.join("seen"));
    fs::create_dir(dir.join("seen")).unwrap();
    let mut script = Command::new(repository().join("scripts/lib/run_tests.py"));
    let output =
        script.args(arguments).current_dir(dir).env_remove("CARGO_TARGET_DIR").output().unwrap();
    let file = dir.join("target/test-logs/summary");
    let summary = fs::read_to_string(&file).unwrap_or_else(|_| panic!("{output:?}"));
    fs::remove_file(file).unwrap();
    (output.status.success(), summary)
}

#[test]
#[ignore = "needs cargo-nextest"]
fn only_harmless_failures_of_whole_hosts_are_retried() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let dir = dir.path();
    let mut own = Command::new(std::env::current_exe().unwrap());
    let leak = run(own.args(["--nocapture", "broken_promise"]), "").unwrap();
    fs::create_dir(dir.join(".config")).unwrap();
    let config = "profile.default.junit.path = 'junit.xml'\nprofile.long.fail-fast = false";
    for (name, text) in [
        ("Cargo.toml", MANIFEST),
        ("tests.rs", TESTS),
        ("leak", &leak),
        (".config/nextest.toml", config),
    ] {
        fs::write(dir.join(name), text).unwrap();
    }
    run(
        Command::new("sh").args(["-c", "git init && cargo generate-lockfile"]).current_dir(dir),
        "",
    )
    .unwrap();

    let (passes, summary) =
        run_tests(dir, &["usual", "--filter=binary(lab) - test(/broken|leaky/)"]);
    assert!(passes && summary.ends_with("\n2 passed, 0 failed, 1 skipped\n"), "{summary}");
    assert!(summary.contains("skipped: needy: needs no-such-program"), "{summary}");
    let log = summary.lines().find_map(|line| line.strip_prefix("flaky: shaky: ")).unwrap();
    assert!(fs::read_to_string(dir.join(log)).unwrap().contains("first run"));
    for (arguments, counts) in [
        (&["usual", "--filter=binary(lab) & test(broken)"][..], "0 passed, 1 failed"),
        (&["usual", "--filter=binary(lab) & test(leaky)"], "0 passed, 1 failed"),
        (&["usual", "--filter=binary(pure) & test(shaky)"], "0 passed, 1 failed"),
        (&["usual", "--filter=test(steady)", "--no-skips"], "2 passed, 0 failed"),
        (&["long", "--filter=binary(lab) & test(/shaky|lengthy/)"], "1 passed, 1 failed"),
    ] {
        let (passes, summary) = run_tests(dir, arguments);
        assert!(!passes && summary.contains(counts), "{arguments:?}: {summary}");
    }
}
