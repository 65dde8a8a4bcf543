//! A tenant's settings as one document, reverts and rollback timers.

use crate::declaration::*;

operations! {
    "changes"

    /// Exports a tenant's settings.
    SettingsGet { t }: GET(Past) "/tenants/{t}/settings" Requires(NetworkRead, Tenant), () => OK Settings;
    /// Reports what applying a settings document would change.
    SettingsPlan { t }: POST "/tenants/{t}/plan" Requires(NetworkRead, Tenant), ApplyRequest => OK ChangePlan
        [query: query::REPLAY, body_limit: BodyLimit::Large];
    /// Applies a settings document atomically.
    SettingsApply { t }: POST "/tenants/{t}/apply" Requires(NetworkWrite, Tenant), ApplyRequest => OK ChangePlan
        [event: "change.applied", body_limit: BodyLimit::Large, replay: Replay::ChangePlan];
    /// Reverts a command, or restores the settings of a past moment.
    ChangeRevert { t }: POST "/tenants/{t}/revert" Requires(AuditRead, Tenant), RevertRequest => OK ChangePlan
        [event: "change.reverted", commit_permission: Some(NetworkWrite), replay: Replay::ChangePlan];
    /// Takes over the network of another control server, such as Headscale; a repeated request only adds new nodes.
    NetworkTakeOver { t }: POST "/tenants/{t}/takeover" Requires(ClusterWrite, Tenant), TakeoverRequest => OK TakeoverReport
        [event: "cvlan.created", body_limit: BodyLimit::Large, accepts_rollback_timer: false];
    /// Lists the changes that await confirmation.
    PendingChangeList { t }: GET(Past) "/tenants/{t}/pending-changes" Requires(NetworkRead, Tenant), () => OK PendingChangeList;
    /// Confirms a change, which stops its rollback timer.
    PendingChangeConfirm { t, change }: POST "/tenants/{t}/pending-changes/{change}/confirm" Requires(NetworkWrite, Tenant), () => OK PendingChange
        [event: "change.confirmed", replay: Replay::PendingChange];
    /// Rolls back a change that awaits confirmation.
    PendingChangeRollBack { t, change }: POST "/tenants/{t}/pending-changes/{change}/rollback" Requires(NetworkWrite, Tenant), () => OK PendingChange
        [event: "change.rolled_back", replay: Replay::PendingChange];
}
