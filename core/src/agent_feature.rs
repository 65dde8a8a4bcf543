//! The features that an agent names in its hello. It is sent nothing that it has not named.

/// The feature of agents that know gateways and routes: they are told which peers go through a
/// gateway, and which networks are behind a machine.
pub const GATEWAYS: &str = "gateways";
/// The feature of agents that can let hosts of a network open connections into the CVLAN. All others let
/// them answer only.
pub const INBOUND: &str = "inbound";
/// The feature of agents that are told which exit a device behind the gateway uses.
pub const EXITS: &str = "exits";
/// The feature of agents that judge packets by access rules.
pub const POLICY: &str = "policy";
/// The feature of agents whose packet filter tells the addresses behind a router from the router.
pub const SUBNETS: &str = "subnets";
/// The feature of agents that keep what they know of a peer when it gets other labels.
pub const LABELS: &str = "labels";
/// The feature of agents that get all prefixes of their CVLAN, and reject those without a visible router.
pub const PREFIXES: &str = "prefixes";
