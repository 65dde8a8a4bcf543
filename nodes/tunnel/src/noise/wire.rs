//! The layout of the four messages (whitepaper, 5.4.2 to 5.4.7).

use super::{HEADER_BYTES, TAG_BYTES};
use crate::DropReason;

/// Each type is followed by three reserved bytes, which must be zero.
pub(super) const INITIATION: [u8; 4] = [1, 0, 0, 0];
pub(super) const RESPONSE: [u8; 4] = [2, 0, 0, 0];
pub(super) const COOKIE_REPLY: [u8; 4] = [3, 0, 0, 0];
pub(crate) const TRANSPORT: [u8; 4] = [4, 0, 0, 0];

/// The fields `ephemeral`, `static` and `timestamp`.
pub(super) type InitiationBody = [u8; 108];
/// The fields `ephemeral` and `empty`.
pub(super) type ResponseBody = [u8; 48];
pub(super) type Mac = [u8; 16];

/// A message that carries no data.
pub(super) enum Message<'a> {
    Initiation { sender: u32, body: &'a InitiationBody, macs: Macs<'a> },
    Response { sender: u32, receiver: u32, body: &'a ResponseBody, macs: Macs<'a> },
    CookieReply { receiver: u32, reply: CookieReply<'a> },
}

/// Both MACs of a handshake message, and the bytes that each covers.
#[derive(Clone, Copy)]
pub(super) struct Macs<'a> {
    pub before_mac1: &'a [u8],
    pub mac1: &'a Mac,
    pub before_mac2: &'a [u8],
    pub mac2: &'a Mac,
}

#[derive(Clone, Copy)]
pub(super) struct CookieReply<'a> {
    pub nonce: &'a [u8; 24],
    pub encrypted_cookie: &'a Mac,
    pub tag: &'a [u8; TAG_BYTES],
}

impl<'a> Message<'a> {
    pub fn parse(datagram: &'a [u8]) -> Result<Self, DropReason> {
        Self::read(datagram).ok_or(DropReason::Malformed)
    }

    fn read(datagram: &'a [u8]) -> Option<Self> {
        let mut fields = Fields(datagram);
        let message = match *fields.bytes()? {
            INITIATION => Self::Initiation {
                sender: fields.index()?,
                body: fields.bytes()?,
                macs: fields.macs(datagram)?,
            },
            RESPONSE => Self::Response {
                sender: fields.index()?,
                receiver: fields.index()?,
                body: fields.bytes()?,
                macs: fields.macs(datagram)?,
            },
            COOKIE_REPLY => Self::CookieReply {
                receiver: fields.index()?,
                reply: CookieReply {
                    nonce: fields.bytes()?,
                    encrypted_cookie: fields.bytes()?,
                    tag: fields.bytes()?,
                },
            },
            _ => return None,
        };
        fields.0.is_empty().then_some(message)
    }
}

/// The receiver index of a transport message; `None` for any other datagram.
pub(crate) fn transport_receiver(datagram: &[u8]) -> Option<u32> {
    let index = datagram.strip_prefix(&TRANSPORT)?.first_chunk()?;
    (datagram.len() >= HEADER_BYTES + TAG_BYTES).then(|| u32::from_le_bytes(*index))
}

/// The unread remainder of a message.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn bytes<const N: usize>(&mut self) -> Option<&'a [u8; N]> {
        let (field, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(field)
    }

    fn index(&mut self) -> Option<u32> {
        self.bytes().copied().map(u32::from_le_bytes)
    }

    fn macs(&mut self, message: &'a [u8]) -> Option<Macs<'a>> {
        let before_mac1 = message.get(..message.len() - self.0.len())?;
        let mac1 = self.bytes()?;
        let before_mac2 = message.get(..message.len() - self.0.len())?;
        Some(Macs { before_mac1, mac1, before_mac2, mac2: self.bytes()? })
    }
}
