//! HTTPS client for a cluster's controllers. It pins the CA and authenticates as the context's user
//! or with the API key from the environment.
//!
//! ```text
//!  command ─► access token (refreshed near expiry) ─► request, reads with Cvlan-Checkpoint ─► response or problem
//!                       ▲                                        │
//!                       └──────────── context ◄── the response's checkpoint, new tokens
//! ```
//! Invariants: nothing is sent to a server whose chain does not lead to a trusted CA. Each write
//! has its own `Idempotency-Key`, so retries take effect only once. A request is retried after
//! `Retry-After`, and after a refused or broken connection. A context's reads reflect everything it
//! has read or written before.

mod call;
mod send;
mod session;
mod stream;

pub use call::request_body;
pub use stream::next_chunk;

use crate::Global;
use crate::api::context_store::Context;
use crate::api::environment::{Origin, api_key_from_env, select_context, tenant_from_env};
use crate::api::tls::{pinned_config, system_config};
use crate::failure::Failure;
use crate::output::print::print_message;
use cvlan_link::https::{HttpsClient, HttpsOptions};
use cvlan_link::proxy::Proxy;
use cvlan_proto::v1::{CaStatus, Member};
use std::time::Duration;

/// Maximum number of items per page; also the controller's limit.
pub const PAGE_MAX: usize = 1000;
/// Maximum number of items that one command lists. Larger sets need a filter.
pub const LIST_MAX: usize = 100_000;
/// Response timeout. It does not apply to `log verify`.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// Connect timeout. The shorter one applies if there are other controllers to try.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const FAILOVER_CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// An authenticated client for a controller.
pub struct Client {
    https: HttpsClient,
    origin: Origin,
    /// Whether the next request has to fetch a checkpoint first.
    needs_checkpoint: bool,
    pub context: Context,
    /// Takes precedence over the context's session; empty if unset.
    api_key: String,
    /// `--at`.
    at: Option<String>,
    reason: String,
    if_revision: Option<u64>,
    /// The rollback timer of the next write, in seconds.
    pub confirm_within: Option<u64>,
    no_timeout: bool,
    /// Whether the warning that the context cannot be saved has been printed.
    save_warning_shown: bool,
}

impl Client {
    /// Opens a client for the controller that flags, variables or the current context select.
    pub fn open(global: &Global) -> Result<Self, Failure> {
        let (mut context, origin) = select_context(global)?;
        context.tenant = tenant_from_env().unwrap_or(context.tenant);
        Self::open_context(context, origin, global)
    }

    /// Like `open`, for a command that changes the saved context.
    pub fn open_saved(global: &Global) -> Result<Self, Failure> {
        match select_context(global)? {
            (_, Origin::Variables) => {
                Err(Failure::usage("this command changes a saved context, but CVLAN_URL is set")
                    .hint("unset CVLAN_URL, or name the context with --context"))
            }
            (context, origin) => Self::open_context(context, origin, global),
        }
    }

    fn open_context(context: Context, origin: Origin, global: &Global) -> Result<Self, Failure> {
        let (reason, if_revision) = (global.reason.clone().unwrap_or_default(), global.if_revision);
        let client = Self::new(context, origin, global)?.with_api_key(api_key_from_env()?);
        Ok(Self { reason, if_revision, ..client })
    }

    /// Authenticates requests with this API key, unless it is empty.
    pub fn with_api_key(self, api_key: String) -> Self {
        Self { api_key, ..self }
    }

    /// Creates a client for a context that is not saved yet.
    pub fn for_context(context: Context, global: &Global) -> Result<Self, Failure> {
        Self::new(context, Origin::Arguments, global)
    }

    fn new(context: Context, origin: Origin, global: &Global) -> Result<Self, Failure> {
        let is_from_variables = matches!(origin, Origin::Variables);
        let tls = match context.ca_pin.as_str() {
            "" if is_from_variables => system_config()?,
            pin => pinned_config(pin)?,
        };
        let connect_timeout =
            if context.urls.is_empty() { CONNECT_TIMEOUT } else { FAILOVER_CONNECT_TIMEOUT };
        let options = HttpsOptions {
            user_agent: concat!("cvlanctl/", env!("CARGO_PKG_VERSION")),
            connect_timeout,
            idle_connections_max: 1,
        };
        // HTTPS_PROXY is ignored here: controllers are often reached without that proxy.
        let proxy = Proxy::from_setting(global.proxy.as_deref().unwrap_or_default());
        let proxy = proxy.map_err(|error| Failure::usage(error.to_string()))?;
        let https = HttpsClient::new(&tls, options, proxy)
            .map_err(|e| Failure::from_request_error(&context.url, &e))?;
        Ok(Self {
            https,
            origin,
            needs_checkpoint: is_from_variables,
            context,
            api_key: String::new(),
            at: global.at.clone(),
            reason: String::new(),
            if_revision: None,
            confirm_within: global.confirm_within,
            no_timeout: false,
            save_warning_shown: false,
        })
    }

    /// Makes subsequent writes conditional on this revision, unless the command specifies another.
    pub fn expect_revision(&mut self, revision: u64) {
        self.if_revision.get_or_insert(revision);
    }

    pub fn expects_revision(&self) -> bool {
        self.if_revision.is_some()
    }

    /// Clears the revision precondition, because subsequent writes target other resources.
    pub fn expect_any_revision(&mut self) {
        self.if_revision = None;
    }

    /// Disables the response timeout.
    pub fn without_timeout(self) -> Self {
        Self { no_timeout: true, ..self }
    }

    /// Saves the API URLs of all cluster members.
    pub fn save_member_urls(&mut self, members: &[Member]) -> Result<(), Failure> {
        let urls: Vec<_> = members.iter().flat_map(|member| member.api_urls.clone()).collect();
        self.update_context(|c| c.set_controller_urls(&urls))
    }

    /// Pins the active CA for subsequent commands, unless a controller still presents the previous
    /// one.
    pub fn pin_active_ca(&mut self, status: &CaStatus) {
        let is_presented = status.waiting.iter().all(|one| one.kind != "member");
        if is_presented && !status.fingerprint.is_empty() {
            self.try_update_context(|c| c.ca_pin.clone_from(&status.fingerprint));
        }
    }

    /// Like `update_context`, but only warns if the file cannot be written, for example on a full
    /// disk.
    fn try_update_context(&mut self, change: impl Fn(&mut Context)) {
        if let Err(failure) = self.update_context(change) {
            if !self.save_warning_shown {
                print_message(&format!("warning: {failure}"));
            }
            self.save_warning_shown = true;
        }
    }

    /// Applies a change to the context, and saves it if anything changed.
    pub fn update_context(&mut self, change: impl Fn(&mut Context)) -> Result<(), Failure> {
        let before = self.context.clone();
        change(&mut self.context);
        let (Origin::Saved(store, name), true) = (&self.origin, before != self.context) else {
            return Ok(());
        };
        store.change(|contexts| {
            // A context that was deleted meanwhile stays deleted.
            if let Some(saved) = contexts.contexts.get_mut(name) {
                change(saved);
            }
            Ok(())
        })
    }
}
