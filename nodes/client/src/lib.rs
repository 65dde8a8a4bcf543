//! A machine: `cvland`, the data daemon, and `cvlan-ctrl`, the control daemon.
//!
//! ```text
//!  controller ◄── sync ──► cvlan-ctrl ── Configure, Patch ──► cvland ◄── WireGuard ──► other machines
//!                           state.db         unix socket       wg.key, last configuration
//! ```
//!
//! Two processes, so that traffic depends on nothing but the one that carries it: `cvland` needs
//! the right to make a TUN device and nothing from the network but WireGuard; `cvlan-ctrl` talks to
//! the world and needs no privilege.
//!
//! Invariants:
//! - `cvland` comes up from its last configuration alone; `cvlan-ctrl` goes on from its last
//!   checkpoint alone.
//! - Neither loses anything when the other, or the controller, is restarted.
//! - The WireGuard private key never leaves `cvland`.
//!
//! `cvlancli` (`tool/`) asks both for people. On a machine without rights, `cvland` has a proxy in the place of a TUN
//! device (`userspace/`).
//!
//! Start reading at `cvland/mod.rs`, then `ctrl/mod.rs`.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)
)]

pub mod ctrl;
pub mod cvland;
pub mod tool;
pub mod update;
pub mod userspace;
