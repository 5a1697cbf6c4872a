//! Tests the documentation. Every command in the operators' pages runs as typed, on two freshly installed machines with
//! systemd.
//!
//! Commands are in code blocks of the type `sh`. An HTML comment, which readers do not see, can precede a block:
//!
//! - `<!-- on host2 -->`: the commands run on the second host instead of the first one;
//! - `<!-- on host2, fails -->`: in addition, they must fail;
//! - `<!-- on host2, with containers -->`: they need Docker or Podman, and run only before the pages in [`WITH_CONTAINERS`];
//! - `<!-- in kube-lab -->`: `scripts/kube-lab docs` or `tiers page` runs them;
//! - `<!-- not run: REASON -->`: they cannot run here. [`NOT_RUN`] lists the valid reasons.
//!
//! A comment of several lines that begins with `<!-- on host2:` contains further commands. They create or check a state
//! that the page takes for granted.

use std::collections::BTreeSet;

use weft_lab::Nat;
use weft_lab::project::{files, read};

use super::harness::Lab;
use super::machines::Machines;

/// The page that creates a mesh of two hosts, and then starts the example for Compose.
const README: &str = "README.md";

/// The page that connects a Pod on each of these hosts. All other pages, except those for the installation and for Compose,
/// continue from there.
const FIRST_STEPS: &str = "docs/first-steps.md";

/// The pages whose machines have Docker, Podman and Ansible.
const WITH_CONTAINERS: [&str; 7] = [
    FLOWS,
    MANY_HOSTS,
    COMPOSE,
    "docs/docker.md",
    "docs/podman.md",
    "docs/howto/rules-for-the-whole-mesh.md",
    NOMAD,
];

/// The pages for hosts that all have the secret. The second host of the README has only a token.
const WITH_SECRET: [&str; 4] = [
    "docs/howto/change-the-address-range.md",
    "docs/howto/change-the-secret.md",
    "docs/howto/merge-two-meshes.md",
    "docs/howto/remove-a-node.md",
];

const INSTALL: &str = "docs/install.md";
const COMPOSE: &str = "docs/compose.md";
const FLOWS: &str = "docs/flows.md";
const MANY_HOSTS: &str = "docs/howto/set-up-many-hosts.md";

/// The page that needs a program from outside of Debian.
const NOMAD: &str = "docs/nomad.md";

/// The valid reasons why commands cannot run in a lab.
const NOT_RUN: [&str; 3] = ["needs a cluster", "needs a new host", "needs Rust"];

/// Defines tests that each follow some pages on the same machines, and the list of these pages.
macro_rules! pages {
    ($($test:ident: $($page:literal)+,)*) => {
        const PAGES: &[&str] = &[$($($page),+),*];

        mod commands_run_as_typed {
            $(#[test]
            fn $test() {
                super::follow(&[$($page),+]).unwrap_or_else(|error| panic!("{error}"));
            })*
        }
    };
}

pages! {
    compose: "docs/compose.md",
    flows: "docs/flows.md",
    dns: "docs/dns.md",
    docker: "docs/docker.md" "docs/reference/socket.md",
    install: "docs/install.md",
    podman: "docs/podman.md",
    policy: "docs/policy.md",
    troubleshooting: "docs/troubleshooting.md",
    upgrade: "docs/upgrade.md",
    change_the_address_range: "docs/howto/change-the-address-range.md",
    change_the_secret: "docs/howto/change-the-secret.md",
    connect_a_site: "docs/howto/connect-a-site.md" "docs/howto/add-a-second-gateway.md"
        "docs/howto/reach-pods-from-outside.md" "docs/howto/announce-by-bgp.md" "docs/howto/use-an-exit.md"
        "docs/howto/allow-further-addresses.md",
    lock_the_mesh: "docs/howto/lock-the-mesh.md",
    merge_two_meshes: "docs/howto/merge-two-meshes.md",
    monitor: "docs/howto/monitor.md",
    multicast: "docs/howto/multicast.md",
    nat: "docs/howto/nat.md",
    remove_a_node: "docs/howto/remove-a-node.md",
    rules_for_the_whole_mesh: "docs/howto/rules-for-the-whole-mesh.md",
    scripts: "docs/howto/scripts.md",
    set_up_many_hosts: "docs/howto/set-up-many-hosts.md",
    slow_or_metered_uplinks: "docs/howto/slow-or-metered-uplinks.md",
    trust_a_network: "docs/howto/trust-a-network.md",
}

#[test]
fn each_page_with_commands_has_a_test() {
    let mut pages: BTreeSet<_> = files("docs/*.md").into_iter().collect();
    pages.retain(|page| !page.starts_with("docs/dev/") && !blocks(page).is_empty());
    assert_eq!(
        pages,
        PAGES.iter().chain([&NOMAD, &FIRST_STEPS]).map(ToString::to_string).collect()
    );
}

#[test]
#[ignore = "needs Nomad"]
fn commands_of_the_page_for_nomad_run_as_typed() {
    follow(&[NOMAD]).unwrap_or_else(|error| panic!("{error}"));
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

/// Runs the commands of some pages, one block after the other. The first page decides what precedes them.
fn follow(pages: &[&str]) -> Result<(), String> {
    let page = pages[0];
    let has_containers = WITH_CONTAINERS.contains(&page);
    let machines =
        if has_containers { Machines::with_containers(&[Nat::None; 2]) } else { Machines::up() };
    if page == NOMAD {
        (1..=2).try_for_each(|host| {
            machines.run(host, "ln -s $PWD/target/apiserver/nomad /usr/local/bin")
        })?;
    }
    let before = match page {
        INSTALL => Vec::new(),
        COMPOSE | FLOWS => all_blocks(README),
        MANY_HOSTS => blocks(README),
        _ if has_containers => blocks(README).into_iter().chain(all_blocks(FIRST_STEPS)).collect(),
        _ if WITH_SECRET.contains(&page) => quick_start_with_secret(),
        _ => quick_start(),
    };
    let own = pages.iter().flat_map(|page| blocks(page));
    before.into_iter().chain(own).try_for_each(|block| machines.type_in(&block))
}

/// Returns the commands that create a mesh of two hosts, with a Pod on each.
pub(crate) fn quick_start() -> Vec<Block> {
    [README, FIRST_STEPS].into_iter().flat_map(blocks).collect()
}

/// Returns the same commands, but the second host gets the secret, as the page for the installation shows.
pub(crate) fn quick_start_with_secret() -> Vec<Block> {
    let copying = blocks(INSTALL).into_iter().find(|block| block.text.contains("peers = "));
    let copying = copying.expect("the page adds a host").text;
    let mut blocks = quick_start();
    let joining = blocks.iter_mut().find(|block| block.text.contains("weft join"));
    let text = &mut joining.expect("the README adds a host").text;
    text.replace_range(text.find("ssh ").expect("the last command").., &copying);
    blocks
}

impl Machines {
    /// Runs the commands of a block, as if somebody typed them.
    pub(crate) fn type_in(&self, block: &Block) -> Result<(), String> {
        match (self.attempt(block.host, &block.text), block.fails) {
            (Ok(_), false) | (Err(_), true) => Ok(()),
            (Ok(said) | Err(said), _) => Err(format!("{}: {said}", block.place)),
        }
    }
}

/// Commands that run together.
pub(crate) struct Block {
    /// The page and the line where they begin.
    place: String,
    host: usize,
    fails: bool,
    needs_containers: bool,
    pub(crate) text: String,
}

/// Returns the commands to run from a page on machines without container runtimes.
fn blocks(page: &str) -> Vec<Block> {
    all_blocks(page).into_iter().filter(|block| !block.needs_containers).collect()
}

fn all_blocks(page: &str) -> Vec<Block> {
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
                let text = until("-->");
                assert!(
                    !text.contains("sleep"),
                    "{place}: readers must wait too: show `weft wait`"
                );
                blocks.extend(block(&place, Some(host), text));
            }
        } else if line.starts_with("```") {
            let text = until("```");
            if line == "```sh" {
                blocks.extend(block(&place, mark, text));
            }
            mark = None;
        } else if !line.is_empty() {
            mark = None;
        }
    }
    blocks
}

/// Returns the commands with the settings from the comment `mark`, or `None` if they cannot run.
fn block(place: &str, mark: Option<&str>, text: String) -> Option<Block> {
    let plain = mark.and_then(|mark| mark.strip_suffix(", with containers"));
    let (host, fails) = match plain.or(mark).unwrap_or("on host1") {
        "on host1" => (1, false),
        "on host2" => (2, false),
        "on host2, fails" => (2, true),
        "in kube-lab" => return None,
        other => {
            let known = other.strip_prefix("not run: ").is_some_and(|why| NOT_RUN.contains(&why));
            assert!(known, "{place}: unknown mark: {other}");
            return None;
        }
    };
    Some(Block { place: place.to_owned(), host, fails, needs_containers: plain.is_some(), text })
}
