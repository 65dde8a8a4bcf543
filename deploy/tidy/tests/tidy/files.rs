//! The header of each source file, and its references to the manual and to Rust files.

use crate::source::{files, members, root, rust_files, with_text};
use std::path::{Path, PathBuf};

/// The Rust files of every crate, including its tests and its build script.
fn crate_files() -> Vec<PathBuf> {
    let mut found = Vec::new();
    for member in members() {
        let dir = Path::new(member["manifest_path"].as_str().unwrap()).parent().unwrap();
        for part in ["src", "tests", "benches", "examples", "fuzz/fuzz_targets"] {
            found.extend(files(&dir.join(part), &["rs"]));
        }
        found.extend(Some(dir.join("build.rs")).filter(|path| path.is_file()));
    }
    found
}

fn is_comment(line: &str) -> bool {
    ["//", "/*", "* "].iter().any(|start| line.trim_start().starts_with(start))
}

/// Skips URLs, absolute paths, patterns, and examples in double quotes.
fn rust_files_named_in(line: &str) -> Vec<&str> {
    let is_separator = |c: char| !c.is_ascii_alphanumeric() && !"_-./*".contains(c);
    line.split('"')
        .step_by(2)
        .flat_map(|unquoted| unquoted.split(is_separator))
        .map(|word| word.trim_end_matches('.').trim_start_matches("../"))
        .filter(|word| word.ends_with(".rs"))
        .filter(|word| !word.starts_with(['/', '.']) && !word.contains('*'))
        .collect()
}

#[test]
fn every_file_has_a_module_comment() {
    let mut problems = Vec::new();
    for (path, text) in rust_files() {
        if !text.starts_with("//!") {
            problems.push(format!("{}: no //! comment at the top", path.display()));
        }
    }
    assert!(problems.is_empty(), "{problems:#?}");
}

#[test]
fn every_manual_page_named_in_the_source_exists() {
    for (path, text) in rust_files() {
        for (at, _) in text.match_indices("docs/") {
            let page = text[at..].split_inclusive(".md").next().unwrap();
            let is_page = page.ends_with(".md")
                && page.bytes().all(|b| b.is_ascii_alphanumeric() || b"/-.".contains(&b));
            assert!(!is_page || root().join(page).is_file(), "{}: no {page}", path.display());
        }
    }
}

#[test]
fn every_rust_file_named_in_a_comment_or_the_contributors_guide_exists() {
    let existing = crate_files();
    let guide = root().join("docs/contributing.md");
    let mut sources = files(&root().join("ui/src"), &["ts", "tsx"]);
    sources.extend_from_slice(&existing);
    sources.push(guide.clone());

    let mut problems = Vec::new();
    for (path, text) in sources.into_iter().map(with_text) {
        let is_guide = path == guide;
        let prose = text.lines().filter(|line| is_guide || is_comment(line));
        for name in prose.flat_map(rust_files_named_in) {
            if !existing.iter().any(|file| file.ends_with(name)) {
                problems.push(format!("{}: no {name}", path.display()));
            }
        }
    }
    assert!(problems.is_empty(), "correct the path, or use a URL or double quotes: {problems:#?}");
}

#[test]
fn examples_and_files_of_other_projects_are_not_references() {
    for (line, expected) in [
        ("// See `a/b.rs` (and ../c.rs), then d.rs.", "a/b.rs c.rs d.rs"),
        ("// As in <https://example.com/src/a.rs>.", ""),
        ("// For example \"a/b.rs\", unlike c.rs", "c.rs"),
        ("// `*_tests.rs`, `a/{b,c}.rs` and /tmp/d.rs", ""),
    ] {
        assert_eq!(rust_files_named_in(line).join(" "), expected, "{line}");
    }
}
