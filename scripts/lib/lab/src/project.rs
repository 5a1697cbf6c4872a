//! The files of this project, for tests that read them.

use std::path::Path;
use std::process::Command;

/// Returns the root directory of the project.
pub fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(3).expect("the crate is in the project")
}

/// Returns the matching files of the project, including those that are not committed yet.
pub fn files(pattern: &str) -> Vec<String> {
    let output = Command::new("git")
        .args(["ls-files", "-co", "--exclude-standard", pattern])
        .current_dir(repository())
        .output()
        .expect("git starts");
    let files =
        String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect::<Vec<_>>();
    assert!(
        !files.is_empty(),
        "git finds no {pattern}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    files
}

/// Returns the text of a file, given its path from the root of the project.
pub fn read(page: impl AsRef<Path>) -> String {
    std::fs::read_to_string(repository().join(page)).expect("the page can be read")
}
