//! Deletes entries of the kernel's connection tracking table.

use rustix::net::{AddressFamily, SendFlags, SocketFlags, SocketType, netlink};
use std::io;

/// `IPCTNL_MSG_CT_DELETE` of `NFNL_SUBSYS_CTNETLINK`.
const CT_DELETE: u16 = 0x102;
const NLM_F_REQUEST: u16 = 1;
const CTA_MARK: u16 = 8;
const CTA_MARK_MASK: u16 = 21;
/// `nlmsghdr`, `nfgenmsg` and two attributes.
const MESSAGE_BYTES: u32 = 16 + 4 + 2 * ATTRIBUTE_BYTES as u32;
const ATTRIBUTE_BYTES: u16 = 8;

/// Deletes the entries with exactly this connection mark.
pub fn delete_connections(mark: u32) -> io::Result<()> {
    let mut message = MESSAGE_BYTES.to_ne_bytes().to_vec();
    message.extend(CT_DELETE.to_ne_bytes());
    message.extend(NLM_F_REQUEST.to_ne_bytes());
    // The sequence number, the port id, and an `nfgenmsg` for all address families.
    message.extend([0; 12]);
    for (attribute, value) in [(CTA_MARK, mark), (CTA_MARK_MASK, u32::MAX)] {
        message.extend(ATTRIBUTE_BYTES.to_ne_bytes());
        message.extend(attribute.to_ne_bytes());
        message.extend(value.to_be_bytes());
    }

    let socket = rustix::net::socket_with(
        AddressFamily::NETLINK,
        SocketType::RAW,
        SocketFlags::CLOEXEC,
        Some(netlink::NETFILTER),
    )?;
    rustix::net::send(&socket, &message, SendFlags::empty())?;
    Ok(())
}
