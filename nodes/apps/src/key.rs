//! Public keys in JSON: a prefix for the kind of key, and 64 hexadecimal digits.

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

fn parse_key(prefix: &str, text: &str) -> Option<[u8; 32]> {
    let mut key = [0; 32];
    hex::decode_to_slice(text.strip_prefix(prefix)?, &mut key).ok()?;
    Some(key)
}

macro_rules! public_key {
    ($name:ident, $prefix:literal, $doc:literal) => {
        #[doc = $doc]
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
        pub struct $name(pub [u8; 32]);

        impl $name {
            /// The client sends zeros for an absent key.
            pub fn if_set(self) -> Option<Self> {
                (self != Self::default()).then_some(self)
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(&format!("{}{}", $prefix, hex::encode(self.0)))
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let key = parse_key($prefix, &String::deserialize(deserializer)?);
                let expected = concat!("expected \"", $prefix, "\" and 64 hexadecimal digits");
                key.map(Self).ok_or_else(|| D::Error::custom(expected))
            }
        }
    };
}

public_key!(MachineKey, "mkey:", "The static Noise key of an installation, or of the cluster.");
public_key!(NodeKey, "nodekey:", "A WireGuard key. An app has a new one after each login.");
public_key!(
    DiscoKey,
    "discokey:",
    "The key for path discovery. An app has a new one after each start."
);
