//! The messages, one file for each API of VPP.

pub mod acl;
pub mod control;
pub mod fib;
pub mod ikev2;
pub mod interface;
pub mod ip;
pub mod ip_neighbor;
pub mod ipip;
pub mod ipsec;
pub mod mss_clamp;
pub mod wireguard;

use crate::define::Api;

/// Every API that this crate knows.
pub const ALL: &[Api] = &[
    control::API,
    interface::API,
    ip::API,
    fib::API,
    wireguard::API,
    ipip::API,
    mss_clamp::API,
    ikev2::API,
    acl::API,
    ip_neighbor::API,
    ipsec::API,
];
