//! Message framing on the socket: a 16-byte header, of which only the length is used.

use std::io::{Error, ErrorKind, Result};

use tokio::io::{AsyncRead, AsyncReadExt};

/// Maximum size of a message in either direction.
pub const MAX_FRAME_BYTES: usize = 16 << 20;

/// The smallest message has only its ID and its context.
const MIN_FRAME_BYTES: usize = 6;

/// Frames a message: its head, then its fields.
pub(crate) fn frame(head: &[&[u8]], fields: &[u8]) -> Vec<u8> {
    let length = head.iter().map(|part| part.len()).sum::<usize>() + fields.len();
    let mut frame = Vec::with_capacity(16 + length);
    frame.extend([0; 8]);
    frame.extend((length as u32).to_be_bytes());
    frame.extend([0; 4]);
    head.iter().for_each(|part| frame.extend(*part));
    frame.extend(fields);
    frame
}

/// Reads the next message and returns it without the frame header.
pub(crate) async fn read_frame(socket: &mut (impl AsyncRead + Unpin)) -> Result<Vec<u8>> {
    let mut header = [0; 16];
    socket.read_exact(&mut header).await?;
    let [_, _, _, _, _, _, _, _, a, b, c, d, ..] = header;
    let length = u32::from_be_bytes([a, b, c, d]) as usize;
    if !(MIN_FRAME_BYTES..=MAX_FRAME_BYTES).contains(&length) {
        let text =
            format!("invalid message length of {length} bytes; the maximum is {MAX_FRAME_BYTES}");
        return Err(Error::new(ErrorKind::InvalidData, text));
    }
    let mut frame = vec![0; length];
    socket.read_exact(&mut frame).await?;
    Ok(frame)
}

/// The ID and the context at the start of every message from VPP.
pub(crate) fn head(frame: &[u8]) -> (u16, u32) {
    match frame {
        [a, b, c, d, e, f, ..] => {
            (u16::from_be_bytes([*a, *b]), u32::from_be_bytes([*c, *d, *e, *f]))
        }
        _ => (0, 0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn invalid_length_is_an_error() {
        let sent = frame(&[&[0, 1]], &[2, 3, 4, 5]);
        assert_eq!(read_frame(&mut sent.as_slice()).await.unwrap(), [0, 1, 2, 3, 4, 5]);
        assert_eq!(head(&[0, 1, 0, 0, 0, 5]), (1, 5));
        for length in [0_u32, 5, (MAX_FRAME_BYTES + 1) as u32, u32::MAX] {
            let mut bytes = sent.clone();
            bytes[8..12].copy_from_slice(&length.to_be_bytes());
            let error = read_frame(&mut bytes.as_slice()).await.unwrap_err();
            assert_eq!(error.kind(), ErrorKind::InvalidData, "{length}");
        }
        let cut = &sent[..sent.len() - 1];
        assert_eq!(read_frame(&mut &*cut).await.unwrap_err().kind(), ErrorKind::UnexpectedEof);
    }
}
