//! `GET /machine/ssh/check`: an app asks about a login that a rule in check mode matches.
//!
//! The app repeats a failed request for 30 minutes, so a refusal has the status 200. It is not held until the owner confirms:
//! the app keeps waiting after its SSH client has gone, and a few such requests would take all streams of its connection.

use super::request::AppCaller;
use crate::base::problem::Problem;
use crate::http::agent::json;
use crate::service::agents::ssh_check::{DelegatedLogin, NOT_ALLOWED, decide_for_app};
use axum::response::Response;
use cvlan_apps::response::SshAction;
use cvlan_apps::ssh::UNPRIVILEGED;
use cvlan_core::id::NodeId;
use cvlan_core::policy::ssh_account::Account;
use std::collections::HashMap;

pub(super) async fn check(caller: &AppCaller, query: &str) -> Result<Response, Problem> {
    caller.app.quotas.rate.poll.check(caller.source, &caller.app.metrics)?;
    let query = form_urlencoded::parse(query.as_bytes()).into_owned().collect();
    let decision = match parse(caller, &query) {
        Some(login) => decide_for_app(&caller.app, login).await,
        None => Err(NOT_ALLOWED.to_owned()),
    };
    json(&decision.map_or_else(SshAction::reject, |()| SshAction::accept()))
}

/// The server must be a node of the caller's machine key.
fn parse<'q>(caller: &AppCaller, query: &'q HashMap<String, String>) -> Option<DelegatedLogin<'q>> {
    let server: NodeId = query.get("server")?.parse().ok()?;
    let head = caller.app.log.head();
    let mut nodes = head.state.apps_of_machine(&caller.machine_key.0);
    Some(DelegatedLogin {
        server: nodes.find(|it| it.id == server)?.id,
        source_number: query.get("source")?.parse().ok()?,
        address: query.get("address")?.parse().ok()?,
        account: Account {
            name: query.get("account")?,
            is_reserved: !query.contains_key(UNPRIVILEGED),
        },
    })
}
