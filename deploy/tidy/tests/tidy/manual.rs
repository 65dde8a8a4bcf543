//! The manual: its tables, its links, and the distance from the README to common tasks.

use crate::source::{files, root};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// A cell holds a value or one short fact. An explanation is a paragraph.
const CELL_WORDS_MAX: usize = 20;
/// Maximum number of words before a guide's first example or numbered step.
const INTRODUCTION_WORDS_MAX: usize = 150;

#[derive(Clone, PartialEq)]
struct Link {
    page: PathBuf,
    anchor: String,
}

fn read(page: &Path) -> String {
    std::fs::read_to_string(page).unwrap()
}

fn without_examples(text: &str) -> String {
    text.split("```").step_by(2).collect()
}

/// The relative links in a part of `page`.
fn links_in(page: &Path, text: &str) -> Vec<Link> {
    let prose = without_examples(text);
    let targets = prose.split("](").skip(1).filter_map(|rest| rest.split(')').next());
    let resolve = |target: &str| {
        let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
        let path =
            if file.is_empty() { page.to_owned() } else { page.parent().unwrap().join(file) };
        Link { page: path.canonicalize().unwrap_or(path), anchor: anchor.to_owned() }
    };
    targets.filter(|target| !target.contains(':')).map(resolve).collect()
}

fn links_of(page: &Path) -> Vec<Link> {
    let is_markdown = page.extension().is_some_and(|it| it == "md");
    if is_markdown { links_in(page, &read(page)) } else { Vec::new() }
}

/// The anchors that GitHub gives to the headings.
fn anchors_of(page: &Path) -> Vec<String> {
    let anchor = |heading: &str| {
        let title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        title.replace(|c: char| !c.is_alphanumeric() && !"-_".contains(c), "")
    };
    without_examples(&read(page)).lines().filter(|line| line.starts_with('#')).map(anchor).collect()
}

/// The pages that the index lists from Start to Operate.
fn guides() -> BTreeSet<PathBuf> {
    let index = root().join("docs/README.md");
    let text = read(&index);
    let groups = &text[text.find("## Start").unwrap()..text.find("## Reference").unwrap()];
    links_in(&index, groups).into_iter().map(|link| link.page).collect()
}

#[test]
fn written_table_cells_are_short() {
    let mut pages = guides();
    pages.extend(files(&root().join("docs/reference"), &["md"]));
    pages.insert(root().join("docs/reference.md"));

    let mut problems = Vec::new();
    for page in pages {
        let text = without_examples(&read(&page));
        if text.starts_with("<!-- `make docs`") {
            continue;
        }
        let rows = text.lines().filter(|line| line.starts_with('|'));
        let cells = rows.flat_map(|row| row.split('|'));
        let long = cells.filter(|cell| cell.split_whitespace().count() > CELL_WORDS_MAX);
        problems.extend(long.map(|cell| format!("{}:{cell}", page.display())));
    }
    assert!(problems.is_empty(), "write these as paragraphs: {problems:#?}");
}

#[test]
fn each_guide_begins_with_a_task_and_repeats_no_heading() {
    let mut problems = Vec::new();
    for page in guides() {
        let text = read(&page);
        let introduction =
            text.lines().take_while(|it| !it.starts_with("```") && !it.starts_with("1. "));
        let words = introduction.flat_map(str::split_whitespace).count();
        if words > INTRODUCTION_WORDS_MAX {
            problems.push(format!("{}: {words} words before the first task", page.display()));
        }

        let anchors = anchors_of(&page);
        if BTreeSet::from_iter(&anchors).len() < anchors.len() {
            problems.push(format!("{}: a heading appears twice", page.display()));
        }
    }
    assert!(problems.is_empty(), "{problems:#?}");
}

#[test]
fn common_tasks_are_two_links_from_the_readme() {
    let first = links_of(&root().join("README.md"));
    let second: Vec<Link> = first.iter().flat_map(|link| links_of(&link.page)).collect();
    for (page, anchor) in [
        ("devices.md", "add-a-phone"),
        ("history.md", "undo-a-change"),
        ("offboarding.md", "disable-a-user"),
        ("security.md", "a-stolen-laptop"),
        ("troubleshooting.md", "a-name-does-not-resolve"),
        ("coming-from-tailscale.md", "migrate"),
    ] {
        let path = root().join("docs").join(page).canonicalize().unwrap();
        let task = Link { page: path, anchor: anchor.to_owned() };
        assert!(first.contains(&task) || second.contains(&task), "{page}#{anchor}");
    }
}

#[test]
fn every_page_is_in_the_index_and_every_link_resolves() {
    let docs = root().join("docs").canonicalize().unwrap();
    let index = docs.join("README.md");
    let listed = links_of(&index);
    let pages = files(&docs, &["md"]);

    let mut problems = Vec::new();
    for page in pages.iter().filter(|page| **page != index) {
        if !listed.iter().any(|link| page.starts_with(&link.page)) {
            problems.push(format!("the index lacks {}", page.display()));
        }
    }
    let outside = ["README.md", "CHANGELOG.md", "SECURITY.md", "proto/FORMATS.md"];
    for source in pages.into_iter().chain(outside.map(|it| root().join(it))) {
        for Link { page, anchor } in links_of(&source) {
            if !page.exists() || !(anchor.is_empty() || anchors_of(&page).contains(&anchor)) {
                problems.push(format!("{}: no {}#{anchor}", source.display(), page.display()));
            }
        }
    }
    assert!(problems.is_empty(), "{problems:#?}");
}
