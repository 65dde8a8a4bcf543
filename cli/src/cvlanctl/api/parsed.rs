//! A response as a message, together with the JSON that the controller sent.

use crate::failure::Failure;
use cvlan_proto::v1;
use serde::de::value::{BorrowedStrDeserializer, MapDeserializer, SeqDeserializer};
use serde::de::{DeserializeOwned, Deserializer, IntoDeserializer, MapAccess, Visitor};
use serde_json::Value;
use std::ops::Deref;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Parsed<M> {
    pub message: M,
    /// What `-o json` prints. It includes the fields that only a newer controller knows.
    pub json: Value,
}

impl<M: DeserializeOwned> Parsed<M> {
    pub fn new(json: Value) -> Result<Self, Failure> {
        Ok(Self { message: parse(&json)?, json })
    }
}

impl<M> Parsed<M> {
    /// Adds a field to the output of `-o json`.
    pub fn insert_json(&mut self, name: &str, value: impl Into<Value>) {
        if let Value::Object(fields) = &mut self.json {
            fields.insert(name.to_owned(), value.into());
        }
    }

    /// Pairs each element of a repeated field with its JSON. `name` is the field's name there.
    pub fn each<T: Clone>(&self, field: &[T], name: &str) -> Vec<Parsed<T>> {
        let json = self.json.get(name).and_then(Value::as_array).into_iter().flatten();
        let pairs = field.iter().cloned().zip(json.cloned());
        pairs.map(|(message, json)| Parsed { message, json }).collect()
    }
}

impl<M> Deref for Parsed<M> {
    type Target = M;

    fn deref(&self) -> &M {
        &self.message
    }
}

/// A list that has `items`, and may have a `nextCursor`.
pub trait Page {
    type Item: DeserializeOwned;
}

macro_rules! pages {
    ($($list:ident: $item:ident,)+) => {
        $(impl Page for v1::$list {
            type Item = v1::$item;
        })+
    };
}

pages! {
    ApiKeyList: ApiKey,
    CvlanList: Cvlan,
    DnsDomainList: DnsDomain,
    DnsNameList: DnsName,
    GatewayList: Gateway,
    GroupList: Group,
    MemberList: Member,
    NodeList: Node,
    PolicyReachList: PolicyReach,
    ProviderList: Provider,
    RefusalList: Refusal,
    RolloutList: Rollout,
    RouteList: Route,
    SiteList: Site,
    StandaloneRelayList: StandaloneRelay,
    TenantList: Tenant,
    TokenList: Token,
    TrustList: Trust,
    UserList: User,
    VRouterList: VRouter,
    WebhookList: Webhook,
}

/// Reads a message, and ignores the fields that a newer controller has added at any depth.
pub fn parse<M: DeserializeOwned>(json: &Value) -> Result<M, Failure> {
    M::deserialize(KnownFields(json)).map_err(|error| {
        Failure::new("answer_broken", format!("cannot read the controller's response: {error}"))
    })
}

/// Hides unknown fields from a message. One that also occurs in events or requests would reject them.
struct KnownFields<'a>(&'a Value);

type Visited<'a, V> = serde_json::Result<<V as Visitor<'a>>::Value>;

impl<'a> KnownFields<'a> {
    /// Null, which stands for an empty body, has no fields. All messages share the iterator's type, and so its code.
    fn fields(
        self,
        known: Option<&'static [&'static str]>,
    ) -> impl MapAccess<'a, Error = serde_json::Error> {
        let fields = self.0.as_object().into_iter().flatten();
        let fields =
            fields.filter(move |(name, _)| known.is_none_or(|it| it.contains(&name.as_str())));
        MapDeserializer::new(
            fields.map(|(name, value)| (BorrowedStrDeserializer::new(name), Self(value))),
        )
    }
}

impl<'a> Deserializer<'a> for KnownFields<'a> {
    type Error = serde_json::Error;

    /// Delegating to [`Value`] would compile a second parser of every message.
    fn deserialize_any<V: Visitor<'a>>(self, visitor: V) -> Visited<'a, V> {
        match self.0 {
            Value::Array(items) => visitor.visit_seq(SeqDeserializer::new(items.iter().map(Self))),
            Value::Object(_) => visitor.visit_map(self.fields(None)),
            Value::String(text) => visitor.visit_borrowed_str(text),
            Value::Number(number) => number.deserialize_any(visitor),
            Value::Bool(value) => visitor.visit_bool(*value),
            Value::Null => visitor.visit_unit(),
        }
    }

    fn deserialize_struct<V: Visitor<'a>>(
        self,
        _: &str,
        known: &'static [&'static str],
        visitor: V,
    ) -> Visited<'a, V> {
        match self.0 {
            Value::Object(_) | Value::Null => visitor.visit_map(self.fields(Some(known))),
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'a>>(self, visitor: V) -> Visited<'a, V> {
        if self.0.is_null() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    /// An operation without a response message may still return a document.
    fn deserialize_unit<V: Visitor<'a>>(self, visitor: V) -> Visited<'a, V> {
        visitor.visit_unit()
    }

    serde::forward_to_deserialize_any! {
        <W: Visitor<'a>>
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf unit_struct
        newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}

impl<'a> IntoDeserializer<'a, serde_json::Error> for KnownFields<'a> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

#[cfg(test)]
pub fn fixture<M: DeserializeOwned>(json: Value) -> Parsed<M> {
    Parsed::new(json).unwrap()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::Deserialize;
    use serde_json::json;

    #[test]
    fn fields_of_a_newer_controller_are_ignored_and_kept() {
        let fault = json!({"code": "tunnel_down", "later": {"a": 1}});
        let json = json!({"items": [{"revision": "7", "owner": null, "faults": [fault]}]});
        assert!(v1::NodeList::deserialize(&json).is_err(), "a fault rejects unknown fields");

        let list = Parsed::<v1::NodeList>::new(json.clone()).unwrap();
        let node = &list.each(&list.items, "items")[0];
        assert_eq!((node.revision, &*node.faults[0].code), (7, "tunnel_down"));
        assert_eq!(node.json, json["items"][0]);
    }

    #[test]
    fn maps_and_bytes_are_read() {
        let trust: v1::Trust = parse(&json!({"claims": {"ref": "main"}})).unwrap();
        assert_eq!(trust.claims["ref"], "main");
        let event: v1::Event = parse(&json!({"bodyHash": "AQI=", "later": 1})).unwrap();
        assert_eq!(event.body_hash, [1, 2]);
    }

    #[test]
    fn an_empty_body_is_the_default_and_a_wrong_type_is_an_error() {
        assert_eq!(parse(&Value::Null), Ok(v1::Node::default()));
        assert_eq!(parse(&json!({"a": 1})), Ok(()));
        for json in [json!({"name": 1}), json!({"faults": ["x"]}), json!([])] {
            assert_eq!(parse::<v1::Node>(&json).unwrap_err().code, "answer_broken", "{json}");
        }
    }
}
