//! Lists the consequences of a deletion, for clients to show before asking for confirmation.
//! Nothing is written.

use crate::service::call::{Call, CallContext, Reply};
use crate::service::resources::{cvlan, group, lineage, node, route, user};
use cvlan_core::api_key::api_key_unknown;
use cvlan_core::gateway::no_gateway;
use cvlan_core::id::{ApiKeyId, Key, UserId};
use cvlan_core::node::NODES_CHANGED_MAX;
use cvlan_core::vrouter::vrouter_unknown;
use cvlan_describe::consequence::Consequences;
use cvlan_operations as op;
use cvlan_proto::v1;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::service::agents::probe::unreached_apps;
use std::collections::BTreeSet;

type Listed = Reply<v1::ConsequenceList>;

fn empty(cx: &CallContext) -> Consequences<'_> {
    Consequences::new(&cx.head.state, cx.read_time().present_ms(cx.head.time_ms))
}

fn list(cx: &CallContext, fill: impl FnOnce(&mut Consequences<'_>)) -> Listed {
    let mut found = empty(cx);
    fill(&mut found);
    Ok(cx.read(found.finish()))
}

/// The consequences of deleting or disabling nodes, or of changing their keys or addresses.
pub async fn of_nodes(Call { cx, body, .. }: Call<op::NodeConsequenceList>) -> Listed {
    let tenant = cx.tenant()?;
    let count = body.nodes.len();
    if !(1..=NODES_CHANGED_MAX).contains(&count) {
        let detail = format!("{count} nodes given; a request accepts 1 to {NODES_CHANGED_MAX}");
        return Err(Problem::invalid("nodes_count", detail));
    }
    let ids = body.nodes.iter().map(|name| node::find(tenant, name).map(|node| node.id));
    let ids = ids.collect::<Result<BTreeSet<_>, _>>()?;
    if body.change_identity() {
        return list(&cx, |found| found.change_identities(tenant, &ids));
    }
    let cvlans: BTreeSet<_> =
        ids.iter().filter_map(|id| Some(tenant.nodes.get(id)?.cvlan)).collect();
    let mut unreached = unreached_apps(&cx.app, tenant).await;
    // A node that is cut off needs no map.
    unreached.retain(|it| cvlans.contains(&it.cvlan) && !ids.contains(&it.id));

    list(&cx, |found| {
        match body.disable {
            true => found.disable_nodes(tenant, &ids),
            false => found.delete_nodes(tenant, &ids),
        }
        found.unreached_apps(tenant, unreached);
    })
}

/// The consequences of deleting a CVLAN with all its nodes.
pub async fn of_cvlan(Call { cx, path, .. }: Call<op::CvlanConsequenceList>) -> Listed {
    let tenant = cx.tenant()?;
    let cvlan = &cvlan::find(tenant, &path.cvlan)?.record;
    list(&cx, |found| found.delete_cvlan(tenant, cvlan))
}

pub async fn of_gateway(Call { cx, path, .. }: Call<op::GatewayConsequenceList>) -> Listed {
    let tenant = cx.tenant()?;
    let cvlan = &cvlan::find(tenant, &path.cvlan)?.record;
    let gateway = tenant.gateways.get(&cvlan.id).ok_or_else(|| no_gateway(&cvlan.name))?;
    list(&cx, |found| found.delete_gateway(tenant, gateway))
}

pub async fn of_group(Call { cx, path, .. }: Call<op::GroupConsequenceList>) -> Listed {
    let tenant = cx.tenant()?;
    let id = group::find(tenant, &path.group)?.id;
    list(&cx, |found| found.delete_group(tenant, id))
}

pub async fn of_route(Call { cx, path, .. }: Call<op::RouteConsequenceList>) -> Listed {
    let tenant = cx.tenant()?;
    let route = route::find(tenant, &path.route)?;
    list(&cx, |found| found.delete_route(tenant, route))
}

pub async fn of_tenant(Call { cx, .. }: Call<op::TenantConsequenceList>) -> Listed {
    let tenant = cx.tenant()?;
    list(&cx, |found| found.delete_tenant(tenant))
}

pub async fn of_vrouter(Call { cx, path, .. }: Call<op::VrouterConsequenceList>) -> Listed {
    let id = cx.head.state.vrouter_find(&path.vrouter).ok_or_else(vrouter_unknown)?.id;
    list(&cx, |found| found.delete_vrouter(id))
}

/// The consequences of deleting a user, who may already be deleted. A nil tenant means a global
/// user.
pub async fn of_user(Call { cx, path, .. }: Call<op::UserConsequenceList>) -> Listed {
    let tenant = cx.tenant_id();
    let mut found = empty(&cx);
    let creator = match user::find(&cx.head.state, tenant, &path.user) {
        Ok(user) => {
            found.delete_user(user);
            Some(Key::User(tenant, user.id))
        }
        Err(_) => lineage::recorded(&cx.app, Key::User(tenant, UserId::of(&path.user))).await?,
    };
    lineage::list(&cx.app, cx.caller()?, &cx.head, creator.ok_or_else(user::user_not_found)?, found)
        .await
}

/// The consequences of deleting an API key, which may already be deleted. A nil tenant means a
/// global key.
pub async fn of_api_key(Call { cx, path, .. }: Call<op::ApiKeyConsequenceList>) -> Listed {
    let tenant = cx.tenant_id();
    let creator = match cx.head.state.api_keys.find(tenant, &path.api_key) {
        Some(key) => Some(Key::ApiKey(tenant, key.id)),
        None => {
            lineage::recorded(&cx.app, Key::ApiKey(tenant, ApiKeyId::of(&path.api_key))).await?
        }
    };
    lineage::list(&cx.app, cx.caller()?, &cx.head, creator.ok_or_else(api_key_unknown)?, empty(&cx))
        .await
}
