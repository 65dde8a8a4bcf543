//! The `ts2021` transport: a Noise IK handshake, and then encrypted records.
//!
//! ```text
//!  initiation  version:u16  1  length:u16  e, es, s, ss       error   3  length:u16  plain text
//!  response                 2  length:u16  e, ee, se          record  4  length:u16  ciphertext
//! ```
//! Integers are big-endian. So are the nonces of records, unlike in standard Noise.

use crate::CAPABILITY_MIN;
use crate::key::MachineKey;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use snow::{Builder, HandshakeState};
use x25519_dalek::{PublicKey, StaticSecret};

/// The value of the `Upgrade` header.
pub const PROTOCOL: &str = "tailscale-control-protocol";
/// The header that carries the initiation, in base64.
pub const HANDSHAKE_HEADER: &str = "x-tailscale-handshake";
/// Maximum size of a message, with its header.
pub const MESSAGE_MAX: usize = 4096;
pub const HEADER_BYTES: usize = 3;

const PATTERN: &str = "Noise_IK_25519_ChaChaPoly_BLAKE2s";
const PLAINTEXT_MAX: usize = MESSAGE_MAX - HEADER_BYTES - TAG_BYTES;
const TAG_BYTES: usize = 16;
const INITIATION_BYTES: usize = 96;

const INITIATION: u8 = 1;
const RESPONSE: u8 = 2;
const ERROR: u8 = 3;
const RECORD: u8 = 4;

/// Every error ends the connection.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoiseError {
    #[error("malformed Noise message")]
    Malformed,
    #[error("capability version {0} is too old for this server; install Tailscale 1.80 or later")]
    Version(u16),
    #[error(
        "the handshake is for another server's key; restart the app, so that it fetches this server's key"
    )]
    UnknownKey,
    #[error("the handshake has a low-order key")]
    LowOrderKey,
    #[error("a Noise message exceeds the limit of {MESSAGE_MAX} bytes")]
    TooLarge,
    #[error("cannot authenticate a Noise message")]
    Crypto,
    #[error("the server refused the handshake: {0}")]
    Refused(String),
}

impl From<snow::Error> for NoiseError {
    fn from(_: snow::Error) -> Self {
        Self::Crypto
    }
}

impl NoiseError {
    /// The message that replaces the response. The client reports its text.
    pub fn to_message(&self) -> Vec<u8> {
        message(ERROR, self.to_string().as_bytes())
    }
}

pub fn public_key(private_key: &[u8; 32]) -> MachineKey {
    MachineKey(PublicKey::from(&StaticSecret::from(*private_key)).to_bytes())
}

fn header(kind: u8, length: usize) -> [u8; HEADER_BYTES] {
    let [high, low] = (length as u16).to_be_bytes();
    [kind, high, low]
}

fn message(kind: u8, payload: &[u8]) -> Vec<u8> {
    [&header(kind, payload.len()), payload].concat()
}

fn prologue(version: u16) -> Vec<u8> {
    format!("Tailscale Control Protocol v{version}").into_bytes()
}

fn write_handshake(kind: u8, state: &mut HandshakeState) -> Result<Vec<u8>, NoiseError> {
    let mut payload = vec![0; INITIATION_BYTES + TAG_BYTES];
    let length = state.write_message(&[], &mut payload)?;
    payload.truncate(length);
    Ok(message(kind, &payload))
}

/// Reads a public key. A low-order point gives zero with every private key, so any client could claim it (RFC 7748).
fn contributory_key(bytes: &[u8]) -> Result<[u8; 32], NoiseError> {
    let key: [u8; 32] = *bytes.first_chunk().ok_or(NoiseError::Malformed)?;
    let shared = StaticSecret::from([1; 32]).diffie_hellman(&key.into());
    shared.was_contributory().then_some(key).ok_or(NoiseError::LowOrderKey)
}

/// A handshake that the server has accepted.
pub struct Accepted {
    /// An initiation can be replayed, so only the first record proves this key.
    pub machine_key: MachineKey,
    pub response: Vec<u8>,
    pub transport: Transport,
}

/// Responds to an initiation for any of the server's private keys.
pub fn respond(private_keys: &[[u8; 32]], initiation: &[u8]) -> Result<Accepted, NoiseError> {
    let (version, rest) = initiation.split_first_chunk().ok_or(NoiseError::Malformed)?;
    let payload = rest.strip_prefix(&header(INITIATION, INITIATION_BYTES));
    let payload = payload.filter(|it| it.len() == INITIATION_BYTES).ok_or(NoiseError::Malformed)?;
    let version = u16::from_be_bytes(*version);
    if version < CAPABILITY_MIN {
        return Err(NoiseError::Version(version));
    }
    contributory_key(payload)?;

    let prologue = prologue(version);
    for private_key in private_keys {
        let builder = Builder::new(PATTERN.parse()?).prologue(&prologue)?;
        let mut state = builder.local_private_key(private_key)?.build_responder()?;
        if state.read_message(payload, &mut []).is_err() {
            continue;
        }

        let machine_key =
            MachineKey(contributory_key(state.get_remote_static().unwrap_or_default())?);
        let response = write_handshake(RESPONSE, &mut state)?;
        let (receive, send) = state.dangerously_get_raw_split();
        return Ok(Accepted { machine_key, response, transport: Transport::new(&send, &receive)? });
    }
    Err(NoiseError::UnknownKey)
}

/// The client's half of a handshake, for tests and benchmarks.
#[cfg(feature = "test-support")]
pub struct Initiator(HandshakeState);

#[cfg(feature = "test-support")]
impl Initiator {
    /// Also returns the initiation.
    pub fn new(
        private_key: &[u8; 32],
        server: MachineKey,
        version: u16,
    ) -> Result<(Self, Vec<u8>), NoiseError> {
        let prologue = prologue(version);
        let builder = Builder::new(PATTERN.parse()?).prologue(&prologue)?;
        let mut state = builder
            .local_private_key(private_key)?
            .remote_public_key(&server.0)?
            .build_initiator()?;

        let mut initiation = version.to_be_bytes().to_vec();
        initiation.extend(write_handshake(INITIATION, &mut state)?);
        Ok((Self(state), initiation))
    }

    /// Reads the server's first message.
    pub fn finish(mut self, response: &[u8]) -> Result<Transport, NoiseError> {
        match response {
            [RESPONSE, _, _, payload @ ..] => {
                self.0.read_message(payload, &mut [])?;
                let (send, receive) = self.0.dangerously_get_raw_split();
                Transport::new(&send, &receive)
            }
            [ERROR, _, _, text @ ..] => {
                Err(NoiseError::Refused(String::from_utf8_lossy(text).into_owned()))
            }
            _ => Err(NoiseError::Malformed),
        }
    }
}

struct CipherState {
    key: LessSafeKey,
    nonce: u64,
}

impl CipherState {
    fn new(key: &[u8; 32]) -> Result<Self, NoiseError> {
        let key = UnboundKey::new(&CHACHA20_POLY1305, key).map_err(|_| NoiseError::Crypto)?;
        Ok(Self { key: LessSafeKey::new(key), nonce: 0 })
    }

    fn next_nonce(&mut self) -> Result<Nonce, NoiseError> {
        let [_, _, _, _, nonce @ ..] = u128::from(self.nonce).to_be_bytes();
        self.nonce = self.nonce.checked_add(1).ok_or(NoiseError::Crypto)?;
        Ok(Nonce::assume_unique_for_key(nonce))
    }
}

/// Both directions of an established connection.
pub struct Transport {
    send: CipherState,
    receive: CipherState,
}

impl Transport {
    pub(crate) fn new(send: &[u8; 32], receive: &[u8; 32]) -> Result<Self, NoiseError> {
        Ok(Self { send: CipherState::new(send)?, receive: CipherState::new(receive)? })
    }

    /// Encrypts `plaintext` into as many records as it needs.
    pub fn seal(&mut self, plaintext: &[u8]) -> Result<Vec<u8>, NoiseError> {
        let mut records = Vec::new();
        for chunk in plaintext.chunks(PLAINTEXT_MAX) {
            records.extend(header(RECORD, chunk.len() + TAG_BYTES));
            let start = records.len();
            records.extend_from_slice(chunk);

            let nonce = self.send.next_nonce()?;
            let text = records.split_at_mut(start).1;
            let tag = self.send.key.seal_in_place_separate_tag(nonce, Aad::empty(), text);
            records.extend_from_slice(tag.map_err(|_| NoiseError::Crypto)?.as_ref());
        }
        Ok(records)
    }

    /// Removes the first record from `received` and decrypts it. Returns `None` while it is incomplete.
    pub fn open(&mut self, received: &mut Vec<u8>) -> Result<Option<Vec<u8>>, NoiseError> {
        let Some(&[kind, high, low]) = received.first_chunk() else { return Ok(None) };
        let end = HEADER_BYTES + usize::from(u16::from_be_bytes([high, low]));
        if kind != RECORD {
            return Err(NoiseError::Malformed);
        }
        if end > MESSAGE_MAX {
            return Err(NoiseError::TooLarge);
        }
        let Some(ciphertext) = received.get_mut(HEADER_BYTES..end) else { return Ok(None) };

        let nonce = self.receive.next_nonce()?;
        let plaintext = self.receive.key.open_in_place(nonce, Aad::empty(), ciphertext);
        let plaintext = plaintext.map_err(|_| NoiseError::Crypto)?.to_vec();
        // This also frees the buffer of an idle connection.
        *received = received.split_off(end);
        Ok(Some(plaintext))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLIENT: [u8; 32] = [9; 32];
    const SERVERS: [[u8; 32]; 2] = [[1; 32], [2; 32]];

    fn initiation(server: &[u8; 32], version: u16) -> (Initiator, Vec<u8>) {
        Initiator::new(&CLIENT, public_key(server), version).unwrap()
    }

    #[test]
    fn each_server_key_gives_a_transport_for_fragmented_records() {
        for server in &SERVERS {
            let (initiator, first) = initiation(server, CAPABILITY_MIN);
            let mut accepted = respond(&SERVERS, &first).unwrap();
            assert_eq!(accepted.machine_key, public_key(&CLIENT));
            let mut client = initiator.finish(&accepted.response).unwrap();

            let sent = vec![7; 2 * PLAINTEXT_MAX + 1];
            let mut received = Vec::new();
            let mut opened = Vec::new();
            for byte in client.seal(&sent).unwrap() {
                received.push(byte);
                opened.extend(accepted.transport.open(&mut received).unwrap());
            }
            assert_eq!((opened.len(), opened.concat()), (3, sent));
        }
    }

    #[test]
    fn a_bad_initiation_is_refused_with_its_cause() {
        let edited = |edit: fn(&mut Vec<u8>)| {
            let mut bytes = initiation(&SERVERS[0], 142).1;
            edit(&mut bytes);
            bytes
        };
        for (bytes, error) in [
            (initiation(&[3; 32], 142).1, NoiseError::UnknownKey),
            (initiation(&SERVERS[0], 112).1, NoiseError::Version(112)),
            (edited(|bytes| bytes[1] = 141), NoiseError::UnknownKey),
            (edited(|bytes| bytes[5..37].fill(0)), NoiseError::LowOrderKey),
            (edited(|bytes| bytes.push(0)), NoiseError::Malformed),
            (Vec::new(), NoiseError::Malformed),
        ] {
            assert_eq!(respond(&SERVERS, &bytes).err(), Some(error));
        }
    }

    #[test]
    fn a_replayed_or_oversized_record_is_refused() {
        let mut looped = Transport::new(&CLIENT, &CLIENT).unwrap();
        let mut twice = looped.seal(b"a").unwrap().repeat(2);

        assert_eq!(looped.open(&mut twice), Ok(Some(b"a".to_vec())));
        assert_eq!(looped.open(&mut twice), Err(NoiseError::Crypto));
        assert_eq!(looped.open(&mut header(RECORD, 4094).to_vec()), Err(NoiseError::TooLarge));
    }
}
