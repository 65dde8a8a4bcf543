//! Registration tokens. This is the only place where their secrets are generated and returned.

use crate::service::call::{Call, Reply};
use crate::service::collection::{Rendered, Source};
use cvlan_core::id::{KeyId, NodeId, TokenId};
use cvlan_core::install_command::{SCRIPT, install_command};
use cvlan_core::state::TenantState;
use cvlan_core::token::{Token, TokenCommand, token_sign, token_unknown};
use cvlan_core::{Actor, Command, Meta};
use cvlan_describe::lock_notes::{lock_warning, locked_machines};
use cvlan_operations as op;
use cvlan_proto::v1::{self, TokenClaims};
use cvlan_runtime::base::clock::now_ms;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::base::random::uuid;
use cvlan_runtime::base::urls::is_local;
use cvlan_runtime::security::cluster_keys::purpose;
use cvlan_runtime::service::agents::apps;
use cvlan_runtime::service::app::creator;
use cvlan_runtime::service::maintenance::tokens::delete_where;
use cvlan_runtime::service::{App, Caller, Output};
use std::sync::Arc;
use std::time::Duration;

/// How long an expired token stays listed, in ms: 30 days.
const RETENTION_MS: u64 = 30 * 24 * 3_600_000;
/// Interval between sweeps of old tokens, and the maximum number deleted per batch.
const SWEEP_INTERVAL: Duration = Duration::from_secs(3600);
const SWEEP_BATCH_MAX: usize = 1_000;

/// Lists a page of the tenant's tokens.
pub async fn list(Call { cx, .. }: Call<op::TokenList>) -> Reply<v1::TokenList> {
    let list_params = &cx.list_request();
    let tenant = cx.tenant_id();
    let query = list_params.query(Some(cx.tenant()?))?;
    let mut page = cx.app.page(list_params, move |v| v.tokens(tenant, &query)).await?;
    let ids = page.body.items.iter().map(|token| TokenId::of(&token.id).0);
    let head = list_params.head(&cx.app);
    let creators = creator::of(&cx.app, &head.state, list_params.tenant, ids).await?;
    let tenant = head.state.tenants.get(&tenant);
    for token in &mut page.body.items {
        if let Some(tenant) = tenant
            && let Some(current) = tenant.tokens.get(&TokenId::of(&token.id))
        {
            *token = tenant.token_proto(current, list_params.time.clock_ms());
        }
        token.created_by = creators.get(&TokenId::of(&token.id).0).cloned();
    }
    Ok(page.map(|p| v1::TokenList { items: p.items, next_cursor: p.next_cursor }))
}

fn find<'a>(tenant: &'a TenantState, id: &str) -> Result<&'a Token, Problem> {
    let found = id.parse().ok().and_then(|id: TokenId| tenant.tokens.get(&id));
    Ok(found.ok_or_else(token_unknown)?)
}

/// The response to a creation by `actor`, without the secret.
pub fn render_created(
    source: Source<'_>,
    actor: &Actor,
    id: TokenId,
) -> Result<Rendered<v1::TokenCreateResponse>, Problem> {
    let token = source.tenant().and_then(|it| it.tokens.get(&id)).ok_or_else(token_unknown)?;
    let created_by = creator::from_actor(actor);
    let body = v1::TokenCreateResponse {
        token: Some(v1::Token { created_by, ..token.to_proto(source.time.clock_ms()) }),
        shown_once: true,
        ..Default::default()
    };
    Ok(Rendered { body, revision: token.revision.0 })
}

/// Gets a token by ID.
pub async fn get(Call { cx, path, .. }: Call<op::TokenGet>) -> Reply<v1::Token> {
    let tenant = cx.tenant()?;
    let token = find(tenant, &path.token)?;
    let created_by =
        creator::of_one(&cx.app, &cx.head.state, tenant.record.id, Some(token.id.0)).await;
    let body = v1::Token { created_by, ..tenant.token_proto(token, cx.read_time().clock_ms()) };
    Ok(cx.read(body).revision(token.revision.0))
}

/// The tenant's signing key that the controllers hold.
pub(in crate::service) struct TokenSigner {
    pub key: KeyId,
    seed: [u8; 32],
}

impl TokenSigner {
    pub(in crate::service) fn of(app: &App, tenant_state: &TenantState) -> Result<Self, Problem> {
        let server_key =
            tenant_state.record.signing_keys.iter().find_map(|k| Some((k.id, k.seed.as_ref()?)));
        let (key, sealed) = server_key
            .ok_or_else(|| Problem::internal("the tenant has no server-held signing key"))?;
        let seed = app
            .security
            .cluster_keys
            .require()?
            .cluster
            .open(purpose::SIGNING_SEED, sealed)
            .map_err(Problem::internal)?;
        let seed =
            seed.try_into().map_err(|_| Problem::internal("a signing seed is not 32 bytes"))?;

        Ok(Self { key, seed })
    }

    /// The text of a token: cvj_…
    pub(in crate::service) fn sign(
        &self,
        app: &App,
        tenant: &TenantState,
        token: &Token,
    ) -> String {
        let claims = TokenClaims {
            token_id: token.id.0.as_bytes().to_vec(),
            tenant_id: token.tenant.0.as_bytes().to_vec(),
            cvlan_id: token.cvlan.0.as_bytes().to_vec(),
            key_id: self.key.0.as_bytes().to_vec(),
            expires_at: token.expires_ms / 1000,
            max_uses: token.max_uses,
            tags: token.tags.to_vec(),
            urls: app.log.head().state.node_urls(),
            ca_spki_sha256: app.security.ca.now().spki_sha256().to_vec(),
            tenant_slug: tenant.record.slug.to_string(),
        };
        token_sign(&claims, &self.seed)
    }
}

pub async fn create(
    Call { cx, body, .. }: Call<op::TokenCreate>,
) -> Reply<v1::TokenCreateResponse> {
    issue(&cx.app, cx.caller()?, cx.tenant()?, body).await
}

/// Creates a token and returns it with its secret.
pub(in crate::service) async fn issue(
    app: &App,
    caller: &Caller,
    tenant_state: &TenantState,
    body: v1::TokenCreateRequest,
) -> Result<Output<v1::TokenCreateResponse>, Problem> {
    if body.expires_in_seconds == 0 {
        let detail =
            "every token must expire; set expiresInSeconds to between 60 and 31622400 (one year)";
        return Err(Problem::invalid("expiry_invalid", detail));
    }
    let signer = TokenSigner::of(app, tenant_state)?;
    let (tenant, id) = (tenant_state.record.id, TokenId(uuid()));
    let level = app.log.head().feature_level;
    let command = TokenCommand::create(tenant_state, level, (id, signer.key), body)?;
    let response = app.write(caller, Command::Token(command)).await?;

    let head = app.log.head();
    let token = head
        .state
        .tenants
        .get(&tenant)
        .and_then(|t| t.tokens.get(&id))
        .ok_or_else(token_unknown)?;
    let urls = head.state.node_urls();
    let secret = signer.sign(app, tenant_state, token);
    let admits_apps = token.admits_apps() && tenant_state.app_cvlans.contains(&token.cvlan);
    let app_command = admits_apps.then(|| {
        format!("tailscale up --login-server {} --auth-key {secret}", apps::login_server(app))
    });
    let install_line = command_for_install(app, &secret, &urls).await;
    let created = render_created(Source::of(app, &head, tenant), &caller.actor(), id)?;
    let mut warnings = warnings(&urls);
    warnings
        .extend(created.body.token.as_ref().and_then(|it| replacement_warning(tenant_state, it)));
    Ok(created.written(app, &response, id).map(|body| v1::TokenCreateResponse {
        install_line,
        secret,
        app_command,
        warnings,
        shown_once: false,
        ..body
    }))
}

/// The machine that replaces a node has another key.
fn replacement_warning(tenant: &TenantState, token: &v1::Token) -> Option<String> {
    let node = tenant.nodes.get(&NodeId::of(token.replaces_id.as_ref()?))?;
    let locked = Vec::from_iter(locked_machines(tenant, node.cvlan).map(|it| &*it.name));
    lock_warning(&node.name, &locked)
}

/// Builds the install command for this token. Empty if this controller has no packages to serve.
async fn command_for_install(app: &App, secret: &str, urls: &[String]) -> String {
    let name = SCRIPT.rsplit('/').next().unwrap_or_default();
    let script = tokio::fs::read_to_string(app.site.install.join(name)).await.ok();
    let command_for_install =
        script.filter(|_| !urls.is_empty()).map(|script| install_command(&script, secret, urls));
    command_for_install.unwrap_or_default()
}

/// Revokes a token. Nodes that enrolled with it are not affected.
pub async fn delete(Call { cx, path, .. }: Call<op::TokenDelete>) -> Reply {
    let id = find(cx.tenant()?, &path.token)?.id;
    cx.write(Command::Token(TokenCommand::Delete { tenant: cx.tenant_id(), id })).await
}

/// Deletes tokens that expired long before `now_ms`, with their records of the machines that they
/// enrolled. Returns their number.
pub async fn sweep(app: &App, now_ms: u64) -> Result<usize, Problem> {
    let is_past_retention = |token: &Token| token.expires_ms.saturating_add(RETENTION_MS) < now_ms;
    let meta = Meta { reason: "it expired more than 30 days ago".to_owned(), ..Meta::default() };
    delete_where(app, is_past_retention, SWEEP_BATCH_MAX, &meta).await
}

/// Periodically sweeps old tokens while this member is the leader. Runs until dropped.
pub async fn run_sweeper(app: Arc<App>) {
    loop {
        tokio::time::sleep(SWEEP_INTERVAL).await;
        while app.log.is_leader() {
            // Use the earlier of log time and the clock, so that neither a clock jump nor a former
            // leader's fast clock deletes tokens early.
            match sweep(&app, app.log.head().time_ms.min(now_ms())).await {
                Ok(SWEEP_BATCH_MAX) => {}
                Ok(_) => break,
                Err(problem) => {
                    tracing::info!(code = problem.code, detail = %problem.detail, "failed to delete old tokens");
                    break;
                }
            }
        }
    }
}

/// Warns about advertised URLs that other machines cannot reach.
fn warnings(urls: &[String]) -> Vec<String> {
    let warning = |url| {
        format!(
            "the advertised node URL {url} is reachable only from this host; start cvlan-api \
             with --node-listen 0.0.0.0:8444 --advertise-node https://HOST:8444, then create a \
             new token"
        )
    };
    urls.iter().filter(|url| is_local(url)).map(warning).collect()
}
