//! `POST /machine/register`: translates logins and logouts for the registration service.

use super::request::AppCaller;
use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::http::agent::json;
use crate::service::App;
use crate::service::agents::apps::{self, Outcome, Registration};
use axum::response::Response;
use cvlan_apps::peer::own_profile;
use cvlan_apps::request::RegisterRequest;
use cvlan_apps::response::RegisterResponse;
use cvlan_core::id::NodeId;
use cvlan_core::state::Status;
use cvlan_core::sync::network_map::Refusal;

pub(super) async fn register(
    caller: &AppCaller,
    path_hint: &str,
    mut request: RegisterRequest,
) -> Result<Response, Problem> {
    let hostinfo = request.hostinfo.take().unwrap_or_default();
    let about = hostinfo.about();
    let registration = Registration {
        machine_key: caller.machine_key.0,
        node_key: request.node_key.0,
        old_node_key: request.old_node_key.if_set().map(|key| key.0),
        token: request.token().map(str::to_owned),
        is_logout: request.is_logout(now_ms()),
        followup_url: Some(request.followup).filter(|url| !url.is_empty()),
        hostname: about.hostname,
        os: about.os,
        version: about.agent_version,
        tags: hostinfo.advertised_tags(),
        path_hint: path_hint.to_owned(),
        source: caller.source,
    };

    let empty = RegisterResponse::default();
    json(&match apps::register(&caller.app, registration).await {
        Ok(Outcome::Admitted(node)) => admitted(&caller.app, node)?,
        Ok(Outcome::SignIn { url }) => RegisterResponse { auth_url: url, ..empty },
        Ok(Outcome::KeyExpired) => RegisterResponse { node_key_expired: true, ..empty },
        // The app retries an HTTP error silently, and shows `Error` to its user.
        Err(problem) if problem.retry_after.is_some() || problem.status.is_server_error() => {
            return Err(problem);
        }
        Err(problem) => RegisterResponse { error: problem.detail.into_owned(), ..empty },
    })
}

fn admitted(app: &App, id: NodeId) -> Result<RegisterResponse, Problem> {
    let head = app.log.head();
    let (tenant, node) = head.state.node_find(id).ok_or(Refusal::Deleted)?;
    let user = own_profile(&head.state, tenant, node);

    Ok(RegisterResponse {
        login: user.clone(),
        user,
        machine_authorized: node.status == Status::Active,
        ..RegisterResponse::default()
    })
}
