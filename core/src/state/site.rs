//! The in-memory record of an IPsec site.

use crate::id::{CvlanId, RouteId, Seq, SiteId, TenantId};
use cvlan_proto::v1::Sealed;
use std::net::Ipv4Addr;
use std::sync::Arc;

/// A remote network that a CVLAN's gateway reaches through an IPsec tunnel.
#[derive(Clone, Debug, PartialEq)]
pub struct Site {
    /// Chosen by the listener.
    pub id: SiteId,
    pub tenant: TenantId,
    /// The CVLAN whose machines can reach it.
    pub cvlan: CvlanId,
    /// Unique in the tenant.
    pub name: Arc<str>,
    /// Public address of the site's router.
    pub remote: Ipv4Addr,
    /// The route to its network, through the gateway.
    pub route: RouteId,
    /// The pre-shared key.
    pub secret: Sealed,
    /// True while its tunnel is up.
    pub is_connected: bool,
    /// When it last connected or disconnected, event time; 0 = never.
    pub changed_ms: u64,
    /// Event time.
    pub created_ms: u64,
    /// The last change, not counting the tunnel going up or down.
    pub revision: Seq,
}
