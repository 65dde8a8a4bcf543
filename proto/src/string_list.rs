//! A `google.protobuf.ListValue` of strings. Unlike a repeated field, this JSON array can be
//! absent.

use serde::de::{Deserialize, Deserializer};
use serde::ser::{Serialize, Serializer};

/// Strings, in order.
#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
pub struct StringList {
    #[prost(message, repeated, tag = "1")]
    values: Vec<StringValue>,
}

/// `google.protobuf.Value`, of which only `string_value` is used.
#[derive(Clone, PartialEq, Eq, Hash, prost::Message)]
struct StringValue {
    #[prost(string, tag = "3")]
    string_value: String,
}

impl From<Vec<String>> for StringList {
    fn from(values: Vec<String>) -> Self {
        Self {
            values: values.into_iter().map(|string_value| StringValue { string_value }).collect(),
        }
    }
}

impl From<StringList> for Vec<String> {
    fn from(list: StringList) -> Self {
        list.values.into_iter().map(|text| text.string_value).collect()
    }
}

impl Serialize for StringList {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.values.iter().map(|text| &text.string_value))
    }
}

impl<'de> Deserialize<'de> for StringList {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Vec::<String>::deserialize(deserializer).map(Self::from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message;

    #[test]
    fn a_list_is_a_json_array_and_has_the_bytes_of_a_list_value() {
        let list = StringList::from(vec!["eu".to_owned(), String::new()]);
        assert_eq!(serde_json::to_string(&list).unwrap(), r#"["eu",""]"#);
        assert_eq!(serde_json::from_str::<StringList>(r#"["eu",""]"#).unwrap(), list);
        assert!(serde_json::from_str::<StringList>("[1]").is_err());
        let standard = prost_types::ListValue {
            values: ["eu", ""]
                .map(|text| prost_types::Value {
                    kind: Some(prost_types::value::Kind::StringValue(text.to_owned())),
                })
                .into(),
        };
        assert_eq!(StringList::decode(&*standard.encode_to_vec()).unwrap(), list);
    }
}
