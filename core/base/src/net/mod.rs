//! IP addressing, and the wire formats of STUN and the relay.

pub mod address;
pub mod disco;
pub mod internet;
pub mod relay;
pub mod scope;
pub mod stun;
pub mod translation;
