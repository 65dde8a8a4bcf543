//! The operating system abstraction for agents.
//!
//! ```text
//!  tun_device     packets of this machine go through this process
//!  routing        which packets these are
//!  dns_capture    DNS queries that go there too
//!  interfaces     networks that this machine is on
//!  host_routes    its routes, which compete with the tunnel's
//!  network_watch  when they change
//!  changes        when a file or the clock changes
//!  own_networks   those that an exit node keeps out of the internet
//!  packet_filter  packets that this machine forwards for others
//!  tcp_sockets    connections that programs of this machine have open
//!  tailscale      addresses and rules of a Tailscale client
//!  name_table     names that all programs of this machine know
//!                     │ each: a trait or functions, and types that are the same everywhere
//!                     ▼
//!  platform       linux/ implements them, and exports each by the name that the files above use
//! ```
//! To support another operating system, add a directory beside `linux/` and a line below. The
//! top-level files define everything that it must implement.
//!
//! Routes, rules and names are decided elsewhere, without I/O: `cvlan-tunnel`, `cvlan-client`.
//!
//! `heartbeat` and `tick` need no platform. `resolved` (systemd-resolved) and `helper` (requests to root) exist only on Linux.
//!
//! Deliberately absent: the service manager. `cvlan-notify` signals readiness, which the controller
//! needs without the rest of this crate.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)
)]

pub mod changes;
pub mod dns_capture;
pub mod heartbeat;
pub mod host_routes;
pub mod interfaces;
pub mod name_table;
pub mod network_watch;
pub mod own_networks;
pub mod packet_filter;
pub mod routing;
pub mod tailscale;
pub mod tcp_sockets;
pub mod tick;
pub mod tun_device;

#[cfg(target_os = "linux")]
#[path = "linux/mod.rs"]
mod platform;

#[cfg(target_os = "linux")]
pub use platform::{helper, resolved};
