//! Finds the API keys and tokens created by a user or key, on controllers too old to list
//! consequences. `--with-tokens` must work with those too.

use crate::Global;
use crate::api::client::{Client, LIST_MAX};
use crate::api::path::{Query, path_of};
use crate::api::resource::Resource;
use crate::clock::now_s;
use crate::commands::cvlan;
use crate::failure::Failure;
use cvlan_core::kind::KeyKind;
use cvlan_operations::{
    ApiKeyDelete, MemberDelete, Operation, TokenDelete, TokenList, VrouterDelete,
};
use cvlan_proto::Timestamp;
use cvlan_proto::v1::{ApiKey, Consequence, ConsequenceList, Maker, Member, Tenant, VRouter};

/// An item that `deletion` revokes.
fn credential(
    kind: KeyKind,
    t: Option<&str>,
    deletion: impl Operation,
) -> Result<Consequence, Failure> {
    Ok(Consequence {
        effect: "outlives".into(),
        kind: kind.code().into(),
        tenant: t.unwrap_or_default().into(),
        remedy: "delete".into(),
        path: path_of(&deletion)?,
        ..Consequence::default()
    })
}

/// Lists a collection; empty if the controller predates that collection.
async fn list<R: Resource>(client: &mut Client, t: Option<&str>) -> Result<Vec<R>, Failure> {
    match R::all(client, t).await {
        Err(failure) if failure.code == "route_not_found" => Ok(Vec::new()),
        listed => Ok(listed?.into_iter().map(|item| item.message).collect()),
    }
}

/// The result is always incomplete: such a controller does not report who created a user.
pub async fn search(
    client: &mut Client,
    global: &Global,
    t: Option<&str>,
    creator: &str,
) -> Result<ConsequenceList, Failure> {
    let mut tenants = vec![t.map(str::to_owned)];
    if t.is_none() {
        // A global user may create API keys and tokens in every tenant.
        tenants
            .extend(Tenant::all(client, None).await?.into_iter().map(|it| Some(it.message.slug)));
    }

    let mut items = Vec::new();
    let mut creators = vec![creator.to_owned()];
    for t in tenants.iter().map(Option::as_deref) {
        let mut keys = list::<ApiKey>(client, t).await?;
        keys.retain(|key| key.created_by.as_ref().is_some_and(|by| by.id == creator));
        for ApiKey { id, name, role, status, expires_at, .. } in keys {
            creators.push(id.clone());
            if status == "active" {
                let key = credential(KeyKind::ApiKey, t, ApiKeyDelete { t, api_key: &id })?;
                items.push(Consequence { id, name, role, expires_at, ..key });
            }
        }
    }

    for t in tenants.iter().flatten() {
        items.extend(tokens(client, global, t, &creators).await?);
    }
    if t.is_none() {
        items.extend(join_tokens(client, &creators).await?);
    }
    Ok(ConsequenceList { items, incomplete: true, ..ConsequenceList::default() })
}

fn is_among(maker: &Option<Maker>, creators: &[String]) -> bool {
    maker.as_ref().is_some_and(|maker| creators.contains(&maker.id))
}

async fn tokens(
    client: &mut Client,
    global: &Global,
    t: &str,
    creators: &[String],
) -> Result<Vec<Consequence>, Failure> {
    let mut tokens = client.list(TokenList { t }.query("status", "active"), LIST_MAX).await?;
    tokens.retain(|token| is_among(&token.created_by, creators));
    if tokens.is_empty() {
        return Ok(Vec::new());
    }

    let names = cvlan::names(client, global, t).await?;
    let items = tokens.iter().map(|token| {
        Ok(Consequence {
            id: token.id.clone(),
            name: token.id.clone(),
            expires_at: token.expires_at,
            cvlan: names.name(&token.cvlan_id),
            uses_left: token.max_uses.saturating_sub(token.uses),
            ..credential(KeyKind::Token, Some(t), TokenDelete { t, token: &token.id })?
        })
    });
    items.collect()
}

/// The vrouters and cluster members that can still join.
async fn join_tokens(
    client: &mut Client,
    creators: &[String],
) -> Result<Vec<Consequence>, Failure> {
    let is_valid = |expiry: Option<Timestamp>| expiry.is_some_and(|it| it.seconds > now_s() as i64);
    let mut items = Vec::new();
    for VRouter { id, name, joined_at, expires_at, created_by, .. } in list(client, None).await? {
        if is_among(&created_by, creators) && joined_at.is_none() && is_valid(expires_at) {
            let token = credential(KeyKind::Vrouter, None, VrouterDelete { vrouter: &id })?;
            items.push(Consequence { id, name, expires_at, ..token });
        }
    }
    for Member { id, name, joined_at, expires_at, created_by, .. } in list(client, None).await? {
        if is_among(&created_by, creators) && joined_at.is_none() && is_valid(expires_at) {
            let id = id.to_string();
            let token = credential(KeyKind::Member, None, MemberDelete { member: &id })?;
            items.push(Consequence { id, name, expires_at, ..token });
        }
    }
    Ok(items)
}
