//! Facts on their way into the log and back: what `decide` gives, what `apply` needs, and what an
//! event is about.

use crate::id::{Seq, TenantId};
use crate::meta::Meta;
use crate::rejection::Rejection;
use cvlan_proto::Timestamp;
use cvlan_proto::v1::{Event, event::Body};

/// Level of the first version.
pub(crate) const FIRST_LEVEL: u32 = 1;
/// Level of features that came with trimmed history.
pub(crate) const HISTORY_LEVEL: u32 = 2;
/// Level of features that came with logouts in the log: below, a session ends at one member alone.
pub const SESSIONS_LEVEL: u32 = 3;
/// Level of features that came with other tags of a node and other roles of a user.
pub const EDITS_LEVEL: u32 = 4;
/// Level of features that came with descriptions of nodes, changes of several fields at once, and
/// groups.
pub const DETAILS_LEVEL: u32 = 5;
/// Level of features that came with vrouters and gateways.
pub const GATEWAYS_LEVEL: u32 = 6;
/// Level of features that came with reports of what keeps a machine's packets from passing, routes that let a
/// network reach the CVLAN, exits of devices, repairs of the log's time, API keys, access rules, and other certificate
/// authorities.
pub const HEALTH_LEVEL: u32 = 7;
/// Level of the events and fields that version 0.2 adds after its third release.
pub const LEVEL_8: u32 = 8;

/// A fact before it has its envelope.
#[derive(Clone, Debug, PartialEq)]
pub struct Fact {
    /// Whose; nil = the cluster's.
    pub(crate) tenant: TenantId,
    pub(crate) body: Body,
}

/// What `apply` needs of the envelope.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stamp {
    pub(crate) seq: Seq,
    pub(crate) time_ms: u64,
}

/// Whose event it is; nil = the cluster's.
pub fn tenant_of(event: &Event) -> TenantId {
    TenantId::of(&event.tenant_id)
}

/// `If-Match`: the thing's last change must be the one that the caller saw.
pub(crate) fn check_revision(meta: &Meta, revision: Seq) -> Result<(), Rejection> {
    match meta.if_revision {
        Some(seen) if seen != revision.0 => Err(Rejection::stale(
            "revision_mismatch",
            format!("it changed since: its revision is {revision}, you saw {seen}; read it again"),
        )),
        Some(_) | None => Ok(()),
    }
}

/// Milliseconds since 1970 → the wire's form.
pub fn timestamp(ms: u64) -> Timestamp {
    Timestamp { seconds: (ms / 1000) as i64, nanos: (ms % 1000) as i32 * 1_000_000 }
}

/// The wire's form → milliseconds since 1970; anything before counts as 0.
pub fn timestamp_ms(t: &Timestamp) -> u64 {
    u64::try_from(t.seconds)
        .unwrap_or_default()
        .saturating_mul(1000)
        .saturating_add(u64::try_from(t.nanos / 1_000_000).unwrap_or_default())
}
