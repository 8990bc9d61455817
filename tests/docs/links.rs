//! Every link within the documentation or to it resolves, and the index is complete.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use crate::markdown::{Page, in_repository};

fn is_markdown(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "md")
}

/// The files below a directory of the repository, without installed npm packages.
fn files(directory: &str) -> Vec<PathBuf> {
    let mut files = Vec::new();
    let mut directories = vec![in_repository(directory)];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(directory).expect("a readable directory") {
            let path = entry.expect("a readable directory entry").path();
            if !path.is_dir() {
                files.push(path);
            } else if !path.ends_with("node_modules") {
                directories.push(path);
            }
        }
    }
    files
}

/// The guides in `docs`, and the design pages beside the crates.
fn manual_pages() -> Vec<PathBuf> {
    let files = ["docs", "src", "raft-tests"].into_iter().flat_map(files);
    files.filter(|path| is_markdown(path)).collect()
}

/// The targets of inline links and images, ignoring code spans.
fn link_targets(prose: &str) -> Vec<String> {
    let mut targets = Vec::new();
    // A code span cannot cross a blank line, so a stray backtick affects only its own paragraph.
    for paragraph in prose.split("\n\n") {
        let text: String = paragraph.split('`').step_by(2).collect();
        let links = text.split("](").skip(1).filter_map(|rest| rest.split_once(')'));
        targets.extend(links.map(|(target, _)| target.to_owned()));
    }
    targets
}

fn slug(heading: &str) -> String {
    let heading = heading.to_lowercase().replace(' ', "-");
    heading.chars().filter(|&c| c.is_alphanumeric() || c == '-' || c == '_').collect()
}

/// The anchors that GitHub generates for the headings in `prose`.
fn anchors(prose: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for line in prose.lines().filter(|line| line.starts_with('#')) {
        let slug = slug(line.trim_start_matches('#').trim());
        let mut anchor = slug.clone();
        let mut repeats = 0;
        while !anchors.insert(anchor) {
            repeats += 1;
            anchor = format!("{slug}-{repeats}");
        }
    }
    anchors
}

fn resolves(page: &Path, target: &str) -> bool {
    let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
    let path = match file {
        "" => page.to_owned(),
        _ => page.parent().expect("a page has a directory").join(file),
    };
    if !path.exists() {
        return false;
    }
    anchor.is_empty() || !is_markdown(&path) || anchors(&Page::read(&path).prose).contains(anchor)
}

#[test]
fn every_relative_link_resolves() {
    let top_level = ["README.md", "ARCHITECTURE.md", "CHANGELOG.md", "CONTRIBUTING.md"];
    let mut pages = Vec::from(top_level.map(in_repository));
    pages.extend(manual_pages());
    let mut broken = Vec::new();
    for page in &pages {
        for target in link_targets(&Page::read(page).prose) {
            if !target.contains("://") && !resolves(page, &target) {
                broken.push(format!("{}: {target}", page.display()));
            }
        }
    }
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
}

/// The alerts whose `runbook` annotation is missing, or does not lead to a section with their name.
fn alerts_without_runbook(rules: &str) -> Vec<&str> {
    let readme = in_repository("README.md");
    let mut missing = Vec::new();
    for rule in rules.split("- alert: ").skip(1) {
        let name = rule.lines().next().expect("an alert has a name");
        let anchor = format!(".md#{}", name.to_lowercase());
        let runbook = rule.lines().find_map(|line| line.trim().strip_prefix("runbook: "));
        if !runbook.is_some_and(|target| target.ends_with(&anchor) && resolves(&readme, target)) {
            missing.push(name);
        }
    }
    missing
}

#[test]
fn the_runbook_of_every_alert_exists() {
    let rules = fs::read_to_string(in_repository("config/alerts.yml")).unwrap();
    assert!(rules.contains("- alert: "));
    let missing = alerts_without_runbook(&rules);
    assert!(missing.is_empty(), "link these alerts to sections in docs/runbooks: {missing:?}");
}

#[test]
fn the_checker_detects_alerts_without_a_runbook() {
    let rules = "
        - alert: Unlinked
        - alert: OttlaNodeDown
          runbook: docs/runbooks/nodes.md#ottlanodedown
        - alert: Copied
          runbook: docs/runbooks/nodes.md#ottlanodedown
        - alert: Unwritten
          runbook: docs/runbooks/nodes.md#unwritten";
    assert_eq!(alerts_without_runbook(rules), ["Unlinked", "Copied", "Unwritten"]);
}

/// The addresses in the manual that `text` names. `"A heading" in PAGE` names an anchor.
fn named_addresses(text: &str) -> Vec<String> {
    // Joins the lines of Rust's string literals, and drops the escapes of their quotes.
    let text: String = text.split("\\\n").map(str::trim_start).collect();
    let text = text.replace("\\\"", "\"");
    let is_part = |c: char| c.is_ascii_alphanumeric() || "/.#-_".contains(c);
    let mut addresses = Vec::new();
    for (at, _) in ["docs/", "src/"].into_iter().flat_map(|folder| text.match_indices(folder)) {
        let (before, rest) = text.split_at(at);
        let address = rest.split(|c| !is_part(c)).next().unwrap_or(rest).trim_end_matches('.');
        if !address.contains(".md") || before.trim_end_matches(is_part).ends_with("https:") {
            continue;
        }
        let quoted = before.trim_end_matches(is_part).strip_suffix("\" in ");
        addresses.push(match quoted.and_then(|quoted| quoted.rsplit_once('"')) {
            Some((_, heading)) => format!("{address}#{}", slug(heading)),
            None => address.to_owned(),
        });
    }
    addresses
}

#[test]
fn every_page_that_the_source_or_a_shipped_file_names_exists() {
    let readme = in_repository("README.md");
    let mut broken = Vec::new();
    for file in ["src", "config"].into_iter().flat_map(files) {
        for address in named_addresses(&String::from_utf8_lossy(&fs::read(&file).unwrap())) {
            if !resolves(&readme, &address) {
                broken.push(format!("{}: {address}", file.display()));
            }
        }
    }
    assert!(broken.is_empty(), "missing pages or headings:\n{}", broken.join("\n"));
}

#[test]
fn the_checker_finds_the_addresses_in_a_text() {
    let text = r#"See docs/a.md. `docs/b/c.md#d`, docs/runbooks, https://example.com/docs/e.md
        and \"Run it\" in \
        /usr/share/doc/ottla/docs/f.md, src/g/README.md and src/g/lib.rs"#;
    let expected = ["docs/a.md", "docs/b/c.md#d", "docs/f.md#run-it", "src/g/README.md"];
    assert_eq!(named_addresses(text), expected);
}

#[test]
fn the_top_of_the_manual_has_only_its_first_pages() {
    let first = ["README", "compatibility", "concepts", "getting-started", "guarantees"];
    let first = first.map(|name| in_repository(&format!("docs/{name}.md")));
    let docs = in_repository("docs");
    let mut pages = manual_pages();
    pages.retain(|page| page.parent() == Some(docs.as_path()) && !first.contains(page));
    assert!(pages.is_empty(), "move these pages to the folders of their subjects: {pages:?}");
}

#[test]
fn the_index_lists_every_page() {
    let docs = in_repository("docs");
    let index = docs.join("README.md");
    let targets = link_targets(&Page::read(&index).prose);
    let path = |target: &String| match target.strip_prefix("../") {
        Some(outside) => in_repository(outside),
        None => docs.join(target),
    };
    let listed: BTreeSet<PathBuf> = targets.iter().map(path).collect();
    let mut pages = manual_pages();
    pages.retain(|page| *page != index && !listed.contains(page));
    assert!(pages.is_empty(), "add these pages to docs/README.md: {pages:?}");
}

#[test]
fn the_checker_detects_broken_links() {
    assert_eq!(link_targets("[`a`](a.md#b), `[c](d)` and ![e](f.png)"), ["a.md#b", "f.png"]);
    let found = Vec::from_iter(anchors("# 1. Run `it`\n## Again\n## Again\n"));
    assert_eq!(found, ["1-run-it", "again", "again-1"]);

    let readme = in_repository("README.md");
    assert!(resolves(&readme, "docs/compatibility.md#apis"));
    assert!(!resolves(&readme, "docs/compatibility.md#no-such-heading"));
    assert!(!resolves(&readme, "docs/no-such-page.md"));
}
