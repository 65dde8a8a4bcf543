//! The limits, timers and headers of the sync protocol that both of its ends need.

pub mod agent_feature;
mod checksum;
pub mod self_delta;

use crate::fault::HEALTH;
use crate::net::relay::FEATURE;
use agent_feature::{
    DNS_ONLY, EXITS, FLOWS, FORMER_RANGES, GATEWAYS, INBOUND, LABELS, LOGIN, NAMES, POLICY,
    PREFIXES, PUBLIC_ZONE, SELF_DELTA, SSH, SUBNETS, TRANSLATION, VOUCH,
};

pub use agent_feature::{CA_ROTATION, LEARNS, UPGRADE};
pub use checksum::{own_features, pins_checksum, prefixes_checksum, urls_checksum};

/// Maximum frame size in either direction.
pub const FRAME_MAX: usize = 1 << 20;
/// Idle time after which a heartbeat is sent.
pub const HEARTBEAT_MS: u64 = 30_000;
/// Silence after which the other side is considered dead.
pub const DEAD_TIMEOUT_MS: u64 = 75_000;
/// Maximum length of each list in `RouteLimits`.
pub const ROUTE_LIMITS_MAX: usize = 256;
/// The header in which a polling agent advertises its features.
pub const FEATURES: &str = "cvlan-features";
/// The header in which a polling agent reports its health, as the base64 of the message.
pub const HEALTH_HEADER: &str = "cvlan-health";
/// The optional features that agents of this version support.
pub const SUPPORTED_FEATURES: [&str; 20] = [
    FEATURE,
    GATEWAYS,
    INBOUND,
    HEALTH,
    EXITS,
    POLICY,
    UPGRADE,
    LABELS,
    SUBNETS,
    PREFIXES,
    LOGIN,
    NAMES,
    TRANSLATION,
    DNS_ONLY,
    SELF_DELTA,
    FORMER_RANGES,
    FLOWS,
    SSH,
    VOUCH,
    PUBLIC_ZONE,
];
/// The query with which the agent of a disabled node asks the controller to hold its request until the node is enabled.
pub const AWAIT_ENABLED: &str = "await=enabled";
/// Maximum number of nodes in one online-status query from an agent.
pub const ONLINE_MAX: usize = 64;
