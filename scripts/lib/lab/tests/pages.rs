//! Checks that the links, anchors and names in the documentation refer to something that exists.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use weft_lab::project::{files, read, repository};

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
