//! An older cvlanctl refuses a field that it does not know. An export therefore puts later fields into a comment after their
//! entry, and a reader skips the fields of such a comment that it does not know:
//!
//! ```yaml
//! office/laptop: {status: disabled} # cvlanctl: {seen: 11}
//! ```
//! Older readers and YAML tools drop comments. So a value belongs here only if a reader without it leaves the setting unchanged,
//! and creates a copy with no more access. Every other value stays plain, and a reader that does not know it refuses the file.

use crate::commands::policy::yaml::flow;
use cvlan_proto::v1::CvlanSettings;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

const MARK: &str = "# cvlanctl:";
const COMMENTED: [&str; 5] = ["alsoSeen", "deviceRanges", "flowLogs", "seen", "taildrop"];
/// They decide which nodes may join, so they stay plain. Exports of 0.4 have them in comments.
const SWITCHES: [&str; 4] = ["anyRange", "approval", "apps", "selfService"];

/// Replaces the switches while all CVLANs have them off, so that cvlanctl 0.2 accepts the file. Later versions read it.
pub const ALL_OFF: &str = "# cvlanctl: approval, apps and selfService are off unless listed";

/// Begins a line with one value of `Settings.seen`. A file without that line overwrites less.
pub const SEEN: &str = "# cvlanctl: seen ";

pub fn seen_comments(text: &str) -> Vec<String> {
    lines(text).filter_map(|it| it.trim_end().strip_prefix(SEEN)).map(str::to_owned).collect()
}

/// Formats an entry on one line.
pub fn entry_text(entry: &Value) -> String {
    let Some(fields) = entry.as_object() else { return flow(entry) };
    let (later, first): (Map<_, _>, Map<_, _>) =
        fields.clone().into_iter().partition(|(key, _)| COMMENTED.contains(&key.as_str()));
    if later.is_empty() {
        return flow(entry);
    }
    format!("{} {MARK} {}", flow(&first.into()), flow(&later.into()))
}

/// Makes the section `cvlans` manage all three switches. Returns true if they are removed, and [`ALL_OFF`] has to follow.
pub fn prepare_switches(cvlans: &mut Value) -> bool {
    let cvlans = cvlans.as_object_mut().into_iter().flat_map(Map::values_mut);
    // An older controller sends none.
    let mut cvlans: Vec<_> =
        cvlans.filter_map(Value::as_object_mut).filter(|it| it.contains_key("approval")).collect();
    for cvlan in &mut cvlans {
        // Taildrop has no effect without apps, so only their CVLANs manage it.
        if *cvlan.entry("apps").or_insert(false.into()) == true {
            cvlan.entry("taildrop").or_insert(false.into());
        }
    }

    let is_off = |(key, value): (&String, &Value)| {
        !SWITCHES.contains(&key.as_str()) || *value == false || *value == "off"
    };
    let are_all_off = !cvlans.is_empty() && cvlans.iter().all(|it| it.iter().all(is_off));
    for cvlan in cvlans.into_iter().filter(|_| are_all_off) {
        cvlan.retain(|key, _| !SWITCHES.contains(&key.as_str()));
    }
    are_all_off
}

/// YAML also ends a line at a lone CR.
fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().flat_map(|line| line.split('\r'))
}

pub fn has_all_off(text: &str) -> bool {
    lines(text).any(|line| line.trim() == ALL_OFF)
}

pub fn fill_switches(cvlan: &mut CvlanSettings) {
    cvlan.approval.get_or_insert_with(|| "off".to_owned());
    cvlan.self_service.get_or_insert(false);
    cvlan.apps.get_or_insert(false);
}

/// A comment with fields, after other text on its line.
pub struct Extension<'a> {
    pub line: u64,
    /// The line ends with a key, so the entry may begin on the next one.
    pub follows_key: bool,
    fields: &'a str,
}

pub fn extensions(text: &str) -> impl Iterator<Item = Extension<'_>> {
    lines(text).zip(1..).filter(|(text, _)| text.contains(MARK)).filter_map(|(text, line)| {
        let (code, comment) = text.split_at_checked(comment_start(text)?)?;
        let fields = comment.strip_prefix(MARK)?.trim();
        let code = code.trim();
        (!code.is_empty() && fields.starts_with('{')).then_some(Extension {
            line,
            follows_key: code.ends_with(':'),
            fields,
        })
    })
}

/// Skips quoted strings, because a node's owner chooses its description.
fn comment_start(line: &str) -> Option<usize> {
    let mut quote = None;
    // A quote starts a string only at the start of a value. The second quote of '' starts it again.
    let mut may_open = true;
    let mut previous = ' ';
    let mut chars = line.char_indices();
    while let Some((index, c)) = chars.next() {
        match (quote, c) {
            (Some('"'), '\\') => drop(chars.next()),
            (Some(open), _) if c == open => quote = None,
            (Some(_), _) => {}
            (None, '#') if previous.is_whitespace() => return Some(index),
            (None, '"' | '\'') if may_open => quote = Some(c),
            (None, _) if c.is_whitespace() => {}
            (None, _) => may_open = ":,[{".contains(c),
        }
        previous = c;
    }
    None
}

impl Extension<'_> {
    /// Adds the fields that the entry lacks, and returns the names of those that this version does not know.
    pub fn add_to<M: Serialize + DeserializeOwned>(
        &self,
        entry: &mut M,
    ) -> Result<Vec<String>, String> {
        let options = serde_saphyr::options! { strict_booleans: true };
        let fields: Map<String, Value> = serde_saphyr::from_str_with_options(self.fields, options)
            .map_err(|error| error.without_snippet().to_string())?;
        let (known, unknown): (Vec<_>, Vec<_>) = fields
            .into_iter()
            .partition(|(key, _)| COMMENTED.iter().chain(&SWITCHES).any(|it| it == key));

        let mut merged = serde_json::to_value(&*entry).map_err(|error| error.to_string())?;
        for (key, mut value) in known {
            // The API has the events of `alsoSeen` as strings.
            for event in value.as_array_mut().into_iter().flatten().filter(|it| it.is_number()) {
                *event = event.to_string().into();
            }
            if value.is_null() {
                return Err(format!("{key} has no value"));
            }
            if let Some(fields) = merged.as_object_mut() {
                fields.entry(key).or_insert(value);
            }
        }
        *entry = serde_json::from_value(merged).map_err(|error| error.to_string())?;
        Ok(unknown.into_iter().map(|(key, _)| key).collect())
    }
}
