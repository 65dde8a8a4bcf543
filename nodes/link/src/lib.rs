//! What every agent shares: enrolment, mTLS, sync from a checkpoint, local state, the local
//! protocol, and what a daemon does around its work.
//!
//! ```text
//!  token ─► enrol ─► identity ─┐
//!                              ▼
//!  controller ◄─TLS, pinned CA─► ControllerClient ─► sync::follow ─► Session (no I/O) ─► Effect
//!                                                                              │ one transaction
//!  data plane ◄──── feed ◄──── Queue of changes, Store (state.db) ◄────────────┘
//! ```
//!
//! Invariants:
//! - Nothing is trusted on first use: the CA's key is pinned by the token, and every connection is
//!   checked against it.
//! - Private keys are made here and never leave: the device key signs a CSR, the WireGuard key
//!   stays in the data daemon.
//! - Peers and the checkpoint they stand at change in one transaction; the checkpoint never goes
//!   back within an epoch.
//! - What comes from outside is bounded (frames, bodies, peers) and can be an error, never a panic.
//!
//! Start reading at `sync/session.rs` (the rules), then `sync/follow.rs` (the loop around it).
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)
)]

pub mod address_book;
pub mod backoff;
pub mod controller;
pub mod daemon;
pub mod enrol;
pub mod feed;
pub mod https;
pub mod local;
pub mod network_map;
pub mod networks;
pub mod output;
pub mod proxy;
pub mod renew;
pub mod settings;
pub mod store;
pub mod support_bundle;
pub mod sync;
pub mod text;
pub mod tls;

/// Peers that an agent keeps, and that one answer may have it forget: of the largest CVLAN, twice
/// as many may be gone.
pub const PEERS_MAX: usize = 1 << 18;
/// Controller URLs that an agent keeps.
pub const URLS_MAX: usize = 16;
