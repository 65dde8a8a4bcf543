//! IP addressing, and the wire formats of STUN and the relays.

pub mod address;
pub mod disco;
pub mod internet;
pub mod relay;
pub mod scope;
pub mod stun;
pub mod translation;
pub mod udp_relay;
