//! The operations whose request or response depends on the client's version.

use crate::http::admin::reply;
use crate::http::negotiation::{
    DISABLED_RULES, announces_feature, apply_legacy_device_defaults, knows_feature,
    omit_ssh_fields, policy_for_client,
};
use crate::service::call::{Call, Reply};
use crate::service::history::change::{document, revert};
use crate::service::history::diff;
use crate::service::policy;
use crate::service::resources::node;
use axum::response::Response;
use cvlan_describe::document::carrier::unpack_policy;
use cvlan_operations as op;
use cvlan_proto::v1;
use cvlan_runtime::base::problem::Problem;
use http::{HeaderMap, StatusCode};

pub async fn create_node(mut call: Call<op::NodeCreate>) -> Reply<v1::Node> {
    apply_legacy_device_defaults(&call.cx.headers, [&mut call.body]);
    node::create(call).await
}

pub async fn create_nodes(mut call: Call<op::NodeBulkCreate>) -> Result<Response, Problem> {
    apply_legacy_device_defaults(&call.cx.headers, &mut call.body.items);
    let status = if call.body.dry_run { StatusCode::OK } else { StatusCode::CREATED };
    reply::json(status, node::bulk(call).await?)
}

pub async fn get_policy(call: Call<op::PolicyGet>) -> Reply<v1::Policy> {
    let headers = call.cx.headers.clone();
    Ok(policy::get(call).await?.map(|policy| policy_for_client(&headers, policy)))
}

pub async fn set_policy(mut call: Call<op::PolicySet>) -> Reply<v1::Policy> {
    unpack_policy(&mut call.body)?;
    let headers = call.cx.headers.clone();
    Ok(policy::set(call).await?.map(|policy| policy_for_client(&headers, policy)))
}

pub async fn suggest_policy(call: Call<op::PolicySuggest>) -> Reply<v1::PolicySuggestion> {
    let headers = call.cx.headers.clone();
    let adapt = |policy| policy_for_client(&headers, policy);
    Ok(policy::traffic::suggest(call)
        .await?
        .map(|it| v1::PolicySuggestion { policy: it.policy.map(adapt), ..it }))
}

pub async fn export_settings(call: Call<op::SettingsGet>) -> Result<Response, Problem> {
    let wants_carriers = announces_feature(&call.cx.headers, "carriers");
    let packs_rules = !knows_feature(&call.cx.headers, DISABLED_RULES);
    reply::bytes(op::success::JSON, document::export(&call.cx, wants_carriers, packs_rules).await?)
}

pub async fn plan_settings(call: Call<op::SettingsPlan>) -> Reply<v1::ChangePlan> {
    let headers = call.cx.headers.clone();
    Ok(document::plan(call)
        .await?
        .map(|it| v1::ChangePlan { access: access_for_client(&headers, it.access), ..it }))
}

pub async fn apply_settings(call: Call<op::SettingsApply>) -> Reply<v1::ChangePlan> {
    let headers = call.cx.headers.clone();
    Ok(document::apply(call)
        .await?
        .map(|it| v1::ChangePlan { access: access_for_client(&headers, it.access), ..it }))
}

pub async fn revert_change(call: Call<op::ChangeRevert>) -> Reply<v1::ChangePlan> {
    let headers = call.cx.headers.clone();
    Ok(revert::revert(call)
        .await?
        .map(|it| v1::ChangePlan { access: access_for_client(&headers, it.access), ..it }))
}

pub async fn get_diff(call: Call<op::DiffGet>) -> Reply<v1::Diff> {
    let headers = call.cx.headers.clone();
    Ok(diff::get(call)
        .await?
        .map(|it| v1::Diff { access: access_for_client(&headers, it.access), ..it }))
}

fn access_for_client(
    headers: &HeaderMap,
    mut access: Option<v1::PolicyPreview>,
) -> Option<v1::PolicyPreview> {
    if !knows_feature(headers, "ssh") {
        access.iter_mut().for_each(omit_ssh_fields);
    }
    access
}
