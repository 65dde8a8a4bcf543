//! The problems of controllers, vrouters and the backup.

use crate::service::call::CallContext;
use crate::service::delivery::{backup_deadline, backup_status};
use crate::service::maintenance::warnings::warnings;
use crate::service::resources::member;
use crate::service::status::report::Severity::{Critical, Unknown, Warning};
use crate::service::status::report::item;
use cvlan_core::gateway::offline_vpp::offline_vpp_warnings;
use cvlan_core::id::MemberId;
use cvlan_core::name::plural;
use cvlan_core::rules::timestamp_ms;
use cvlan_proto::v1::{Member, StatusItem};
use cvlan_raft::liveness::leaderless_reason;
use cvlan_runtime::base::clock::now_ms;
use cvlan_runtime::cluster::membership_reconciler::LAG_MAX;
use cvlan_runtime::service::App;
use cvlan_runtime::service::agents::vrouter::vrouter_info;
use cvlan_runtime::service::app::read_time::ReadTime;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// How long a report waits for another controller.
pub const MEMBER_TIMEOUT: Duration = Duration::from_secs(3);
/// A controller is silent after several election timeouts without a response.
const SILENT_MS: u64 = 3_000;
/// How long a first response may take, after either controller has started.
const FIRST_RESPONSE_MS: u64 = 10_000;
const SKEW_MAX_MS: u64 = 5_000;
/// A disk is nearly full with less than this, and less than a tenth, free.
const DISK_FREE_MIN: u64 = 1 << 30;

const CLUSTER_STATUS: &str = "cvlanctl cluster status";
const NO_LEADER: &str = "no_leader";

/// The problems that only this controller knows of. `not_ready` is the reason that `/readyz` gives.
pub fn own_items(app: &App, not_ready: Option<String>) -> Vec<StatusItem> {
    let mut items = Vec::new();
    let leaderless = leaderless_reason(&app.log.status(), &app.log.head().members);
    if let Some(why) = leaderless {
        let detail = format!("changes fail, and this report may be outdated ({why})");
        items.push(item(Critical, NO_LEADER, detail, CLUSTER_STATUS));
    }
    if let Some(why) = not_ready.filter(|why| Some(why.as_str()) != leaderless) {
        let detail = format!("this controller is not ready: {why}");
        items.push(item(Critical, "controller_not_ready", detail, CLUSTER_STATUS));
    }
    items.extend(warnings(app).into_iter().map(|it| item(Warning, "controller_warning", it, "")));

    let space = *app.lifecycle.disk_space.lock();
    if let Some(space) = space.filter(|it| it.free < DISK_FREE_MIN.min(it.size / 10)) {
        let detail = format!(
            "this controller's data directory has only {} MiB free; free some space, or enlarge its disk",
            space.free >> 20
        );
        items.push(item(Warning, "disk_low", detail, "cvlanctl log stats"));
    }
    let copies = &app.copies;
    let sinks = copies.sinks.iter().filter_map(|sink| Some((sink.name(), sink.problem()?)));
    items.extend(sinks.map(|(name, problem)| {
        let detail = format!("sink {name} accepts no events: {problem}");
        item(Warning, "sink_failing", detail, "cvlanctl log stats")
    }));
    if copies.history_export_fails.load(Relaxed) {
        let detail =
            "the export to --history-export fails; this controller's process log shows why";
        items.push(item(Warning, "history_export_failing", detail, ""));
    }
    if let Some((url, view)) = app.views.postgres().filter(|(_, view)| !view.is_up()) {
        let detail = format!("PostgreSQL at {url} is unavailable: {}", view.error());
        items.push(item(Warning, "postgres_down", detail, ""));
    }
    items
}

/// What a tenant learns of a controller that is not ready.
pub fn not_ready_for_tenant() -> StatusItem {
    let detail = "the controller is not ready, so changes may fail and this report may be outdated; \
                  a superadmin can see why";
    item(Critical, "controller_not_ready", detail, "")
}

/// The other controllers that respond to this one.
pub(super) fn responding_members(cx: &CallContext) -> impl Iterator<Item = Member> {
    let members = member::all(&cx.app, &cx.head).into_iter();
    members.filter(|it| it.id != cx.app.member.0 && is_responding(it))
}

/// Each of these has to report its [`own_items`].
pub fn responding_voters(cx: &CallContext) -> Vec<(MemberId, String)> {
    let voters = responding_members(cx).filter(|it| it.voter);
    voters.map(|it| (MemberId(it.id), it.name)).collect()
}

/// A voter's name and its [`own_items`]; `None` if it sent no report.
pub type VoterItems = (String, Option<Vec<StatusItem>>);

/// Adds the items of other voters to this controller's.
pub fn merge(own: Vec<StatusItem>, others: Vec<VoterItems>) -> Vec<StatusItem> {
    let mut added = Vec::new();
    for (name, items) in others {
        let Some(items) = items else {
            let detail = format!(
                "controller {name} has not reported on itself; it is busy, or older than version 0.6"
            );
            added.push(item(Unknown, "controller_unchecked", detail, CLUSTER_STATUS));
            continue;
        };
        // All controllers report a problem of the whole cluster.
        let is_known = |item: &StatusItem| {
            own.iter().any(|it| it == item || it.code == NO_LEADER && item.code == NO_LEADER)
        };
        added.extend(items.into_iter().filter(|it| !is_known(it)).map(|it| StatusItem {
            detail: format!("controller {name} reports: {}", it.detail),
            ..it
        }));
    }
    [own, added].concat()
}

/// The problems that any controller can report for the cluster.
pub(super) fn shared_items(cx: &CallContext) -> Vec<StatusItem> {
    let app = &cx.app;
    let state = &cx.head.state;
    let uptime_ms = app.lifecycle.started.elapsed().as_millis() as u64;
    let mut items = member_items(&member::all(app, &cx.head), uptime_ms, now_ms());

    let problem = Some(backup_status::status(app).problem).filter(|it| !it.is_empty());
    items.extend(problem.map(|it| item(Warning, "backup_failing", it, "")));
    let overdue = backup_deadline::warning(app);
    let download = "cvlanctl cluster backup --to cvlan.cvbackup";
    items.extend(overdue.map(|it| item(Warning, "backup_overdue", it, download)));

    for vrouter in state.vrouters.values().filter(|it| !it.is_draining) {
        if vrouter_info(app, state, ReadTime::Present, vrouter).online == Some(false) {
            let name = &vrouter.name;
            let detail = format!("vrouter {name} is offline; check that vrouterd runs on its host");
            let command = format!("cvlanctl vrouter get {name}");
            items.push(item(Warning, "vrouter_offline", detail, command));
        }
    }
    let gateways = state.tenants.values().flat_map(|tenant| tenant.gateways.values());
    let vpps = offline_vpp_warnings(state, gateways.map(|gateway| &**gateway));
    items.extend(vpps.into_iter().map(|it| item(Warning, "vpp_offline", it, "")));
    items
}

fn is_responding(member: &Member) -> bool {
    member.heard_ms.is_some_and(|ms| ms <= SILENT_MS)
}

fn member_items(members: &[Member], uptime_ms: u64, now_ms: u64) -> Vec<StatusItem> {
    let mut items = Vec::from_iter(members.iter().filter_map(|member| {
        let member_for_ms =
            now_ms.saturating_sub(member.joined_at.as_ref().map_or(0, timestamp_ms));
        member_item(member, uptime_ms.min(member_for_ms) < FIRST_RESPONSE_MS)
    }));
    if members.iter().filter(|member| member.voter).count() == 2 {
        let detail = "the cluster has two voters, so changes stop if either fails; add a third";
        items.push(item(Warning, "two_voters", detail, "cvlanctl cluster add NAME"));
    }
    items
}

/// `is_new` is true if the member has had no time to respond.
fn member_item(member: &Member, is_new: bool) -> Option<StatusItem> {
    let Member { name, address, .. } = member;
    if member.state == "expired" {
        let detail = format!("controller {name} never joined, and its join token has expired");
        let command = format!("cvlanctl cluster remove {name}");
        return Some(item(Warning, "controller_never_joined", detail, command));
    }
    if member.role.is_empty() {
        return None;
    }
    let severity = if member.voter { Critical } else { Warning };
    let silent = |since: String| {
        let detail = format!(
            "controller {name} has been silent {since}; check that it runs, and that the others reach {address}"
        );
        (severity, "controller_silent", detail)
    };
    let (severity, code, detail) = match member.heard_ms {
        None if is_new => {
            (Unknown, "controller_unchecked", format!("controller {name} has not responded yet"))
        }
        None => silent("since this controller started".to_owned()),
        Some(ms) if !is_responding(member) => silent(format!("for {}", age(ms))),
        Some(_) if member.skew_ms().unsigned_abs() > SKEW_MAX_MS => {
            let skew = age(member.skew_ms().unsigned_abs());
            let detail = format!(
                "the clock of controller {name} differs from this controller's by {skew}; check NTP on both"
            );
            (Warning, "clock_skew", detail)
        }
        Some(_) if member.behind() > LAG_MAX => {
            let detail = format!("controller {name} is {} log entries behind", member.behind());
            (Warning, "controller_behind", detail)
        }
        Some(_) => return None,
    };
    Some(item(severity, code, detail, CLUSTER_STATUS))
}

fn age(ms: u64) -> String {
    let units = [(86_400_000, "day"), (3_600_000, "hour"), (60_000, "minute")];
    let (unit_ms, unit) =
        units.into_iter().find(|(unit_ms, _)| ms >= 2 * unit_ms).unwrap_or((1000, "second"));
    plural((ms / unit_ms) as usize, unit)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    #[test]
    fn a_controller_is_healthy_only_after_a_recent_response() {
        const HOUR_MS: u64 = 3_600_000;
        let voter =
            |heard_ms: Value| json!({"role": "follower", "voter": true, "heardMs": heard_ms});
        for (mut member, uptime_ms, expected) in [
            (voter(json!("3000")), HOUR_MS, ""),
            (voter(json!("3001")), HOUR_MS, "critical controller m2 has been silent for 3 seconds"),
            (
                voter(json!("7200000")),
                HOUR_MS,
                "critical controller m2 has been silent for 2 hours",
            ),
            (voter(Value::Null), HOUR_MS, "critical controller m2 has been silent since"),
            (voter(Value::Null), 0, "unknown controller m2 has not responded yet"),
            (json!({"role": "learner"}), HOUR_MS, "warning controller m2 has been silent"),
            (
                json!({"role": "learner", "heardMs": "0", "skewMs": "-6000"}),
                HOUR_MS,
                "warning the clock",
            ),
            (
                json!({"role": "learner", "heardMs": "0", "behind": "1001"}),
                HOUR_MS,
                "warning controller m2 is 1001",
            ),
            (json!({"state": "admitted"}), HOUR_MS, ""),
            (json!({"state": "expired"}), HOUR_MS, "warning controller m2 never joined"),
        ] {
            member.as_object_mut().unwrap().insert("name".to_owned(), json!("m2"));
            let items =
                member_items(&[serde_json::from_value(member).unwrap()], uptime_ms, HOUR_MS);
            let texts =
                Vec::from_iter(items.iter().map(|it| format!("{} {}", it.severity, it.detail)));
            let text = texts.concat();
            assert!(text.starts_with(expected) && text.is_empty() == expected.is_empty(), "{text}");
        }
    }

    #[test]
    fn another_voter_adds_its_own_problems_or_is_unchecked() {
        let warning = |detail: &str| item(Warning, "controller_warning", detail, "");
        let others = vec![
            ("m2".to_owned(), Some(vec![warning("shared"), warning("its own")])),
            ("m3".to_owned(), None),
        ];
        let items = merge(vec![warning("shared")], others);
        let codes = Vec::from_iter(items.iter().map(|it| it.code.as_str()));
        assert_eq!(codes, ["controller_warning", "controller_warning", "controller_unchecked"]);
        assert!(items.iter().any(|it| it.detail == "controller m2 reports: its own"));
    }
}
