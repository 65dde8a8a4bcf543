//! Compares the `inputLabel` of two applies.

/// What the labels of two applies of one repository have in common. Each variant stands for one more part of a label.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Likeness {
    None,
    /// The number of arguments, unless one label is missing.
    Count,
    /// The names of the file arguments. Those of directories may differ between two checkouts.
    FileNames,
    All,
}

impl Likeness {
    pub fn of(a: &str, b: &str) -> Self {
        match a.split('-').zip(b.split('-')).take_while(|(a, b)| a == b).count() {
            _ if a.is_empty() || b.is_empty() => Self::Count,
            _ if a == b => Self::All,
            0 => Self::None,
            1 => Self::Count,
            _ => Self::FileNames,
        }
    }
}
