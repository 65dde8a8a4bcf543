//! The subset of STUN (RFC 8489) that a machine needs to discover its public address: a Binding
//! request and a response with one attribute.
//!
//! ```text
//!  request:  type ‖ length ‖ magic ‖ transaction ‖ PADDING
//!  response: type ‖ length ‖ magic ‖ transaction ‖ XOR-MAPPED-ADDRESS
//! ```
//! A response is at most 4 bytes larger than its request, and over IPv4 it is smaller. Spoofed
//! requests are therefore useless for amplification.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// The transaction id, which matches a response to its request.
pub type TransactionId = [u8; 12];

/// The size of an agent's request, and the maximum size of a response.
pub const REQUEST_BYTES: usize = 44;
/// Shorter requests get no response. Those of the Tailscale apps have this size.
const REQUEST_BYTES_MIN: usize = 40;

const BINDING_REQUEST: [u8; 2] = [0x00, 0x01];
const BINDING_INDICATION: [u8; 2] = [0x00, 0x11];
const BINDING_SUCCESS: [u8; 2] = [0x01, 0x01];
const MAGIC_COOKIE: [u8; 4] = [0x21, 0x12, 0xa4, 0x42];
const HEADER_BYTES: usize = 20;
/// PADDING of RFC 5780, section 7.6, and XOR-MAPPED-ADDRESS.
const PADDING: [u8; 2] = [0x00, 0x26];
const XOR_MAPPED_ADDRESS: [u8; 2] = [0x00, 0x20];
const PADDING_BYTES: u16 = 20;

/// Encodes a request, padded to [`REQUEST_BYTES`].
pub fn request(transaction: TransactionId) -> Vec<u8> {
    let length = (PADDING_BYTES + 4).to_be_bytes();
    let header = [&BINDING_REQUEST[..], &length, &MAGIC_COOKIE, &transaction].concat();
    [&header[..], &PADDING, &PADDING_BYTES.to_be_bytes(), &[0; PADDING_BYTES as usize]].concat()
}

/// Encodes a Binding Indication, which refreshes a NAT mapping and gets no response (RFC 8489, section 6.3.2).
pub fn indication() -> Vec<u8> {
    [&BINDING_INDICATION[..], &[0; 2], &MAGIC_COOKIE, &TransactionId::default()].concat()
}

/// Parses a request; `None` if the packet is not one or is too short to get a response.
pub fn parse_request(packet: &[u8]) -> Option<TransactionId> {
    let (transaction, _) = message(packet, BINDING_REQUEST)?;
    (packet.len() >= REQUEST_BYTES_MIN).then_some(transaction)
}

/// Encodes the response to a request received from `from`.
pub fn encode_response(transaction: TransactionId, from: SocketAddr) -> Vec<u8> {
    let (family, ip) = match from.ip().to_canonical() {
        IpAddr::V4(ip) => (1, ip.octets().to_vec()),
        IpAddr::V6(ip) => (2, ip.octets().to_vec()),
    };
    let port = xor_address(&from.port().to_be_bytes(), &transaction);
    let value = [&[0, family][..], &port, &xor_address(&ip, &transaction)].concat();
    // 8 or 20 bytes.
    let length = value.len() as u16;
    let header =
        [&BINDING_SUCCESS[..], &(length + 4).to_be_bytes(), &MAGIC_COOKIE, &transaction].concat();
    [&header[..], &XOR_MAPPED_ADDRESS, &length.to_be_bytes(), &value].concat()
}

/// Parses a response and returns its mapped address.
pub fn parse_response(packet: &[u8]) -> Option<(TransactionId, SocketAddr)> {
    let (transaction, mut rest) = message(packet, BINDING_SUCCESS)?;
    loop {
        let (kind, after) = rest.split_first_chunk::<2>()?;
        let (length, after) = after.split_first_chunk::<2>()?;
        let length = usize::from(u16::from_be_bytes(*length));
        let (value, after) = after.split_at_checked(length)?;
        if *kind == XOR_MAPPED_ADDRESS {
            return Some((transaction, address(value, &transaction)?));
        }
        // Attributes are aligned to four bytes.
        rest = after.get(length.next_multiple_of(4) - length..)?;
    }
}

fn address(value: &[u8], transaction: &TransactionId) -> Option<SocketAddr> {
    let (&[_, family], rest) = value.split_first_chunk::<2>()?;
    let (port, ip) = rest.split_first_chunk::<2>()?;
    let port = u16::from_be_bytes(xor_address(port, transaction).try_into().ok()?);
    let ip = xor_address(ip, transaction);
    let ip: IpAddr = match family {
        1 => Ipv4Addr::from(<[u8; 4]>::try_from(ip).ok()?).into(),
        2 => Ipv6Addr::from(<[u8; 16]>::try_from(ip).ok()?).into(),
        _ => return None,
    };
    Some(SocketAddr::new(ip, port))
}

/// XORs an address, because some NATs rewrite addresses wherever they appear in a packet.
fn xor_address(bytes: &[u8], transaction: &TransactionId) -> Vec<u8> {
    bytes
        .iter()
        .zip(MAGIC_COOKIE.iter().chain(transaction))
        .map(|(byte, mask)| byte ^ mask)
        .collect()
}

fn message(packet: &[u8], kind: [u8; 2]) -> Option<(TransactionId, &[u8])> {
    let (header, rest) = packet.split_first_chunk::<HEADER_BYTES>()?;
    let (start, transaction) = header.split_first_chunk::<8>()?;
    let length = u16::try_from(rest.len()).ok()?.to_be_bytes();
    let expected =
        [kind, length, [MAGIC_COOKIE[0], MAGIC_COOKIE[1]], [MAGIC_COOKIE[2], MAGIC_COOKIE[3]]]
            .concat();
    (start[..] == expected).then_some((*transaction.first_chunk()?, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_contains_the_source_address() {
        let id = [7; 12];
        let packet = request(id);
        assert_eq!((packet.len(), parse_request(&packet)), (REQUEST_BYTES, Some(id)));
        for (from, seen) in [
            ("192.0.2.1:51820", "192.0.2.1:51820"),
            ("[::ffff:192.0.2.1]:1", "192.0.2.1:1"),
            ("[2001:db8::1]:65535", "[2001:db8::1]:65535"),
        ] {
            let answered = encode_response(id, from.parse().unwrap());
            assert!(answered.len() <= REQUEST_BYTES);
            assert_eq!(parse_response(&answered), Some((id, seen.parse().unwrap())));
            assert_eq!(parse_request(&answered), None);
            for cut in 0..answered.len() {
                assert_eq!(parse_response(&answered[..cut]), None, "{from} {cut}");
            }
        }
    }

    #[test]
    fn rfc_5769_sample_response_is_parsed() {
        // Section 2.2, without the attributes after the address.
        let packet = [
            0x01, 0x01, 0x00, 0x0c, 0x21, 0x12, 0xa4, 0x42, 0xb7, 0xe7, 0xa7, 0x01, 0xbc, 0x34,
            0xd6, 0x86, 0xfa, 0x87, 0xdf, 0xae, 0x00, 0x20, 0x00, 0x08, 0x00, 0x01, 0xa1, 0x47,
            0xe1, 0x12, 0xa6, 0x43,
        ];
        let (_, seen) = parse_response(&packet).unwrap();
        assert_eq!(seen, "192.0.2.1:32853".parse().unwrap());
    }

    #[test]
    fn short_request_gets_no_response() {
        for (attributes, expected) in [(0, None), (16, None), (20, Some([7; 12]))] {
            let mut packet =
                [&BINDING_REQUEST[..], &[0, attributes], &MAGIC_COOKIE, &[7; 12]].concat();
            packet.resize(HEADER_BYTES + usize::from(attributes), 0);
            assert_eq!(parse_request(&packet), expected);
        }
        assert_eq!(parse_request(&[]), None);
        assert_eq!(parse_request(&[1; REQUEST_BYTES]), None);
    }
}
