//! TCP MSS clamping, so that the packets of TCP connections fit into a tunnel.
//!
//! Disable it before deleting an interface. VPP 24.10 keeps the setting under the interface's
//! index, and the next interface with that index cannot be clamped.

use crate::define::{api, flags};

flags! {
    /// The directions in which the MSS is clamped.
    MssClampDir: u8 {
        RX = 1,
        TX = 2,
    }
}

api! {
    /// The plugin `mss_clamp`.
    "mss_clamp"

    /// Sets the maximum segment size on an interface. The default directions disable clamping.
    #[derive(Copy, Default, Eq)]
    call MssClampEnableDisable = mss_clamp_enable_disable "d31b44e3" {
        sw_if_index: u32,
        ipv4_mss: u16,
        ipv6_mss: u16,
        ipv4_direction: MssClampDir,
        ipv6_direction: MssClampDir,
    }

    /// Lists the interfaces with MSS clamping.
    #[derive(Copy, Default, Eq)]
    get MssClampGet = mss_clamp_get "47250981" {
        /// The pagination cursor, which the client sets.
        cursor: Option<u32>,
        sw_if_index: Option<u32>,
    }
    -> #[derive(Copy, Default, Eq)]
    MssClampDetails = mss_clamp_details "d3a4de61" {
        sw_if_index: u32,
        ipv4_mss: u16,
        ipv6_mss: u16,
        ipv4_direction: MssClampDir,
        ipv6_direction: MssClampDir,
    }
}
