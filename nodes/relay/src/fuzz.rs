//! The entry points of the fuzz targets in fuzz/. None may panic on any input.

use crate::derp::{Derp, frame};
use crate::framing::ClientMessage;
use crate::rate_limit::RateLimit;
use crate::udp::{self, Now, Pairs, Route, UdpCounters};
use bytes::BytesMut;
use cvlan_base::id::NodeId;
use cvlan_base::net::relay::PACKET_MAX;
use cvlan_base::net::udp_relay::{Channel, Control, ControlBody, CookieKey, RelayKey};
use std::time::Instant;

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

/// A datagram at a UDP relay that has one pair: from a stranger, and from an end of that pair.
pub fn udp_datagram(bytes: &[u8]) {
    let key = RelayKey([1; 32]);
    let now = Now { instant: Instant::now(), unix_s: 0 };
    let pairs = Pairs::new(key.clone(), CookieKey([2; 32]), RateLimit::NONE, now.instant);
    let [first, second, stranger] =
        [1, 2, 3].map(|port| Route { remote: ([192, 0, 2, 1], port).into(), local: None });
    let mut channel = Channel::new([0; 3]);
    for end in [first, second] {
        let ticket = key.issue_ticket(NodeId(uuid::Uuid::from_u128(end.remote.port().into())), 1);
        let body = ticket.bind(&[0; 16], CookieKey([2; 32]).issue(end.remote, 0));
        let replies = pairs.receive(Control { token: [0; 16], reference: [0; 8], body }, end, now);
        if let Some((_, Control { body: ControlBody::Bound { channel: bound, .. }, .. })) =
            replies.first()
        {
            channel = *bound;
        }
    }
    assert_eq!(pairs.count_complete(), 1);

    let counters = UdpCounters::default();
    let mut on_channel = bytes.to_vec();
    channel.insert_into(&mut on_channel);
    for datagram in [bytes, &on_channel] {
        udp::handle(&pairs, &counters, stranger, datagram, now, |to, reply| {
            assert!(to == stranger && reply.len() <= datagram.len());
        });
        udp::handle(&pairs, &counters, first, datagram, now, |to, sent| {
            assert!(to == first || to == second && sent == datagram);
        });
    }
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
            udp_datagram(&bytes);
            udp_datagram(&[&b"\x06CV"[..], &[rng.below(7) as u8], &bytes].concat());
        }
    }
}
