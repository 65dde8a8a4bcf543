//! Displays the machines that controllers rejected.

use crate::output::noun::{Noun, columns};
use cvlan_proto::v1::Refusal;

/// Table layout of rejected machines.
pub const NOUN: Noun<Refusal> = Noun {
    plural: "refusals",
    key: |refusal| refusal.hostname.clone(),
    columns: columns! { |refusal|
        "time": refusal.time,
        "hostname": refusal.hostname,
        "source": refusal.source,
        "os" wide: refusal.os,
        "agent" wide: refusal.agent_version,
        "token" wide: refusal.token_id,
        "trust" wide: refusal.trust,
        "member" wide: refusal.member_id,
        "code" wide: refusal.code,
        "why": refusal.detail,
    },
};
