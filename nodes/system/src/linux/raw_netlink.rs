//! One request of a netlink(7) family for which we have no library. The kernel responds at once.

use netlink_packet_core::{NLM_F_DUMP, NLM_F_REQUEST};
use netlink_sys::Socket;
use std::io;
use std::net::IpAddr;

pub(super) const AF_INET: u8 = 2;
pub(super) const AF_INET6: u8 = 10;
pub(super) const IPPROTO_TCP: u8 = 6;
/// `NLMSG_ERROR` and `NLMSG_DONE`: the types of the message that ends a response.
pub(super) const FINAL_TYPES: [u16; 2] = [2, 3];
/// `struct nlmsghdr`
const HEADER_BYTES: usize = 16;

pub(super) struct RawRequest<'a> {
    pub protocol: i32,
    pub message_type: u16,
    pub flags: u16,
    pub payload: &'a [u8],
}

impl RawRequest<'_> {
    /// Returns the payloads of the responses: one, unless the request is a dump.
    pub fn exchange(&self) -> io::Result<Vec<Vec<u8>>> {
        self.exchange_up_to(usize::MAX)
    }

    /// Abandons a dump once it has at least this many responses.
    pub fn exchange_up_to(&self, count: usize) -> io::Result<Vec<Vec<u8>>> {
        let socket = self.send()?;
        let mut payloads = Vec::new();
        loop {
            let (datagram, _) = socket.recv_from_full()?;
            let mut rest = datagram.as_slice();
            while !rest.is_empty() {
                let (message_type, payload) =
                    take_message(&mut rest).ok_or(io::ErrorKind::InvalidData)?;
                if FINAL_TYPES.contains(&message_type) {
                    return match field(payload, 0).map_or(0, i32::from_ne_bytes) {
                        0.. => Ok(payloads),
                        code => Err(io::Error::from_raw_os_error(-code)),
                    };
                }
                payloads.push(payload.to_vec());
            }
            if self.flags & NLM_F_DUMP == 0 || payloads.len() >= count {
                return Ok(payloads);
            }
        }
    }

    pub fn send(&self) -> io::Result<Socket> {
        let mut message = ((HEADER_BYTES + self.payload.len()) as u32).to_ne_bytes().to_vec();
        message.extend(self.message_type.to_ne_bytes());
        message.extend((NLM_F_REQUEST | self.flags).to_ne_bytes());
        // The sequence number and the port id.
        message.extend([0; 8]);
        message.extend(self.payload);
        let socket = Socket::new(self.protocol)?;
        socket.send(&message, 0)?;
        Ok(socket)
    }
}

fn take_message<'a>(datagram: &mut &'a [u8]) -> Option<(u16, &'a [u8])> {
    let length = u32::from_ne_bytes(field(datagram, 0)?) as usize;
    let message_type = u16::from_ne_bytes(field(datagram, 4)?);
    let payload = datagram.get(HEADER_BYTES..length)?;
    *datagram = datagram.get(length.next_multiple_of(4)..).unwrap_or_default();
    Some((message_type, payload))
}

pub(super) fn field<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}

pub(super) fn address_family(address: IpAddr) -> u8 {
    if address.is_ipv4() { AF_INET } else { AF_INET6 }
}

pub(super) fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

pub(super) fn read_address(family: u8, bytes: &[u8]) -> Option<IpAddr> {
    match family {
        AF_INET => field::<4>(bytes, 0).map(IpAddr::from),
        _ => field::<16>(bytes, 0).map(|octets| IpAddr::from(octets).to_canonical()),
    }
}
