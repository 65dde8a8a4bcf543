//! The features that an agent advertises in its hello. It is never sent data for a feature that it
//! did not advertise.

/// The agent supports gateways and routes: it is sent which peers are behind a gateway, and each
/// machine's subnets.
pub const GATEWAYS: &str = "gateways";
/// The agent can let hosts of a subnet initiate connections into the CVLAN. Other agents allow only
/// their replies.
pub const INBOUND: &str = "inbound";
/// The agent is sent the exit node of each device behind the gateway.
pub const EXITS: &str = "exits";
/// The agent filters packets by access rules.
pub const POLICY: &str = "policy";
/// The agent's packet filter distinguishes a subnet router from the addresses behind it.
pub const SUBNETS: &str = "subnets";
/// The agent keeps a peer's state when the peer's labels change.
pub const LABELS: &str = "labels";
/// The agent receives all prefixes of its CVLAN, and rejects traffic to those without a visible
/// subnet router.
pub const PREFIXES: &str = "prefixes";
/// The agent is sent its key expiry.
pub const LOGIN: &str = "login";
/// The agent receives custom DNS records and split DNS domains. As an exit node it answers DNS queries for its users.
pub const NAMES: &str = "names";
/// As a subnet router, the agent translates between a route's prefix and its local prefix.
pub const TRANSLATION: &str = "translation";
/// As a gateway, the agent resolves public names for devices that are expired or await approval.
pub const DNS_ONLY: &str = "dns-only";
/// The agent receives the changes of its rules and prefixes, instead of all of them.
pub const SELF_DELTA: &str = "self-delta";
/// The agent keeps answering DNS at the addresses of the ranges from which its CVLAN has grown.
pub const FORMER_RANGES: &str = "former-ranges";
/// The agent reports its conversations while its CVLAN has flow logs.
pub const FLOWS: &str = "flows";
/// The agent receives its SSH rules, and keeps forwarded packets from logging in with its identity.
pub const SSH: &str = "ssh";
/// The agent reports its SSH state, and is sent which peers must vouch for their SSH connections.
pub const VOUCH: &str = "vouch";
/// The agent is sent its tenant's public DNS zone.
pub const PUBLIC_ZONE: &str = "public-zone";
/// An agent advertises this while it holds a peer without `must_vouch`, and gets a full map. Unlike [`LEARNS`], it also
/// covers peers from an older controller, which ignores it.
pub const LEARNS_VOUCH: &str = "learns-vouch";

/// The feature of agents that install the desired version set by an administrator.
pub const UPGRADE: &str = "upgrade";
/// An agent advertises this while it holds peers received by an older version of itself, which may
/// lack newer fields.
pub const LEARNS: &str = "learns";
/// The feature of agents that support CA rotation.
pub const CA_ROTATION: &str = "ca";
