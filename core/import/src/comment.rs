//! Extracts the prose from the comments around an entry of a HuJSON list.
//!
//! A *gap* is the white space and the comments between two tokens.

use cvlan_core::name::sanitize_text;

/// Maximum length of an imported description in bytes. An entry can become many rules, and each repeats the text.
const IMPORTED_BYTES_MAX: usize = 256;
/// The characters of comment markers and separator lines.
const DECORATION: &str = "/*-=#_~─━═";

/// Splits a gap into the rest of the previous token's line, and the part that precedes the next token.
pub fn split_gap(gap: &str) -> (&str, &str) {
    let opens_block = |line: &str| line.trim_start().starts_with("/*") && !line.contains("*/");
    gap.split_once('\n').filter(|(first, _)| !opens_block(first)).unwrap_or(("", gap))
}

/// The last paragraph of a gap. Text above a commented-out entry describes that entry, and is dropped with it.
pub fn prose(gap: &str) -> String {
    let mut words = Vec::new();
    let mut is_in_block = false;
    for line in gap.split_inclusive('\n') {
        let ends_paragraph = !is_in_block && line.ends_with('\n') && line.trim().is_empty();
        let line = line.trim();
        is_in_block = (is_in_block || line.starts_with("/*")) && !line.contains("*/");
        let text = line.trim_end_matches("*/").trim_start_matches(['/', '*']).trim();
        if ends_paragraph || is_json(text) {
            words.clear();
        } else {
            words.extend(text.split_whitespace().filter(|word| !is_decoration(word)));
        }
    }
    words.join(" ")
}

fn is_json(text: &str) -> bool {
    text.starts_with(['{', '}', ']']) || text.starts_with('"') && text.contains("\":")
}

fn is_decoration(word: &str) -> bool {
    word.chars().nth(1).is_some() && word.chars().all(|c| DECORATION.contains(c))
}

/// Joins comments into a valid description; `None` if they have no text.
pub fn to_description<'t>(comments: impl Iterator<Item = &'t str>) -> Option<String> {
    let comments = comments.map(|it| Vec::from_iter(it.split_whitespace()).join(" "));
    let mut text = Vec::from_iter(comments.filter(|it| !it.is_empty())).join("; ");
    if text.len() > IMPORTED_BYTES_MAX {
        text.truncate(text.floor_char_boundary(IMPORTED_BYTES_MAX - '…'.len_utf8()));
        text.push('…');
    }
    (!text.is_empty()).then(|| sanitize_text(&text))
}

#[cfg(test)]
mod tests {
    use crate::tailscale::convert;
    use cvlan_core::name::description_check;

    /// `@` stands for the fields of an entry.
    fn descriptions(list: &str) -> String {
        let list = list.replace('@', r#""src": ["*"], "dst": ["*:22"]"#);
        let rules = convert(&format!("{{\"acls\": [{list}]}}"), None).unwrap().rules;
        Vec::from_iter(rules.into_iter().map(|it| it.description.unwrap_or_default())).join("|")
    }

    #[test]
    fn a_comment_describes_its_own_entry() {
        for (list, expected) in [
            ("\n// a\n//\n//\tb\n  {@},\n{@}", "a b|"),
            ("\r\n// a\r\n{@},\r// b\r{@}", "a|b"),
            ("{@}, // a\n{@} // b\n", "a|b"),
            ("{@} // a\n// {@}\n", "a"),
            ("/* a */ {@}, /* b */ {@} /* c */", "a|b; c"),
            ("{@}, /* a\n\n * b\n */\n{@}", "|a b"),
            ("{ // a\n@}, {\n// b\n@}", "a|b"),
            (" // the list\n// a heading\n\n{@},\n// the end\n", ""),
            ("\n// retired\n// {@},\n{@},\n// {\n// @\n// },\n// b\n{@}", "|b"),
            ("\n// ==== a - b ====\n// https://wiki/x/\n{@}", "a - b https://wiki/x/"),
            (r##"{"#ha-meta": {"name": "a", "open": true}, @}, {"#note": "b", @}"##, "a|b"),
        ] {
            assert_eq!(descriptions(list), expected, "{list}");
        }
    }

    #[test]
    fn any_comment_gives_a_valid_description() {
        for text in ["é".repeat(5000), "\u{1b}".repeat(5000), "a\u{202e}b\u{2028}c".to_owned()] {
            description_check(&descriptions(&format!("/* {text} */ {{@}}"))).unwrap();
        }
    }
}
