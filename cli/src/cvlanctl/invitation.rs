//! Finds the API keys and tokens created by a user or key, on controllers too old to list
//! consequences. `--with-tokens` must work with those too.

use crate::Global;
use crate::client::{Client, LIST_MAX, segment};
use crate::clock::time_text;
use crate::cvlan;
use crate::failure::Failure;
use crate::print::{number, text};
use cvlan_proto::v1::{Consequence, ConsequenceList};
use serde_json::Value;

fn maker(item: &Value) -> String {
    item.get("createdBy").map(|by| text(by, "id")).unwrap_or_default()
}

/// `item` is an entry of the list at `home/collection`.
fn credential(
    kind: &str,
    home: &str,
    collection: &str,
    item: &Value,
) -> Result<Consequence, Failure> {
    let id = text(item, "id");
    Ok(Consequence {
        effect: "outlives".into(),
        kind: kind.into(),
        name: if kind == "token" { id.clone() } else { text(item, "name") },
        tenant: home.trim_start_matches("/tenants/").into(),
        role: text(item, "role"),
        expires_at: serde_json::from_value(text(item, "expiresAt").into()).ok(),
        remedy: "delete".into(),
        path: format!("{home}/{collection}/{}", segment(&id)?),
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
    home: &str,
    creator: &str,
) -> Result<ConsequenceList, Failure> {
    let (mut items, mut homes) = (Vec::new(), vec![home.to_owned()]);
    if home.is_empty() {
        // A global user may create API keys and tokens in every tenant.
        let tenants = client.list("/tenants", LIST_MAX).await?;
        homes.extend(tenants.iter().map(|tenant| format!("/tenants/{}", text(tenant, "slug"))));
    }
    let mut makers = vec![creator.to_owned()];
    for home in &homes {
        let keys = list(client, &format!("{home}/api-keys")).await?;
        for key in keys.iter().filter(|key| maker(key) == creator) {
            makers.push(text(key, "id"));
            if text(key, "status") == "active" {
                items.push(credential("api_key", home, "api-keys", key)?);
            }
        }
    }
    let is_theirs = |item: &Value| makers.contains(&maker(item));
    for home in homes.iter().filter(|home| !home.is_empty()) {
        let mut tokens = client.list(&format!("{home}/tokens?status=active"), LIST_MAX).await?;
        tokens.retain(is_theirs);
        if tokens.is_empty() {
            continue;
        }
        let names = cvlan::names(client, global, home).await?;
        for token in &tokens {
            let left = number(token, "maxUses").saturating_sub(number(token, "uses"));
            items.push(Consequence {
                cvlan: names.name(&text(token, "cvlanId")),
                uses_left: u32::try_from(left).unwrap_or(u32::MAX),
                ..credential("token", home, "tokens", token)?
            });
        }
    }
    if home.is_empty() {
        for (kind, collection) in [("vrouter", "vrouters"), ("member", "cluster/members")] {
            let now = time_text(0);
            for item in list(client, &format!("/{collection}")).await? {
                let is_unused =
                    text(&item, "joinedAt").is_empty() && text(&item, "expiresAt") > now;
                if is_theirs(&item) && is_unused {
                    items.push(credential(kind, "", collection, &item)?);
                }
            }
        }
    }
    Ok(ConsequenceList { items, incomplete: true, ..ConsequenceList::default() })
}
