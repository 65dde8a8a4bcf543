//! Fuzz targets for every parser of bytes from peers, the network or the kernel. Nothing here may
//! panic.

use crate::datagram::DatagramSource;
use crate::disco::{DiscoKeys, DiscoMessage, disco_sender};
use crate::message::{Message, OwnKey};
use crate::noise::{Channel, Demand, Event, Handshakes, Incoming, Now, Session, Tai64nClock};
use crate::packet::{
    GroBatch, GroProtocols, GsoPacket, addresses, clamp_mss, content, deny_reply, quoted,
    too_big_reply,
};
use crate::{Filter, IdentMessage, MTU_MIN, SshFlow};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

const KEY: [u8; 32] = [1; 32];
const PEER: [u8; 32] = [2; 32];

pub type Target = fn(&[u8]);

/// All targets, named after their files in `fuzz/fuzz_targets`.
pub const TARGETS: [(&str, Target); 5] = [
    ("device_frame", device_frame),
    ("peer_packets", peer_packets),
    ("handshake", handshake),
    ("path_message", path_message),
    ("ident_message", ident_message),
];

/// Segments a GSO packet from the TUN device.
pub fn device_frame(bytes: &[u8]) {
    let mut frame = bytes.to_vec();
    let Some(mut frame) = GsoPacket::new(&mut frame) else { return };
    // A small MTU, so that short inputs are split too.
    if bytes.len().is_multiple_of(2) {
        frame.fit_to_mtu(100);
    }
    for n in 0..frame.count() {
        let mut packet = vec![0; frame.length(n)];
        let _ = frame.write(n, &mut packet);
        let _ = (addresses(&packet), deny_reply(&packet), too_big_reply(&packet, MTU_MIN));
    }
}

/// Coalesces a peer's packets and splits them again. The first byte is the segment size.
pub fn peer_packets(bytes: &[u8]) {
    let Some((segment_size, packets)) = bytes.split_first() else { return };
    let (mut buffer, mut batch) = (packets.to_vec(), GroBatch::default());
    let segment_size = usize::from(*segment_size).max(1);
    let merges = GroProtocols { tcp: true, udp: true };
    let filter = Filter::without_rules(Arc::default());
    for start in (0..packets.len()).step_by(segment_size) {
        let range = start..(start + segment_size).min(packets.len());
        let _ = packets.get(range.clone()).and_then(addresses);
        let _ = packets.get(range.clone()).map(|packet| (content(packet), quoted(packet)));
        let _ =
            packets.get(range.clone()).map(|packet| filter.allows_inbound(packet, Some(&PEER), 1));
        let _ = buffer.get_mut(range.clone()).map(|packet| clamp_mss(packet, MTU_MIN));
        if !batch.add(&buffer, range.clone(), merges) {
            let _ = batch.finish(&mut buffer);
            let _ = batch.parts(&buffer).count();
            let _ = batch.split(&mut buffer);
            batch.clear();
            batch.add(&buffer, range, merges);
        }
    }
    let _ = batch.finish(&mut buffer);
    assert_eq!(
        batch.split(&mut buffer).len().min(1),
        usize::from(!packets.is_empty()),
        "a packet was lost"
    );
}

/// Feeds an unauthenticated datagram as is, with a valid `mac1`, under load, and addressed to a
/// pending handshake. None of these may authenticate. The same bytes also go to a session.
pub fn handshake(bytes: &[u8]) {
    let (mut handshakes, channel) = (Handshakes::new(KEY), Arc::new(Channel::default()));
    handshakes.add(1, PEER, channel.clone());
    let now = Now { ms: 1, timestamp: Tai64nClock::default().read(Duration::ZERO, 1) };
    handshakes.tick(1, Demand { has_staged_packets: true, ..Demand::default() }, now);
    let mut addressed = bytes.to_vec();
    // The receiver index follows the sender's in a response, and the type in a cookie reply.
    let at = if bytes.first() == Some(&2) { 8 } else { 4 };
    if let (Some(Event::IndexAdded(index, _)), Some(field)) =
        (handshakes.take_events().first(), addressed.get_mut(at..at + 4))
    {
        field.copy_from_slice(&index.to_le_bytes());
    }
    let source = DatagramSource::Address(([192, 0, 2, 1], 1).into());
    let with_mac1 = handshakes.with_mac1(&addressed);
    for (datagram, queue_length) in
        [(bytes, 0), (&addressed, 0), (&with_mac1, 0), (&with_mac1, usize::MAX)]
    {
        let result = handshakes.receive(Incoming { datagram, source, queue_length }, 2);
        assert!(
            result.is_err() && channel.current(2).is_none(),
            "an unauthenticated sender was accepted"
        );
    }
    if let Ok(session) = Session::loopback() {
        let _ = session.open(&mut bytes.to_vec());
    }
}

/// Parses the bytes as a sealed path message, as its plaintext, and as a STUN response and request.
pub fn path_message(bytes: &[u8]) {
    static KEYS: OnceLock<OwnKey> = OnceLock::new();
    let own = KEYS.get_or_init(|| OwnKey::new(KEY));
    let _ = own.peer_keys(&PEER).open(bytes);
    let _ = Message::decode(bytes);
    let _ = disco_sender(bytes).and_then(|sender| DiscoKeys::new(own, sender)?.open(bytes, &PEER));
    let _ = DiscoMessage::decode(bytes);
    let _ = cvlan_base::net::stun::parse_response(bytes);
    let _ = cvlan_base::net::stun::parse_request(bytes);
}

/// Reads a peer's ident message, and checks that its encoding reads the same.
pub fn ident_message(bytes: &[u8]) {
    let _ = SshFlow::of_syn(bytes);
    if let Some(message) = IdentMessage::parse(bytes) {
        assert_eq!(IdentMessage::parse(&message.encode()), Some(message));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    #[test]
    fn no_target_panics_at_random_bytes() {
        let mut state = 3_u64;
        let mut random = move |below: usize| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 33) as usize % below
        };
        for (name, target) in TARGETS {
            let rounds = if name == "handshake" { 500 } else { 5_000 };
            for _ in 0..rounds {
                let length = [64, 92, 148, random(300)][random(4)];
                let mut bytes: Vec<u8> = (0..length).map(|_| random(256) as u8).collect();
                if let Some(first) = bytes.first_mut() {
                    *first = [1, 2, 3, 4, 0x45, 0x60, *first][random(7)];
                }
                if let Some(reserved) = bytes.get_mut(1..4).filter(|_| random(2) == 0) {
                    reserved.fill(0);
                }
                target(&bytes);
            }
        }
    }

    #[test]
    fn each_target_has_its_file() {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz/fuzz_targets");
        let mut files: Vec<String> = std::fs::read_dir(dir)
            .unwrap()
            .map(|file| file.unwrap().path().file_stem().unwrap().to_str().unwrap().to_owned())
            .collect();
        files.sort_unstable();
        let mut names = TARGETS.map(|(name, _)| name);
        names.sort_unstable();
        assert_eq!(files, names);
    }
}
