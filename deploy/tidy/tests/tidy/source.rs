//! Finds the workspace's crates and source files.

use serde_json::Value;
use std::path::{Path, PathBuf};

pub fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap().to_path_buf()
}

/// The workspace's crates, as `cargo metadata` describes them.
pub fn members() -> Vec<Value> {
    let cargo = std::env::var("CARGO").unwrap_or_else(|_| "cargo".to_owned());
    let out = std::process::Command::new(cargo)
        .args(["metadata", "--no-deps", "--format-version", "1", "--offline"])
        .current_dir(root())
        .output()
        .unwrap();
    assert!(out.status.success(), "{}", String::from_utf8_lossy(&out.stderr));
    let metadata: Value = serde_json::from_slice(&out.stdout).unwrap();
    metadata["packages"].as_array().unwrap().clone()
}

/// The files below `dir` with one of these extensions. A missing directory has none.
pub fn files(dir: &Path, extensions: &[&str]) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).into_iter().flatten() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files(&path, extensions));
        } else if extensions.iter().any(|e| path.extension().is_some_and(|has| has == *e)) {
            found.push(path);
        }
    }
    found
}

/// The Rust files in `src` of every crate, with their text.
pub fn rust_files() -> Vec<(PathBuf, String)> {
    let dir_of =
        |member: &Value| Path::new(member["manifest_path"].as_str().unwrap()).with_file_name("src");
    let paths = members().into_iter().flat_map(|member| files(&dir_of(&member), &["rs"]));
    let found: Vec<_> = paths.map(with_text).collect();
    assert!(found.len() > 40, "found only {} files", found.len());
    found
}

pub fn with_text(path: PathBuf) -> (PathBuf, String) {
    let text = std::fs::read_to_string(&path).unwrap();
    (path, text)
}

/// The lines of a file up to its test module, which comes last.
pub fn without_tests(text: &str) -> impl Iterator<Item = &str> {
    let is_test_module = |at: &usize| {
        let item = text[*at..].lines().skip(1).find(|line| !line.starts_with("#["));
        item.is_some_and(|line| line.contains("mod ") && line.ends_with('{'))
    };
    let mut gates = text.match_indices("\n#[cfg(test)]\n").map(|(at, _)| at + 1);
    text[..gates.find(is_test_module).unwrap_or(text.len())].lines()
}
