//! Vrouter management for superadmins.

use crate::service::call::{Call, CallContext, Reply};
use crate::service::collection::{Collection, Rendered, Source};
use cvlan_core::id::{TenantId, VRouterId};
use cvlan_core::rules::GATEWAYS_LEVEL;
use cvlan_core::vrouter::{VRouterCommand, secret_hash, vrouter_token_make, vrouter_unknown};
use cvlan_core::{Actor, Command};
use cvlan_operations as op;
use cvlan_proto::v1;
use cvlan_runtime::base::clock::now_ms;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::base::random::{bytes, uuid_sorted};
use cvlan_runtime::service::agents::vrouter::{read, vrouter_info};
use cvlan_runtime::service::app::creator;

/// Default lifetime of a join token in seconds.
const DEFAULT_LIFETIME_S: u64 = 3600;

/// Lists all vrouters by name. There are few, so the list is not paginated.
pub async fn list(Call { cx, .. }: Call<op::VrouterList>) -> Reply<v1::VRouterList> {
    let (app, state, q) = (&cx.app, &cx.head.state, cx.search());
    let found =
        state.vrouters.values().filter(|v| v.name.contains(q) || v.id.text().starts_with(q));
    let mut items: Vec<_> = found.map(|it| vrouter_info(app, state, cx.read_time(), it)).collect();
    items.sort_by(|a, b| a.name.cmp(&b.name));

    let mut page = cx.unpaged(items)?;
    let waiting = page.body.iter().filter(|vrouter| vrouter.joined_at.is_none());
    let ids = waiting.map(|vrouter| VRouterId::of(&vrouter.id).0);
    let creators = creator::of(app, state, TenantId::default(), ids).await?;
    for vrouter in &mut page.body {
        vrouter.created_by = creators.get(&VRouterId::of(&vrouter.id).0).cloned();
    }
    Ok(page.map(|items| v1::VRouterList { items }))
}

impl Collection for v1::VRouter {
    type Id = VRouterId;
    type Delete = op::VrouterDelete;
    const LEVEL: u32 = GATEWAYS_LEVEL;

    fn find(cx: &CallContext, name: &str) -> Result<VRouterId, Problem> {
        Ok(cx.head.state.vrouter_find(name).ok_or_else(vrouter_unknown)?.id)
    }

    /// Shows the presence that the log has. Reads add the heartbeats.
    fn render(source: Source<'_>, id: VRouterId) -> Result<Rendered<Self>, Problem> {
        let vrouter = source.state.vrouters.get(&id).ok_or_else(vrouter_unknown)?;
        Ok(Rendered { body: source.context.vrouter_proto(vrouter), revision: vrouter.revision.0 })
    }

    fn delete_command(_: TenantId, id: VRouterId) -> Command {
        Command::Vrouter(VRouterCommand::Remove { id })
    }
}

/// The response to a creation by `actor`, without the secret.
pub fn render_created(
    source: Source<'_>,
    actor: &Actor,
    id: VRouterId,
) -> Result<Rendered<v1::VRouterAddResponse>, Problem> {
    let created_by = creator::from_actor(actor);
    Ok(v1::VRouter::render(source, id)?.map(|vrouter| v1::VRouterAddResponse {
        vrouter: Some(v1::VRouter { created_by, ..vrouter }),
        join_token: String::new(),
        shown_once: true,
    }))
}

pub async fn get(Call { cx, path, .. }: Call<op::VrouterGet>) -> Reply<v1::VRouter> {
    read(&cx.app, &cx.head, cx.read_time(), &path.vrouter).await
}

/// Admits a new vrouter. This is the only response that contains its join token.
pub async fn add(Call { cx, body, .. }: Call<op::VrouterCreate>) -> Reply<v1::VRouterAddResponse> {
    cx.app.require_level(GATEWAYS_LEVEL)?;
    let (id, secret) = (VRouterId(uuid_sorted(now_ms())), bytes::<32>());
    let lifetime_s =
        if body.expires_in_seconds == 0 { DEFAULT_LIFETIME_S } else { body.expires_in_seconds };
    let command = VRouterCommand::Admit {
        id,
        name: body.name,
        secret_hash: secret_hash(&secret),
        life_ms: lifetime_s.saturating_mul(1000),
    };
    let response = cx.app.write(cx.caller()?, Command::Vrouter(command)).await?;
    let head = cx.app.log.head();
    let claims = v1::VRouterTokenClaims {
        vrouter_id: id.0.as_bytes().to_vec(),
        secret: secret.to_vec(),
        ca_spki_sha256: cx.app.security.ca.now().spki_sha256().to_vec(),
        urls: head.state.node_urls(),
    };
    let created = render_created(cx.source(&head), &cx.caller()?.actor(), id)?;
    Ok(created.written(&cx.app, &response, id).map(|body| v1::VRouterAddResponse {
        join_token: vrouter_token_make(&claims),
        shown_once: false,
        ..body
    }))
}

/// Starts or stops draining a vrouter.
pub async fn update(
    Call { cx, path, body: request }: Call<op::VrouterUpdate>,
) -> Reply<v1::VRouter> {
    cx.app.require_level(GATEWAYS_LEVEL)?;
    let vrouter = cx.head.state.vrouter_find(&path.vrouter).ok_or_else(vrouter_unknown)?;
    let (id, is_draining) = (vrouter.id, request.draining.unwrap_or(vrouter.is_draining));
    cx.write_resource(id, Command::Vrouter(VRouterCommand::Drain { id, is_draining })).await
}
