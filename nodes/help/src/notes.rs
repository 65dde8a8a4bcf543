//! Fits the examples and notes of a command into the lines that its tables leave.

use crate::{COLUMNS, EXAMPLES_MAX};

const PROGRAMS: [&str; 3] = ["cvlanctl", "cvlancli", "cvlan-api"];

/// Returns true for an indented line that runs one of the programs.
fn is_example(line: &str) -> bool {
    line.starts_with("  ") && line.split(' ').any(|word| PROGRAMS.contains(&word))
}

/// The paragraphs that fit, in their order. Examples take precedence, and each paragraph needs an empty line too.
pub(crate) fn select(text: &str, mut free_lines: usize) -> Vec<Vec<String>> {
    let mut paragraphs = Vec::from_iter(text.split("\n\n").map(reflow).enumerate());
    paragraphs.sort_by_key(|(_, lines)| !lines.iter().any(|line| is_example(line)));

    let mut free_examples = EXAMPLES_MAX;
    let mut kept = Vec::new();
    for (index, lines) in &paragraphs {
        let starts = Vec::from_iter(lines.iter().enumerate().filter(|(_, it)| is_example(it)));
        // A paragraph may end before any of its examples but the first.
        let ends = starts.iter().skip(1).map(|(at, _)| *at).chain([lines.len()]);
        let mut candidates = ends.rev().filter_map(|end| lines.get(..end));
        let examples = |lines: &[String]| lines.iter().filter(|line| is_example(line)).count();
        let fitting =
            candidates.find(|it| examples(it) <= free_examples && height(it) < free_lines);
        if let Some(lines) = fitting.filter(|it| !it.is_empty()) {
            free_examples -= examples(lines);
            free_lines -= height(lines) + 1;
            kept.push((*index, lines.to_vec()));
        }
    }
    kept.sort();
    kept.into_iter().map(|(_, lines)| lines).collect()
}

/// Wraps prose to the screen, and leaves indented lines as they are.
fn reflow(paragraph: &str) -> Vec<String> {
    let mut joined: Vec<String> = Vec::new();
    for line in paragraph.lines() {
        let is_unfinished =
            |it: &&mut String| !it.starts_with(' ') && it.len() > COLUMNS && !line.starts_with(' ');
        match joined.last_mut().filter(is_unfinished) {
            Some(previous) => *previous += &format!(" {line}"),
            None => joined.push(line.to_owned()),
        }
    }
    let is_verbatim = |line: &str| line.starts_with(' ') || line.len() <= COLUMNS;
    let wrapped = |line: String| if is_verbatim(&line) { vec![line] } else { wrap(&line, COLUMNS) };
    joined.into_iter().flat_map(wrapped).collect()
}

pub(crate) fn wrap(text: &str, width: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut().filter(|it| it.chars().count() + word.chars().count() < width) {
            Some(line) => *line += &format!(" {word}"),
            None => lines.push(word.to_owned()),
        }
    }
    lines
}

/// The number of rows that the lines take on the screen, which wraps long ones.
pub(crate) fn height(lines: &[String]) -> usize {
    // A style is an escape sequence that ends in `m`.
    let width = |line: &str| {
        let mut parts = line.split('\x1b');
        let first = parts.next().unwrap_or_default();
        let rest = parts.map(|part| part.split_once('m').map_or(part, |(_, text)| text));
        rest.chain([first]).map(|text| text.chars().count()).sum::<usize>()
    };
    lines.iter().flat_map(|it| it.split('\n')).map(|it| width(it).div_ceil(COLUMNS).max(1)).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn examples_come_before_notes_and_are_cut_whole() {
        let text = "A note.\n\nExamples:\n  cvlanctl a \\\n    --b\n  cvlanctl c";
        for (free_lines, expected) in [
            (7, text),
            (5, "Examples:\n  cvlanctl a \\\n    --b\n  cvlanctl c"),
            (4, "Examples:\n  cvlanctl a \\\n    --b"),
            (3, "A note."),
            (1, ""),
        ] {
            let kept = Vec::from_iter(select(text, free_lines).iter().map(|it| it.join("\n")));
            assert_eq!(kept.join("\n\n"), expected, "{free_lines}");
        }
    }
}
