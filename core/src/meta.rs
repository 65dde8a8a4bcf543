//! The actor of a command, and the metadata that is copied into the envelopes of its events.

use crate::id::{ApiKeyId, CommandId, NodeId, TokenId, UserId, VRouterId};
use crate::machine::DedupId;
use cvlan_proto::v1;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// The caller, as authenticated by the listener.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Actor {
    /// The cluster itself.
    #[default]
    System,
    /// A user with a session.
    User(UserId, String),
    /// A machine, by its certificate.
    Node(NodeId, String),
    /// A machine that is enrolling, by its registration token.
    Token(TokenId),
    /// A vrouter, by its certificate or its join token. Requires [`crate::rules::GATEWAYS_LEVEL`].
    VRouter(VRouterId, String),
    /// A script, by its API key. Requires [`crate::rules::LEVEL_7`].
    ApiKey(ApiKeyId, String),
}

impl Actor {
    /// The actor's ID; nil for the cluster itself.
    pub fn uuid(&self) -> Uuid {
        match self {
            Self::System => Uuid::nil(),
            Self::User(id, _) => id.0,
            Self::Node(id, _) => id.0,
            Self::Token(id) => id.0,
            Self::VRouter(id, _) => id.0,
            Self::ApiKey(id, _) => id.0,
        }
    }

    /// Converts to the form used in events.
    pub fn to_proto(&self) -> v1::Actor {
        let (kind, id, name) = match self {
            Self::System => ("system", String::new(), String::new()),
            Self::User(id, name) => ("user", id.text(), name.clone()),
            Self::Node(id, name) => ("node", id.text(), name.clone()),
            Self::Token(id) => ("token", id.text(), String::new()),
            Self::VRouter(id, name) => ("vrouter", id.text(), name.clone()),
            Self::ApiKey(id, name) => ("api_key", id.text(), name.clone()),
        };
        v1::Actor { kind: kind.to_owned(), id, name }
    }
}

/// Command metadata, copied into the envelopes of its events.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Meta {
    /// Random, chosen by the listener.
    pub id: CommandId,
    pub actor: Actor,
    /// The listener's ID for the request.
    pub request_id: String,
    /// The reason that the caller gave.
    pub reason: String,
    /// The caller's address.
    pub source: String,
    /// The listener's deduplication number, so that a retry is not executed twice.
    pub once: Option<DedupId>,
    /// The caller's idempotency key.
    pub idempotency: Option<Idempotency>,
    /// Execute only if the resource has this revision (`If-Match`).
    pub if_revision: Option<u64>,
}

/// The idempotency key of a write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Idempotency {
    /// Chosen by the caller, and scoped to the actor.
    pub key: String,
    /// Hash of the request, keyed with a cluster secret. A body may contain a password, which
    /// readers of the log must not be able to brute-force.
    pub body_hash: [u8; 32],
}
