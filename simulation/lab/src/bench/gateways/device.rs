//! A simulated WireGuard device, which writes and reads Ethernet frames. It has one session, and no timers.

use super::uplink::{DEVICES_ADDRESS, DEVICES_MAC, GATEWAY_ADDRESS, GATEWAY_MAC};
use crate::bench::hub::PORT;
use anyhow::Context;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use blake2::digest::consts::U16;
use blake2::digest::{KeyInit, Mac};
use blake2::{Blake2s256, Blake2sMac, Digest};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use snow::{Builder, HandshakeState, Keypair};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::UNIX_EPOCH;

const CONSTRUCTION: &str = "Noise_IKpsk2_25519_ChaChaPoly_BLAKE2s";
const IDENTIFIER: &[u8] = b"WireGuard v1 zx2c4 Jason@zx2c4.com";
const INITIATION: [u8; 4] = [1, 0, 0, 0];
const RESPONSE: [u8; 4] = [2, 0, 0, 0];
const TRANSPORT: [u8; 4] = [4, 0, 0, 0];
const TAI64_EPOCH: u64 = 1 << 62;
const ETHER_TYPE_IPV4: [u8; 2] = [8, 0];
const ETHERNET_BYTES: usize = 14;
const IP_UDP_BYTES: usize = 28;
/// A frame has these bytes beside the padded inner packet.
pub(super) const OVERHEAD_BYTES: usize = ETHERNET_BYTES + IP_UDP_BYTES + 32;
const FIRST_PORT: u16 = 10_000;

pub(super) struct Device {
    /// Its address in the CVLAN.
    pub address: Ipv4Addr,
    /// The port of its endpoint, and its session index.
    port: u16,
    keys: Keypair,
    session: Option<DeviceSession>,
}

struct DeviceSession {
    remote_index: [u8; 4],
    sending_key: LessSafeKey,
    receiving_key: LessSafeKey,
    counter: u64,
}

impl Device {
    /// A controller may assign another address.
    pub fn new(number: usize) -> anyhow::Result<Self> {
        let port = FIRST_PORT + u16::try_from(number)?;
        let [high, low] = port.to_be_bytes();
        let keys = Builder::new(CONSTRUCTION.parse()?).generate_keypair()?;
        Ok(Self { address: Ipv4Addr::new(10, 0, high, low), port, keys, session: None })
    }

    pub fn public_key(&self) -> String {
        BASE64.encode(&self.keys.public)
    }

    /// The receiver index that the gateway has chosen, once there is a session.
    pub fn remote_index(&self) -> Option<u32> {
        self.session.as_ref().map(|session| u32::from_le_bytes(session.remote_index))
    }

    pub fn create_initiation(
        &self,
        gateway_key: &str,
    ) -> anyhow::Result<(HandshakeState, Vec<u8>)> {
        let gateway_key = BASE64.decode(gateway_key)?;
        let mut handshake = Builder::new(CONSTRUCTION.parse()?)
            .local_private_key(&self.keys.private)?
            .remote_public_key(&gateway_key)?
            .prologue(IDENTIFIER)?
            .psk(2, &[0; 32])?
            .build_initiator()?;
        let now = UNIX_EPOCH.elapsed()?;
        let seconds = (TAI64_EPOCH + now.as_secs()).to_be_bytes();
        let mut body = [0; 108];
        handshake.write_message(
            &[&seconds[..], &now.subsec_nanos().to_be_bytes()].concat(),
            &mut body,
        )?;

        let message = [&INITIATION[..], &u32::from(self.port).to_le_bytes(), &body].concat();
        let mac1_key = Blake2s256::digest([b"mac1----".as_slice(), &gateway_key].concat());
        let mac1 = Blake2sMac::<U16>::new(&mac1_key).chain_update(&message).finalize().into_bytes();
        Ok((handshake, self.frame(&[message.as_slice(), &mac1, &[0; 16]].concat())))
    }

    /// Returns `None` for any other frame.
    pub fn consume_response(&mut self, handshake: &mut HandshakeState, frame: &[u8]) -> Option<()> {
        let (remote_index, rest) = self.message(frame, RESPONSE)?.split_first_chunk()?;
        handshake.read_message(rest.get(4..52)?, &mut []).ok()?;
        let (sending, receiving) = handshake.dangerously_get_raw_split();
        let key = |bytes: [u8; 32]| {
            UnboundKey::new(&CHACHA20_POLY1305, &bytes).map(LessSafeKey::new).ok()
        };
        self.session = Some(DeviceSession {
            remote_index: *remote_index,
            sending_key: key(sending)?,
            receiving_key: key(receiving)?,
            counter: 0,
        });
        Some(())
    }

    /// Returns the frame for an IP packet. An empty packet is a keepalive.
    pub fn seal(&mut self, packet: &[u8]) -> anyhow::Result<Vec<u8>> {
        let session = self.session.as_mut().context("the device has no session")?;
        let counter = session.counter.to_le_bytes();
        session.counter += 1;
        let padding = vec![0; packet.len().next_multiple_of(16) - packet.len()];
        let mut body = [packet, &padding].concat();
        let tag =
            session.sending_key.seal_in_place_separate_tag(nonce(counter), Aad::empty(), &mut body);
        let tag = tag.ok().context("the packet is too long")?;
        let message =
            [&TRANSPORT[..], &session.remote_index, &counter, &body, tag.as_ref()].concat();
        Ok(self.frame(&message))
    }

    /// Returns true if the frame delivers this packet to this device.
    pub fn receives(&self, frame: &[u8], packet: &[u8]) -> bool {
        // A router changes the TTL and the checksum, which precede the addresses.
        self.open(frame).is_some_and(|opened| opened.get(12..packet.len()) == packet.get(12..))
    }

    fn open(&self, frame: &[u8]) -> Option<Vec<u8>> {
        let (counter, body) = self.message(frame, TRANSPORT)?.get(4..)?.split_first_chunk()?;
        let key = &self.session.as_ref()?.receiving_key;
        Some(key.open_in_place(nonce(*counter), Aad::empty(), &mut body.to_vec()).ok()?.to_vec())
    }

    /// The fields of a WireGuard message of this type to this device.
    fn message<'a>(&self, frame: &'a [u8], kind: [u8; 4]) -> Option<&'a [u8]> {
        let (headers, message) = frame.split_first_chunk::<{ ETHERNET_BYTES + IP_UDP_BYTES }>()?;
        let [.., high, low, _, _, _, _] = *headers;
        message.strip_prefix(&kind).filter(|_| [high, low] == self.port.to_be_bytes())
    }

    fn frame(&self, message: &[u8]) -> Vec<u8> {
        let from = SocketAddrV4::new(DEVICES_ADDRESS, self.port);
        let headers = ip_udp_headers(
            from,
            SocketAddrV4::new(GATEWAY_ADDRESS, PORT),
            IP_UDP_BYTES + message.len(),
        );
        [&GATEWAY_MAC[..], &DEVICES_MAC, &ETHER_TYPE_IPV4, &headers, message].concat()
    }
}

/// An IP packet of `length` bytes in all.
pub(super) fn udp_packet(from: SocketAddrV4, to: SocketAddrV4, length: usize) -> Vec<u8> {
    [ip_udp_headers(from, to, length), vec![0; length - IP_UDP_BYTES]].concat()
}

/// Omits the UDP checksum, because a NIC would verify it at no cost to the gateway.
fn ip_udp_headers(from: SocketAddrV4, to: SocketAddrV4, length: usize) -> Vec<u8> {
    const VERSION: u32 = 0x4500_0000;
    const TTL_AND_PROTOCOL: u32 = 0x4011_0000;
    let length = length as u32;
    let source = from.ip().to_bits();
    let destination = to.ip().to_bits();
    let sum =
        u64::from(VERSION + length + TTL_AND_PROTOCOL) + u64::from(source) + u64::from(destination);
    let checksum = (0xffff - sum % 0xffff) % 0xffff;
    let ports = u32::from(from.port()) << 16 | u32::from(to.port());
    let words = [
        VERSION | length,
        0,
        TTL_AND_PROTOCOL | checksum as u32,
        source,
        destination,
        ports,
        (length - 20) << 16,
    ];
    words.map(u32::to_be_bytes).as_flattened().to_vec()
}

fn nonce([a, b, c, d, e, f, g, h]: [u8; 8]) -> Nonce {
    Nonce::assume_unique_for_key([0, 0, 0, 0, a, b, c, d, e, f, g, h])
}
