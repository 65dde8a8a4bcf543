//! Lists the consequences of a deletion, for clients to show before asking for confirmation.
//! Nothing is written.

use crate::base::problem::Problem;
use crate::service::app_maps::probe::unreached_apps;
use crate::service::read_time::ReadTime;
use crate::service::{App, Caller, Output, cvlan, group, lineage, node, route, user};
use cvlan_core::State;
use cvlan_core::api_key::api_key_unknown;
use cvlan_core::gateway::no_gateway;
use cvlan_core::id::{ApiKeyId, Key, TenantId, UserId};
use cvlan_core::node::NODES_CHANGED_MAX;
use cvlan_core::state::TenantState;
use cvlan_core::vrouter::vrouter_unknown;
use cvlan_proto::v1;
use cvlan_raft::Head;
use cvlan_views::consequence::Consequences;
use std::collections::BTreeSet;

type Listed = Result<Output<v1::ConsequenceList>, Problem>;

fn empty(head: &Head<State>, time: ReadTime) -> Consequences<'_> {
    Consequences::new(&head.state, time.present_ms(head.time_ms))
}

fn list(
    head: &Head<State>,
    time: ReadTime,
    fill: impl FnOnce(&mut Consequences<'_>),
) -> Output<v1::ConsequenceList> {
    let mut found = empty(head, time);
    fill(&mut found);
    Output::read(head, found.finish())
}

/// The consequences of deleting or disabling nodes.
pub async fn of_nodes(
    app: &App,
    head: &Head<State>,
    tenant: &TenantState,
    body: v1::NodeConsequencesRequest,
) -> Listed {
    let count = body.nodes.len();
    if !(1..=NODES_CHANGED_MAX).contains(&count) {
        let detail = format!("{count} nodes given; a request accepts 1 to {NODES_CHANGED_MAX}");
        return Err(Problem::invalid("nodes_count", detail));
    }
    let ids = body.nodes.iter().map(|name| node::find(tenant, name).map(|node| node.id));
    let ids = ids.collect::<Result<BTreeSet<_>, _>>()?;
    let cvlans: BTreeSet<_> =
        ids.iter().filter_map(|id| Some(tenant.nodes.get(id)?.cvlan)).collect();
    let mut unreached = unreached_apps(app, tenant).await;
    // A node that is cut off needs no map.
    unreached.retain(|it| cvlans.contains(&it.cvlan) && !ids.contains(&it.id));

    Ok(list(head, ReadTime::Present, |found| {
        match body.disable {
            true => found.disable_nodes(tenant, &ids),
            false => found.delete_nodes(tenant, &ids),
        }
        found.unreached_apps(tenant, unreached);
    }))
}

/// The consequences of deleting a CVLAN with all its nodes.
pub fn of_cvlan(head: &Head<State>, time: ReadTime, tenant: &TenantState, name: &str) -> Listed {
    let cvlan = &cvlan::find(tenant, name)?.record;
    Ok(list(head, time, |found| found.delete_cvlan(tenant, cvlan)))
}

pub fn of_gateway(head: &Head<State>, time: ReadTime, tenant: &TenantState, name: &str) -> Listed {
    let cvlan = &cvlan::find(tenant, name)?.record;
    let gateway = tenant.gateways.get(&cvlan.id).ok_or_else(|| no_gateway(&cvlan.name))?;
    Ok(list(head, time, |found| found.delete_gateway(tenant, gateway)))
}

pub fn of_group(head: &Head<State>, time: ReadTime, tenant: &TenantState, name: &str) -> Listed {
    let id = group::find(tenant, name)?.id;
    Ok(list(head, time, |found| found.delete_group(tenant, id)))
}

pub fn of_route(head: &Head<State>, time: ReadTime, tenant: &TenantState, name: &str) -> Listed {
    let route = route::find(tenant, name)?;
    Ok(list(head, time, |found| found.delete_route(tenant, route)))
}

pub fn of_tenant(
    head: &Head<State>,
    time: ReadTime,
    tenant: &TenantState,
) -> Output<v1::ConsequenceList> {
    list(head, time, |found| found.delete_tenant(tenant))
}

pub fn of_vrouter(head: &Head<State>, time: ReadTime, name: &str) -> Listed {
    let id = head.state.vrouter_find(name).ok_or_else(vrouter_unknown)?.id;
    Ok(list(head, time, |found| found.delete_vrouter(id)))
}

/// The consequences of deleting a user, who may already be deleted. A nil tenant means a global
/// user.
pub async fn of_user(
    app: &App,
    caller: &Caller,
    head: &Head<State>,
    tenant: TenantId,
    name: &str,
) -> Listed {
    let mut found = empty(head, ReadTime::Present);
    let creator = match user::find(&head.state, tenant, name) {
        Ok(user) => {
            found.delete_user(user);
            Some(Key::User(tenant, user.id))
        }
        Err(_) => lineage::recorded(app, Key::User(tenant, UserId::of(name))).await?,
    };
    lineage::list(app, caller, head, creator.ok_or_else(user::user_not_found)?, found).await
}

/// The consequences of deleting an API key, which may already be deleted. A nil tenant means a
/// global key.
pub async fn of_api_key(
    app: &App,
    caller: &Caller,
    head: &Head<State>,
    tenant: TenantId,
    name: &str,
) -> Listed {
    let creator = match head.state.api_keys.find(tenant, name) {
        Some(key) => Some(Key::ApiKey(tenant, key.id)),
        None => lineage::recorded(app, Key::ApiKey(tenant, ApiKeyId::of(name))).await?,
    };
    lineage::list(
        app,
        caller,
        head,
        creator.ok_or_else(api_key_unknown)?,
        empty(head, ReadTime::Present),
    )
    .await
}
