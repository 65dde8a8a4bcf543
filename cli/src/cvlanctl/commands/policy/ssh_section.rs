//! Parses the section `ssh` of a policy file.

use crate::commands::policy::file_values::{
    BLANK_ITEM, SparseList, check_disabled, check_until, key_present,
};
use serde::de::{self, Deserializer, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Serialize};
use serde_saphyr::Spanned;
use std::fmt;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct SshRule {
    name: String,
    #[serde(default)]
    from: SparseList,
    #[serde(default, skip_serializing_if = "SparseList::is_empty")]
    except: SparseList,
    #[serde(default)]
    to: SparseList,
    #[serde(default, skip_serializing_if = "SparseList::is_empty")]
    to_except: SparseList,
    #[serde(default, rename = "as", deserialize_with = "accounts")]
    accounts: Vec<String>,
    #[serde(default, deserialize_with = "key_present", skip_serializing_if = "Option::is_none")]
    check: Option<Option<String>>,
    #[serde(default, deserialize_with = "key_present", skip_serializing_if = "Option::is_none")]
    until: Option<Option<String>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    description: Option<String>,
    #[serde(default, deserialize_with = "key_present", skip_serializing_if = "Option::is_none")]
    disabled: Option<Option<bool>>,
}

impl SshRule {
    /// Rejects a blank value whose omission would give access.
    pub fn validate(&self) -> Result<(), String> {
        check_disabled(self.disabled)?;
        let blank = |key: &str| {
            format!("`{key}` of an SSH rule needs a value; fill it in, or delete the key")
        };
        for (key, list) in [("except", &self.except), ("toExcept", &self.to_except)] {
            if list.has_blank_item {
                return Err(format!("`{key}` {BLANK_ITEM}"));
            }
            if list.is_blank {
                return Err(blank(key));
            }
        }
        match (&self.check, &self.until) {
            (Some(None), _) => Err(blank("check")),
            (_, Some(None)) => Err(blank("until")),
            (_, Some(Some(until))) => check_until(until),
            (_, None) => Ok(()),
        }
    }
}

/// Never reads a number, which would turn the account `007` into `7`.
fn accounts<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    struct OneOrMore;
    impl<'de> Visitor<'de> for OneOrMore {
        type Value = Vec<String>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an account name, in quotes if it is numeric, or a list of names")
        }

        fn visit_unit<E: de::Error>(self) -> Result<Self::Value, E> {
            Ok(Vec::new())
        }

        fn visit_str<E: de::Error>(self, text: &str) -> Result<Self::Value, E> {
            Ok(vec![text.to_owned()])
        }

        fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<Self::Value, A::Error> {
            Vec::deserialize(de::value::SeqAccessDeserializer::new(items))
        }
    }
    from.deserialize_any(OneOrMore)
}

/// Reads a list of rules, or `items` with such a list as in the API.
pub fn ssh_present<'de, D: Deserializer<'de>>(
    from: D,
) -> Result<Option<Vec<Spanned<SshRule>>>, D::Error> {
    struct Section;
    impl<'de> Visitor<'de> for Section {
        type Value = Vec<Spanned<SshRule>>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a list of SSH rules")
        }

        fn visit_unit<E: de::Error>(self) -> Result<Self::Value, E> {
            Ok(Vec::new())
        }

        fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<Self::Value, A::Error> {
            Vec::deserialize(de::value::SeqAccessDeserializer::new(items))
        }

        fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Self::Value, A::Error> {
            let mut rules = Vec::new();
            while let Some(key) = fields.next_key::<String>()? {
                if key != "items" {
                    return Err(de::Error::custom(
                        "`ssh` is a list; start each rule with `- name:`",
                    ));
                }
                rules = fields.next_value()?;
            }
            Ok(rules)
        }
    }
    from.deserialize_any(Section).map(Some)
}
