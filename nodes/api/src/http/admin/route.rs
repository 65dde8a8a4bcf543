//! What a route declares, and the syntax of the route table.

use crate::base::problem::Problem;
use crate::http::admin::call::Call;
use crate::http::admin::query::Parameter;
use crate::http::admin::success::Success;
use crate::http::headers::BASE;
use axum::response::Response;
use cvlan_core::auth::access::Permission;
use http::{Method, StatusCode};
use std::pin::Pin;

/// Ends a session.
pub const LOGOUT: &str = "/auth/logout";
/// Extends a session.
pub const REFRESH: &str = "/auth/refresh";
/// A single cluster member.
const MEMBER: &str = "/cluster/members/{member}";
/// Opens a checkpoint of the log, or reads the latest.
const CHECKPOINT: &str = "/log/checkpoint";
/// Sends a test message, which must take the same network path as all others.
const WEBHOOK_TEST: &str = "/tenants/{t}/webhooks/{webhook}/test";
/// Replays the log of the receiving controller.
const VERIFY: &str = "/log/verify";

/// Who may call a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Anyone, rate-limited.
    Public,
    /// Anyone with a session.
    Session,
    /// A session whose user has this permission in this scope.
    Requires(Permission, PermissionScope),
}

/// The scope in which a permission is required.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PermissionScope {
    /// The tenant `{t}` in the path.
    Tenant,
    /// The cluster.
    Cluster,
    /// The caller's own tenant; the response is limited to what it may see.
    Own,
}

/// Whether a GET accepts `?at=`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Timeline {
    /// It does. Its handler reads `Call::head` and `Call::read_time`, never the log's head, the
    /// clock, a view or a cache.
    Past,
    /// It does not: it shows what the log lacks, or selects its own range of events.
    Live,
}

/// Maximum size of an authenticated request's body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BodyLimit {
    Standard,
    /// For a whole policy, settings document or import.
    Large,
}

/// How the response is rebuilt for a repeated `Idempotency-Key`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replay {
    /// The default for a route without a response message.
    NoContent,
    /// The subject of the request's first event, as the request left it. The default for other routes.
    Resource,
    /// Like `Resource`, after it has deleted the remaining tokens of a disabled user.
    UserUpdate,
    /// Deletes those tokens too.
    UserSync,
    CreatedNodes,
    /// The response comes from a later command than the request's own.
    Checkpoint,
    ChangePlan,
    PendingChange,
    PolicySeparation,
    TotpEnabled,
    OwnJoin,
    OwnDevice,
    OwnConfig,
    OwnNode,
}

/// The future that a handler returns.
pub type HandlerFuture = Pin<Box<dyn Future<Output = Result<Response, Problem>> + Send>>;

/// One operation of the API.
#[derive(Clone)]
pub struct Route {
    /// The OpenAPI `operationId`. Generated clients name a function after it, so it never changes.
    pub name: &'static str,
    /// One sentence, for the API reference.
    pub summary: &'static str,
    /// GET, POST, PATCH, PUT, DELETE.
    pub method: Method,
    /// Relative to [`BASE`].
    pub path: &'static str,
    pub access: Access,
    /// The permission that the service requires in addition, unless the request is a dry run.
    pub commit_permission: Option<Permission>,
    /// Every GET declares it; `None` for a write.
    pub timeline: Option<Timeline>,
    /// The query parameters that it accepts.
    pub query: &'static [Parameter],
    /// Protobuf message of the request body; empty if there is none.
    pub request: &'static str,
    /// The statuses and media types of its successful responses.
    pub success: &'static [Success],
    /// Protobuf message of the response; empty if there is none.
    pub response: &'static str,
    /// The event that it writes to the log; empty if there is none.
    pub audit: &'static str,
    pub body_limit: BodyLimit,
    /// Whether it accepts `?confirmWithin=`; by default, if it changes a tenant. The log decides
    /// whether the change can be rolled back.
    pub accepts_rollback_timer: bool,
    pub replay: Replay,
    /// The handler.
    pub run: fn(Call) -> HandlerFuture,
}

impl Route {
    /// Returns the path including [`BASE`].
    pub fn full_path(&self) -> String {
        format!("{BASE}{}", self.path)
    }

    /// Returns true if the route is read-only.
    pub fn reads(&self) -> bool {
        self.method == Method::GET
    }

    /// Returns true if the route concerns only the receiving controller and needs no keys, so it is
    /// never forwarded.
    pub fn is_local(&self) -> bool {
        self.path == VERIFY
    }

    /// Returns true if a browser navigates to the route during a login at an identity provider.
    pub fn is_login_page(&self) -> bool {
        self.path == "/auth/start" || self.is_login_callback()
    }

    /// Returns true if the route is a redirect URI of identity providers.
    pub fn is_login_callback(&self) -> bool {
        self.path.starts_with("/auth/callback")
    }

    /// Returns true if only the leader can execute the request, so it is forwarded there.
    pub fn needs_leader(&self) -> bool {
        self.method == Method::POST && [CHECKPOINT, WEBHOOK_TEST].contains(&self.path)
    }

    /// Returns true if the route responds with 201.
    pub fn creates(&self) -> bool {
        self.success.iter().any(|success| success.status == StatusCode::CREATED)
    }

    /// Returns true if a user who lacks a required second factor may call the route.
    pub fn is_open_before_enrolment(&self) -> bool {
        matches!(self.path, "/me" | "/me/totp" | "/me/totp/secret")
    }

    /// Returns true if the route removes a cluster member.
    pub fn removes_member(&self) -> bool {
        self.method == Method::DELETE && self.path == MEMBER
    }
}

/// Related routes.
pub struct Area {
    /// The OpenAPI tag. Generated clients name a module after it, so it never changes.
    pub name: &'static str,
    pub routes: &'static [Route],
}

/// Builds an [`Area`] from its name and its routes:
///
/// ```text
/// /// Summary.
/// name: METHOD(timeline) "path" access, query, "request" => SUCCESS "response" "event"
///     [field: value, …]
///     call handler;
/// ```
/// The line in brackets is optional, and overrides the defaults of [`Route`].
macro_rules! area {
    (@timeline) => { None };
    (@timeline $timeline:ident) => { Some($crate::http::admin::route::Timeline::$timeline) };
    ($area:literal $(
        #[doc = $summary:literal]
        $name:ident: $method:ident $(($timeline:ident))? $path:literal $access:expr, $query:expr,
        $request:literal => $success:ident $response:literal $audit:literal
        $([$($field:ident: $value:expr),+])? $call:ident $run:expr;
    )*) => {
        $crate::http::admin::route::Area {
            name: $area,
            routes: &[$({
                use $crate::http::admin::route::{Access, BodyLimit, PermissionScope, Replay, Route};
                let route = Route {
                    name: stringify!($name),
                    summary: $summary.trim_ascii(),
                    method: ::http::Method::$method,
                    path: $path,
                    access: $access,
                    commit_permission: None,
                    timeline: area!(@timeline $($timeline)?),
                    query: $query,
                    request: $request,
                    success: $crate::http::admin::success::$success,
                    response: $response,
                    audit: $audit,
                    body_limit: BodyLimit::Standard,
                    accepts_rollback_timer: !$audit.is_empty()
                        && matches!($access, Access::Requires(_, PermissionScope::Tenant)),
                    replay: if $response.is_empty() { Replay::NoContent } else { Replay::Resource },
                    run: |$call: $crate::http::admin::call::Call| Box::pin(async move { $run }),
                };
                $(
                    let mut route = route;
                    $(route.$field = $value;)+
                )?
                route
            }),*],
        }
    };
}
pub(super) use area;

/// Returns the path of a resource of the tenant in the request's path.
pub(super) fn tenant_resource_path(c: &Call, noun: &str, id: &str) -> String {
    let tenant = c.tenant().map(|h| h.record.id).unwrap_or_default();
    format!("{BASE}/tenants/{tenant}/{noun}/{id}")
}
