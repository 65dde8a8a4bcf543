//! The entry points of the fuzz targets in fuzz/. None may panic on any input.

use crate::derp::{Derp, frame};
use crate::framing::ClientMessage;
use bytes::BytesMut;
use cvlan_base::net::relay::PACKET_MAX;

/// The stream of an authenticated app.
pub fn derp_frames(bytes: &[u8]) {
    let mut buffer = BytesMut::from(bytes);
    while let Ok(Some(message)) = frame::decode_message(&mut buffer) {
        if let ClientMessage::Send { packet, .. } = message {
            assert!((1..=PACKET_MAX).contains(&packet.len()));
        }
    }
}

/// The first frame's body, from a client that has no node key.
pub fn client_info(bytes: &[u8]) {
    assert!(Derp::verify(&[1; 32].into(), bytes, [0; 24]).is_none());
}

#[cfg(test)]
mod tests {
    use super::*;
    use cvlan_base::rng::Rng;

    #[test]
    fn no_target_panics_at_random_frames() {
        let mut rng = Rng(1);
        for _ in 0..2_000 {
            let mut bytes = BytesMut::new();
            for _ in 0..3 {
                let body = &rng.bytes::<64>()[..rng.below(64) as usize];
                frame::encode(&mut bytes, rng.below(24) as u8, &[body]);
            }
            let altered = rng.below(bytes.len() as u64) as usize;
            bytes[altered] = rng.next() as u8;

            derp_frames(&bytes);
            client_info(&bytes);
        }
    }
}
