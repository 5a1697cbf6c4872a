//! Tests the documentation. Every command in the operators' pages runs as typed, on two freshly installed machines with
//! systemd. All links and anchors must resolve.
//!
//! Commands are in code blocks of the type `sh`. An HTML comment, which readers do not see, can precede a block:
//!
//! - `<!-- on host2 -->`: the commands run on the second host instead of the first one;
//! - `<!-- on host2, fails -->`: in addition, they must fail;
//! - `<!-- not run: REASON -->`: they cannot run here. [`NOT_RUN`] lists the valid reasons.
//!
//! A comment of several lines that begins with `<!-- on host2:` contains further commands. They create or check a state
//! that the page takes for granted.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::Path;
use std::process::Command;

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
fn links_and_anchors_resolve() {
    let anchors: BTreeMap<_, _> =
        files("*.md").into_iter().map(|page| (page.clone(), anchors(&page))).collect();
    let mut broken = Vec::new();
    for page in anchors.keys() {
        for (line, link) in links(page) {
            let (target, anchor) = link.split_once('#').unwrap_or((&link, ""));
            let target = if target.is_empty() { page.clone() } else { resolve(page, target) };
            let found = repository().join(&target).exists()
                && (anchor.is_empty()
                    || anchors.get(&target).is_some_and(|all| all.iter().any(|one| one == anchor)));
            if !found {
                broken.push(format!("{page}:{line}: {link}"));
            }
        }
    }
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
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

/// The names in `code` with at least three underscores are tests.
#[test]
fn tests_that_the_threat_model_names_exist() {
    let page = read("docs/dev/threat-model.md");
    let names: BTreeSet<&str> =
        page.split('`').skip(1).step_by(2).filter(|code| code.matches('_').count() > 2).collect();
    assert!(names.len() > 30, "{names:?}");
    let sources: String = files("*.rs").iter().map(read).collect();
    let missing: Vec<_> =
        names.into_iter().filter(|name| !sources.contains(&format!("fn {name}()"))).collect();
    assert!(missing.is_empty(), "{missing:?}");
}

#[test]
fn pages_that_code_and_scripts_mention_exist() {
    let output = Command::new("git")
        .args(["grep", "-IohE", r"\bdocs/[A-Za-z0-9/_-]+\.(md|toml|svg)"])
        .current_dir(repository())
        .output()
        .expect("git starts");
    let mentioned = String::from_utf8_lossy(&output.stdout).into_owned();
    let missing: Vec<_> =
        mentioned.lines().filter(|page| !repository().join(page).exists()).collect();
    assert!(!mentioned.is_empty() && missing.is_empty(), "these pages do not exist: {missing:?}");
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
    pub(crate) fn up() -> Self {
        const HOSTS: usize = 2;
        let (scripts, debian) =
            (repository().join("scripts/lib/docs"), repository().join("target/debian"));
        let installed = Command::new(scripts.join("debian")).arg(&debian).status();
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
    text: String,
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

/// Returns the links of a page to files and anchors, with their lines. Links in code are ignored.
fn links(page: &str) -> Vec<(usize, String)> {
    let mut found = Vec::new();
    for (number, line) in prose(&read(page)) {
        let text: String = line.split('`').step_by(2).collect::<Vec<_>>().join("`");
        for (start, end) in [("](", ')'), ("src=\"", '"'), ("srcset=\"", '"'), ("href=\"", '"')] {
            let links = text.split(start).skip(1).filter_map(|rest| rest.split(end).next());
            let local = links.filter(|link| !link.contains("://") && !link.starts_with("mailto:"));
            found.extend(local.map(|link| (number, link.to_owned())));
        }
    }
    found
}

/// Returns the anchors of a page's headings, as GitHub generates them.
fn anchors(page: &str) -> Vec<String> {
    let mut seen: BTreeMap<String, usize> = BTreeMap::new();
    let text = read(page);
    let headings = prose(&text).filter(|(_, line)| line.starts_with('#'));
    headings
        .map(|(_, line)| {
            let heading = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
            let slug: String =
                heading.chars().filter(|c| c.is_alphanumeric() || "-_".contains(*c)).collect();
            let count = seen.entry(slug.clone()).or_default();
            *count += 1;
            if *count == 1 { slug } else { format!("{slug}-{}", *count - 1) }
        })
        .collect()
}

/// Returns the numbered lines outside of code blocks.
fn prose(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut code = false;
    text.lines().enumerate().filter_map(move |(number, line)| {
        let fence = line.trim_start().starts_with("```");
        code ^= fence;
        (!code && !fence).then_some((number + 1, line))
    })
}

/// Converts a link that is relative to `page` to a path from the root of the project.
fn resolve(page: &str, link: &str) -> String {
    let mut parts: Vec<_> = page.split('/').collect();
    parts.pop();
    for part in link.trim_end_matches('/').split('/') {
        match part {
            "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    parts.join("/")
}

/// Returns the matching files of the project, including those that are not committed yet.
fn files(pattern: &str) -> Vec<String> {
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

fn read(page: impl AsRef<Path>) -> String {
    std::fs::read_to_string(repository().join(page)).expect("the page can be read")
}
