//! Parses HuJSON (JSON with comments and trailing commas), the policy format of Tailscale and
//! Headscale. Each value records its position, for errors and reports.

use crate::comment::{prose, split_gap, to_description};
use serde::de::IgnoredAny;
use std::collections::BTreeSet;
use std::fmt;

/// Maximum nesting depth of lists and objects.
const DEPTH_MAX: usize = 32;
/// Maximum number of characters quoted in an error.
const EXCERPT_MAX: usize = 30;

/// A position in the file. Line and column are 1-based.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    pub line: u64,
    pub column: u64,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}, column {}", self.line, self.column)
    }
}

/// A value and its start position.
#[derive(Debug)]
pub struct SpannedValue {
    pub position: Position,
    value: Value,
    /// The comments above a list item, at its start, and after it on the same line.
    comments: Vec<String>,
}

#[derive(Debug)]
enum Value {
    Text(String),
    List(Vec<SpannedValue>),
    Object(Vec<(String, SpannedValue)>),
    /// A number, `true`, `false` or `null`.
    Literal(String),
}

/// Returns the start of the first line of `text`, for an error message.
fn excerpt(text: &str) -> String {
    let line = text.lines().next().unwrap_or_default().trim_end();
    match line.char_indices().nth(EXCERPT_MAX) {
        Some((end, _)) => format!("{}…", line.get(..end).unwrap_or_default()),
        None => line.to_owned(),
    }
}

impl SpannedValue {
    /// Counts this value and those in it. Fails at a string or a field name that is longer than `bytes_max`.
    pub fn count_values(&self, bytes_max: usize) -> Result<usize, String> {
        let check = |text: &str| match text.len() <= bytes_max {
            true => Ok(0),
            false => Err(self.error_at(&format!("a string is longer than {bytes_max} bytes"))),
        };
        let nested: Result<usize, String> = match &self.value {
            Value::Text(text) | Value::Literal(text) => check(text),
            Value::List(items) => items.iter().map(|it| it.count_values(bytes_max)).sum(),
            Value::Object(fields) => fields
                .iter()
                .map(|(name, it)| check(name).and_then(|_| it.count_values(bytes_max)))
                .sum(),
        };
        Ok(nested? + 1)
    }

    /// Parses a top-level object, accepting any line endings. Errors include the position.
    pub fn read(text: &str) -> Result<Self, String> {
        let text = text.replace("\r\n", "\n").replace('\r', "\n");
        let mut reader = Reader { rest: &text, position: Position { line: 1, column: 1 } };
        reader.skip_whitespace()?;
        if reader.rest.is_empty() {
            return Err("the file is empty".to_owned());
        }
        if !reader.rest.starts_with('{') {
            return Err(reader.expected_error("the opening { of a HuJSON document"));
        }
        let part = reader.value(0)?;
        reader.skip_whitespace()?;
        match reader.rest.is_empty() {
            true => Ok(part),
            false => Err(reader.expected_error("the end of the file")),
        }
    }

    /// The text of this entry's comments, and of its fields that begin with `#`. Editors for Headscale write those.
    pub fn description(&self) -> Option<String> {
        let fields = self.fields().unwrap_or_default().iter();
        let fields = fields.filter(|(name, _)| name.starts_with('#'));
        let fields = fields.filter_map(|(_, it)| it.field("name").unwrap_or(it).text().ok());
        to_description(self.comments.iter().map(String::as_str).chain(fields))
    }

    /// Formats an error at this value's position.
    pub fn error_at(&self, what: &str) -> String {
        format!("{}: {what}", self.position)
    }

    fn type_error(&self, expected: &str) -> String {
        let found = match &self.value {
            Value::Text(text) => format!("{:?}", excerpt(text)),
            Value::List(_) => "a list".to_owned(),
            Value::Object(_) => "an object".to_owned(),
            Value::Literal(word) => excerpt(word),
        };
        self.error_at(&format!("found {found}; expected {expected}"))
    }

    pub fn text(&self) -> Result<&str, String> {
        match &self.value {
            Value::Text(text) => Ok(text),
            _ => Err(self.type_error("a quoted string")),
        }
    }

    pub fn list(&self) -> Result<&[Self], String> {
        match &self.value {
            Value::List(items) => Ok(items),
            _ => Err(self.type_error("a list in [ ]")),
        }
    }

    pub fn fields(&self) -> Result<&[(String, Self)], String> {
        match &self.value {
            Value::Object(fields) => Ok(fields),
            _ => Err(self.type_error("an object in { }")),
        }
    }

    /// Looks up a field case-insensitively, like Go's JSON decoder. A null field counts as absent.
    pub fn field(&self, name: &str) -> Option<&Self> {
        let Value::Object(fields) = &self.value else { return None };
        let found = fields.iter().find(|(known, _)| known.eq_ignore_ascii_case(name))?;
        Some(&found.1).filter(|part| !matches!(&part.value, Value::Literal(word) if word == "null"))
    }

    /// Returns true if the value is `null`, `false` or empty.
    pub fn is_empty(&self) -> bool {
        match &self.value {
            Value::Text(text) => text.is_empty(),
            Value::List(items) => items.is_empty(),
            Value::Object(fields) => fields.is_empty(),
            Value::Literal(word) => ["null", "false"].contains(&word.as_str()),
        }
    }
}

/// The remaining input and its position.
struct Reader<'t> {
    rest: &'t str,
    position: Position,
}

impl<'t> Reader<'t> {
    /// Formats an error about what was expected next.
    fn expected_error(&self, expected: &str) -> String {
        let position = self.position;
        match self.rest.is_empty() {
            true => format!("{position}: expected {expected}, but the file ends"),
            false => format!("{position}: expected {expected} before {}", excerpt(self.rest)),
        }
    }

    fn skip(&mut self, length: usize) -> &'t str {
        let (skipped, rest) = self.rest.split_at_checked(length).unwrap_or((self.rest, ""));
        for c in skipped.chars() {
            self.position = match c {
                '\n' => Position { line: self.position.line + 1, column: 1 },
                _ => Position { column: self.position.column + 1, ..self.position },
            };
        }
        self.rest = rest;
        skipped
    }

    /// Skips this character, if it comes next.
    fn skip_if(&mut self, c: char) -> bool {
        let is_next = self.rest.starts_with(c);
        if is_next {
            self.skip(c.len_utf8());
        }
        is_next
    }

    /// Skips white space and comments.
    fn skip_whitespace(&mut self) -> Result<(), String> {
        loop {
            self.skip(self.rest.len() - self.rest.trim_start().len());
            if self.rest.starts_with("//") {
                self.skip(self.rest.find('\n').unwrap_or(self.rest.len()));
            } else if let Some(comment) = self.rest.strip_prefix("/*") {
                let Some(length) = comment.find("*/") else {
                    return Err(format!("{}: unterminated comment; add */", self.position));
                };
                self.skip(length + 4);
            } else {
                return Ok(());
            }
        }
    }

    fn value(&mut self, depth: usize) -> Result<SpannedValue, String> {
        self.skip_whitespace()?;
        let position = self.position;
        if depth > DEPTH_MAX {
            return Err(format!(
                "{position}: lists and objects are nested more than {DEPTH_MAX} levels deep"
            ));
        }
        let mut comments = Vec::new();
        let value = if self.skip_if('[') {
            Value::List(self.list(depth + 1)?)
        } else if self.skip_if('{') {
            comments.push(prose(self.gap()?));
            let fields = self.fields(depth + 1)?;
            let mut names = BTreeSet::new();
            let duplicate = fields.iter().find(|(name, _)| !names.insert(name.to_lowercase()));
            if let Some((name, part)) = duplicate {
                let fault = format!("duplicate key {name:?} in this object; delete one of the two");
                return Err(part.error_at(&fault));
            }
            Value::Object(fields)
        } else if self.rest.starts_with('"') {
            Value::Text(self.text()?)
        } else {
            Value::Literal(self.word()?)
        };
        Ok(SpannedValue { position, value, comments })
    }

    /// Skips white space and comments, and returns them.
    fn gap(&mut self) -> Result<&'t str, String> {
        let start = self.rest;
        self.skip_whitespace()?;
        Ok(start.get(..start.len() - self.rest.len()).unwrap_or_default())
    }

    /// Skips the comma after an item, which the last item may lack. Returns the gaps before and after it.
    fn separator(&mut self, close: char) -> Result<[&'t str; 2], String> {
        let before = self.gap()?;
        if !self.skip_if(',') && !self.rest.starts_with(close) {
            return Err(self.expected_error(&format!("a comma or {close}")));
        }
        Ok([before, self.gap()?])
    }

    /// Reads up to the closing bracket.
    fn list(&mut self, depth: usize) -> Result<Vec<SpannedValue>, String> {
        let mut items = Vec::new();
        let mut above = split_gap(self.gap()?).1;
        while !self.skip_if(']') {
            let mut item = self.value(depth)?;
            let [before_comma, after_comma] = self.separator(']')?;
            let (beside, below) = split_gap(after_comma);
            if matches!(item.value, Value::Object(_)) {
                item.comments.insert(0, prose(above));
                item.comments.extend(before_comma.lines().take(1).chain([beside]).map(prose));
            }
            items.push(item);
            above = below;
        }
        Ok(items)
    }

    /// Reads from the first field up to the closing brace.
    fn fields(&mut self, depth: usize) -> Result<Vec<(String, SpannedValue)>, String> {
        let mut fields = Vec::new();
        while !self.skip_if('}') {
            fields.push(self.field(depth)?);
            self.separator('}')?;
        }
        Ok(fields)
    }

    fn field(&mut self, depth: usize) -> Result<(String, SpannedValue), String> {
        if !self.rest.starts_with('"') {
            return Err(self.expected_error("a quoted field name"));
        }
        let name = self.text()?;
        self.skip_whitespace()?;
        match self.skip_if(':') {
            true => Ok((name, self.value(depth)?)),
            false => Err(self.expected_error("a colon")),
        }
    }

    fn text(&mut self) -> Result<String, String> {
        let position = self.position;
        let mut is_escaped = false;
        let end = self.rest.char_indices().skip(1).find(|(_, c)| {
            let ends = *c == '\n' || (*c == '"' && !is_escaped);
            is_escaped = *c == '\\' && !is_escaped;
            ends
        });
        let Some((end, '"')) = end else {
            return Err(format!(
                "{position}: unterminated string; add a closing quotation mark on the same line"
            ));
        };
        let quoted = self.skip(end + 1);
        let snippet = excerpt(quoted);
        let text: String = serde_json::from_str(quoted)
            .map_err(|_| format!("{position}: {snippet} contains an invalid \\ escape or a character that JSON forbids"))?;
        match text.contains(char::REPLACEMENT_CHARACTER) {
            true => {
                Err(format!("{position}: {snippet} is not valid UTF-8; save the file as UTF-8"))
            }
            false => Ok(text),
        }
    }

    fn word(&mut self) -> Result<String, String> {
        let ends = |c: char| !(c.is_alphanumeric() || "+-._".contains(c));
        let word = self.rest.get(..self.rest.find(ends).unwrap_or(self.rest.len()));
        let word = word.unwrap_or_default();
        if word.is_empty() {
            return Err(self.expected_error("a value"));
        }
        // Numbers of any size are accepted, because no rule uses one.
        if serde_json::from_str::<IgnoredAny>(word).is_err() {
            let (position, word) = (self.position, excerpt(word));
            return Err(format!("{position}: {word} is not a valid value; strings must be quoted"));
        }
        Ok(self.skip(word.len()).to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Renders the value as JSON, in file order.
    fn to_json(part: &SpannedValue) -> String {
        match &part.value {
            Value::Text(text) => format!("{text:?}"),
            Value::Literal(word) => word.clone(),
            Value::List(items) => {
                format!("[{}]", items.iter().map(to_json).collect::<Vec<_>>().join(","))
            }
            Value::Object(fields) => {
                let field =
                    |(name, part): &(String, SpannedValue)| format!("{name:?}:{}", to_json(part));
                format!("{{{}}}", fields.iter().map(field).collect::<Vec<_>>().join(","))
            }
        }
    }

    #[test]
    fn comments_and_trailing_commas_are_read() {
        for (text, expected) in [
            ("{}", "{}"),
            ("// a\r\n{\"a\": [1, -2.5e3, true, null,],} // b", "{\"a\":[1,-2.5e3,true,null]}"),
            ("/*/ { */{\"a\"/**/:/* \" */\"b\"}/**/", "{\"a\":\"b\"}"),
            (
                "{\"a\": [1e999, 123456789012345678901234567890]}",
                "{\"a\":[1e999,123456789012345678901234567890]}",
            ),
            ("{\"a\": \"// no comment, \\\"]\\\\\"}", "{\"a\":\"// no comment, \\\"]\\\\\"}"),
            ("{\r\"a\": [ // old Macs\r\"b\"]}", "{\"a\":[\"b\"]}"),
            (
                "{\"a\": {\"b\": [[], {}]}, \"c\": \"\\u00e9\"}",
                "{\"a\":{\"b\":[[],{}]},\"c\":\"é\"}",
            ),
        ] {
            assert_eq!(
                SpannedValue::read(text).as_ref().map(to_json).as_deref(),
                Ok(expected),
                "{text}"
            );
        }
        let part = SpannedValue::read("{\n  // é\n  \"ACLs\": null, \"é\": [\"b\"]\n}").unwrap();
        assert!(part.field("acls").is_none(), "null");
        assert_eq!(part.field("é").unwrap().position, Position { line: 3, column: 22 });
    }

    #[test]
    fn error_names_the_position_and_the_fix() {
        let deep = format!("{{\"a\": {}", "[".repeat(40));
        let long = format!("{{\"a\": {}}}", "a".repeat(1_000));
        for (text, error) in [
            ("", "the file is empty"),
            (" // nothing\n", "the file is empty"),
            (
                "rules:\n",
                "line 1, column 1: expected the opening { of a HuJSON document before rules:",
            ),
            ("{\"a\": 1\n \"b\": 2}", "line 2, column 2: expected a comma or } before \"b\": 2}"),
            ("{\"a\": [1", "line 1, column 9: expected a comma or ], but the file ends"),
            ("{\"a\": [,]}", "line 1, column 8: expected a value before ,]}"),
            ("{\"a\" 1}", "line 1, column 6: expected a colon before 1}"),
            ("{a: 1}", "line 1, column 2: expected a quoted field name"),
            ("{\"a\": b}", "line 1, column 7: b is not a valid value; strings must be quoted"),
            ("{\"a\": \"b\n\"}", "line 1, column 7: unterminated string"),
            (
                "{\"a\": \"\\x\"}",
                "line 1, column 7: \"\\x\" contains an invalid \\ escape or a character that JSON",
            ),
            ("{\"a\": \"\u{fffd}\"}", "save the file as UTF-8"),
            ("{} {}", "line 1, column 4: expected the end of the file before {}"),
            ("{ /* }", "line 1, column 3: unterminated comment"),
            ("{\"acls\": [],\n\"ACLs\": []}", "line 2, column 9: duplicate key \"ACLs\""),
            (&deep, "nested more than 32 levels deep"),
            (&long, "aaa… is not a valid value"),
        ] {
            let found = SpannedValue::read(text).map(|part| to_json(&part)).unwrap_err();
            assert!(found.contains(error), "{text}: {found}");
        }
        let part = SpannedValue::read("{\"a\": 5}").unwrap();
        let error = part.field("a").unwrap().list().unwrap_err();
        assert_eq!(error, "line 1, column 7: found 5; expected a list in [ ]");
    }
}
