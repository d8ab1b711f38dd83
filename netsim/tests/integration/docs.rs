//! Checks the references between the manual and the code: rules, scenarios, links, pages and source files.
//! Also checks the form of the manual. `mesh/cli/src/reference.rs` checks its commands.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use crate::repository::{prose, root, texts};

fn name(text: &str) -> &str {
    text.split(|c: char| !c.is_ascii_alphanumeric() && c != '-').next().unwrap_or_default()
}

#[test]
fn every_rule_that_is_cited_is_defined() {
    let pages = texts("docs", "md");
    let lines = pages.iter().flat_map(|(_, text)| text.lines());
    let defined: BTreeSet<&str> = lines.filter_map(|line| line.strip_prefix("### ")).collect();
    let code = ["mesh", "replication", "netsim", "fuzz", "examples"].map(|it| texts(it, "rs"));
    // The pattern is split, so that this file does not match it.
    for (path, text) in code.iter().flatten() {
        for rule in text.split(concat!("rule ", "`")).skip(1).map(name) {
            assert!(defined.contains(rule), "{}: no page defines `{rule}`", path.display());
        }
    }
}

#[test]
fn every_scenario_that_a_page_names_exists() {
    for (path, text) in texts("docs", "md") {
        let commands = text.split("`cargo netsim run ").skip(1);
        for scenario in commands.filter_map(|rest| rest.split('`').next()) {
            // A word in capitals is a placeholder.
            let is_name = name(scenario) == scenario && scenario.to_lowercase() == scenario;
            let file = root().join(format!("netsim/scenarios/{scenario}.toml"));
            assert!(!is_name || file.exists(), "{}: {scenario}", path.display());
        }
    }
}

#[test]
fn every_link_and_picture_leads_to_a_file_and_a_heading() {
    let mut broken = Vec::new();
    for (path, text) in texts(".", "md") {
        for link in prose(&text).flat_map(links) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() { path.clone() } else { path.with_file_name(file) };
            if !link.contains("://") && !resolves(&target, anchor) {
                broken.push(format!("{}: {link}", path.display()));
            }
        }
    }
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
}

#[test]
fn every_page_that_the_source_names_exists() {
    let mut missing = Vec::new();
    for (path, text) in ["rs", "toml", "service"].into_iter().flat_map(|ext| texts(".", ext)) {
        // Splitting all files into words is slow without optimisation.
        if !text.contains("docs/") {
            continue;
        }
        for word in paths(&text).filter(|word| word.starts_with("docs/")) {
            let (file, anchor) = word.split_once('#').unwrap_or((word, ""));
            if file.ends_with(".md") && !resolves(&root().join(file), anchor) {
                missing.push(format!("{}: {word}", path.display()));
            }
        }
    }
    assert!(missing.is_empty(), "missing pages:\n{}", missing.join("\n"));
}

/// Only paths from the root of the repository are checked.
#[test]
fn every_source_file_that_a_page_names_exists() {
    let folders = ["mesh/", "replication/", "netsim/", "fuzz/", "examples/", "docs/", ".ci/"];
    let mut missing = Vec::new();
    for (path, text) in texts(".", "md") {
        for word in paths(&text).filter(|word| folders.iter().any(|it| word.starts_with(it))) {
            let file = word.split('#').next().unwrap();
            // `FILE` is a placeholder.
            if !file.contains("FILE") && !root().join(file).exists() {
                missing.push(format!("{}: {word}", path.display()));
            }
        }
    }
    assert!(missing.is_empty(), "missing files:\n{}", missing.join("\n"));
}

#[test]
fn the_index_of_the_manual_lists_every_page() {
    let docs = root().join("docs");
    let index = fs::read_to_string(docs.join("README.md")).unwrap();
    for (path, _) in texts("docs", "md") {
        let page = path.strip_prefix(&docs).unwrap().to_str().unwrap();
        assert!(page == "README.md" || index.contains(&format!("]({page})")), "{page}");
    }
}

#[test]
fn every_page_names_its_audience_first() {
    let mut missing = Vec::new();
    for (path, text) in texts("docs", "md") {
        let mut lines = text.lines().filter(|line| !line.is_empty());
        let has_title = lines.next().is_some_and(|line| line.starts_with("# "));
        if !has_title || !lines.next().is_some_and(|line| line.starts_with("For ")) {
            missing.push(path.display().to_string());
        }
    }
    assert!(missing.is_empty(), "no \"For …\" under the title:\n{}", missing.join("\n"));
}

/// The targets of the links and pictures in a line, in Markdown or in HTML.
fn links(line: &str) -> impl Iterator<Item = &str> {
    let starts = ["](", " src=\"", " srcset=\"", " href=\""];
    let rests = starts.into_iter().flat_map(|start| line.split(start).skip(1));
    rests.filter_map(|rest| rest.split([')', '"', ' ']).next())
}

/// The words of a text, with the characters of paths as letters.
fn paths(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|c: char| !c.is_alphanumeric() && !"/._-#".contains(c));
    words.map(|word| word.trim_end_matches('.'))
}

/// Whether the file exists, and has a heading with this anchor unless the anchor is empty.
fn resolves(file: &Path, anchor: &str) -> bool {
    if anchor.is_empty() {
        return file.exists();
    }
    let page = fs::read_to_string(file).unwrap_or_default();
    prose(&page).filter(|line| line.starts_with('#')).any(|heading| anchor_of(heading) == anchor)
}

/// The anchor that GitHub gives a heading.
fn anchor_of(heading: &str) -> String {
    let title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    title.chars().filter(|c| c.is_alphanumeric() || "-_".contains(*c)).collect()
}
