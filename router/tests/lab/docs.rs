//! Tests the documentation. Every command in the operators' pages runs as typed, on two freshly installed machines with
//! systemd.
//!
//! Commands are in code blocks of the type `sh`. An HTML comment, which readers do not see, can precede a block:
//!
//! - `<!-- on host2 -->`: the commands run on the second host instead of the first one;
//! - `<!-- on host2, fails -->`: in addition, they must fail;
//! - `<!-- not run: REASON -->`: they cannot run here. [`NOT_RUN`] lists the valid reasons.
//!
//! A comment of several lines that begins with `<!-- on host2:` contains further commands. They create or check a state
//! that the page takes for granted.

use std::collections::BTreeSet;
use std::fs::File;
use std::process::Command;

use weft_lab::project::{files, read};

use super::harness::{Background, Lab, PATIENCE, binaries, eventually, repository};

/// The page that creates a mesh of two hosts with a Pod on each. All other pages, except the installation, continue
/// from there.
pub(crate) const QUICK_START: &str = "README.md";

/// The valid reasons why commands cannot run in a lab.
const NOT_RUN: [&str; 3] = ["needs a cluster", "needs a new host", "needs Rust"];

/// The environment of a new login as root, the directory from which `scripts/package` takes the programs under test, and
/// a setting that saves time: packages are not compressed.
const ENVIRONMENT: [&str; 4] = [
    "HOME=/root",
    "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    "WEFT_BIN_DIR=/built",
    "DPKG_DEB_COMPRESSOR_TYPE=none",
];

#[test]
fn commands_of_the_operators_pages_run_as_typed() {
    let operators = |page: &String| {
        page == QUICK_START || page.starts_with("docs/") && !page.starts_with("docs/dev/")
    };
    let pages = files("*.md").into_iter().filter(operators);
    let failures: Vec<_> = pages.filter_map(|page| follow(&page).err()).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

#[test]
fn reference_lists_every_metric_and_drop_reason() {
    let lab = Lab::single("metrics", &[]);
    let exported =
        lab.exec(1, &["curl", "-sS", "--max-time", "5", "http://127.0.0.1:6782/metrics"]);
    let samples: Vec<_> = exported.stdout.lines().filter(|line| !line.starts_with('#')).collect();
    assert!(!samples.is_empty(), "{}", exported.stderr);
    let page = read("docs/reference/metrics.md");
    let missing: BTreeSet<_> = samples
        .into_iter()
        .flat_map(|sample| {
            let reason = sample.split("reason=\"").nth(1).and_then(|rest| rest.split('"').next());
            sample.split(['{', ' ']).next().into_iter().chain(reason)
        })
        .filter(|name| !page.contains(&format!("`{name}`")))
        .collect();
    assert!(missing.is_empty(), "docs/reference/metrics.md lacks {missing:?}");
}

/// Runs the commands of a page, one block after the other.
fn follow(page: &str) -> Result<(), String> {
    let own = blocks(page);
    if own.is_empty() {
        return Ok(());
    }
    let machines = Machines::up();
    if ![QUICK_START, "docs/install.md"].contains(&page) {
        for block in blocks(QUICK_START) {
            machines.type_in(QUICK_START, &block)?;
        }
    }
    own.iter().try_for_each(|block| machines.type_in(page, block))
}

/// Two hosts of a lab, each with a system of its own.
pub(crate) struct Machines {
    _holder: Background,
    lab: Lab,
}

impl Machines {
    /// Boots two machines with Debian 12.
    pub(crate) fn up() -> Self {
        Self::with("bookworm")
    }

    /// Boots two machines with this release of Debian.
    pub(crate) fn with(release: &str) -> Self {
        const HOSTS: usize = 2;
        weft_lab::testing::require_root();
        let (scripts, debian) = (
            repository().join("scripts/lib/docs"),
            repository().join("target/debian-machines").join(release),
        );
        let installed = Command::new(scripts.join("debian")).arg(&debian).arg(release).status();
        assert!(installed.is_ok_and(|status| status.success()), "Debian cannot be installed");
        let lab = Lab::up("docs", HOSTS);
        let (script, dir) = (scripts.join("machines"), lab.dir());
        let prefix = lab.namespace(1);
        let arguments = [
            "unshare",
            "--mount",
            &script.to_string_lossy(),
            &debian.to_string_lossy(),
            &dir.to_string_lossy(),
            prefix.trim_end_matches("-h1"),
            &HOSTS.to_string(),
            &binaries().to_string_lossy(),
        ];
        let holder = lab.spawn(1, &arguments);
        let machines = Self { _holder: holder, lab };
        for host in 1..=HOSTS {
            eventually("a machine", PATIENCE, || {
                machines.process(host).map_err(|error| {
                    let log = std::fs::read_to_string(dir.join("machines.log")).unwrap_or_default();
                    format!("host{host}: {error}: {log}")
                })
            });
        }
        machines
    }

    /// Returns the process whose root and namespaces are those of a host.
    fn process(&self, host: usize) -> std::io::Result<String> {
        let text = std::fs::read_to_string(self.lab.dir().join(format!("h{host}.machine")))?;
        Ok(text.trim().to_owned())
    }

    /// Runs a script on a host.
    pub(crate) fn run(&self, host: usize, script: &str) -> Result<(), String> {
        let block = Block { line: 0, host, fails: false, text: script.to_owned() };
        self.type_in("preparation", &block)
    }

    /// Runs the commands of a block, as if somebody typed them.
    pub(crate) fn type_in(&self, page: &str, block: &Block) -> Result<(), String> {
        let said = self.lab.dir().join("said");
        // This is a file and not a pipe, because background processes of a block would keep a pipe open.
        let file = File::create(&said).expect("the lab's directory can be written");
        let status = Command::new("nsenter")
            .args(["--target", &self.process(block.host).expect("the machine is there")])
            .args(["--all", "--", "env", "--ignore-environment"])
            .args(ENVIRONMENT)
            .args(["timeout", "60", "bash", "-euo", "pipefail", "-c"])
            .arg(format!("cd {}\n{}", repository().display(), block.text))
            .stdin(std::process::Stdio::null())
            .stdout(file.try_clone().expect("a file can be shared"))
            .stderr(file)
            .status()
            .expect("nsenter starts");
        if status.success() != block.fails {
            return Ok(());
        }
        let said = std::fs::read_to_string(said).unwrap_or_default();
        Err(format!(
            "{page}:{}, on host{}, {status}:\n{}\n--\n{said}",
            block.line, block.host, block.text
        ))
    }
}

/// Commands that run together.
pub(crate) struct Block {
    /// The line where they begin.
    line: usize,
    host: usize,
    fails: bool,
    pub(crate) text: String,
}

/// Returns the commands to run from a page.
pub(crate) fn blocks(page: &str) -> Vec<Block> {
    let text = read(page);
    let mut lines = text.lines().enumerate();
    let (mut blocks, mut mark) = (Vec::new(), None);
    while let Some((number, line)) = lines.next() {
        let indent = line.len() - line.trim_start().len();
        let mut until = |end: &str| -> String {
            let body = lines.by_ref().map(|(_, line)| line).take_while(|line| line.trim() != end);
            body.map(|line| format!("{}\n", line.get(indent..).unwrap_or(""))).collect()
        };
        let line = line.trim();
        let place = format!("{page}:{}", number + 1);
        if let Some(comment) = line.strip_prefix("<!-- ") {
            mark = comment.strip_suffix(" -->");
            if let Some(host) = comment.strip_suffix(':') {
                blocks.extend(block(&place, number, Some(host), until("-->")));
            }
        } else if line.starts_with("```") {
            let text = until("```");
            if line == "```sh" {
                blocks.extend(block(&place, number, mark, text));
            }
            mark = None;
        } else if !line.is_empty() {
            mark = None;
        }
    }
    blocks
}

/// Returns the commands with the settings from the comment `mark`, or `None` if they cannot run.
fn block(place: &str, number: usize, mark: Option<&str>, text: String) -> Option<Block> {
    let (host, fails) = match mark.unwrap_or("on host1") {
        "on host1" => (1, false),
        "on host2" => (2, false),
        "on host2, fails" => (2, true),
        other => {
            let known = other.strip_prefix("not run: ").is_some_and(|why| NOT_RUN.contains(&why));
            assert!(known, "{place}: unknown mark: {other}");
            return None;
        }
    };
    Some(Block { line: number + 1, host, fails, text })
}
