//! The values in a policy file: lists that may be single strings, and keys that a template may have left blank.

use cvlan_proto::Timestamp;
use serde::de::{self, Deserializer, SeqAccess, Visitor};
use serde::{Deserialize, Serialize};
use std::fmt;

/// A string or a list of strings.
#[derive(Debug, Default, Serialize)]
pub struct StringList(pub Vec<String>);

pub const BLANK_ITEM: &str = "has an item without a value; fill it in, or delete it";

impl<'de> Deserialize<'de> for StringList {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let list = SparseList::deserialize(from)?;
        if list.has_blank_item {
            return Err(de::Error::custom(format!("this list {BLANK_ITEM}")));
        }
        Ok(Self(list.items))
    }
}

/// A string or a list of strings, in which a template may have left values blank.
#[derive(Debug, Default, Serialize)]
#[serde(transparent)]
pub struct SparseList {
    items: Vec<String>,
    /// The key has no value.
    #[serde(skip)]
    pub is_blank: bool,
    #[serde(skip)]
    pub has_blank_item: bool,
}

impl SparseList {
    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }
}

impl<'de> Deserialize<'de> for SparseList {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct OneOrMore;
        impl<'de> Visitor<'de> for OneOrMore {
            type Value = SparseList;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a string or a list of strings")
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<SparseList, E> {
                Ok(SparseList { items: vec![text.to_owned()], ..SparseList::default() })
            }

            fn visit_unit<E: de::Error>(self) -> Result<SparseList, E> {
                Ok(SparseList { is_blank: true, ..SparseList::default() })
            }

            /// A bare port.
            fn visit_u64<E: de::Error>(self, number: u64) -> Result<SparseList, E> {
                self.visit_str(&number.to_string())
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<SparseList, A::Error> {
                let mut all = SparseList::default();
                while let Some(item) = items.next_element::<SparseList>()? {
                    all.has_blank_item |= item.is_blank || item.has_blank_item;
                    all.items.extend(item.items);
                }
                Ok(all)
            }
        }
        from.deserialize_any(OneOrMore)
    }
}

/// Returns `Some(None)` for a key without a value.
pub fn key_present<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    from: D,
) -> Result<Option<Option<T>>, D::Error> {
    Option::deserialize(from).map(Some)
}

pub fn check_until(until: &str) -> Result<(), String> {
    serde_json::from_value::<Timestamp>(until.into()).map(drop).map_err(|_| {
        format!("until {until:?} is not a valid time; use the form 2027-01-31T18:00:00Z")
    })
}

/// A template that leaves `disabled` blank must not enable a new rule.
pub fn check_disabled(disabled: Option<Option<bool>>) -> Result<(), String> {
    match disabled {
        Some(None) => Err("`disabled` needs a value; write true or false".to_owned()),
        _ => Ok(()),
    }
}
