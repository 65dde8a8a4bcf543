//! Deletes registration tokens that no machine can use.

use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::service::App;
use cvlan_core::token::{Token, TokenCommand};
use cvlan_core::{Command, Meta};
use http::StatusCode;

/// Deletes the active tokens created up to `replaced_ms`, because they pin a retired CA.
pub async fn delete_of_former_ca(app: &App, replaced_ms: u64, meta: &Meta) -> Result<(), Problem> {
    let now_ms = now_ms();
    let is_former = |token: &Token| {
        token.created_ms <= replaced_ms && token.expires_ms > now_ms && token.uses < token.max_uses
    };
    delete_where(app, is_former, usize::MAX, meta).await.map(drop)
}

/// Deletes a limited number of matching tokens across all tenants. Returns their number.
pub async fn delete_where(
    app: &App,
    predicate: impl Fn(&Token) -> bool,
    limit: usize,
    meta: &Meta,
) -> Result<usize, Problem> {
    let state = app.log.head().state.clone();
    let tokens = state.tenants.values().flat_map(|tenant| tenant.tokens.values());
    let matching = tokens.filter(|token| predicate(token)).take(limit);
    let deletes: Vec<_> =
        matching.map(|token| TokenCommand::Delete { tenant: token.tenant, id: token.id }).collect();
    let count = deletes.len();
    for delete in deletes {
        match app.command(meta.clone(), Command::Token(delete)).await {
            // Already deleted concurrently.
            Err(problem) if problem.status == StatusCode::NOT_FOUND => {}
            done => drop(done?),
        }
    }
    Ok(count)
}
