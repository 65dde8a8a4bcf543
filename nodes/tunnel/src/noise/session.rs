//! One secure session: it encrypts and decrypts transport messages in place (whitepaper, 5.4.6).

use super::constants::{REJECT_AFTER_MESSAGES, REJECT_AFTER_TIME};
use super::crypto::{SecretKey, erase};
use super::replay::ReplayWindow;
use super::wire::TRANSPORT;
use crate::DropReason;
use parking_lot::{Condvar, Mutex};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The fields before the encrypted packet: type, reserved, receiver and counter.
pub(crate) const HEADER_BYTES: usize = 16;
/// The authentication tag after the encrypted packet.
pub(crate) const TAG_BYTES: usize = 16;

/// The unsent batches of one session; see `send_permit.rs`.
#[derive(Default)]
pub(super) struct SendWindow {
    /// A lower bound for the counters of each batch.
    pub unsent: Mutex<Vec<u64>>,
    pub has_moved: Condvar,
}

/// The result of a handshake (whitepaper, 5.4.5).
pub(super) struct TransportKeys {
    pub sending: SecretKey,
    pub receiving: SecretKey,
}

/// This side's role in the handshake of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Initiator,
    Responder,
}

/// Dropping it erases its keys.
pub(crate) struct Session {
    /// The receiver index of incoming messages.
    pub local_index: u32,
    pub created_ms: u64,
    pub(super) role: Role,
    /// When the peer last sent with this session.
    pub(super) received_ms: AtomicU64,
    pub(super) send_window: SendWindow,
    remote_index: u32,
    sending_key: LessSafeKey,
    receiving_key: LessSafeKey,
    sending_counter: AtomicU64,
    replay_window: Mutex<ReplayWindow>,
}

impl Session {
    pub(super) fn new(
        role: Role,
        local_index: u32,
        remote_index: u32,
        keys: &TransportKeys,
        now_ms: u64,
    ) -> Result<Self, DropReason> {
        Ok(Self {
            local_index,
            created_ms: now_ms,
            role,
            received_ms: AtomicU64::new(0),
            send_window: SendWindow::default(),
            remote_index,
            sending_key: aead_key(&keys.sending)?,
            receiving_key: aead_key(&keys.receiving)?,
            sending_counter: AtomicU64::new(0),
            replay_window: Mutex::default(),
        })
    }

    /// A session with fixed keys, which decrypts its own messages.
    #[cfg(any(test, feature = "fuzz"))]
    pub fn loopback() -> Result<Self, DropReason> {
        let keys = TransportKeys { sending: [1; 32].into(), receiving: [1; 32].into() };
        Self::new(Role::Initiator, 7, 7, &keys, 1)
    }

    pub(super) fn is_expired(&self, now_ms: u64) -> bool {
        now_ms >= self.created_ms + REJECT_AFTER_TIME || self.sent() >= REJECT_AFTER_MESSAGES
    }

    pub(super) fn sent(&self) -> u64 {
        self.sending_counter.load(Relaxed)
    }

    /// Reserves `count` counters and returns the first. An exhausted session has none, and stays exhausted.
    pub fn reserve_counters(&self, count: usize) -> Option<u64> {
        let advance = |next: u64| Some(next.saturating_add(count as u64));
        let first = self.sending_counter.fetch_update(Relaxed, Relaxed, advance).ok()?;
        (first.saturating_add(count as u64) <= REJECT_AFTER_MESSAGES).then_some(first)
    }

    /// Encrypts a plaintext that has space for the header before it and for the tag after it.
    pub fn seal(&self, counter: u64, message: &mut [u8]) -> Result<(), DropReason> {
        let (header, rest) = message.split_first_chunk_mut().ok_or(DropReason::Internal)?;
        let (plaintext, tag) =
            rest.split_last_chunk_mut::<TAG_BYTES>().ok_or(DropReason::Internal)?;
        let [a, b, c, d] = TRANSPORT;
        let [e, f, g, h] = self.remote_index.to_le_bytes();
        let [i, j, k, l, m, n, o, p] = counter.to_le_bytes();
        *header = [a, b, c, d, e, f, g, h, i, j, k, l, m, n, o, p];
        let sealed_tag =
            self.sending_key.seal_in_place_separate_tag(nonce(counter), Aad::empty(), plaintext);
        tag.copy_from_slice(sealed_tag.map_err(|_| DropReason::Internal)?.as_ref());
        Ok(())
    }

    /// Decrypts a transport message. Returns the length of the plaintext, which follows the header.
    pub fn open(&self, message: &mut [u8]) -> Result<usize, DropReason> {
        let (header, rest) =
            message.split_first_chunk_mut::<HEADER_BYTES>().ok_or(DropReason::Malformed)?;
        let counter = u64::from_le_bytes(*header.last_chunk().ok_or(DropReason::Malformed)?);
        let plaintext = self.receiving_key.open_in_place(nonce(counter), Aad::empty(), rest);
        let length = plaintext.map_err(|_| DropReason::InvalidTag)?.len();
        // Only an authenticated counter may move the window.
        let mut window = self.replay_window.lock();
        window.accept(counter).then_some(length).ok_or(DropReason::Replayed)
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        for key in [&mut self.sending_key, &mut self.receiving_key] {
            if let Ok(blank) = aead_key(&[0; 32]) {
                erase(key, blank);
            }
        }
    }
}

fn aead_key(key: &[u8; 32]) -> Result<LessSafeKey, DropReason> {
    UnboundKey::new(&CHACHA20_POLY1305, key).map(LessSafeKey::new).map_err(|_| DropReason::Internal)
}

fn nonce(counter: u64) -> Nonce {
    let [a, b, c, d, e, f, g, h] = counter.to_le_bytes();
    Nonce::assume_unique_for_key([0, 0, 0, 0, a, b, c, d, e, f, g, h])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::noise::kit::sealed;

    #[test]
    fn a_message_opens_once_and_only_unaltered() {
        let session = Session::loopback().unwrap();
        let message = sealed(&session, b"text");
        assert_eq!((message.len(), &message[..4]), (HEADER_BYTES + 4 + TAG_BYTES, &TRANSPORT[..]));
        for at in [8, HEADER_BYTES, message.len() - 1] {
            let mut altered = message.clone();
            altered[at] ^= 1;
            assert_eq!(session.open(&mut altered), Err(DropReason::InvalidTag), "byte {at}");
        }
        let mut opened = message.clone();
        assert_eq!(session.open(&mut opened), Ok(4));
        assert_eq!(&opened[HEADER_BYTES..][..4], b"text");
        assert_eq!(session.open(&mut message.clone()), Err(DropReason::Replayed));
        for length in 0..HEADER_BYTES + TAG_BYTES {
            assert!(session.open(&mut message[..length].to_vec()).is_err(), "{length}");
            assert!(session.seal(9, &mut vec![0; length]).is_err(), "{length}");
        }
    }

    #[test]
    fn a_counter_never_wraps() {
        let session = Session::loopback().unwrap();
        session.sending_counter.store(REJECT_AFTER_MESSAGES - 3, Relaxed);
        assert_eq!(session.reserve_counters(2), Some(REJECT_AFTER_MESSAGES - 3));
        assert!(!session.is_expired(1));
        assert!((0..1_000).all(|_| session.reserve_counters(64).is_none()));
        assert!(session.is_expired(1));
    }
}
