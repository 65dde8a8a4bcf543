//! Reassembles large append requests, which are sent in parts so that heartbeats can be
//! interleaved. On a slow link, a frame of several MiB would delay heartbeats until the member
//! assumes that its leader is lost.
//!
//! ```text
//! Part 7, byte 0 ─ Part 7, byte 64 Ki ─ a heartbeat ─ Part 7, byte 128 Ki ─ … ─ AppendParts 7, length
//!        └─ Have ──────────┘ PARTS_MIN to PARTS_MAX in flight
//! ```
//! Each connection reassembles one body at a time, limited to the maximum frame size.

use crate::peer::codec::{FRAME_MAX, FrameError, Response};
use bytes::{Bytes, BytesMut};

/// The body being reassembled.
#[derive(Default)]
pub(crate) struct Parts {
    of: u64,
    bytes: BytesMut,
}

impl Parts {
    /// Returns the number of bytes received so far.
    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Appends the next part. A new body replaces an incomplete one.
    pub(crate) fn push(
        &mut self,
        of: u64,
        offset: u64,
        part: &[u8],
    ) -> Result<Response, FrameError> {
        if offset == 0 {
            *self = Self { of, bytes: BytesMut::new() };
        }
        if self.of != of || offset != self.bytes.len() as u64 {
            return Ok(Response::Unable("received a part out of order".into()));
        }
        let length = self.bytes.len() + part.len();
        if length > FRAME_MAX {
            return Err(FrameError::TooLong(length));
        }
        self.bytes.extend_from_slice(part);
        Ok(Response::Have { offset: length as u64 })
    }

    /// Removes and returns the body if it is complete.
    pub(crate) fn take_complete(&mut self, of: u64, length: u64) -> Option<Bytes> {
        let complete = self.of == of && self.bytes.len() as u64 == length;
        complete.then(|| std::mem::take(&mut self.bytes).freeze())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn have(offset: u64) -> Result<Response, FrameError> {
        Ok(Response::Have { offset })
    }

    #[test]
    fn body_contains_only_its_own_parts() {
        let mut parts = Parts::default();
        assert_eq!(parts.push(7, 0, b"one"), have(3));
        // A new body, whose sender is unaware of the first, replaces it.
        assert_eq!(parts.push(8, 0, b"two"), have(3));
        assert!(
            matches!(parts.push(7, 3, b"more"), Ok(Response::Unable(_))),
            "of the one that is gone"
        );
        assert!(matches!(parts.push(8, 4, b"more"), Ok(Response::Unable(_))), "one was lost");
        assert_eq!(parts.push(8, 3, b"three"), have(8));
        assert!(matches!(parts.push(8, 3, b"three"), Ok(Response::Unable(_))), "twice");
        assert_eq!(
            (parts.take_complete(7, 8), parts.take_complete(8, 7), parts.take_complete(8, 9)),
            (None, None, None)
        );
        assert_eq!(parts.take_complete(8, 8), Some(Bytes::from_static(b"twothree")));
        assert_eq!((parts.take_complete(8, 8), parts.len()), (None, 0), "it was taken");
    }

    #[test]
    fn body_is_limited_to_max_frame_size() {
        let mut parts = Parts::default();
        let half = vec![0; FRAME_MAX / 2];
        parts.push(1, 0, &half).unwrap();
        assert_eq!(parts.push(1, half.len() as u64, &half), have(FRAME_MAX as u64));
        assert_eq!(parts.push(1, FRAME_MAX as u64, b"x"), Err(FrameError::TooLong(FRAME_MAX + 1)));
        assert_eq!(parts.len(), FRAME_MAX);
    }
}
