//! Answers the registration of an app, whose machine key the listener has authenticated.
//!
//! ```text
//!  a logout ───────────► the node is cut off, or removed if it is ephemeral
//!  a known node key ───► its status; no event, and no use of a token
//!  a token ────────────► a login in the log
//!  a follow-up ────────► waits until a user has confirmed the login, at any controller
//!  none of these ──────► a login URL; no event
//! ```

use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::base::random::uuid_sorted;
use crate::base::rate_limits::address_key;
use crate::service::App;
use crate::service::agents::apps::ticket::{TICKET_LIFETIME_MS, Ticket, keys_digest};
use crate::service::agents::register::record_rejection;
use crate::service::observations::logins::{self, Account, LoginAttempt, LoginMethod};
use cvlan_core::crypto::public_key::check_wg_key;
use cvlan_core::id::{NodeId, WgKey};
use cvlan_core::name::{TAGS_MAX, name_check, sanitize_text};
use cvlan_core::node::app::{app_disabled, apps_off};
use cvlan_core::node::app_login::{AppLogin, Credential};
use cvlan_core::node::{MachineInfo, Node, NodeCommand, Status};
use cvlan_core::rules::LEVEL_9;
use cvlan_core::state::app::MachineKey;
use cvlan_core::token::{token_parse, token_verify};
use cvlan_core::{Actor, Command, Meta};
use cvlan_proto::v1;
use http::StatusCode;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Polling costs the same however busy the log is.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A follow-up then gets its URL again. Its repetition proves that the client is still there.
const FOLLOWUP_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// Maximum number of characters kept of each text that an app reports. A login URL carries them.
const REPORTED_MAX: usize = 64;

pub struct Registration {
    pub machine_key: MachineKey,
    pub node_key: WgKey,
    /// The key that the client discards if this registration succeeds.
    pub old_node_key: Option<WgKey>,
    pub token: Option<String>,
    /// The login URL that the client has shown to its user.
    pub followup_url: Option<String>,
    pub is_logout: bool,
    pub hostname: String,
    pub os: String,
    pub version: String,
    /// From `--advertise-tags`.
    pub tags: Vec<String>,
    /// The path of the server's URL in the client: empty, /TENANT or /TENANT/CVLAN.
    pub path_hint: String,
    pub source: IpAddr,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The node may still await approval.
    Admitted(NodeId),
    SignIn {
        url: String,
    },
    /// The client needs a new node key.
    KeyExpired,
}

/// A 4xx problem is a refusal for the app's user. After any other, the client should retry.
pub async fn register(app: &App, request: Registration) -> Result<Outcome, Problem> {
    let outcome = request.answer(app).await;
    if let Err(problem) = &outcome
        && problem.status.is_client_error()
    {
        let MachineInfo { hostname, os, agent_version, .. } = request.machine();
        let refusal = v1::Refusal {
            source: request.source.to_string(),
            hostname,
            os,
            agent_version,
            member_id: app.member.0,
            ..Default::default()
        };
        let token = request.token.as_deref().and_then(|it| token_parse(it).ok());
        record_rejection(app, refusal, token, problem);
    }
    outcome
}

impl Registration {
    async fn answer(&self, app: &App) -> Result<Outcome, Problem> {
        app.require_level(LEVEL_9)?;
        check_wg_key(&self.node_key)?;
        // An active app restarts without a leader. A stale state must not send any other app to a login.
        if self.is_logout
            || self.node(app, &self.node_key).is_none_or(|it| it.status != Status::Active)
        {
            app.newest_head().await?;
        }
        if self.is_logout {
            self.log_out(app, &self.node_key).await?;
            return Ok(Outcome::KeyExpired);
        }

        if self.node(app, &self.node_key).is_none() {
            match (&self.token, &self.followup_url) {
                (Some(token), _) => self.log_in(app, token).await?,
                (None, Some(url)) if self.wait_for_confirmation(app, url).await? => {
                    return Ok(Outcome::SignIn { url: url.clone() });
                }
                (None, _) => {}
            }
        }
        let Some(node) = self.node(app, &self.node_key) else { return self.start_login(app) };
        let outcome = outcome_for(&node)?;

        // A login as another user, or into another CVLAN, leaves the earlier node with a discarded key.
        if let Some(old) = self.old_node_key.filter(|it| *it != self.node_key) {
            self.log_out(app, &old).await?;
        }
        Ok(outcome)
    }

    fn node(&self, app: &App, node_key: &WgKey) -> Option<Arc<Node>> {
        app.log.head().state.app_by_keys(&self.machine_key, node_key).cloned()
    }

    fn machine(&self) -> MachineInfo {
        let clean =
            |text: &str| sanitize_text(&text.chars().take(REPORTED_MAX).collect::<String>());
        MachineInfo {
            hostname: clean(&self.hostname),
            os: clean(&self.os),
            agent_version: clean(&self.version),
            endpoints: Vec::new(),
        }
    }

    async fn execute(&self, app: &App, actor: Actor, command: NodeCommand) -> Result<(), Problem> {
        let meta = Meta { actor, source: self.source.to_string(), ..Meta::default() };
        app.command(meta, Command::Node(command)).await.map(drop)
    }

    async fn log_in(&self, app: &App, token: &str) -> Result<(), Problem> {
        let mut attempt = LoginAttempt::new(LoginMethod::App, self.source);
        let result = self.use_token(app, token, &mut attempt).await;
        if result.is_ok()
            && let Some(node) = self.node(app, &self.node_key)
        {
            attempt.set_node(&app.log.head().state, &node);
        }
        logins::record(app, &attempt, result.as_ref().err()).await;
        result
    }

    async fn use_token(
        &self,
        app: &App,
        token: &str,
        attempt: &mut LoginAttempt,
    ) -> Result<(), Problem> {
        let token = token_parse(token)?;
        let head = app.log.head();
        attempt.account = Account::unknown_in(&head.state, token.tenant());
        token_verify(&head.state, &token, now_ms())?;

        let login = AppLogin {
            id: NodeId(uuid_sorted(now_ms())),
            tenant: token.tenant(),
            machine_key: self.machine_key,
            node_key: self.node_key,
            machine: self.machine(),
            credential: Credential::Token { id: token.token(), key: token.key() },
        };
        self.execute(app, Actor::Token(token.token()), NodeCommand::AppLogin(Box::new(login))).await
    }

    async fn log_out(&self, app: &App, node_key: &WgKey) -> Result<(), Problem> {
        let Some(node) = self.node(app, node_key).filter(|it| !it.is_logged_out()) else {
            return Ok(());
        };
        let logout =
            NodeCommand::AppLogout { tenant: node.tenant, id: node.id, node_key: *node_key };
        self.execute(app, Actor::Node(node.id, node.name.to_string()), logout).await
    }

    fn start_login(&self, app: &App) -> Result<Outcome, Problem> {
        let valid_tags = self.tags.iter().filter(|tag| name_check("tag", tag).is_ok());
        let head = app.log.head();
        let ticket = Ticket {
            machine_key: self.machine_key,
            node_key: self.node_key,
            machine: self.machine(),
            tags: valid_tags.take(TAGS_MAX).cloned().collect(),
            source: self.source.to_canonical(),
            expires_ms: now_ms() + TICKET_LIFETIME_MS,
            keys_digest: keys_digest(&head.state, &self.machine_key),
            seq: head.seq,
        };
        Ok(Outcome::SignIn { url: ticket.url(app, &self.path_hint)? })
    }

    /// Returns true if the URL still awaits its confirmation. An invalid one is no error, because the client would repeat it for ever.
    async fn wait_for_confirmation(&self, app: &App, url: &str) -> Result<bool, Problem> {
        let is_own =
            |it: &Ticket| it.machine_key == self.machine_key && it.node_key == self.node_key;
        let Some(ticket) = Ticket::of_url(app, url).ok().filter(is_own) else { return Ok(false) };

        let busy = |detail: &'static str| {
            Problem::retry_later(StatusCode::SERVICE_UNAVAILABLE, "busy", detail, 5)
        };
        let slot = app.quotas.app_logins.try_acquire(address_key(self.source));
        let _slot = slot.ok_or_else(|| busy("too many apps are waiting for a login; try again"))?;

        let is_unchanged =
            || keys_digest(&app.log.head().state, &self.machine_key) == ticket.keys_digest;
        let started = Instant::now();
        while is_unchanged() {
            app.app_maps.waiting.record(self.node_key);
            if *app.lifecycle.draining.borrow() {
                return Err(busy("this controller is shutting down; try again"));
            }
            if started.elapsed() >= FOLLOWUP_TIMEOUT {
                return Ok(true);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(false)
    }
}

/// A refused client retries by itself, so it reconnects when the cause ends.
fn outcome_for(node: &Node) -> Result<Outcome, Problem> {
    match node.status {
        Status::Disabled => Err(app_disabled().into()),
        Status::AppsOff => Err(apps_off().into()),
        Status::OwnerDisabled => {
            let detail = "the owner of this machine is disabled or deleted; ask an administrator";
            Err(Problem::new(StatusCode::FORBIDDEN, "node_disabled", detail))
        }
        Status::Expired => Ok(Outcome::KeyExpired),
        Status::PendingApproval if node.is_logged_out() => Ok(Outcome::KeyExpired),
        Status::Active | Status::PendingApproval => Ok(Outcome::Admitted(node.id)),
    }
}
