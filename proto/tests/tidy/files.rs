//! The header of each source file, and its references to the manual.

use crate::source::{root, rust_files};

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
