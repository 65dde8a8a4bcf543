//! The subset of STUN (RFC 8489) that a machine needs to discover its public address: a Binding
//! request and a response with one attribute.
//!
//! ```text
//!  request: type ‖ length ‖ magic ‖ transaction ‖ PADDING
//!  answer:  type ‖ length ‖ magic ‖ transaction ‖ XOR-MAPPED-ADDRESS
//! ```
//! A response is never larger than its request, so spoofed requests cannot be used for
//! amplification.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// The transaction id, which matches a response to its request.
pub type Transaction = [u8; 12];

/// The size of every request, and the maximum size of a response.
pub const REQUEST_BYTES: usize = 44;

const BINDING: [u8; 2] = [0x00, 0x01];
const SUCCESS: [u8; 2] = [0x01, 0x01];
const MAGIC: [u8; 4] = [0x21, 0x12, 0xa4, 0x42];
const HEAD_BYTES: usize = 20;
/// PADDING of RFC 5780, section 7.6, and XOR-MAPPED-ADDRESS.
const PADDING: [u8; 2] = [0x00, 0x26];
const ADDRESS: [u8; 2] = [0x00, 0x20];
const PADDED: u16 = 20;

/// Encodes a request, padded to [`REQUEST_BYTES`].
pub fn request(transaction: Transaction) -> Vec<u8> {
    let length = (PADDED + 4).to_be_bytes();
    let head = [&BINDING[..], &length, &MAGIC, &transaction].concat();
    [&head[..], &PADDING, &PADDED.to_be_bytes(), &[0; PADDED as usize]].concat()
}

/// Parses a request; `None` if the packet is not one or is too short to get a response.
pub fn request_read(packet: &[u8]) -> Option<Transaction> {
    let (transaction, _) = message(packet, BINDING)?;
    (packet.len() >= REQUEST_BYTES).then_some(transaction)
}

/// Encodes the response to a request received from `from`.
pub fn answer(transaction: Transaction, from: SocketAddr) -> Vec<u8> {
    let (family, ip) = match from.ip().to_canonical() {
        IpAddr::V4(ip) => (1, ip.octets().to_vec()),
        IpAddr::V6(ip) => (2, ip.octets().to_vec()),
    };
    let port = masked(&from.port().to_be_bytes(), &transaction);
    let value = [&[0, family][..], &port, &masked(&ip, &transaction)].concat();
    // 8 or 20 bytes.
    let length = value.len() as u16;
    let head = [&SUCCESS[..], &(length + 4).to_be_bytes(), &MAGIC, &transaction].concat();
    [&head[..], &ADDRESS, &length.to_be_bytes(), &value].concat()
}

/// Parses a response and returns its mapped address.
pub fn answer_read(packet: &[u8]) -> Option<(Transaction, SocketAddr)> {
    let (transaction, mut rest) = message(packet, SUCCESS)?;
    loop {
        let (kind, after) = rest.split_first_chunk::<2>()?;
        let (length, after) = after.split_first_chunk::<2>()?;
        let length = usize::from(u16::from_be_bytes(*length));
        let (value, after) = after.split_at_checked(length)?;
        if *kind == ADDRESS {
            return Some((transaction, address(value, &transaction)?));
        }
        // Attributes are aligned to four bytes.
        rest = after.get(length.next_multiple_of(4) - length..)?;
    }
}

fn address(value: &[u8], transaction: &Transaction) -> Option<SocketAddr> {
    let (&[_, family], rest) = value.split_first_chunk::<2>()?;
    let (port, ip) = rest.split_first_chunk::<2>()?;
    let port = u16::from_be_bytes(masked(port, transaction).try_into().ok()?);
    let ip = masked(ip, transaction);
    let ip: IpAddr = match family {
        1 => Ipv4Addr::from(<[u8; 4]>::try_from(ip).ok()?).into(),
        2 => Ipv6Addr::from(<[u8; 16]>::try_from(ip).ok()?).into(),
        _ => return None,
    };
    Some(SocketAddr::new(ip, port))
}

/// XORs an address, because some NATs rewrite addresses wherever they appear in a packet.
fn masked(bytes: &[u8], transaction: &Transaction) -> Vec<u8> {
    bytes.iter().zip(MAGIC.iter().chain(transaction)).map(|(byte, mask)| byte ^ mask).collect()
}

fn message(packet: &[u8], kind: [u8; 2]) -> Option<(Transaction, &[u8])> {
    let (head, rest) = packet.split_first_chunk::<HEAD_BYTES>()?;
    let (start, transaction) = head.split_first_chunk::<8>()?;
    let length = u16::try_from(rest.len()).ok()?.to_be_bytes();
    let expected = [kind, length, [MAGIC[0], MAGIC[1]], [MAGIC[2], MAGIC[3]]].concat();
    (start[..] == expected).then_some((*transaction.first_chunk()?, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_says_where_the_request_came_from() {
        let id = [7; 12];
        let asked = request(id);
        assert_eq!((asked.len(), request_read(&asked)), (REQUEST_BYTES, Some(id)));
        for (from, seen) in [
            ("192.0.2.1:51820", "192.0.2.1:51820"),
            ("[::ffff:192.0.2.1]:1", "192.0.2.1:1"),
            ("[2001:db8::1]:65535", "[2001:db8::1]:65535"),
        ] {
            let answered = answer(id, from.parse().unwrap());
            assert!(answered.len() <= REQUEST_BYTES);
            assert_eq!(answer_read(&answered), Some((id, seen.parse().unwrap())));
            assert_eq!(request_read(&answered), None);
            for cut in 0..answered.len() {
                assert_eq!(answer_read(&answered[..cut]), None, "{from} {cut}");
            }
        }
    }

    #[test]
    fn the_answer_of_rfc_5769_is_read() {
        // Section 2.2, without the attributes after the address.
        let packet = [
            0x01, 0x01, 0x00, 0x0c, 0x21, 0x12, 0xa4, 0x42, 0xb7, 0xe7, 0xa7, 0x01, 0xbc, 0x34,
            0xd6, 0x86, 0xfa, 0x87, 0xdf, 0xae, 0x00, 0x20, 0x00, 0x08, 0x00, 0x01, 0xa1, 0x47,
            0xe1, 0x12, 0xa6, 0x43,
        ];
        let (_, seen) = answer_read(&packet).unwrap();
        assert_eq!(seen, "192.0.2.1:32853".parse().unwrap());
    }

    #[test]
    fn a_short_request_gets_no_answer() {
        let bare = [&BINDING[..], &[0, 0], &MAGIC, &[7; 12]].concat();
        assert_eq!(request_read(&bare), None);
        assert_eq!(request_read(&[]), None);
        assert_eq!(request_read(&[1; REQUEST_BYTES]), None);
    }
}
