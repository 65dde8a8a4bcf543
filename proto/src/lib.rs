//! CVLAN's protobuf messages: those of the log, the APIs and the agent sync protocol.
//!
//! The source is `cvlan/v1/*.proto`, with one file per noun. `build.rs` generates the Rust types
//! ([`v1`]) and their proto3 JSON mapping: camelCase, RFC 3339 times in UTC, and 64-bit numbers as
//! strings. Unknown fields are rejected, except in responses. TypeScript types for the web UI come
//! from the same files (`make gen`). Start reading at `log.proto`.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)
)]

mod string_list;
mod timestamp;

/// Types of package `cvlan.v1`.
#[allow(clippy::all, clippy::pedantic, clippy::unwrap_used, clippy::indexing_slicing)]
pub mod v1 {
    include!(concat!(env!("OUT_DIR"), "/cvlan.v1.rs"));
    include!(concat!(env!("OUT_DIR"), "/cvlan.v1.serde.rs"));
    include!(concat!(env!("OUT_DIR"), "/responses/cvlan.v1.serde.rs"));
    include!(concat!(env!("OUT_DIR"), "/verbs.rs"));
}

pub use prost::{Message, encode_length_delimiter, length_delimiter_len};
pub use string_list::StringList;
pub use timestamp::Timestamp;

/// The encoded `FileDescriptorSet` of `cvlan/v1/*.proto`; schemas are derived from it.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptor.bin"));

#[cfg(test)]
mod tests {
    use super::v1::{NodeUpdateRequest, TokenCreateRequest};

    #[test]
    fn only_responses_ignore_unknown_fields() {
        fn is_tolerant<M: serde::de::DeserializeOwned>() -> bool {
            serde_json::from_str::<M>(r#"{"later": 1}"#).is_ok()
        }
        assert!(
            is_tolerant::<crate::v1::AccessWarningList>()
                && is_tolerant::<crate::v1::PollResponse>()
        );
        // Agents send these two without a wrapper.
        assert!(
            !is_tolerant::<crate::v1::RouteOffers>() && !is_tolerant::<crate::v1::SitesConnected>()
        );
        assert!(
            !is_tolerant::<crate::v1::Settings>() && !is_tolerant::<crate::v1::TotpRequirement>()
        );
    }

    #[test]
    fn null_is_the_default_of_a_field() {
        let fields = ["cvlan", "maxUses", "expiresInSeconds", "tags", "note"];
        let body = fields.map(|field| format!("\"{field}\": null")).join(", ");
        let request: TokenCreateRequest = serde_json::from_str(&format!("{{{body}}}")).unwrap();
        assert_eq!(request, TokenCreateRequest::default());
        let body = r#"{"name": null, "tags": null, "throughGateway": null}"#;
        let request: NodeUpdateRequest = serde_json::from_str(body).unwrap();
        assert_eq!(request, NodeUpdateRequest::default());
        for refused in [r#"{"nmae": null}"#, r#"{"tags": [null]}"#] {
            assert!(serde_json::from_str::<TokenCreateRequest>(refused).is_err(), "{refused}");
        }
    }
}
