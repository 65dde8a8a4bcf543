//! A gateway's private key as stored in the log: sealed so that only one vrouter can open it.

use std::sync::Arc;

/// How a vrouter got the private key of a gateway.
#[derive(Clone, Debug, PartialEq)]
pub enum GatewayKey {
    /// The vrouter generated the key.
    Generated,
    /// Another vrouter sealed the key for it.
    Sealed {
        ciphertext: Arc<[u8]>,
        /// The other vrouter's box key.
        sender: [u8; 32],
    },
}
