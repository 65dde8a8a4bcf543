//! The machine agent: `cvland`, the data daemon, and `cvlan-ctrl`, the control daemon.
//!
//! ```text
//!  controller ◄── sync ──► cvlan-ctrl ── Configure, Patch ──► cvland ◄── WireGuard ──► other machines
//!                           state.db         unix socket       wg.key, last configuration
//! ```
//!
//! They are separate processes so that traffic depends only on the data daemon. `cvland` needs the
//! privilege to create a TUN device, and speaks only WireGuard. `cvlan-ctrl` talks to the
//! controllers and is unprivileged.
//!
//! Invariants:
//! - `cvland` starts from its saved configuration alone; `cvlan-ctrl` resumes from its saved
//!   checkpoint alone.
//! - Neither loses anything when the other, or the controller, is restarted.
//! - The WireGuard private key never leaves `cvland`.
//!
//! `cvlancli` (`tool/`) is the user's interface to both. In userspace mode, `cvland` provides a
//! proxy instead of a TUN device (`userspace/`).
//!
//! Start reading at `cvland/mod.rs`, then `ctrl/mod.rs`.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)
)]

mod controller_udp;
pub mod ctrl;
pub mod cvland;
pub mod lock;
pub mod names_mode;
pub mod preferences;
mod removal_mark;
pub mod ssh;
mod state_file;
pub mod tool;
pub mod update;
pub mod userspace;
