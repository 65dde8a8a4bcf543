//! The messages, one file for each API of VPP.

pub mod af_packet;
pub mod control;
pub mod fib;
pub mod ikev2;
pub mod interface;
pub mod ip;
pub mod ipip;
pub mod mss_clamp;
pub mod nat44_ed;
pub mod tap;
pub mod wireguard;

use crate::define::Api;

/// Every API that this crate knows.
pub const ALL: &[Api] = &[
    control::API,
    interface::API,
    ip::API,
    fib::API,
    wireguard::API,
    af_packet::API,
    tap::API,
    ipip::API,
    mss_clamp::API,
    nat44_ed::API,
    ikev2::API,
];
