//! The text of a field in a table.

use cvlan_proto::{StringList, Timestamp};

pub trait Cell {
    fn cell(&self) -> String;
}

macro_rules! displayed {
    ($($type:ty),+) => {
        $(impl Cell for $type {
            fn cell(&self) -> String {
                self.to_string()
            }
        })+
    };
}

displayed!(String, &str, &String, bool, u32, u64, i64);

/// An absent field is an empty cell.
impl<T: Cell> Cell for Option<T> {
    fn cell(&self) -> String {
        self.as_ref().map(T::cell).unwrap_or_default()
    }
}

impl Cell for Vec<String> {
    fn cell(&self) -> String {
        self.join(",")
    }
}

impl Cell for StringList {
    fn cell(&self) -> String {
        Vec::from(self.clone()).cell()
    }
}

impl Cell for Timestamp {
    fn cell(&self) -> String {
        self.to_utc_text()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    #[test]
    fn fields_as_text() {
        let list = vec!["a".to_owned(), "b".to_owned()];
        let time = |text: &str| from_value::<Timestamp>(json!(text)).unwrap().cell();
        for (cell, wanted) in [
            ("x".cell(), "x"),
            (list.cell(), "a,b"),
            (StringList::from(list).cell(), "a,b"),
            (12_u64.cell(), "12"),
            (Some(3_u32).cell(), "3"),
            (true.cell(), "true"),
            (None::<u64>.cell(), ""),
            (time("2026-01-31T09:15:00.123Z"), "2026-01-31 09:15:00Z"),
            (time("2026-01-31T09:15:00+00:00"), "2026-01-31 09:15:00Z"),
            (time("2026-01-31T09:15:00+01:00"), "2026-01-31 08:15:00Z"),
            (None::<Timestamp>.cell(), ""),
        ] {
            assert_eq!(cell, wanted);
        }
    }
}
