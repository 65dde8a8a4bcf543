//! The Noise state of one handshake (whitepaper, 5.4.2 to 5.4.5).

use super::crypto::{Resolver, SecretKey, erase};
use super::session::TransportKeys;
use super::tai64n::Tai64n;
use super::wire::{InitiationBody, ResponseBody};
use crate::{DropReason, PublicKey};
use snow::{Builder, HandshakeState};

const CONSTRUCTION: &str = "Noise_IKpsk2_25519_ChaChaPoly_BLAKE2s";
const IDENTIFIER: &[u8] = b"WireGuard v1 zx2c4 Jason@zx2c4.com";
/// CVLAN uses no pre-shared keys.
const PRESHARED_KEY: [u8; 32] = [0; 32];

/// Dropping it erases the ephemeral key and the chaining key. The box keeps them at one address until then.
pub(super) struct Handshake(Box<HandshakeState>);

impl Handshake {
    pub fn create_initiation(
        private_key: &SecretKey,
        responder: &PublicKey,
        timestamp: Tai64n,
    ) -> Result<(Self, InitiationBody), DropReason> {
        let state = builder(private_key)?.remote_public_key(responder)?.build_initiator()?;
        let (mut handshake, mut body) = (Self(Box::new(state)), [0; size_of::<InitiationBody>()]);
        handshake.0.write_message(&timestamp.0, &mut body)?;
        Ok((handshake, body))
    }

    /// Also returns the initiator's static key and timestamp.
    pub fn consume_initiation(
        private_key: &SecretKey,
        body: &InitiationBody,
    ) -> Result<(Self, PublicKey, Tai64n), DropReason> {
        let mut handshake = Self(Box::new(builder(private_key)?.build_responder()?));
        let mut timestamp = Tai64n::default();
        handshake.0.read_message(body, &mut timestamp.0)?;
        let initiator = handshake.0.get_remote_static().and_then(<[u8]>::first_chunk).copied();
        Ok((handshake, initiator.ok_or(DropReason::Internal)?, timestamp))
    }

    pub fn create_response(mut self) -> Result<(ResponseBody, TransportKeys), DropReason> {
        let mut body = [0; size_of::<ResponseBody>()];
        self.0.write_message(&[], &mut body)?;
        let (receiving, sending) = self.0.dangerously_get_raw_split();
        Ok((body, TransportKeys { sending: sending.into(), receiving: receiving.into() }))
    }

    /// After an error the handshake still accepts the real response.
    pub fn consume_response(&mut self, body: &ResponseBody) -> Result<TransportKeys, DropReason> {
        self.0.read_message(body, &mut [])?;
        let (sending, receiving) = self.0.dangerously_get_raw_split();
        Ok(TransportKeys { sending: sending.into(), receiving: receiving.into() })
    }
}

impl Drop for Handshake {
    fn drop(&mut self) {
        let without_keys = "Noise_NN_25519_ChaChaPoly_BLAKE2s".parse().and_then(|params| {
            Builder::with_resolver(params, Box::new(Resolver)).build_initiator()
        });
        debug_assert!(without_keys.is_ok());
        if let Ok(blank) = without_keys {
            erase(&mut *self.0, blank);
        }
    }
}

fn builder(private_key: &SecretKey) -> Result<Builder<'_>, snow::Error> {
    Builder::with_resolver(CONSTRUCTION.parse()?, Box::new(Resolver))
        .local_private_key(private_key.as_ref())?
        .prologue(IDENTIFIER)?
        .psk(2, &PRESHARED_KEY)
}

impl From<snow::Error> for DropReason {
    fn from(error: snow::Error) -> Self {
        match error {
            snow::Error::Dh => Self::LowOrderKey,
            snow::Error::Decrypt => Self::InvalidHandshake,
            _ => Self::Internal,
        }
    }
}
