//! IDs, sequence numbers and checkpoints, as newtypes so that they cannot be confused.

use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;
use uuid::Uuid;

pub use crate::kind::Key;

/// An ID in the form of the audit log, which stores the IDs of all nouns as UUIDs.
pub(crate) trait AuditId: Sized {
    fn to_uuid(self) -> Uuid;
    fn from_uuid(id: Uuid) -> Option<Self>;
}

macro_rules! uuid_id {
    ($($(#[$doc:meta])* $name:ident),* $(,)?) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
        pub struct $name(pub Uuid);

        impl $name {
            /// Parses the text form used in events. An invalid UUID yields the nil ID, which
            /// matches nothing. `decide` never writes one, so `apply` needs no error path.
            pub fn of(text: &str) -> Self {
                Self(Uuid::parse_str(text).unwrap_or_default())
            }

            /// The text form used in events. Same output as `Display`, but faster.
            pub fn text(&self) -> String {
                self.0.hyphenated().encode_lower(&mut Uuid::encode_buffer()).to_owned()
            }

            pub fn is_nil(&self) -> bool {
                self.0.is_nil()
            }
        }

        impl AuditId for $name {
            fn to_uuid(self) -> Uuid {
                self.0
            }

            fn from_uuid(id: Uuid) -> Option<Self> {
                Some(Self(id))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "({})"), self.0)
            }
        }

        impl FromStr for $name {
            type Err = uuid::Error;
            fn from_str(text: &str) -> Result<Self, Self::Err> {
                Uuid::parse_str(text).map(Self)
            }
        }
    )*};
}

uuid_id! {
    /// A tenant.
    TenantId,
    /// A virtual network of a tenant.
    CvlanId,
    /// A machine in one CVLAN.
    NodeId,
    /// A registration token.
    TokenId,
    /// A user.
    UserId,
    /// A user's login session.
    SessionId,
    /// A signing key of a tenant.
    KeyId,
    /// A named set of nodes and users of a tenant.
    GroupId,
    /// A vrouter, which hosts gateways.
    VRouterId,
    /// A route to a subnet behind a machine.
    RouteId,
    /// A remote network behind a gateway.
    SiteId,
    /// An identity provider.
    ProviderId,
    /// An API key.
    ApiKeyId,
    /// A staged update of a tenant's machines.
    RolloutId,
    /// A custom DNS record or a split DNS domain.
    NameId,
    /// A webhook of a tenant.
    WebhookId,
    /// A command. The listener chooses the ID at random, and a retry keeps it.
    CommandId,
}

/// A cluster member: its Raft node ID, which is also the seq of the event that admitted it.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
pub struct MemberId(pub u64);

impl MemberId {
    /// The member that bootstrapped the log.
    pub const FOUNDER: Self = Self(1);

    /// The ID as a UUID, for the audit log, which stores the IDs of all nouns together.
    pub fn uuid(self) -> Uuid {
        Uuid::from_u128(u128::from(self.0))
    }
}

impl AuditId for MemberId {
    fn to_uuid(self) -> Uuid {
        self.uuid()
    }

    fn from_uuid(id: Uuid) -> Option<Self> {
        u64::try_from(id.as_u128()).ok().map(Self)
    }
}

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for MemberId {
    type Err = std::num::ParseIntError;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.parse().map(Self)
    }
}

/// A stand-alone relay: the seq of the event that added it.
pub type RelayId = u64;

impl AuditId for RelayId {
    fn to_uuid(self) -> Uuid {
        Uuid::from_u128(u128::from(self))
    }

    fn from_uuid(id: Uuid) -> Option<Self> {
        Self::try_from(id.as_u128()).ok()
    }
}

/// An event's sequence number, from 1; 0 is the state before the first event.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
pub struct Seq(pub u64);

impl fmt::Display for Seq {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// 128-bit id of one incarnation of a log: generated at bootstrap, changed by a restore. All zero =
/// none yet.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Epoch(pub [u8; 16]);

/// An epoch that replaces another has 32 random bits, its origin's 32 bits, this mark of 20 bits, and its time.
const SUCCESSOR_MARK: u64 = 0xe90c4 << 44;

impl Epoch {
    /// The latest time that an epoch can have, in the year 2527.
    pub const TIME_MAX_MS: u64 = (1 << 44) - 1;

    /// Returns an epoch that replaces this one, also if the clock is behind.
    pub fn successor(self, random: [u8; 4], now_ms: u64) -> Self {
        let time_ms = now_ms.max(self.time_ms() + 1).min(Self::TIME_MAX_MS);
        let ids = u64::from(u32::from_be_bytes(random)) << 32 | u64::from(self.origin());
        Self((u128::from(ids) << 64 | u128::from(SUCCESSOR_MARK | time_ms)).to_be_bytes())
    }

    /// Returns true if `other` has the same origin, and did not begin later. Two epochs with one time replace each other,
    /// because neither is known to have the later revocations.
    pub fn replaces(self, other: Self) -> bool {
        self != other && self.origin() == other.origin() && other.time_ms().max(1) <= self.time_ms()
    }

    /// When the epoch began. It is 0 for a wholly random epoch: a cluster's first, and any epoch of version 0.6.
    pub fn time_ms(self) -> u64 {
        let time_ms = u128::from_be_bytes(self.0) as u64 ^ SUCCESSOR_MARK;
        if time_ms <= Self::TIME_MAX_MS { time_ms } else { 0 }
    }

    /// The first 32 bits of the last wholly random epoch, which all its successors share.
    fn origin(self) -> u32 {
        (u128::from_be_bytes(self.0) >> if self.time_ms() == 0 { 96 } else { 64 }) as u32
    }
}

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

impl FromStr for Epoch {
    type Err = CheckpointError;
    fn from_str(text: &str) -> Result<Self, CheckpointError> {
        let mut bytes = [0u8; 16];
        hex::decode_to_slice(text, &mut bytes).map_err(|_| CheckpointError)?;
        Ok(Self(bytes))
    }
}

impl fmt::Debug for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Epoch({self})")
    }
}

/// A position in the log up to which a client has seen all events; formatted as `32 hex . decimal`.
///
/// ```
/// use cvlan_base::id::Checkpoint;
/// let text = "000102030405060708090a0b0c0d0e0f.42";
/// let checkpoint: Checkpoint = text.parse().unwrap();
/// assert_eq!(checkpoint.seq.0, 42);
/// assert_eq!(checkpoint.to_string(), text);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct Checkpoint {
    /// The incarnation of the log.
    pub epoch: Epoch,
    /// The last event seen.
    pub seq: Seq,
}

impl fmt::Display for Checkpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.epoch, self.seq)
    }
}

/// The text is not `32 hex . decimal`.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("a checkpoint must be 32 hex digits, a dot and a decimal number")]
pub struct CheckpointError;

impl FromStr for Checkpoint {
    type Err = CheckpointError;
    fn from_str(text: &str) -> Result<Self, CheckpointError> {
        let (epoch, seq) = text.split_once('.').ok_or(CheckpointError)?;
        let epoch = epoch.parse()?;
        if seq.is_empty() || !seq.bytes().all(|b| b.is_ascii_digit()) {
            return Err(CheckpointError);
        }
        Ok(Self { epoch, seq: Seq(seq.parse().map_err(|_| CheckpointError)?) })
    }
}

/// The first of the member IDs that no real member has.
pub const ABSENT: MemberId = MemberId(1 << 62);

/// An X25519 public key.
pub type WgKey = [u8; 32];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_malformed_checkpoint_is_an_error() {
        for text in [
            "",
            ".",
            "00.1",
            "000102030405060708090a0b0c0d0e0f.",
            "000102030405060708090a0b0c0d0e0f.+1",
            "000102030405060708090a0b0c0d0e0f.99999999999999999999",
            "zz0102030405060708090a0b0c0d0e0f.1",
        ] {
            assert_eq!(text.parse::<Checkpoint>(), Err(CheckpointError), "{text}");
        }
    }
}
