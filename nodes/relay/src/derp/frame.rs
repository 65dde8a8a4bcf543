//! DERP's frames. No I/O.

use crate::framing::ClientMessage;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use cvlan_base::net::relay::PACKET_MAX;
use std::io;

pub const SERVER_KEY: u8 = 0x01;
pub const CLIENT_INFO: u8 = 0x02;
pub const SERVER_INFO: u8 = 0x03;
pub const SEND_PACKET: u8 = 0x04;
pub const RECV_PACKET: u8 = 0x05;
pub const KEEP_ALIVE: u8 = 0x06;
pub const NOTE_PREFERRED: u8 = 0x07;
pub const PEER_GONE: u8 = 0x08;
pub const FORWARD_PACKET: u8 = 0x0a;
pub const WATCH_CONNS: u8 = 0x10;
pub const CLOSE_PEER: u8 = 0x11;
pub const PING: u8 = 0x12;
pub const PONG: u8 = 0x13;

const HEADER_BYTES: usize = 5;
/// A longer frame closes the connection.
const BODY_MAX: usize = 64 << 10;

/// Appends a frame whose body is in parts.
pub fn encode(out: &mut BytesMut, frame_type: u8, parts: &[&[u8]]) {
    let length: usize = parts.iter().map(|part| part.len()).sum();
    out.reserve(HEADER_BYTES + length);
    out.put_u8(frame_type);
    out.put_u32(length as u32);
    for part in parts {
        out.put_slice(part);
    }
}

/// Consumes the next complete frame, and returns its type and body.
pub fn decode(buffer: &mut BytesMut) -> io::Result<Option<(u8, Bytes)>> {
    let Some(&[frame_type, length @ ..]) = buffer.first_chunk::<HEADER_BYTES>() else {
        return Ok(None);
    };
    let length = u32::from_be_bytes(length) as usize;
    if length > BODY_MAX {
        return Err(io::Error::other(format!(
            "a DERP frame has {length} bytes; the limit is {BODY_MAX}"
        )));
    }
    if buffer.len() < HEADER_BYTES + length {
        return Ok(None);
    }

    buffer.advance(HEADER_BYTES);
    Ok(Some((frame_type, buffer.split_to(length).freeze())))
}

/// Consumes the next complete frame of an authenticated app.
pub fn decode_message(buffer: &mut BytesMut) -> io::Result<Option<ClientMessage>> {
    let Some((frame_type, body)) = decode(buffer)? else { return Ok(None) };
    let invalid = |why| io::Error::other(format!("the DERP frame {frame_type:#04x} {why}"));
    let too_short = || invalid("is too short");

    Ok(Some(match frame_type {
        SEND_PACKET => {
            let (&to, packet) = body.split_first_chunk().ok_or_else(too_short)?;
            match packet.len() {
                1..=PACKET_MAX => ClientMessage::Send { to, packet: body.slice_ref(packet) },
                _ => ClientMessage::Ignored,
            }
        }
        PING => ClientMessage::Ping(*body.first_chunk().ok_or_else(too_short)?),
        FORWARD_PACKET | WATCH_CONNS | CLOSE_PEER => {
            return Err(invalid("is only for a mesh of DERP servers"));
        }
        NOTE_PREFERRED if body.first() == Some(&1) => ClientMessage::Home,
        // Pong, and the frames of later versions.
        _ => ClientMessage::Ignored,
    }))
}
