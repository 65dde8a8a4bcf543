//! Everyday words that stand in for a standard term, in the manual, the web UI and the source.

use crate::source::{files, root, rust_files, with_text};

/// A phrase, and the term to write instead. Words that also have a common ordinary sense are left to review.
const GLOSSARY: [(&str, &str); 18] = [
    ("anew", "again"),
    ("blanks", "spaces"),
    ("door", "listener"),
    ("doors", "listeners"),
    ("folder", "directory"),
    ("folders", "directories"),
    ("mend", "fix"),
    ("on trial", "awaiting confirmation"),
    ("people", "users or administrators"),
    ("plays", "hosts"),
    ("somebody", "the caller or an administrator"),
    ("true where", "returns true if"),
    ("way back", "rollback or fail back"),
    ("web page", "web UI"),
    ("whoever", "the caller or an administrator"),
    ("wish", "request or desired version"),
    ("without rights", "unprivileged"),
    ("taken back", "rolled back"),
];

/// Released names that contain such a phrase, and must keep working.
const RELEASED: [&str; 7] =
    ["$folder", "data folder  ", "#[folder", "\"doors.", "people.url", "\"people\"", "~people"];

/// Returns advice for each glossary phrase in the line's prose. Code spans and longer identifiers are not prose.
fn advice_for(line: &str) -> Vec<String> {
    if RELEASED.iter().any(|name| line.contains(name)) {
        return Vec::new();
    }
    let prose = line.split('`').step_by(2).collect::<Vec<_>>().join(" ").to_lowercase();
    let words: Vec<_> = prose.split(|c: char| !c.is_alphanumeric() && !"_-".contains(c)).collect();
    let words = format!(" {} ", words.join(" "));
    let found = GLOSSARY.iter().filter(|(phrase, _)| words.contains(&format!(" {phrase} ")));
    found.map(|(phrase, term)| format!("write '{term}' for '{phrase}'")).collect()
}

#[test]
fn no_text_uses_an_everyday_word_for_a_standard_term() {
    let others = [("docs", &["md"][..]), ("proto/cvlan", &["proto"]), ("ui/src", &["ts", "tsx"])];
    let others = others.iter().flat_map(|(dir, extensions)| files(&root().join(dir), extensions));
    let others = others.chain(["README.md", "CHANGELOG.md"].map(|name| root().join(name)));
    let mut found = Vec::new();
    for (path, text) in others.map(with_text).chain(rust_files("src")) {
        for (line, number) in text.lines().zip(1..) {
            let advice = advice_for(line).into_iter();
            found.extend(advice.map(|advice| format!("{}:{number}: {advice}", path.display())));
        }
    }
    assert!(found.is_empty(), "{found:#?}");
}

#[test]
fn only_whole_phrases_in_prose_are_found() {
    for (line, is_found) in [
        ("/// The data Folder.", true),
        ("edge1 plays the gateway", true),
        ("the change is on trial", true),
        ("it displays the gateway", false),
        ("the code `door` is released", false),
        ("Rejection::conflict(\"policy_on_trial\")", false),
    ] {
        assert_eq!(!advice_for(line).is_empty(), is_found, "{line}");
    }
}
