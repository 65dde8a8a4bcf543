//! Reports what the role `helpdesk` may do with users and nodes, so that a client offers only those actions.

use crate::service::call::{Call, Reply};
use cvlan_core::Rejection;
use cvlan_core::change::helpdesk::{Limits, NodeAction, UserAction};
use cvlan_core::id::{NodeId, UserId};
use cvlan_core::node::NODES_CHANGED_MAX;
use cvlan_core::rejection::check_limit;
use cvlan_operations as op;
use cvlan_proto::v1;
use cvlan_runtime::base::clock::now_ms;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::base::task::spawn_blocking;
use std::collections::BTreeSet;

const NODE_ACTIONS: [(&str, NodeAction); 4] = [
    ("approve", NodeAction::Approve),
    ("disable", NodeAction::Disable),
    ("enable", NodeAction::Enable),
    ("renew", NodeAction::Renew),
];

const USER_ACTIONS: [(&str, UserAction); 5] = [
    ("disable", UserAction::Disable),
    ("enable", UserAction::Enable),
    ("logout", UserAction::Logout),
    ("reset_password", UserAction::ResetPassword),
    ("reset_totp", UserAction::ResetTotp),
];

pub async fn actions(
    Call { cx, body, .. }: Call<op::HelpdeskActionList>,
) -> Reply<v1::HelpdeskActionsList> {
    check_limit("ids", "request", body.ids.len(), NODES_CHANGED_MAX)?;
    let head = cx.head.clone();
    let tenant = cx.tenant_id();
    let items = spawn_blocking(move || {
        let Some(tenant) = head.state.tenants.get(&tenant) else { return Vec::new() };
        let limits = Limits { state: &head.state, tenant, now_ms: now_ms() };
        BTreeSet::from_iter(body.ids).into_iter().filter_map(|id| actions_of(limits, id)).collect()
    });
    let items = items.await.map_err(Problem::internal)?;
    Ok(cx.read(v1::HelpdeskActionsList { items }))
}

fn actions_of(limits: Limits<'_>, id: String) -> Option<v1::HelpdeskActions> {
    if let Some(node) = limits.tenant.nodes.get(&NodeId::of(&id)) {
        return Some(collect(id, NODE_ACTIONS, |it| limits.check_node(it, node)));
    }
    let user = limits
        .state
        .users
        .get(&UserId::of(&id))
        .filter(|it| it.tenant == limits.tenant.record.id)?;
    // A provider's user has no password.
    let applicable = USER_ACTIONS
        .into_iter()
        .filter(|(_, it)| user.identity.is_none() || *it != UserAction::ResetPassword);
    Some(collect(id, applicable, |it| limits.check_user(it, user)))
}

fn collect<A>(
    id: String,
    actions: impl IntoIterator<Item = (&'static str, A)>,
    check: impl Fn(A) -> Result<(), Rejection>,
) -> v1::HelpdeskActions {
    let mut item = v1::HelpdeskActions { id, ..Default::default() };
    for (name, action) in actions {
        match check(action) {
            Ok(()) => item.actions.push(name.to_owned()),
            Err(refusal) if item.refusals.contains(&refusal.detail) => {}
            Err(refusal) => item.refusals.push(refusal.detail),
        }
    }
    item
}
