//! Parses HuJSON (JSON with comments and trailing commas), the policy format of Tailscale and
//! Headscale. Each value records its position, for errors and reports.

use serde::de::IgnoredAny;
use std::collections::BTreeSet;
use std::fmt;

/// Maximum nesting depth of lists and objects.
const DEPTH_MAX: usize = 32;
/// Maximum number of characters quoted in an error.
const SHOWN_MAX: usize = 30;

/// A position in the file. Line and column are 1-based.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    pub line: u64,
    pub column: u64,
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}, column {}", self.line, self.column)
    }
}

/// A value and its start position.
#[derive(Debug)]
pub struct Part {
    pub place: Place,
    value: Value,
}

#[derive(Debug)]
enum Value {
    Text(String),
    List(Vec<Part>),
    Object(Vec<(String, Part)>),
    /// A number, `true`, `false` or `null`.
    Word(String),
}

/// Returns the start of the first line of `text`, for an error message.
fn excerpt(text: &str) -> String {
    let line = text.lines().next().unwrap_or_default().trim_end();
    match line.char_indices().nth(SHOWN_MAX) {
        Some((end, _)) => format!("{}…", line.get(..end).unwrap_or_default()),
        None => line.to_owned(),
    }
}

impl Part {
    /// Parses a top-level object, accepting any line endings. Errors include the position.
    pub fn read(text: &str) -> Result<Self, String> {
        let text = text.replace("\r\n", "\n").replace('\r', "\n");
        let mut reader = Reader { rest: &text, place: Place { line: 1, column: 1 } };
        reader.skip_blanks()?;
        if reader.rest.is_empty() {
            return Err("the file is empty".to_owned());
        }
        if !reader.rest.starts_with('{') {
            return Err(reader.missing("the opening { of a HuJSON document"));
        }
        let part = reader.value(0)?;
        reader.skip_blanks()?;
        match reader.rest.is_empty() {
            true => Ok(part),
            false => Err(reader.missing("the end of the file")),
        }
    }

    /// Formats an error at this value's position.
    pub fn fault(&self, what: &str) -> String {
        format!("{}: {what}", self.place)
    }

    fn unfit(&self, wanted: &str) -> String {
        let found = match &self.value {
            Value::Text(text) => format!("{:?}", excerpt(text)),
            Value::List(_) => "a list".to_owned(),
            Value::Object(_) => "an object".to_owned(),
            Value::Word(word) => excerpt(word),
        };
        self.fault(&format!("found {found}; expected {wanted}"))
    }

    pub fn text(&self) -> Result<&str, String> {
        match &self.value {
            Value::Text(text) => Ok(text),
            _ => Err(self.unfit("a quoted string")),
        }
    }

    pub fn list(&self) -> Result<&[Self], String> {
        match &self.value {
            Value::List(items) => Ok(items),
            _ => Err(self.unfit("a list in [ ]")),
        }
    }

    pub fn fields(&self) -> Result<&[(String, Self)], String> {
        match &self.value {
            Value::Object(fields) => Ok(fields),
            _ => Err(self.unfit("an object in { }")),
        }
    }

    /// Looks up a field case-insensitively, like Go's JSON decoder. A null field counts as absent.
    pub fn field(&self, name: &str) -> Option<&Self> {
        let Value::Object(fields) = &self.value else { return None };
        let found = fields.iter().find(|(known, _)| known.eq_ignore_ascii_case(name))?;
        Some(&found.1).filter(|part| !matches!(&part.value, Value::Word(word) if word == "null"))
    }

    /// Returns true if the value is `null`, `false` or empty.
    pub fn is_empty(&self) -> bool {
        match &self.value {
            Value::Text(text) => text.is_empty(),
            Value::List(items) => items.is_empty(),
            Value::Object(fields) => fields.is_empty(),
            Value::Word(word) => ["null", "false"].contains(&word.as_str()),
        }
    }
}

/// The remaining input and its position.
struct Reader<'t> {
    rest: &'t str,
    place: Place,
}

impl<'t> Reader<'t> {
    /// Formats an error about what was expected next.
    fn missing(&self, wanted: &str) -> String {
        let place = self.place;
        match self.rest.is_empty() {
            true => format!("{place}: expected {wanted}, but the file ends"),
            false => format!("{place}: expected {wanted} before {}", excerpt(self.rest)),
        }
    }

    fn skip(&mut self, length: usize) -> &'t str {
        let (passed, rest) = self.rest.split_at_checked(length).unwrap_or((self.rest, ""));
        for c in passed.chars() {
            self.place = match c {
                '\n' => Place { line: self.place.line + 1, column: 1 },
                _ => Place { column: self.place.column + 1, ..self.place },
            };
        }
        self.rest = rest;
        passed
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
    fn skip_blanks(&mut self) -> Result<(), String> {
        loop {
            self.skip(self.rest.len() - self.rest.trim_start().len());
            if self.rest.starts_with("//") {
                self.skip(self.rest.find('\n').unwrap_or(self.rest.len()));
            } else if let Some(comment) = self.rest.strip_prefix("/*") {
                let Some(length) = comment.find("*/") else {
                    return Err(format!("{}: unterminated comment; add */", self.place));
                };
                self.skip(length + 4);
            } else {
                return Ok(());
            }
        }
    }

    fn value(&mut self, depth: usize) -> Result<Part, String> {
        self.skip_blanks()?;
        let place = self.place;
        if depth > DEPTH_MAX {
            return Err(format!("{place}: lists and objects are nested more than {DEPTH_MAX} levels deep"));
        }
        let value = if self.skip_if('[') {
            Value::List(self.items(']', |reader| reader.value(depth + 1))?)
        } else if self.skip_if('{') {
            let fields = self.items('}', |reader| reader.field(depth + 1))?;
            let mut names = BTreeSet::new();
            let second = fields.iter().find(|(name, _)| !names.insert(name.to_lowercase()));
            if let Some((name, part)) = second {
                let fault =
                    format!("duplicate key {name:?} in this object; delete one of the two");
                return Err(part.fault(&fault));
            }
            Value::Object(fields)
        } else if self.rest.starts_with('"') {
            Value::Text(self.text()?)
        } else {
            Value::Word(self.word()?)
        };
        Ok(Part { place, value })
    }

    /// Reads up to the closing bracket.
    fn items<T>(
        &mut self,
        close: char,
        read: impl Fn(&mut Self) -> Result<T, String>,
    ) -> Result<Vec<T>, String> {
        let mut items = Vec::new();
        loop {
            self.skip_blanks()?;
            if self.skip_if(close) {
                return Ok(items);
            }
            items.push(read(self)?);
            self.skip_blanks()?;
            if !self.skip_if(',') && !self.rest.starts_with(close) {
                return Err(self.missing(&format!("a comma or {close}")));
            }
        }
    }

    fn field(&mut self, depth: usize) -> Result<(String, Part), String> {
        if !self.rest.starts_with('"') {
            return Err(self.missing("a quoted field name"));
        }
        let name = self.text()?;
        self.skip_blanks()?;
        match self.skip_if(':') {
            true => Ok((name, self.value(depth)?)),
            false => Err(self.missing("a colon")),
        }
    }

    fn text(&mut self) -> Result<String, String> {
        let place = self.place;
        let mut is_escaped = false;
        let end = self.rest.char_indices().skip(1).find(|(_, c)| {
            let ends = *c == '\n' || (*c == '"' && !is_escaped);
            is_escaped = *c == '\\' && !is_escaped;
            ends
        });
        let Some((end, '"')) = end else {
            return Err(format!(
                "{place}: unterminated string; add a closing quotation mark on the same line"
            ));
        };
        let quoted = self.skip(end + 1);
        let shown = excerpt(quoted);
        let text: String = serde_json::from_str(quoted)
            .map_err(|_| format!("{place}: {shown} contains an invalid \\ escape or a character that JSON forbids"))?;
        match text.contains(char::REPLACEMENT_CHARACTER) {
            true => Err(format!("{place}: {shown} is not valid UTF-8; save the file as UTF-8")),
            false => Ok(text),
        }
    }

    fn word(&mut self) -> Result<String, String> {
        let ends = |c: char| !(c.is_alphanumeric() || "+-._".contains(c));
        let word = self.rest.get(..self.rest.find(ends).unwrap_or(self.rest.len()));
        let word = word.unwrap_or_default();
        if word.is_empty() {
            return Err(self.missing("a value"));
        }
        // Numbers of any size are accepted, because no rule uses one.
        if serde_json::from_str::<IgnoredAny>(word).is_err() {
            let (place, word) = (self.place, excerpt(word));
            return Err(format!("{place}: {word} is not a valid value; strings must be quoted"));
        }
        Ok(self.skip(word.len()).to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Renders the value as JSON, in file order.
    fn shown(part: &Part) -> String {
        match &part.value {
            Value::Text(text) => format!("{text:?}"),
            Value::Word(word) => word.clone(),
            Value::List(items) => {
                format!("[{}]", items.iter().map(shown).collect::<Vec<_>>().join(","))
            }
            Value::Object(fields) => {
                let field = |(name, part): &(String, Part)| format!("{name:?}:{}", shown(part));
                format!("{{{}}}", fields.iter().map(field).collect::<Vec<_>>().join(","))
            }
        }
    }

    #[test]
    fn comments_and_trailing_commas_are_read() {
        for (text, wanted) in [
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
            assert_eq!(Part::read(text).as_ref().map(shown).as_deref(), Ok(wanted), "{text}");
        }
        let part = Part::read("{\n  // é\n  \"ACLs\": null, \"é\": [\"b\"]\n}").unwrap();
        assert!(part.field("acls").is_none(), "null");
        assert_eq!(part.field("é").unwrap().place, Place { line: 3, column: 22 });
    }

    #[test]
    fn an_error_names_the_place_and_what_to_write() {
        let deep = format!("{{\"a\": {}", "[".repeat(40));
        let long = format!("{{\"a\": {}}}", "a".repeat(1_000));
        for (text, error) in [
            ("", "the file is empty"),
            (" // nothing\n", "the file is empty"),
            (
                "rules:\n",
                "line 1, column 1: the { with which HuJSON begins is missing before rules:",
            ),
            ("{\"a\": 1\n \"b\": 2}", "line 2, column 2: a comma or } is missing before \"b\": 2}"),
            ("{\"a\": [1", "line 1, column 9: the file ends, but a comma or ] is missing"),
            ("{\"a\": [,]}", "line 1, column 8: a value is missing before ,]}"),
            ("{\"a\" 1}", "line 1, column 6: a colon is missing before 1}"),
            ("{a: 1}", "line 1, column 2: the name of a field, in quotation marks, is missing"),
            ("{\"a\": b}", "line 1, column 7: b is no value; a text needs quotation marks"),
            ("{\"a\": \"b\n\"}", "line 1, column 7: this text does not end in its line"),
            ("{\"a\": \"\\x\"}", "line 1, column 7: \"\\x\" has a \\ or a character that JSON"),
            ("{\"a\": \"\u{fffd}\"}", "save the file as UTF-8"),
            ("{} {}", "line 1, column 4: the end of the file is missing before {}"),
            ("{ /* }", "line 1, column 3: this comment does not end"),
            ("{\"acls\": [],\n\"ACLs\": []}", "line 2, column 9: \"ACLs\" is there twice"),
            (&deep, "over 32 lists and objects"),
            (&long, "aaa… is no value"),
        ] {
            let found = Part::read(text).map(|part| shown(&part)).unwrap_err();
            assert!(found.contains(error), "{text}: {found}");
        }
        let part = Part::read("{\"a\": 5}").unwrap();
        let error = part.field("a").unwrap().list().unwrap_err();
        assert_eq!(error, "line 1, column 7: 5 stands here; write a list in [ ]");
    }
}
