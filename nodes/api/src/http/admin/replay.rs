//! `Idempotency-Key` handling in the listener: a repeated request gets its original response.
//!
//! ```text
//!  key known here? ─► replay its response       no ─► app ─► done
//!                                                      └─► refused ─► known now, or at the leader? ─► replay its response
//! ```
//! The rule itself is in core, where `decide` rejects a request that was already executed. The
//! listener only reconstructs the response. A lagging controller may reject the request for another
//! reason, so a rejection is final only against the latest state.

use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::http::admin::confirm_within::with_timer_headers;
use crate::http::admin::reply;
use crate::http::admin::route::Route;
use crate::http::headers::{BASE, IDEMPOTENCY_KEY, REPLAYED};
use crate::security::cluster_keys::purpose;
use crate::service::change::pending::with_outcome;
use crate::service::node::own::SelfService;
use crate::service::replay::{PastOutcome, all, find, past_outcome, response_unavailable};
use crate::service::rollback_timer::StartedTimer;
use crate::service::{self, App, Output, creator};
use axum::response::Response;
use cvlan_core::id::Seq;
use cvlan_core::idempotency::{Idempotency, validate_key};
use cvlan_core::machine::StateMachine as _;
use cvlan_core::provider::provisioning::sync;
use cvlan_core::rules::{Key, tenant_of};
use cvlan_core::{Actor, Rules};
use cvlan_proto::v1;
use http::{HeaderMap, HeaderValue, Method, StatusCode, Uri};
use serde::Serialize;

/// The response that lists many resources, each as it was created.
const BULK: &str = "NodeBulkResponse";
/// The response that comes from a later command than the request's own.
const CHECKPOINT: &str = "CheckpointRecord";
/// The response that is rebuilt from the states before and after the request.
const CHANGE_PLAN: &str = "ChangePlan";

/// Reads the idempotency key, if the request has one.
pub fn read_key(headers: &HeaderMap) -> Result<Option<String>, Problem> {
    let mut given = headers.get_all(IDEMPOTENCY_KEY).iter();
    let Some(key) = given.next() else { return Ok(None) };
    let key = key.to_str().unwrap_or_default();
    validate_key(if given.next().is_none() { key } else { "" })?;
    Ok(Some(key.to_owned()))
}

/// Combines the key with a hash of the request's method, path, query and body.
pub fn idempotency(
    app: &App,
    key: String,
    method: &Method,
    uri: &Uri,
    body: &[u8],
) -> Result<Idempotency, Problem> {
    let path = uri.path_and_query().map(|p| p.as_str()).unwrap_or_default();
    let parts = [method.as_str().as_bytes(), &[0], path.as_bytes(), &[0], body];
    let body_hash = app.security.cluster_keys.require()?.cluster.mac(purpose::IDEMPOTENCY, &parts);
    Ok(Idempotency { key, body_hash })
}

/// Returns the original response if this controller knows of one, or 422 if the key was used for a
/// different request.
pub async fn find_replay(
    app: &App,
    route: &Route,
    actor: &Actor,
    given: &Idempotency,
) -> Result<Option<Response>, Problem> {
    let head = app.log.head();
    // The leader decides about an expired key.
    match find(&head, actor, given, head.time_ms.max(now_ms()))? {
        Some(first) => replay(app, route, actor, first).await.map(Some),
        None => Ok(None),
    }
}

/// Returns the rejection, or the original response if the request turns out to be a repeat.
pub async fn replay_or_reject(
    app: &App,
    route: &Route,
    actor: &Actor,
    given: &Idempotency,
    rejection: Problem,
) -> Result<Response, Problem> {
    let find_first = || {
        let head = app.log.head();
        // An error about the key itself is already in the rejection.
        find(&head, actor, given, head.time_ms).ok().flatten()
    };
    let mut first = find_first();
    if first.is_none() && rejection.status.is_client_error() && app.linearize().await.is_ok() {
        first = find_first();
    }
    match first {
        Some(first) => replay(app, route, actor, first).await,
        None => Err(rejection),
    }
}

async fn replay(app: &App, route: &Route, actor: &Actor, first: Seq) -> Result<Response, Problem> {
    if matches!(route.request, "UserSyncRequest" | "UserUpdateRequest") {
        // The original request may have failed after it disabled a user.
        let events = all(app, first).await?.body;
        if let Some(event) = events.iter().find(|event| is_user_disabled(event)) {
            service::provisioning::delete_tokens(app, actor, tenant_of(event)).await?;
        }
    }
    let mut response = if route.response == BULK {
        reply::json(
            StatusCode::CREATED,
            all(app, first).await?.map(|events| service::node::created_nodes(&events)),
        )?
    } else if route.response == CHECKPOINT {
        reply::ok(service::replay::checkpoint(app, first).await?)?
    } else if route.response == CHANGE_PLAN {
        reply::ok(service::change::repeat::applied_plan(app, actor, first).await?)?
    } else if route.response == "UserSyncPlan" {
        let events = all(app, first).await?;
        reply::ok(events.map(|events| sync::describe(&app.log.head().state, &events)))?
    } else if route.response.is_empty() {
        reply::no_content(all(app, first).await?.map(drop))?
    } else if route.path.starts_with("/me/") && route.response.starts_with("Own") {
        replay_own(app, route, actor, first).await?
    } else if route.response == "TotpEnableResponse" {
        let body = v1::TotpEnableResponse { shown_once: true, recovery_codes: Vec::new() };
        reply::ok(all(app, first).await?.map(|_| body))?
    } else if route.response == "PendingChange" {
        reply::ok(all(app, first).await?.map(|events| with_outcome(Default::default(), &events)))?
    } else {
        let past = past_outcome(app, first).await?;
        let tested = tested_policy(actor, &past).await?;
        rebuild_response(app, route, actor, &past, tested)
            .ok_or_else(|| response_unavailable(first))??
    };
    response.headers_mut().insert(REPLAYED, HeaderValue::from_static("true"));
    if route.accepts_rollback_timer() {
        let timer = StartedTimer::from_events(&all(app, first).await?.body);
        response = with_timer_headers(response, timer);
    }
    Ok(response)
}

fn is_user_disabled(event: &v1::Event) -> bool {
    use v1::{event::Body, user_event::Kind};
    matches!(&event.body, Some(Body::User(v1::UserEvent { kind: Some(Kind::Disabled(_)) })))
}

/// A user's own node is shown as it is now, because it may have another owner. A token works only with its machine's key, so
/// it is shown again.
async fn replay_own(
    app: &App,
    route: &Route,
    actor: &Actor,
    first: Seq,
) -> Result<Response, Problem> {
    let (events, head) = (all(app, first).await?, app.log.head());
    let subject = events.body.first().and_then(|event| Rules::touched(event).first().copied());
    let Actor::User(user, _) = actor else { return Err(response_unavailable(first)) };
    let own = SelfService::of_user(app, &head, *user)?;
    let gone = |_: Problem| response_unavailable(first);
    match (subject, route.response) {
        (Some(Key::Token(_, id)), _) => {
            let body = own.token(id).map_err(gone)?;
            reply::ok(events.map(|_| body))
        }
        (Some(Key::Node(_, id)), "OwnJoinResponse") => {
            let body = own.renewal(id).map_err(gone)?;
            reply::ok(events.map(|_| body))
        }
        (Some(Key::Node(_, id)), "OwnDeviceResponse") => {
            let body = own.device(id).map_err(gone)?;
            reply::created(format!("{BASE}/me/nodes/{id}"), events.map(|_| body))
        }
        (Some(Key::Node(_, id)), _) => {
            let node = own.get(&id.text()).map_err(gone)?;
            reply::ok(Output { revision: node.revision, ..events.map(|_| node.body) })
        }
        _ => Err(response_unavailable(first)),
    }
}

/// The policy that a request changed, if it changed one. Its tests run on a blocking thread.
async fn tested_policy(actor: &Actor, past: &PastOutcome) -> Result<Option<v1::Policy>, Problem> {
    let Key::Policy(tenant) = past.key else { return Ok(None) };
    let Some(policy) = past.state.tenants.get(&tenant).map(|tenant| tenant.policy()) else {
        return Ok(None);
    };
    let (head, actor) = (past.head.clone(), Actor::clone(actor));
    let shown = tokio::task::spawn_blocking(move || {
        let tenant = head.state.tenants.get(&tenant)?;
        Some(service::policy::policy_response(&head.state, tenant, &policy, &actor))
    });
    shown.await.map_err(Problem::internal)
}

/// Reconstructs the route's response. Returns `None` if the resource can no longer be rendered.
fn rebuild_response(
    app: &App,
    route: &Route,
    actor: &Actor,
    past: &PastOutcome,
    policy: Option<v1::Policy>,
) -> Option<Result<Response, Problem>> {
    let (state, now) = (&past.state, &past.head.state);
    let tenant = |tenant| state.tenants.get(tenant);
    Some(match &past.key {
        Key::Tenant(id) => {
            let mut body = tenant(id)?.to_proto();
            let counts = now.tenants.get(id).map(|t| t.to_proto());
            (body.cvlan_count, body.node_count) =
                counts.map(|c| (c.cvlan_count, c.node_count)).unwrap_or_default();
            build_response(route, past, format!("/tenants/{id}"), body.revision, body)
        }
        Key::Cvlan(t, id) => {
            let mut body = tenant(t)?.cvlans.get(id)?.to_proto();
            let counted = now.tenants.get(t).and_then(|t| t.cvlans.get(id));
            body.node_count = counted.map(|c| c.to_proto().node_count).unwrap_or_default();
            build_response(route, past, format!("/tenants/{t}/cvlans/{id}"), body.revision, body)
        }
        Key::Node(t, id) => {
            let body = service::node::proto(app, tenant(t)?.nodes.get(id)?);
            build_response(route, past, format!("/tenants/{t}/nodes/{id}"), body.revision, body)
        }
        Key::Token(t, id) => {
            let token = tenant(t)?.tokens.get(id)?;
            let revision = token.revision.0;
            // An idempotency key belongs to the actor who created the resource with it.
            let token = v1::Token {
                created_by: creator::from_actor(actor),
                ..token.to_proto(past.time_ms)
            };
            let body = v1::TokenCreateResponse {
                token: Some(token),
                shown_once: true,
                ..v1::TokenCreateResponse::default()
            };
            build_response(route, past, format!("/tenants/{t}/tokens/{id}"), revision, body)
        }
        Key::User(t, id) => {
            let body = state.users.get(id)?.to_proto_in(state);
            let path = if t.is_nil() {
                format!("/users/{id}")
            } else {
                format!("/tenants/{t}/users/{id}")
            };
            build_response(route, past, path, body.revision, body)
        }
        Key::Provider(t, id) => {
            let body = state.providers.get(id)?.to_proto(state);
            let scope = if t.is_nil() { String::new() } else { format!("/tenants/{t}") };
            build_response(route, past, format!("{scope}/providers/{id}"), body.revision, body)
        }
        Key::ApiKey(t, id) if route.response == "Trust" => {
            // The audience and the CVLAN's name are the current ones.
            let trust = cvlan_core::trust::trust_to_proto(now, state.api_keys.get(*id)?)?;
            let body = v1::Trust { created_by: creator::from_actor(actor), ..trust };
            build_response(route, past, format!("/tenants/{t}/trusts/{id}"), body.revision, body)
        }
        Key::ApiKey(t, id) => {
            let key = state.api_keys.get(*id)?;
            let api_key =
                v1::ApiKey { created_by: creator::from_actor(actor), ..key.to_proto(past.time_ms) };
            let body = v1::ApiKeyCreateResponse {
                api_key: Some(api_key),
                shown_once: true,
                ..v1::ApiKeyCreateResponse::default()
            };
            let path = if t.is_nil() {
                format!("/api-keys/{id}")
            } else {
                format!("/tenants/{t}/api-keys/{id}")
            };
            build_response(route, past, path, key.revision.0, body)
        }
        Key::Group(t, id) => {
            let body = tenant(t)?.groups.get(id)?.to_proto(state);
            build_response(route, past, format!("/tenants/{t}/groups/{id}"), body.revision, body)
        }
        Key::Gateway(t, id) => {
            // The names in it are the current ones.
            let gateway = tenant(t)?.gateways.get(id)?;
            let (revision, body) = (gateway.revision.0, gateway.to_proto(now));
            build_response(route, past, format!("/tenants/{t}/cvlans/{id}/gateway"), revision, body)
        }
        Key::Route(t, id) => {
            // So are a route's names and state.
            let record = tenant(t)?.routes.get(id)?;
            let (revision, body) = (record.revision.0, record.to_proto(now.tenants.get(t)?));
            build_response(route, past, format!("/tenants/{t}/routes/{id}"), revision, body)
        }
        Key::Site(t, id) => {
            let record = tenant(t)?.sites.get(id)?;
            let (revision, body) = (record.revision.0, record.to_proto(now));
            build_response(route, past, format!("/tenants/{t}/sites/{id}"), revision, body)
        }
        Key::Name(t, id) => {
            let (tenant, entry) = (tenant(t)?, tenant(t)?.names.get(*id)?);
            let (revision, path) = (entry.revision.0, |kind| format!("/tenants/{t}/{kind}/{id}"));
            if entry.data.servers().is_empty() {
                build_response(route, past, path("names"), revision, entry.to_record_proto(tenant))
            } else {
                build_response(
                    route,
                    past,
                    path("domains"),
                    revision,
                    entry.to_domain_proto(tenant),
                )
            }
        }
        Key::Rollout(t, id) => {
            // Node names are the current ones.
            let body = tenant(t)?.rollout(*id)?.to_proto(now, now.tenants.get(t)?);
            let revision = body.revision;
            if route.request.is_empty() {
                return Some(reply::ok(past.output(body).revision(revision)));
            }
            build_response(route, past, format!("/tenants/{t}/rollouts/{id}"), revision, body)
        }
        Key::Policy(t) => {
            let body = policy?;
            if route.response == "PolicySeparation" {
                let revision = body.revision;
                let body = v1::PolicySeparation { policy: Some(body), ..Default::default() };
                return Some(reply::ok(past.output(body).revision(revision)));
            }
            build_response(route, past, format!("/tenants/{t}/policy"), body.revision, body)
        }
        Key::Vrouter(id) => {
            let vrouter = state.vrouters.get(id)?;
            let (revision, vrouter) = (vrouter.revision.0, now.vrouter_proto(vrouter));
            let path = format!("/vrouters/{id}");
            if route.response == "VRouter" {
                return Some(build_response(route, past, path, revision, vrouter));
            }
            let body = v1::VRouterAddResponse {
                vrouter: Some(v1::VRouter { created_by: creator::from_actor(actor), ..vrouter }),
                shown_once: true,
                ..v1::VRouterAddResponse::default()
            };
            build_response(route, past, path, revision, body)
        }
        Key::Member(id) => {
            let member = service::member::describe(
                app,
                &past.head,
                &app.log.status(),
                state.members.get(id)?,
            );
            let revision = member.revision;
            let body = v1::MemberAddResponse {
                member: Some(v1::Member { created_by: creator::from_actor(actor), ..member }),
                shown_once: true,
                ..v1::MemberAddResponse::default()
            };
            build_response(route, past, format!("/cluster/members/{id}"), revision, body)
        }
    })
}

fn build_response<T: Serialize>(
    route: &Route,
    past: &PastOutcome,
    path: String,
    revision: u64,
    body: T,
) -> Result<Response, Problem> {
    let output = past.output(body).revision(revision);
    if route.method == Method::POST && route.audit != "node.approved" {
        reply::created(format!("{BASE}{path}"), output)
    } else {
        reply::ok(output)
    }
}
