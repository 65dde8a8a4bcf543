//! The webhooks of tenants. The listener seals the URL and the signing secret, so the rules see only the URL's origin.

pub mod request;

use crate::auth::access::{Permission, permit, tenant_unknown};
use crate::auth::forward_policy::TrustedSender;
use crate::crypto::cluster_key::{Secret, SecretOf, seal_check};
use crate::crypto::seal;
use crate::effects::{Effects, EventOrigin};
use crate::event::{Fact, LEVEL_10, Stamp, check_revision, timestamp};
use crate::id::{ApiKeyId, Key, Seq, TenantId, UserId, WebhookId};
use crate::machine::{Context, Unreadable};
use crate::meta::{Actor, Meta};
use crate::noun::Noun;
use crate::rejection::{Rejection, check_limit};
#[cfg(feature = "test-support")]
use crate::rng::Rng;
use crate::state::State;
#[cfg(feature = "test-support")]
use crate::state::TenantState;
use crate::state::saved_row::{Rows, corrupt, raw_tenant, tenant_id};
use crate::state::webhook::complement;
use cvlan_proto::v1::{self, Event, Sealed, event::Body, saved_row::Row, webhook_event::Kind};
use request::invalid;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

pub use crate::state::webhook::Webhook;

/// Maximum number of webhooks per tenant.
pub const WEBHOOKS_MAX: usize = 8;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum WebhookCommand {
    Create(Box<WebhookChange>),
    Update(Box<WebhookChange>),
    Delete {
        tenant: TenantId,
        id: WebhookId,
    },
    /// Stores the API key of the event `url_seq`, as in [`v1::WebhookKeyRecorded`].
    RecordKey {
        tenant: TenantId,
        id: WebhookId,
        url_seq: Seq,
        key_name: String,
        key: Option<ApiKeyId>,
    },
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct WebhookChange {
    pub tenant: TenantId,
    pub id: WebhookId,
    /// Without the URL and the secret.
    #[serde(with = "crate::proto_serde")]
    pub request: v1::WebhookRequest,
    /// `None` keeps the URL.
    pub url: Option<SealedUrl>,
    /// `None` keeps the secret.
    #[serde(with = "crate::proto_serde::option")]
    pub secret: Option<Sealed>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SealedUrl {
    pub origin: String,
    #[serde(with = "crate::proto_serde")]
    pub sealed: Sealed,
}

pub fn webhook_unknown() -> Rejection {
    let detail = "webhook not found; `cvlanctl webhook list` shows the tenant's webhooks";
    Rejection::not_found("webhook_not_found", detail)
}

impl State {
    pub fn webhooks_of(&self, tenant: TenantId) -> impl Iterator<Item = &Arc<Webhook>> {
        let from_tenant = self.webhooks.range((tenant, WebhookId::default())..);
        from_tenant.map(|(_, webhook)| webhook).take_while(move |it| it.tenant == tenant)
    }

    /// Finds a webhook by id or exact name.
    pub fn webhook_find(&self, tenant: TenantId, name: &str) -> Option<&Arc<Webhook>> {
        let by_id = self.webhooks.get(&(tenant, WebhookId::of(name)));
        by_id.or_else(|| self.webhooks_of(tenant).find(|it| it.settings.name == name))
    }
}

impl Webhook {
    /// Converts to the API form, without the state of delivery.
    pub fn to_proto(&self) -> v1::Webhook {
        let settings = self.settings.clone();
        v1::Webhook {
            id: settings.webhook_id,
            tenant_id: self.tenant.text(),
            name: settings.name,
            origin: settings.origin,
            types: settings.types,
            tags: settings.tags,
            offline_after_seconds: settings.offline_after_seconds,
            ca_certificate: settings.ca_certificate,
            allows_private_addresses: settings.allows_private_addresses,
            url_set_by: settings.url_set_by,
            url_set_with: settings.url_set_with,
            created_at: Some(timestamp(self.created_ms)),
            updated_at: Some(timestamp(self.updated_ms)),
            revision: self.revision.0,
            ..v1::Webhook::default()
        }
    }

    /// The API key or trust with which the URL was set.
    pub fn url_key(&self) -> Option<ApiKeyId> {
        self.settings.url_set_with_id.as_deref().map(ApiKeyId::of)
    }

    /// Why the webhook is paused, if the user or key that set its URL has lost access. Either may still control the receiver.
    pub fn lost_author(&self, state: &State) -> Option<String> {
        let settings = &self.settings;
        if self.url_key().is_some_and(|id| state.api_keys.get(id).is_none()) {
            return Some(format!(
                "API key {} set its URL and was deleted",
                settings.url_set_with()
            ));
        }

        let id = UserId::of(&settings.url_set_by_id);
        let author = Actor::User(id, String::new());
        (!id.is_nil() && permit(state, &author, Permission::AuditRead, self.tenant).is_err())
            .then(|| format!("{} set its URL and has lost access", settings.url_set_by))
    }
}

/// The id and name of the user behind an actor.
fn responsible_user(state: &State, actor: &Actor) -> Option<(String, String)> {
    match actor {
        Actor::User(id, name) => Some((id.text(), name.clone())),
        Actor::ApiKey(id, _) => {
            state.api_keys.get(*id).map(|key| (key.creator.text(), key.creator_name.to_string()))
        }
        Actor::System | Actor::Node(..) | Actor::Token(_) | Actor::VRouter(..) => None,
    }
}

/// Validates a change, and returns the content of its event.
fn check_change(
    state: &State,
    ctx: &Context,
    meta: &Meta,
    old: &v1::WebhookSettings,
    change: &WebhookChange,
) -> Result<v1::WebhookSet, Rejection> {
    // The receiver gets the audit log, which the scope `users` alone cannot read.
    permit(state, &meta.actor, Permission::AuditRead, change.tenant)?;

    let mut new = request::merge(old.clone(), change.request.clone());
    if let Some(url) = &change.url {
        new.origin.clone_from(&url.origin);
        (new.url_set_by_id, new.url_set_by) =
            responsible_user(state, &meta.actor).unwrap_or_default();
        (new.url_set_with_id, new.url_set_with) = match &meta.actor {
            Actor::ApiKey(id, name) if ctx.level >= LEVEL_10 => {
                (Some(id.text()), Some(name.clone()))
            }
            _ => (None, None),
        };
    }

    // Otherwise a tenant could make the controllers post to any URL on their own network.
    let is_redirected = change.url.is_some() || new.ca_certificate != old.ca_certificate;
    if new.allows_private_addresses && (is_redirected || !old.allows_private_addresses) {
        permit(state, &meta.actor, Permission::ClusterWrite, change.tenant).map_err(|_| {
            let detail = "only a superadmin may allow private addresses, or change the URL or CA \
                          certificate of a webhook that allows them";
            Rejection::forbidden("forbidden", detail)
        })?;
    }
    request::check(&new)?;

    let url = change.url.as_ref().map(|url| url.sealed.clone());
    seal_check(state, url.as_ref())?;
    seal_check(state, change.secret.as_ref())?;
    Ok(v1::WebhookSet { settings: Some(new), url, secret: change.secret.clone() })
}

fn create(
    state: &State,
    ctx: &Context,
    meta: &Meta,
    change: &WebhookChange,
) -> Result<Kind, Rejection> {
    let WebhookChange { tenant, id, .. } = *change;
    if change.url.is_none() || change.secret.is_none() {
        return Err(invalid("url", "a webhook needs a URL"));
    }
    let set = check_change(state, ctx, meta, &request::defaults(id), change)?;

    let name = change.request.name();
    if state.webhook_find(tenant, name).is_some() || state.webhooks.contains_key(&(tenant, id)) {
        let detail = format!("webhook {name:?} already exists; choose another name");
        return Err(Rejection::conflict("webhook_exists", detail));
    }
    check_limit("webhooks", "tenant", state.webhooks_of(tenant).count() + 1, WEBHOOKS_MAX)?;
    Ok(Kind::Created(Box::new(set)))
}

/// Returns `None` if nothing changes.
fn update(
    state: &State,
    ctx: &Context,
    meta: &Meta,
    old: &v1::WebhookSettings,
    change: &WebhookChange,
) -> Result<Option<Kind>, Rejection> {
    if change.request.name.as_ref().is_some_and(|name| *name != old.name) {
        return Err(invalid("name", "a webhook cannot be renamed; create another one"));
    }

    let set = check_change(state, ctx, meta, old, change)?;
    let has_changed =
        set.settings.as_ref() != Some(old) || set.url.is_some() || set.secret.is_some();
    Ok(has_changed.then(|| Kind::Updated(Box::new(set))))
}

fn webhook_id(event: &v1::WebhookEvent) -> Option<WebhookId> {
    Some(WebhookId::of(match event.kind.as_ref()? {
        Kind::Created(e) | Kind::Updated(e) => &e.settings.as_ref()?.webhook_id,
        Kind::Deleted(e) => &e.webhook_id,
        Kind::KeyRecorded(e) => &e.webhook_id,
    }))
}

impl Noun for WebhookCommand {
    type Event = v1::WebhookEvent;
    type Row = v1::SavedWebhook;

    fn decide(&self, state: &State, ctx: &Context, meta: &Meta) -> Result<Vec<Fact>, Rejection> {
        let (tenant, id) = match self {
            Self::Create(change) | Self::Update(change) => (change.tenant, change.id),
            Self::Delete { tenant, id } | Self::RecordKey { tenant, id, .. } => (*tenant, *id),
        };
        permit(state, &meta.actor, Permission::UsersWrite, tenant)?;
        if !state.tenants.contains_key(&tenant) {
            return Err(tenant_unknown());
        }

        let existing = || {
            let webhook = state.webhooks.get(&(tenant, id)).ok_or_else(webhook_unknown)?;
            check_revision(meta, webhook.revision).map(|()| &webhook.settings)
        };
        let kind = match self {
            Self::Create(change) => Some(create(state, ctx, meta, change)?),
            Self::Update(change) => update(state, ctx, meta, existing()?, change)?,
            Self::Delete { .. } => {
                let name = existing()?.name.clone();
                Some(Kind::Deleted(v1::WebhookDeleted { webhook_id: id.text(), name }))
            }
            Self::RecordKey { url_seq, key_name, key, .. } => {
                let webhook = state.webhooks.get(&(tenant, id));
                let unrecorded = webhook
                    .filter(|it| it.url_seq == *url_seq && it.settings.url_set_with.is_none());
                unrecorded.map(|it| {
                    Kind::KeyRecorded(v1::WebhookKeyRecorded {
                        webhook_id: id.text(),
                        name: it.settings.name.clone(),
                        api_key_name: key_name.clone(),
                        api_key_id: key.map(|it| it.text()),
                    })
                })
            }
        };
        let fact =
            |kind| Fact { tenant, body: Body::Webhook(v1::WebhookEvent { kind: Some(kind) }) };
        Ok(kind.map(fact).into_iter().collect())
    }

    fn forward_policy(&self) -> (TrustedSender, &'static str) {
        match self {
            Self::Create(_) => (TrustedSender::User, "webhook.create"),
            Self::Update(_) => (TrustedSender::User, "webhook.update"),
            Self::Delete { .. } => (TrustedSender::User, "webhook.delete"),
            Self::RecordKey { .. } => (TrustedSender::None, "webhook.record_key"),
        }
    }

    fn apply(state: &mut State, stamp: Stamp, tenant: TenantId, event: &v1::WebhookEvent) {
        let Some(id) = webhook_id(event) else { return };
        if let Some(Kind::KeyRecorded(e)) = &event.kind {
            // The revision stays, because a new one restarts the delivery.
            if let Some(webhook) = state.webhooks.get_mut(&(tenant, id)).map(Arc::make_mut) {
                webhook.settings.url_set_with = Some(e.api_key_name.clone());
                webhook.settings.url_set_with_id.clone_from(&e.api_key_id);
            }
            return;
        }

        let old = state.webhooks.remove(&(tenant, id));
        let Some(Kind::Created(set) | Kind::Updated(set)) = &event.kind else { return };

        let created = || Webhook {
            id,
            tenant,
            created_seq: stamp.seq,
            created_ms: stamp.time_ms,
            ..Webhook::default()
        };
        let mut webhook = Webhook {
            settings: set.settings.clone().unwrap_or_default(),
            updated_ms: stamp.time_ms,
            revision: stamp.seq,
            ..old.map_or_else(created, Arc::unwrap_or_clone)
        };
        if let Some(url) = &set.url {
            webhook.url = url.clone();
            webhook.url_seq = stamp.seq;
        }
        if let Some(secret) = &set.secret {
            webhook.secret = secret.clone();
            webhook.secret_seq = stamp.seq;
        }
        state.webhooks.insert((tenant, id), Arc::new(webhook));
    }

    fn follow(state: &mut State, _: TenantId, event: &Event) {
        if let Some(Body::Tenant(v1::TenantEvent { kind: Some(kind) })) = &event.body
            && let v1::tenant_event::Kind::Deleted(deleted) = kind
        {
            let tenant = TenantId::of(&deleted.tenant_id);
            let ids: Vec<_> = state.webhooks_of(tenant).map(|webhook| webhook.id).collect();
            for id in ids {
                state.webhooks.remove(&(tenant, id));
            }
        }
    }

    fn touched(tenant: TenantId, event: &v1::WebhookEvent) -> Vec<Key> {
        webhook_id(event).map(|id| Key::Webhook(tenant, id)).into_iter().collect()
    }

    fn effects(_: EventOrigin, event: &v1::WebhookEvent) -> Effects {
        let effects = match &event.kind {
            // An update may replace the URL or the secret, or withhold events from the receiver.
            Some(Kind::Updated(e)) => Effects { replaces_key: e.url.is_some(), ..Effects::FINAL },
            Some(Kind::Deleted(_)) => Effects::FINAL,
            Some(Kind::Created(_) | Kind::KeyRecorded(_)) | None => Effects::NONE,
        };
        effects.without_rollback("a rollback cannot undo a change of a webhook")
    }

    fn updated_tenant(&self) -> Option<TenantId> {
        None
    }

    fn secrets(state: &State) -> Vec<Secret<'_>> {
        let secrets = state.webhooks.values().flat_map(|it| {
            let url = Secret {
                of: SecretOf::Webhook,
                tenant: it.tenant,
                id: it.id.0,
                sealed: &it.url,
                changed_seq: Some(it.revision),
                store: |state, tenant, id, sealed| {
                    if let Some(webhook) = state.webhooks.get_mut(&(tenant, WebhookId(id))) {
                        Arc::make_mut(webhook).url = sealed.cloned().unwrap_or_default();
                    }
                },
            };
            let secret = Secret {
                id: complement(it.id.0),
                sealed: &it.secret,
                store: |state, tenant, id, sealed| {
                    let key = (tenant, WebhookId(complement(id)));
                    if let Some(webhook) = state.webhooks.get_mut(&key) {
                        Arc::make_mut(webhook).secret = sealed.cloned().unwrap_or_default();
                    }
                },
                ..url
            };
            [url, secret]
        });
        secrets.collect()
    }

    fn redact(event: &mut v1::WebhookEvent) -> bool {
        let Some(Kind::Created(set) | Kind::Updated(set)) = &mut event.kind else { return false };
        seal::clear(&mut set.url);
        seal::clear(&mut set.secret);
        true
    }

    fn save_cluster(state: &State, rows: &mut Rows<'_>) {
        for webhook in state.webhooks.values() {
            rows.put(Row::Webhook(v1::SavedWebhook {
                tenant_id: raw_tenant(webhook.tenant),
                settings: Some(webhook.settings.clone()),
                url: Some(webhook.url.clone()),
                secret: Some(webhook.secret.clone()),
                created_seq: webhook.created_seq.0,
                url_seq: webhook.url_seq.0,
                secret_seq: webhook.secret_seq.0,
                created_ms: webhook.created_ms,
                updated_ms: webhook.updated_ms,
                revision: webhook.revision.0,
            }));
        }
    }

    fn load(state: &mut State, _: TenantId, row: v1::SavedWebhook) -> Result<(), Unreadable> {
        let settings = row.settings.ok_or_else(|| corrupt("a webhook has no settings"))?;
        let webhook = Webhook {
            id: WebhookId::of(&settings.webhook_id),
            tenant: tenant_id(&row.tenant_id)?,
            settings,
            url: row.url.unwrap_or_default(),
            secret: row.secret.unwrap_or_default(),
            created_seq: Seq(row.created_seq),
            url_seq: Seq(row.url_seq),
            secret_seq: Seq(row.secret_seq),
            created_ms: row.created_ms,
            updated_ms: row.updated_ms,
            revision: Seq(row.revision),
        };
        state.webhooks.insert((webhook.tenant, webhook.id), Arc::new(webhook));
        Ok(())
    }

    #[cfg(feature = "test-support")]
    fn random(rng: &mut Rng, state: &State, tenant: &TenantState) -> Option<Self> {
        // Rarely, because the other nouns have more cases to cover.
        if !rng.one_in(6) {
            return None;
        }

        let tenant = tenant.record.id;
        let known: Vec<_> = state.webhooks_of(tenant).map(|webhook| webhook.id).collect();
        let sealed = Sealed { ciphertext: rng.bytes::<36>().into(), ..Sealed::default() };
        let change = WebhookChange { tenant, secret: Some(sealed.clone()), ..Default::default() };
        Some(match (rng.pick(known.iter()).copied(), rng.below(4)) {
            (Some(id), 0) => Self::Delete { tenant, id },
            (Some(id), 1 | 2) => Self::Update(Box::new(WebhookChange { id, ..change })),
            _ => Self::Create(Box::new(WebhookChange {
                id: WebhookId(rng.uuid()),
                request: v1::WebhookRequest {
                    name: Some(format!("w{}", rng.below(3))),
                    ..Default::default()
                },
                url: Some(SealedUrl { origin: "https://chat.example".to_owned(), sealed }),
                ..change
            })),
        })
    }
}
