//! What the plans of settings, reverts and policy files need to know about the caller and the log.

use cvlan_core::auth::access::{Permission, permit};
use cvlan_core::id::{Seq, TenantId};
use cvlan_core::machine::{Context, StateMachine};
use cvlan_core::{Actor, Rules, State};
use cvlan_describe::document::{Author, PlanError};
use cvlan_raft::Head;
use cvlan_runtime::base::clock::now_ms;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::service::{App, Caller};

/// The context of a command that follows `head`. It has the feature level that a write would raise the log to.
pub fn planning_context(app: &App, head: &Head<State>) -> Context {
    let level = app.log.head().feature_level;
    Context {
        epoch: head.epoch,
        next_seq: Seq(head.seq.0 + 1),
        time_ms: now_ms().max(head.time_ms),
        clock_ms: now_ms(),
        level: if app.log.level_is_held() { Rules::LEVEL } else { level },
        supported_level: Rules::LEVEL,
    }
}

/// Judged by the caller's current role, also for a past state.
pub fn shows_users(app: &App, caller: &Caller, tenant: TenantId) -> bool {
    permit(&app.log.head().state, &caller.actor(), Permission::UsersRead, tenant).is_ok()
}

pub fn author(app: &App, caller: &Caller, tenant: TenantId) -> Author {
    let is_api_key = matches!(caller.actor(), Actor::ApiKey(..));
    Author { shows_users: shows_users(app, caller, tenant), is_api_key }
}

pub fn plan_problem(error: PlanError) -> Problem {
    Problem { drift: error.drift, ..error.rejection.into() }
}
