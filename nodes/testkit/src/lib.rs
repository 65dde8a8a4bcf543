//! The test kit that starts real controllers, for the tests of `nodes/controller` and `cli` and for the
//! simulation's torture tests and benchmarks.
//!
//! ```text
//! program ─► command ─► Member: a controller as a process, with a directory and ports of its own
//!                                  ▲ Machine: an agent, with a certificate and a stream; VRouter: likewise
//! ```
//! To run a controller inside the test's own process, use `cvlan_controller::process::start`.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)]

pub mod capture;
pub mod credentials;
mod flows;
mod host;
mod machine;
mod member;
pub mod namespaces;
mod oidc;
mod process;
mod step_ca;
mod tailscale;
mod vpp;
mod vrouter;
mod wait;
mod webhook;

pub use flows::{FlowReporter, flow_batch, flow_record};
pub use host::DebianHost;
pub use machine::{
    AgentListener, Machine, Sync, crypto_provider, http_client, install_tls_provider, is_transient,
    random, tls_connect, wg_key, wg_key_of,
};
pub use member::{LISTEN_FLAGS, Member, announced, command, start};
pub use namespaces::Netns;
pub use oidc::{
    Browser, BrowserResponse, OidcProvider, PKCE_CHALLENGE, PKCE_VERIFIER, sso_login, sso_start_url,
};
pub use process::{Process, free_ports, program};
pub use step_ca::{StepCa, web_certificate};
pub use tailscale::{Tailscale, TailscaleRelease};
pub use vpp::RealVpp;
pub use vrouter::{VRouter, request_as, vrouter_join_body};
pub use wait::{TEST_TIMEOUT, poll, until, until_blocking, until_true};
pub use webhook::{WEBHOOK_PATH, WebhookReceiver, WebhookRequest};

use std::io::Write;
use std::path::PathBuf;

/// Reports that a test cannot run on this machine. `make test` lists these lines at its end.
/// A timeout is a failure, never a reason to skip.
#[allow(clippy::explicit_write)]
pub fn skip(why: &str) {
    // The test harness captures `eprintln!`, and shows it only after a failure.
    writeln!(std::io::stderr(), "\nSKIPPED: {why}").unwrap();
}

/// The directory into which `deploy/test/install.sh` installs.
pub fn tools_dir() -> Option<PathBuf> {
    let default = || Some(std::env::home_dir()?.join(".cache"));
    let cache = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from).or_else(default)?;
    Some(cache.join("cvlan/tools"))
}
