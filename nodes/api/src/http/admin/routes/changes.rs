//! A tenant's settings as one document, reverts and rollback timers.

use crate::http::admin::reply;
use crate::http::admin::route::Access::Requires;
use crate::http::admin::route::PermissionScope::Tenant;
use crate::http::admin::route::{Area, area};
use crate::service;
use cvlan_core::auth::access::Permission as P;

#[rustfmt::skip]
pub(super) const AREA: Area = area! {
    "changes"

    /// Exports a tenant's settings.
    settingsGet: GET(Past) "/tenants/{t}/settings" Requires(P::NetworkRead, Tenant), &[], "" => OK "Settings" ""
        c reply::bytes("application/json", service::change::document::export(&c.app, c.caller()?, &c.head, c.tenant()?.record.id, c.headers.get(http::header::USER_AGENT)).await?);
    /// Reports what applying a settings document would change.
    settingsPlan: POST "/tenants/{t}/plan" Requires(P::NetworkRead, Tenant), &[], "ApplyRequest" => OK "ChangePlan" ""
        [body_limit: BodyLimit::Large]
        c reply::ok(service::change::document::apply(&c.app, c.caller()?, c.tenant()?.record.id, c.json()?, true).await?);
    /// Applies a settings document atomically.
    settingsApply: POST "/tenants/{t}/apply" Requires(P::NetworkWrite, Tenant), &[], "ApplyRequest" => OK "ChangePlan" "change.applied"
        [body_limit: BodyLimit::Large, replay: Replay::ChangePlan]
        c reply::ok(service::change::document::apply(&c.app, c.caller()?, c.tenant()?.record.id, c.json()?, false).await?);
    /// Reverts a command, or restores the settings of a past moment.
    changeRevert: POST "/tenants/{t}/revert" Requires(P::AuditRead, Tenant), &[], "RevertRequest" => OK "ChangePlan" "change.reverted"
        [commit_permission: Some(P::NetworkWrite), replay: Replay::ChangePlan]
        c reply::ok(service::change::revert::revert(&c.app, c.caller()?, c.tenant()?.record.id, c.json()?).await?);
    /// Takes over the network of another control server, such as Headscale; a repeated request only adds new nodes.
    networkTakeOver: POST "/tenants/{t}/takeover" Requires(P::ClusterWrite, Tenant), &[], "TakeoverRequest" => OK "TakeoverReport" "cvlan.created"
        [body_limit: BodyLimit::Large, accepts_rollback_timer: false]
        c reply::ok(service::change::takeover::take_over(&c.app, c.caller()?, c.tenant()?.record.id, c.json()?).await?);
    /// Lists the changes that await confirmation.
    pendingChangeList: GET(Past) "/tenants/{t}/pending-changes" Requires(P::NetworkRead, Tenant), &[], "" => OK "PendingChangeList" ""
        c reply::ok(service::change::pending::list(c.caller()?, &c.head, c.tenant()?.record.id).await?);
    /// Confirms a change, which stops its rollback timer.
    pendingChangeConfirm: POST "/tenants/{t}/pending-changes/{change}/confirm" Requires(P::NetworkWrite, Tenant), &[], "" => OK "PendingChange" "change.confirmed"
        [replay: Replay::PendingChange]
        c reply::ok(service::change::pending::confirm(&c.app, c.caller()?, &c.head, (c.tenant()?.record.id, c.param("change"))).await?);
    /// Rolls back a change that awaits confirmation.
    pendingChangeRollBack: POST "/tenants/{t}/pending-changes/{change}/rollback" Requires(P::NetworkWrite, Tenant), &[], "" => OK "PendingChange" "change.rolled_back"
        [replay: Replay::PendingChange]
        c reply::ok(service::change::pending::roll_back(&c.app, c.caller()?, &c.head, (c.tenant()?.record.id, c.param("change"))).await?);
};
