//! A running data plane, with the other side of the tunnel played over UDP.

use super::*;
use crate::called_address::CalledAddresses;
use crate::message::{Message, OwnKey};
use crate::noise::Incoming;
use crate::noise::kit::{Side, address, key, sealed};
use cvlan_testkit::{PATIENCE, until_blocking};
use std::net::UdpSocket;

/// An IPv4 header from 10.0.0.`from` to 10.0.0.`to` that claims this total length.
fn packet(from: u8, to: u8, length: u8) -> [u8; 20] {
    [0x45, 0, 0, length, 0, 0, 0, 0, 64, 253, 0, 0, 10, 0, 0, from, 10, 0, 0, to]
}

#[test]
fn every_discarded_datagram_is_counted_under_its_reason() {
    let running = Plane::start(Start {
        private_key: [2; 32],
        mtu: 1_420,
        socket: Socket::bind(0, None, CalledAddresses::default()).unwrap(),
        output: Output::Switch(Box::new(|_| Verdict::Forward)),
        transport: None,
        offloads: Offloads::default(),
        name: format!("cvd{}", std::process::id()),
    })
    .unwrap();
    let plane = &running.plane;
    plane.patch(&[], [(key(1), vec!["10.0.0.1/32".parse().unwrap()])].into_iter());
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.connect(("127.0.0.1", plane.socket.port())).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();

    let (mut side, mut response) = (Side::new(1, key(2)), [0; 92]);
    side.initiate(1);
    let initiation = side.outbox.remove(0);
    socket.send(&initiation).unwrap();
    socket.recv(&mut response).unwrap();
    side.receive(Incoming { datagram: &response, source: address(7), queue_length: 0 }, 2).unwrap();
    let (session, keepalive) = (side.channel.current(2).unwrap(), side.outbox.remove(0));
    socket.send(&keepalive).unwrap();

    let probe = OwnKey::new([1; 32]).peer_keys(&key(2)).seal(&Message::Ping(1)).unwrap();
    // A path probe counts under no reason.
    socket.send(&probe).unwrap();

    let flipped = |message: &[u8], at: usize| {
        let mut message = message.to_vec();
        message[at] ^= 1;
        message
    };
    let cases = [
        (flipped(&keepalive, 2), DropReason::Malformed),
        (flipped(&initiation, 20), DropReason::InvalidMac1),
        (initiation, DropReason::StaleInitiation),
        (flipped(&keepalive, 4), DropReason::UnknownSession),
        (flipped(&keepalive, 20), DropReason::InvalidTag),
        (keepalive, DropReason::Replayed),
        (sealed(&session, &packet(1, 9, 21)), DropReason::InvalidPacket),
        (sealed(&session, &packet(1, 9, 0)), DropReason::InvalidPacket),
        (sealed(&session, &packet(3, 9, 20)), DropReason::SourceNotAllowed),
        (sealed(&session, &packet(1, 9, 20)), DropReason::NoRoute),
    ];
    let mut expected = std::collections::BTreeMap::new();
    for (datagram, reason) in cases {
        socket.send(&datagram).unwrap();
        *expected.entry(reason).or_insert(0) += 1;
        until_blocking(reason.code(), || match plane.drops.read() {
            drops if drops == Vec::from_iter(expected.clone()) => Ok(()),
            drops => Err(format!("{drops:?}")),
        });
    }
}
