//! Building blocks of sentences.

use cvlan_proto::Timestamp;
use cvlan_proto::v1::SentencePart;

/// Characters of an id that stand in for a name.
const SHORT_ID_LENGTH: usize = 8;

#[derive(Clone, Copy)]
pub(super) enum Tone {
    Add,
    Change,
    Remove,
    /// Routine events, which clients dim.
    Quiet,
}

impl Tone {
    pub(super) fn code(self) -> &'static str {
        match self {
            Self::Add => "add",
            Self::Change => "change",
            Self::Remove => "remove",
            Self::Quiet => "quiet",
        }
    }
}

pub(super) type Parts = Vec<SentencePart>;
pub(super) type Rendered = (Tone, Parts);

pub(super) trait IntoParts {
    fn into_parts(self) -> Parts;
}

impl IntoParts for &str {
    fn into_parts(self) -> Parts {
        if self.is_empty() { Vec::new() } else { vec![named("", "", self)] }
    }
}

impl IntoParts for String {
    fn into_parts(self) -> Parts {
        self.as_str().into_parts()
    }
}

impl IntoParts for SentencePart {
    fn into_parts(self) -> Parts {
        vec![self]
    }
}

impl IntoParts for Parts {
    fn into_parts(self) -> Parts {
        self
    }
}

/// Concatenates text, resources and other parts.
macro_rules! parts {
    ($($part:expr),+ $(,)?) => {
        [$($crate::sentence::parts::IntoParts::into_parts($part)),+].concat()
    };
}

/// A tone, followed by the parts of the sentence.
macro_rules! sentence {
    ($tone:ident, $($part:expr),+ $(,)?) => {(
        $crate::sentence::parts::Tone::$tone,
        [$($crate::sentence::parts::IntoParts::into_parts($part)),+].concat(),
    )};
}

pub(super) use {parts, sentence};

/// A resource whose name is in the event.
pub(super) fn named(kind: &str, id: &str, name: &str) -> SentencePart {
    SentencePart { text: name.to_owned(), kind: kind.to_owned(), id: id.to_owned() }
}

/// A resource whose name has to be looked up.
pub(super) fn resource(kind: &str, id: &str) -> SentencePart {
    named(kind, id, "")
}

/// Text that a user wrote. Clients isolate it, because it may run from right to left.
pub(super) fn quote(text: &str) -> Parts {
    parts!["\"", named("quote", "", text), "\""]
}

pub(super) fn join(items: impl IntoIterator<Item = Parts>, separator: &str) -> Parts {
    items.into_iter().collect::<Vec<_>>().join(&named("", "", separator))
}

/// The clauses of an update, for the fields that it has.
pub(super) fn clauses(all: impl IntoIterator<Item = Option<Parts>>) -> Parts {
    let joined = join(all.into_iter().flatten(), ", ");
    if joined.is_empty() { parts!["updated"] } else { joined }
}

pub(super) fn renamed(name: Option<&str>) -> Option<Parts> {
    name.map(|name| parts![format!("renamed to {name}")])
}

pub(super) fn described(description: Option<&str>) -> Option<Parts> {
    description.map(|text| match text {
        "" => parts!["description removed"],
        text => parts!["described as ", quote(text)],
    })
}

/// Joins the texts that are not empty.
pub(super) fn list(texts: &[&str], separator: &str) -> String {
    texts.iter().filter(|text| !text.is_empty()).copied().collect::<Vec<_>>().join(separator)
}

/// `1 node`, `2 nodes`.
pub(super) fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

pub(super) fn time(at: Option<Timestamp>) -> String {
    at.unwrap_or_default().to_utc_text()
}

pub(super) fn short_id(id: &str) -> &str {
    id.get(..SHORT_ID_LENGTH).unwrap_or(id)
}
