//! Frames on the wire: a varint length, then a protobuf `SyncFrame`, at most [`FRAME_MAX`] bytes
//! (protobuf's length-delimited form).

use cvlan_base::sync::FRAME_MAX;
use cvlan_proto::Message;
use cvlan_proto::v1::SyncFrame;

/// Maximum size of the length varint: 1 MiB needs 21 bits.
const LENGTH_BYTES_MAX: usize = 3;
/// A buffer that a large frame has grown beyond this size is freed.
const RETAINED_BYTES_MAX: usize = 64 << 10;

/// An invalid frame.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum CodecError {
    /// Longer than [`FRAME_MAX`].
    #[error("frame exceeds {FRAME_MAX} bytes")]
    TooLong,
    /// Not a valid protobuf `SyncFrame`.
    #[error("malformed frame: {0}")]
    Malformed(String),
}

impl CodecError {
    /// Returns the stable error code.
    pub fn code(&self) -> &'static str {
        match self {
            CodecError::TooLong => "frame_too_long",
            CodecError::Malformed(_) => "frame_malformed",
        }
    }
}

/// Encodes one frame.
pub fn encode(frame: &SyncFrame) -> Result<Vec<u8>, CodecError> {
    if frame.encoded_len() > FRAME_MAX {
        return Err(CodecError::TooLong);
    }
    Ok(frame.encode_length_delimited_to_vec())
}

/// Reassembles frames from arbitrarily split bytes.
#[derive(Debug, Default)]
pub struct Decoder {
    buffer: Vec<u8>,
    consumed: usize,
}

impl Decoder {
    /// Appends received bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        if self.consumed == self.buffer.len() {
            self.buffer.clear();
            self.consumed = 0;
            if self.buffer.capacity() > RETAINED_BYTES_MAX {
                self.buffer = Vec::new();
            }
        } else if self.consumed > RETAINED_BYTES_MAX {
            self.buffer.drain(..self.consumed);
            self.consumed = 0;
        }
        self.buffer.extend_from_slice(bytes);
    }

    /// Returns the next complete frame. After an error the stream is unusable.
    pub fn next_frame(&mut self) -> Result<Option<SyncFrame>, CodecError> {
        let rest = self.buffer.get(self.consumed..).unwrap_or_default();
        let Some((length, head)) = read_length(rest)? else { return Ok(None) };
        let Some(body) = rest.get(head..head + length) else { return Ok(None) };
        let frame =
            SyncFrame::decode(body).map_err(|error| CodecError::Malformed(error.to_string()))?;
        self.consumed += head + length;
        Ok(Some(frame))
    }
}

/// Returns a varint and its encoded size, or `None` if it is incomplete.
fn read_length(bytes: &[u8]) -> Result<Option<(usize, usize)>, CodecError> {
    let mut length = 0usize;
    for (at, byte) in bytes.iter().enumerate() {
        if at == LENGTH_BYTES_MAX {
            return Err(CodecError::TooLong);
        }
        length |= usize::from(byte & 0x7f) << (7 * at);
        if byte & 0x80 == 0 {
            return if length > FRAME_MAX {
                Err(CodecError::TooLong)
            } else {
                Ok(Some((length, at + 1)))
            };
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use cvlan_proto::v1::{Heartbeat, Hello, sync_frame::Frame};

    fn heartbeat(text: String) -> SyncFrame {
        SyncFrame {
            frame: Some(Frame::Heartbeat(Heartbeat { checkpoint: text, ..Default::default() })),
        }
    }

    #[test]
    fn frames_round_trip_for_any_split() {
        let frames: Vec<SyncFrame> = [0, 1, 100, 200, 20_000, 900_000, 3]
            .into_iter()
            .map(|length| heartbeat("x".repeat(length)))
            .chain([SyncFrame { frame: Some(Frame::Hello(Hello::default())) }])
            .collect();
        let bytes: Vec<u8> = frames.iter().flat_map(|frame| encode(frame).unwrap()).collect();
        for cut in [1, 2, 3, 7, 4_096, 100_000, bytes.len()] {
            let (mut decoder, mut got) = (Decoder::default(), Vec::new());
            for part in bytes.chunks(cut) {
                decoder.push(part);
                while let Some(frame) = decoder.next_frame().unwrap() {
                    got.push(frame);
                }
            }
            assert_eq!(got, frames, "cut {cut}");
            decoder.push(&[]);
            assert!(
                decoder.buffer.capacity() <= RETAINED_BYTES_MAX.max(2 * cut),
                "cut {cut} keeps {}",
                decoder.buffer.capacity()
            );
        }
    }

    #[test]
    fn invalid_frame_is_an_error() {
        let check = |bytes: &[u8], code: Option<&str>| {
            let mut decoder = Decoder::default();
            decoder.push(bytes);
            let got = decoder.next_frame();
            assert_eq!(got.as_ref().err().map(CodecError::code), code, "{bytes:?}: {got:?}");
        };
        check(&[], None);
        check(&[0x80], None);
        check(&[5, 1], None);
        check(&[0xff, 0xff, 0x7f], Some("frame_too_long"));
        check(&[0x80, 0x80, 0x80, 1], Some("frame_too_long"));
        check(&[0x81, 0x80, 0x40], Some("frame_too_long"));
        check(&[2, 0xff, 0xff], Some("frame_malformed"));
        check(&[1, 0x0a], Some("frame_malformed"));
        assert_eq!(encode(&heartbeat("x".repeat(FRAME_MAX))), Err(CodecError::TooLong));
    }
}
