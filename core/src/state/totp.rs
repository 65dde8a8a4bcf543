//! A local user's second factor.

use crate::id::{Seq, SessionId};
use cvlan_proto::v1::Sealed;

/// One enrolment of an authenticator.
#[derive(Clone, Debug, PartialEq)]
pub struct Totp {
    pub secret: Sealed,
    pub recovery_hashes: Vec<Vec<u8>>,
    /// Bit n is set if recovery code n + 1 was used.
    pub recovery_used: u32,
    /// The time step of the last accepted code. Only later steps are accepted.
    pub step: u64,
    /// The session that enrolled.
    pub session: SessionId,
    /// Event time.
    pub enabled_ms: u64,
    /// Distinguishes this enrolment from the user's earlier ones.
    pub enabled_seq: Seq,
}
