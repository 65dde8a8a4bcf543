//! The form in which VPP gets a peer's IPv4 prefixes.
//!
//! VPP keeps an IPv4 address as `::a.b.c.d`, and compares an IPv4 prefix with the last 32 bits of
//! any address. A peer with 10.0.0.9/32 could therefore send from `fd12::10.0.0.9`, and receive its
//! packets. The IPv6 prefix `::10.0.0.9/128` matches the same IPv4 address in all 128 bits.

use std::net::{IpAddr, Ipv4Addr};

use vpp_api_client::Prefix;

/// The leading zero bits of an IPv4-compatible address (RFC 4291, section 2.5.5.1).
const PADDING_BITS: u8 = 96;

pub(crate) fn to_vpp(prefix: Prefix) -> Prefix {
    match prefix.address {
        IpAddr::V4(address) => {
            Prefix { address: address.to_ipv6_compatible().into(), len: prefix.len + PADDING_BITS }
        }
        IpAddr::V6(_) => prefix,
    }
}

pub(crate) fn from_vpp(prefix: Prefix) -> Prefix {
    let IpAddr::V6(address) = prefix.address else { return prefix };
    match (u32::try_from(address.to_bits()), prefix.len.checked_sub(PADDING_BITS)) {
        (Ok(bits), Some(len)) => Prefix { address: Ipv4Addr::from(bits).into(), len },
        _ => prefix,
    }
}
