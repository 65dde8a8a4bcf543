//! Finds the API keys and tokens created by a user or key, on controllers too old to list
//! consequences. `--with-tokens` must work with those too.

use crate::Global;
use crate::api::client::{Client, LIST_MAX, segment};
use crate::clock::time_text;
use crate::commands::cvlan;
use crate::failure::Failure;
use crate::output::print::{number, text};
use cvlan_core::kind::KeyKind;
use cvlan_proto::v1::{Consequence, ConsequenceList};
use serde_json::Value;

fn creator_id(item: &Value) -> String {
    item.get("createdBy").map(|by| text(by, "id")).unwrap_or_default()
}

fn credential(kind: KeyKind, tenant_path: &str, item: &Value) -> Result<Consequence, Failure> {
    let id = text(item, "id");
    Ok(Consequence {
        effect: "outlives".into(),
        kind: kind.code().into(),
        name: if kind == KeyKind::Token { id.clone() } else { text(item, "name") },
        tenant: tenant_path.trim_start_matches("/tenants/").into(),
        role: text(item, "role"),
        expires_at: serde_json::from_value(text(item, "expiresAt").into()).ok(),
        remedy: "delete".into(),
        path: format!("{tenant_path}/{}/{}", kind.path(), segment(&id)?),
        id,
        ..Consequence::default()
    })
}

/// Lists a collection; empty if the controller predates that collection.
async fn list(client: &mut Client, path: &str) -> Result<Vec<Value>, Failure> {
    match client.list(path, LIST_MAX).await {
        Err(failure) if failure.code == "route_not_found" => Ok(Vec::new()),
        listed => listed,
    }
}

/// The result is always incomplete: such a controller does not report who created a user.
pub async fn search(
    client: &mut Client,
    global: &Global,
    tenant_path: &str,
    creator: &str,
) -> Result<ConsequenceList, Failure> {
    let (mut items, mut tenant_paths) = (Vec::new(), vec![tenant_path.to_owned()]);
    if tenant_path.is_empty() {
        // A global user may create API keys and tokens in every tenant.
        let tenants = client.list("/tenants", LIST_MAX).await?;
        tenant_paths
            .extend(tenants.iter().map(|tenant| format!("/tenants/{}", text(tenant, "slug"))));
    }
    let mut creators = vec![creator.to_owned()];
    for tenant_path in &tenant_paths {
        let keys = list(client, &format!("{tenant_path}/api-keys")).await?;
        for key in keys.iter().filter(|key| creator_id(key) == creator) {
            creators.push(text(key, "id"));
            if text(key, "status") == "active" {
                items.push(credential(KeyKind::ApiKey, tenant_path, key)?);
            }
        }
    }
    let is_theirs = |item: &Value| creators.contains(&creator_id(item));
    for tenant_path in tenant_paths.iter().filter(|tenant_path| !tenant_path.is_empty()) {
        let mut tokens =
            client.list(&format!("{tenant_path}/tokens?status=active"), LIST_MAX).await?;
        tokens.retain(is_theirs);
        if tokens.is_empty() {
            continue;
        }
        let names = cvlan::names(client, global, tenant_path).await?;
        for token in &tokens {
            let uses_left = number(token, "maxUses").saturating_sub(number(token, "uses"));
            items.push(Consequence {
                cvlan: names.name(&text(token, "cvlanId")),
                uses_left: u32::try_from(uses_left).unwrap_or(u32::MAX),
                ..credential(KeyKind::Token, tenant_path, token)?
            });
        }
    }
    if tenant_path.is_empty() {
        for kind in [KeyKind::Vrouter, KeyKind::Member] {
            let now = time_text(0);
            for item in list(client, &format!("/{}", kind.path())).await? {
                let is_unused =
                    text(&item, "joinedAt").is_empty() && text(&item, "expiresAt") > now;
                if is_theirs(&item) && is_unused {
                    items.push(credential(kind, "", &item)?);
                }
            }
        }
    }
    Ok(ConsequenceList { items, incomplete: true, ..ConsequenceList::default() })
}
