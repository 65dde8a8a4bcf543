//! Limits on what apps hold open. A listener stops counting a connection at its upgrade.

use crate::base::problem::Problem;
use crate::base::quota::{PerKeyLimit, Slot};
use cvlan_core::id::NodeId;
use http::StatusCode;
use std::net::IpAddr;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AppQuota {
    Connections,
    ConnectionsFrom(IpAddr),
    ConnectionsOf([u8; 32]),
    /// Connections whose machine key has no node. Any client can open them, so they get a small share.
    Strangers,
    StrangersFrom(IpAddr),
    /// Each response may hold a full map until it is read.
    Maps(NodeId),
}

impl AppQuota {
    /// Takes a slot until it is dropped, or fails with 503.
    pub fn acquire(self, slots: &PerKeyLimit<Self>) -> Result<Slot<Self>, Problem> {
        let (limit, what) = match self {
            Self::Connections => (50_000, "app connections at this controller"),
            Self::ConnectionsFrom(_) => (4_096, "app connections from this address"),
            Self::ConnectionsOf(_) => (16, "connections with this machine key"),
            Self::Strangers => (8_192, "unregistered apps at this controller"),
            Self::StrangersFrom(_) => (128, "unregistered apps at this address"),
            Self::Maps(_) => (4, "open maps of this node"),
        };

        slots.try_acquire(self, limit).ok_or_else(|| {
            let detail = format!("too many {what}; the limit is {limit}");
            Problem::retry_later(StatusCode::SERVICE_UNAVAILABLE, "busy", detail, 10)
        })
    }
}
