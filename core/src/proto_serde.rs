//! Serde adapters that serialize protobuf messages inside commands as their protobuf bytes, because
//! the encoding of commands has no field names. Use `#[serde(with = "crate::proto_serde")]`, or
//! `"crate::proto_serde::option"` for an optional message.

use cvlan_proto::Message;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub(crate) fn serialize<M: Message, S: Serializer>(message: &M, to: S) -> Result<S::Ok, S::Error> {
    message.encode_to_vec().serialize(to)
}

pub(crate) fn deserialize<'de, M: Message + Default, D: Deserializer<'de>>(
    from: D,
) -> Result<M, D::Error> {
    read(&Vec::deserialize(from)?)
}

fn read<M: Message + Default, E: serde::de::Error>(bytes: &[u8]) -> Result<M, E> {
    M::decode(bytes).map_err(E::custom)
}

pub(crate) mod option {
    use super::*;

    pub(crate) fn serialize<M: Message, S: Serializer>(
        message: &Option<M>,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        message.as_ref().map(Message::encode_to_vec).serialize(to)
    }

    pub(crate) fn deserialize<'de, M: Message + Default, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Option<M>, D::Error> {
        Option::<Vec<u8>>::deserialize(from)?.map(|bytes| read::<M, D::Error>(&bytes)).transpose()
    }
}
