//! The test kit that starts real controllers, for the tests of `nodes/api` and `cli` and for the
//! simulation's torture tests and benchmarks.
//!
//! ```text
//! program ─► command ─► Member: a controller as a process, with a directory and ports of its own
//!                                  ▲ Machine: an agent, with a certificate and a stream; VRouter: likewise
//! ```
//! To run a controller inside the test's own process, use `cvlan_api::process::start`.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

pub mod credentials;
mod host;
mod machine;
mod member;
mod oidc;
mod process;
mod step_ca;
mod vrouter;
mod wait;
mod webhook;

pub use host::DebianHost;
pub use machine::{
    AgentListener, Machine, Sync, crypto_provider, http_client, install_tls_provider, is_transient,
    random, tls_connect, wg_key, wg_key_of,
};
pub use member::{LISTEN_FLAGS, Member, announced, command, start};
pub use oidc::{
    Browser, BrowserResponse, OidcProvider, PKCE_CHALLENGE, PKCE_VERIFIER, sso_login, sso_start_url,
};
pub use process::{Process, free_ports, program};
pub use step_ca::{StepCa, web_certificate};
pub use vrouter::{VRouter, request_as, vrouter_join_body};
pub use wait::{TEST_TIMEOUT, poll, until, until_blocking, until_true};
pub use webhook::{WEBHOOK_PATH, WebhookReceiver, WebhookRequest};

use std::io::Write;

/// Reports that a test cannot run on this machine. `make test` lists these lines at its end.
/// A timeout is a failure, never a reason to skip.
#[allow(clippy::explicit_write)]
pub fn skip(why: &str) {
    // The test harness captures `eprintln!`, and shows it only after a failure.
    writeln!(std::io::stderr(), "\nSKIPPED: {why}").unwrap();
}
