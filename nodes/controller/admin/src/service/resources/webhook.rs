//! Lists, creates, updates, tests and deletes a tenant's webhooks. `sinks/webhook` delivers their messages.

use crate::service::call::{Call, CallContext, Reply};
use crate::service::collection::{Collection, Rendered, Source};
use cvlan_core::id::{Key, TenantId, WebhookId};
use cvlan_core::rules::{LEVEL_9, timestamp};
use cvlan_core::webhook::request::invalid;
use cvlan_core::webhook::{SealedUrl, Webhook, WebhookChange, WebhookCommand, webhook_unknown};
use cvlan_core::{Command, Rejection, State};
use cvlan_operations as op;
use cvlan_proto::v1;
use cvlan_raft::Head;
use cvlan_runtime::base::clock::now_ms;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::base::random::{bytes, uuid_sorted};
use cvlan_runtime::security::address_guard::{check_certificates, check_literal_address};
use cvlan_runtime::security::cluster_keys::purpose;
use cvlan_runtime::service::App;
use cvlan_runtime::service::sinks::webhook::settings::check_tenant_type;
use cvlan_runtime::service::sinks::webhook::signature::{Secrets, generate_secret};
use cvlan_runtime::service::sinks::webhook::{last_delivery, tenants, url_key};
use url::Url;

const URL_BYTES_MAX: usize = 2048;
const SECRET_BYTES_MAX: usize = 1024;
const GONE_PAUSE: &str =
    "its receiver returned 410 Gone; set the URL again, or test it once the receiver is back";

pub async fn list(Call { cx, .. }: Call<op::WebhookList>) -> Reply<v1::WebhookList> {
    let mut webhooks = Vec::from_iter(cx.head.state.webhooks_of(cx.tenant_id()).map(|it| &**it));
    webhooks.retain(|it| it.settings.name.contains(cx.search()));
    webhooks.sort_by(|a, b| a.settings.name.cmp(&b.settings.name));

    let page = cx.unpaged(webhooks)?;
    let items = read_at(&cx, &page.body).await?;
    Ok(page.map(|_| v1::WebhookList { items }))
}

/// Gets a webhook by id or exact name.
pub async fn get(Call { cx, path, .. }: Call<op::WebhookGet>) -> Reply<v1::Webhook> {
    let webhook = find(&cx, &path.webhook)?;
    let body = read_at(&cx, &[webhook]).await?.pop().ok_or_else(webhook_unknown)?;
    Ok(cx.read(body).revision(webhook.revision.0))
}

async fn read_at(cx: &CallContext, webhooks: &[&Webhook]) -> Result<Vec<v1::Webhook>, Problem> {
    if cx.read_time().is_present() {
        with_deliveries(&cx.app, &cx.head, webhooks).await
    } else {
        Ok(webhooks.iter().map(|it| it.to_proto()).collect())
    }
}

/// Converts webhooks to the API form, with their present state of delivery.
pub(in crate::service) async fn with_deliveries(
    app: &App,
    head: &Head<State>,
    webhooks: &[&Webhook],
) -> Result<Vec<v1::Webhook>, Problem> {
    if webhooks.is_empty() {
        return Ok(Vec::new());
    }

    let deliveries = last_delivery::read(app, webhooks).await;
    let mut items = Vec::new();
    for webhook in webhooks {
        let webhook = shown_record(app, webhook).await?;
        let last_delivery = deliveries.as_ref().and_then(|all| all.get(&webhook.id)).cloned();
        let is_gone = last_delivery.as_ref().is_some_and(last_delivery::is_gone);
        let pause_reason =
            author_pause(&webhook, &head.state).or_else(|| is_gone.then(|| GONE_PAUSE.to_owned()));
        let state = match &last_delivery {
            _ if pause_reason.is_some() => "paused",
            None if deliveries.is_none() => "unknown",
            None => "unused",
            Some(delivery) if delivery.error.is_empty() => "ok",
            Some(_) => "failing",
        };
        let state = state.to_owned();
        items.push(v1::Webhook { state, last_delivery, pause_reason, ..webhook.to_proto() });
    }
    Ok(items)
}

/// A client reads a webhook before it deletes it, so this must not depend on the audit view. Without that view, the
/// deletion of the key counts.
pub(super) async fn shown_record(app: &App, webhook: &Webhook) -> Result<Webhook, Problem> {
    match url_key::effective_record(app, webhook).await {
        Err(_) => url_key::with_api_key(app, webhook).await,
        record => record,
    }
}

/// The webhooks that the deletion of this user or API key pauses.
pub(super) async fn paused_with(
    app: &App,
    state: &State,
    author: Key,
) -> Result<Vec<Key>, Problem> {
    let mut paused = Vec::new();
    for webhook in state.webhooks.values() {
        let is_author = match author {
            Key::User(_, id) => webhook.settings.url_set_by_id == id.text(),
            Key::ApiKey(tenant, id) if tenant.is_nil() || tenant == webhook.tenant => {
                shown_record(app, webhook).await?.url_key() == Some(id)
            }
            _ => false,
        };
        paused.extend(is_author.then_some(Key::Webhook(webhook.tenant, webhook.id)));
    }
    Ok(paused)
}

fn author_pause(webhook: &Webhook, state: &State) -> Option<String> {
    webhook.lost_author(state).map(|cause| format!("{cause}; set the URL again, or delete it"))
}

fn find<'c>(cx: &'c CallContext, name: &str) -> Result<&'c Webhook, Problem> {
    Ok(cx.head.state.webhook_find(cx.tenant_id(), name).ok_or_else(webhook_unknown)?)
}

impl Collection for v1::Webhook {
    type Id = WebhookId;
    type Delete = op::WebhookDelete;

    fn find(cx: &CallContext, name: &str) -> Result<WebhookId, Problem> {
        Ok(find(cx, name)?.id)
    }

    fn render(source: Source<'_>, id: WebhookId) -> Result<Rendered<Self>, Problem> {
        let webhook =
            source.state.webhooks.get(&(source.tenant, id)).ok_or_else(webhook_unknown)?;
        Ok(Rendered { body: webhook.to_proto(), revision: webhook.revision.0 })
    }

    fn delete_command(tenant: TenantId, id: WebhookId) -> Command {
        Command::Webhook(WebhookCommand::Delete { tenant, id })
    }
}

/// The receiver is not contacted, because it may need the secret first.
pub async fn create(
    Call { cx, body: mut request, .. }: Call<op::WebhookCreate>,
) -> Reply<v1::Webhook> {
    let tenant = cx.tenant_id();
    if request.secret.is_none() {
        request.rotate_secret = Some(true);
    }
    let new = Webhook { tenant, id: WebhookId(uuid_sorted(now_ms())), ..Webhook::default() };
    write(&cx, &new, request, WebhookCommand::Create).await
}

pub async fn update(
    Call { cx, path, body: request }: Call<op::WebhookUpdate>,
) -> Reply<v1::Webhook> {
    write(&cx, find(&cx, &path.webhook)?, request, WebhookCommand::Update).await
}

/// A failed attempt is a successful response, which describes the failure.
pub async fn test(Call { cx, path, .. }: Call<op::WebhookTest>) -> Reply<v1::WebhookDelivery> {
    let webhook = find(&cx, &path.webhook)?;
    if let Some(reason) = author_pause(&shown_record(&cx.app, webhook).await?, &cx.head.state) {
        return Ok(cx.read(paused_test(&reason)));
    }

    cx.app.quotas.rate.webhook_test.check_tenant(cx.tenant_id(), &cx.app.metrics)?;
    Ok(cx.read(tenants::send_test(&cx.app, webhook).await?))
}

fn paused_test(reason: &str) -> v1::WebhookDelivery {
    v1::WebhookDelivery {
        time: Some(timestamp(now_ms())),
        message_type: "webhook.test".to_owned(),
        result: "failed".to_owned(),
        error: format!("the webhook is paused, because {reason}"),
        ..v1::WebhookDelivery::default()
    }
}

async fn write(
    cx: &CallContext,
    old: &Webhook,
    mut request: v1::WebhookRequest,
    command: fn(Box<WebhookChange>) -> WebhookCommand,
) -> Reply<v1::Webhook> {
    let app = &cx.app;
    app.require_level(LEVEL_9)?;
    check_request(&request)?;

    let allows_private =
        request.allows_private_addresses.unwrap_or(old.settings.allows_private_addresses);
    let url = request.url.take().map(|text| seal_url(app, &text, allows_private)).transpose()?;
    let generated = request.rotate_secret().then(generate_secret);
    let secret = request.secret.take().or_else(|| generated.clone());
    let secret = secret.map(|text| seal(app, &text)).transpose()?;

    let change = WebhookChange { tenant: old.tenant, id: old.id, request, url, secret };
    let written = cx.write_resource(old.id, Command::Webhook(command(Box::new(change)))).await?;
    Ok(written.map(|body| v1::Webhook { secret: generated, ..body }))
}

/// Checks the fields that the rules cannot read.
fn check_request(request: &v1::WebhookRequest) -> Result<(), Rejection> {
    check_certificates(request.ca_certificate()).map_err(|why| invalid("caCertificate", why))?;
    for text in request.types.clone().map(Vec::<String>::from).unwrap_or_default() {
        check_tenant_type(&text).map_err(|why| invalid("types", why))?;
    }

    let Some(secret) = &request.secret else { return Ok(()) };
    let checked = if request.rotate_secret() {
        Err("rotateSecret generates a new secret; omit either secret or rotateSecret".to_owned())
    } else if secret.len() > SECRET_BYTES_MAX {
        Err(format!("it exceeds {SECRET_BYTES_MAX} bytes"))
    } else {
        Secrets::parse(secret).map(drop)
    };
    checked.map_err(|why| invalid("secret", format!("invalid signing secret: {why}")))
}

/// No error repeats the text, which is a secret.
fn parse_url(text: &str) -> Result<Url, String> {
    if text.len() > URL_BYTES_MAX {
        return Err(format!("the URL exceeds {URL_BYTES_MAX} bytes"));
    }
    if text.contains(char::is_whitespace) {
        return Err("the URL contains a space or a line break; give one URL".to_owned());
    }
    if cvlan_core::name::hidden_characters(text).next().is_some() {
        return Err("the URL contains an invisible character; copy it again".to_owned());
    }

    let url = Url::parse(text).ok().filter(|url| matches!(url.scheme(), "https" | "http"));
    let url = url.ok_or("the URL must have the form https://HOST/PATH")?;
    if url.fragment().is_some() {
        return Err(
            "the URL must not contain #; to filter events, set the webhook's types or tags"
                .to_owned(),
        );
    }
    Ok(url)
}

fn seal_url(app: &App, text: &str, allows_private: bool) -> Result<SealedUrl, Problem> {
    let url = parse_url(text.trim()).map_err(|why| invalid("url", why))?;
    check_literal_address(&url, allows_private).map_err(|why| invalid("url", why.to_string()))?;
    Ok(SealedUrl { origin: url.origin().ascii_serialization(), sealed: seal(app, url.as_str())? })
}

fn seal(app: &App, text: &str) -> Result<v1::Sealed, Problem> {
    let cluster = &app.security.cluster_keys.require()?.cluster;
    cluster.seal(purpose::WEBHOOK_SECRET, bytes(), text.as_bytes()).map_err(Problem::internal)
}
