//! Function names and docstrings that leave the reader guessing.

use crate::source::rust_files;

/// Without a noun, these do not describe what a function does.
const BARE_NAMES: [&str; 10] =
    ["around", "gone", "heard", "keep", "look", "said", "say", "take", "tell", "told"];

/// A docstring of only these words has no content.
const FILLER_WORDS: [&str; 32] = [
    "all", "are", "do", "does", "here", "how", "is", "it", "its", "many", "never", "nothing",
    "one", "other", "others", "same", "so", "that", "the", "them", "there", "these", "they",
    "this", "those", "what", "when", "where", "which", "who", "whom", "whose",
];

/// The function that begins on this line.
fn function_name(line: &str) -> Option<&str> {
    let code = line.split("//").next()?.split('"').next()?;
    let at = code.find("fn ").filter(|at| *at == 0 || code[..*at].ends_with(' '))?;
    let name = &code[at + "fn ".len()..];
    name.split(|c: char| !c.is_alphanumeric() && c != '_').next()
}

/// Lines with a bare name of a function, or a docstring of filler words.
fn unclear_lines(text: &str) -> Vec<String> {
    let lines: Vec<&str> = text.lines().map(str::trim).collect();
    let is_doc = |line: Option<&&str>| line.is_some_and(|line| line.starts_with("///"));
    let is_filler = |n: usize, doc: &str| {
        let is_alone = !is_doc(lines[..n].last()) && !is_doc(lines.get(n + 1));
        let mut words = doc.split(|c: char| !c.is_alphanumeric()).filter(|w| !w.is_empty());
        let is_empty = words.clone().next().is_none();
        is_alone
            && !is_empty
            && words.all(|word| FILLER_WORDS.contains(&word.to_lowercase().as_str()))
    };
    let is_unclear = |(n, line): &(usize, &&str)| match line.strip_prefix("///") {
        Some(doc) => is_filler(*n, doc),
        None => function_name(line).is_some_and(|name| BARE_NAMES.contains(&name)),
    };
    let found = lines.iter().enumerate().filter(is_unclear);
    found.map(|(n, line)| format!("{}: {line}", n + 1)).collect()
}

#[test]
fn no_crate_has_bare_function_names_or_empty_docstrings() {
    let mut found = Vec::new();
    for (path, text) in ["src", "tests"].into_iter().flat_map(rust_files) {
        found.extend(unclear_lines(&text).iter().map(|line| format!("{}:{line}", path.display())));
    }
    let advice = "give the function a verb and a noun, or the docstring a fact";
    assert!(found.is_empty(), "{advice}: {found:#?}");
}

#[test]
fn a_bare_name_and_an_empty_docstring_are_found() {
    for (text, is_found) in [
        ("    pub(crate) async fn tell<T>(&self) {", true),
        ("fn take(", true),
        ("fn take_datagrams(", false),
        ("let taken = packets.take(3); // fn take(", false),
        ("/// Whose.", true),
        ("/// Does it.", true),
        ("/// Its name.", false),
        ("/// 0.0.0.0/0", false),
        ("/// It goes to the peer that has the address, or to\n/// others.", false),
    ] {
        assert_eq!(!unclear_lines(text).is_empty(), is_found, "{text}");
    }
}
