//! Event plumbing: the facts that `decide` returns, the envelope fields that `apply` needs, and the
//! feature levels.

use crate::id::{Seq, TenantId};
use crate::meta::Meta;
use crate::rejection::Rejection;
use cvlan_proto::Timestamp;
use cvlan_proto::v1::{Event, event::Body};

/// Level of the first version.
pub(crate) const FIRST_LEVEL: u32 = 1;
/// Feature level that added history trimming.
pub(crate) const HISTORY_LEVEL: u32 = 2;
/// Feature level that added logouts to the log. Below it, a logout applies to only one cluster
/// member.
pub const SESSIONS_LEVEL: u32 = 3;
/// Feature level that added changes to a node's tags and a user's role.
pub const EDITS_LEVEL: u32 = 4;
/// Feature level that added node descriptions, multi-field updates and groups.
pub const DETAILS_LEVEL: u32 = 5;
/// Feature level that added vrouters and gateways.
pub const GATEWAYS_LEVEL: u32 = 6;
/// Feature level that added fault reports, inbound routes, exit nodes for devices, log time repair,
/// API keys, access rules and CA rotation.
pub const LEVEL_7: u32 = 7;
/// Feature level that added change sets, rollouts, single sign-on, owners and DNS records.
pub const LEVEL_8: u32 = 8;
/// Feature level that added the ledger of revocations, scopes, and the writers of groups.
pub const LEVEL_9: u32 = 9;
/// Feature level that added the last writer of each field to the ledger.
pub const LEVEL_10: u32 = 10;
/// Feature level that added a ledger entry for each revocation of a node or user.
pub const LEVEL_11: u32 = 11;
/// Feature level that added drift to the ledger.
pub const LEVEL_12: u32 = 12;
/// Feature level of version 0.7.
pub const LEVEL_13: u32 = 13;
/// Feature level of version 0.8. It is not released yet.
pub const LEVEL_14: u32 = 14;

/// An event body without its envelope.
#[derive(Clone, Debug, PartialEq)]
pub struct Fact {
    /// The owning tenant; nil = the cluster.
    pub(crate) tenant: TenantId,
    pub body: Body,
}

/// The envelope fields that `apply` needs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stamp {
    pub(crate) seq: Seq,
    pub(crate) time_ms: u64,
}

/// The event's tenant; nil = the cluster.
pub fn tenant_of(event: &Event) -> TenantId {
    TenantId::of(&event.tenant_id)
}

/// Checks `If-Match`: the resource's revision must be the one that the caller saw.
pub(crate) fn check_revision(meta: &Meta, revision: Seq) -> Result<(), Rejection> {
    match meta.if_revision {
        Some(seen) if seen != revision.0 => Err(Rejection::stale(
            "revision_mismatch",
            format!(
                "the resource has changed: its revision is {revision}, but you saw {seen}; read \
                 it again"
            ),
        )),
        Some(_) | None => Ok(()),
    }
}

/// Converts milliseconds since 1970 to a protobuf timestamp.
pub fn timestamp(ms: u64) -> Timestamp {
    Timestamp { seconds: (ms / 1000) as i64, nanos: (ms % 1000) as i32 * 1_000_000 }
}

/// Converts a protobuf timestamp to milliseconds since 1970. Earlier times become 0.
pub fn timestamp_ms(t: &Timestamp) -> u64 {
    u64::try_from(t.seconds)
        .unwrap_or_default()
        .saturating_mul(1000)
        .saturating_add(u64::try_from(t.nanos / 1_000_000).unwrap_or_default())
}
