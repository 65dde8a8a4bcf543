//! The table of all admin API routes. The router, the metrics and the access tests are derived from
//! it.

use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::cluster::tree_head_signer;
use crate::http::admin::call::Call;
use crate::http::admin::{changes, columns, events, export, refusals, reply, support};
use crate::http::headers::BASE;
use crate::http::negotiation::{apply_legacy_device_defaults, policy_for_client};
use crate::service::policy::PolicyRequest;
use crate::service::{self, Output};
use axum::response::Response;
use cvlan_core::auth::access::Permission;
use cvlan_core::id::TenantId;
use cvlan_proto::v1;
use http::{Method, StatusCode};
use std::pin::Pin;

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

/// The future that a handler returns.
pub type HandlerFuture = Pin<Box<dyn Future<Output = Result<Response, Problem>> + Send>>;

pub struct Route {
    /// GET, POST, PATCH, PUT, DELETE.
    pub method: Method,
    /// Relative to [`BASE`].
    pub path: &'static str,
    pub access: Access,
    /// Every GET declares it; `None` for a write.
    pub timeline: Option<Timeline>,
    /// The query parameters that it accepts.
    pub query: &'static [&'static str],
    /// Protobuf message of the request body; empty if there is none.
    pub request: &'static str,
    /// Protobuf message of the response; empty if there is none.
    pub response: &'static str,
    /// The event that it writes to the log; empty if there is none.
    pub audit: &'static str,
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
        self.method == GET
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

    /// Returns true if only the leader can record the caller, so the request is forwarded to it.
    pub fn needs_leader(&self) -> bool {
        self.method == POST && self.path == CHECKPOINT
    }

    /// Returns true if the body may exceed the usual limit.
    pub fn accepts_large_body(&self) -> bool {
        matches!(
            self.request,
            "PolicySetRequest" | "NodeBulkRequest" | "ApplyRequest" | "UserSyncRequest"
        )
    }

    /// Returns true if the route changes a tenant. The log decides whether the change can be rolled back.
    pub fn accepts_rollback_timer(&self) -> bool {
        !self.audit.is_empty()
            && self.path.starts_with("/tenants/{t}")
            && self.request != "UserSyncRequest"
    }

    /// Returns true if a user who lacks a required second factor may call the route.
    pub fn is_open_before_enrolment(&self) -> bool {
        matches!(self.path, "/me" | "/me/totp" | "/me/totp/secret")
    }

    /// Returns true if the route removes a cluster member.
    pub fn removes_member(&self) -> bool {
        self.method == DELETE && self.path == MEMBER
    }
}

use Access::{Public, Requires, Session};
use Permission as P;
use PermissionScope::{Cluster, Own, Tenant};

/// Ends a session.
pub const LOGOUT: &str = "/auth/logout";
/// Extends a session.
pub const REFRESH: &str = "/auth/refresh";
/// A single cluster member.
const MEMBER: &str = "/cluster/members/{member}";
/// Opens a checkpoint of the log, or reads the latest.
const CHECKPOINT: &str = "/log/checkpoint";
/// Replays the log of the receiving controller.
const VERIFY: &str = "/log/verify";

const GET: Method = Method::GET;
const POST: Method = Method::POST;
const PATCH: Method = Method::PATCH;
const PUT: Method = Method::PUT;
const DELETE: Method = Method::DELETE;

const LOGIN_START: &[&str] =
    &["tenant", "provider", "challenge", "return", "utcOffset", "state", "redirected"];
const LOGIN_CALLBACK: &[&str] = &["code", "state", "iss", "error", "error_description"];
const LIST: &[&str] = &["limit", "cursor", "q", "sort"];
/// Parameters of lists without pagination.
const LIST_UNPAGED: &[&str] = &["limit", "q"];
const LIST_CVLAN: &[&str] = &["limit", "cursor", "q", "sort", "cvlan"];
const LIST_STATUS: &[&str] = &["limit", "cursor", "q", "sort", "cvlan", "status"];
const LIST_NODES: &[&str] = &["limit", "cursor", "q", "sort", "cvlan", "status", "owner", "token"];
const LIST_EXPIRING: &[&str] = &["limit", "cursor", "q", "sort", "status"];
const EXPORT: &[&str] = &["tenant", "from", "to", "since", "form"];
const CHANGES: &[&str] = &["tenant", "q", "kind", "id", "since", "until", "limit", "cursor"];
const EVENTS: &[&str] = &["from", "since", "to", "limit", "noun", "id", "follow", "display"];

macro_rules! timeline {
    () => {
        None
    };
    ($timeline:ident) => {
        Some(Timeline::$timeline)
    };
}

/// `METHOD(timeline) path access (query) request -> response, audit; |call| handler`
macro_rules! routes {
    ($($method:ident $(($timeline:ident))? $path:literal $access:expr, $query:expr, $request:literal => $response:literal $audit:literal $c:ident $run:expr;)*) => {
        &[$(Route {
            method: $method,
            path: $path,
            access: $access,
            timeline: timeline!($($timeline)?),
            query: $query,
            request: $request,
            response: $response,
            audit: $audit,
            run: |$c: Call| Box::pin(async move { $run }),
        }),*]
    };
}

/// Every route.
#[rustfmt::skip]
pub static ROUTES: &[Route] = routes! {
    POST "/auth/login" Public, &[], "LoginRequest" => "LoginResponse" "" c login(&c).await;
    GET(Live) "/auth/providers" Public, &["tenant"], "" => "LoginProviderList" "" c super::login::providers(&c);
    GET(Live) "/auth/start" Public, LOGIN_START, "" => "" "" c super::login::start(&c).await;
    GET(Live) "/auth/callback/{tenant}/{provider}" Public, LOGIN_CALLBACK, "" => "" "" c super::login::callback(&c).await;
    POST "/auth/redeem" Public, &[], "RedeemRequest" => "LoginResponse" "" c super::login::redeem(&c).await;
    POST "/auth/refresh" Public, &[], "RefreshRequest" => "LoginResponse" "" c refresh(&c);
    POST "/auth/logout" Public, &[], "RefreshRequest" => "" "user.session_ended" c logout(&c).await;
    GET(Live) "/me" Session, &[], "" => "User" "" c reply::ok(service::user::me(&c.head, c.caller()?));
    POST "/me/password" Session, &[], "PasswordChangeRequest" => "" "user.password_changed" c password(&c).await;
    GET(Live) "/me/cvlans" Requires(P::OwnNodes, Own), &[], "" => "OwnCvlanList" "" c reply::ok(c.self_service()?.cvlans());
    POST "/me/join" Requires(P::OwnNodes, Own), &[], "OwnJoinRequest" => "OwnJoinResponse" "token.created" c reply::ok(c.self_service()?.join(c.caller()?, c.json()?).await?);
    GET(Live) "/me/nodes" Requires(P::OwnNodes, Own), &[], "" => "OwnNodeList" "" c reply::ok(c.self_service()?.list());
    POST "/me/nodes" Requires(P::OwnNodes, Own), &[], "OwnDeviceRequest" => "OwnDeviceResponse" "node.created" c {
        let made = c.self_service()?.add_device(c.caller()?, c.json()?).await?;
        let id = made.body.node.as_ref().map(|node| node.id.clone()).unwrap_or_default();
        reply::created(format!("{BASE}/me/nodes/{id}"), made)
    };
    GET(Live) "/me/nodes/{node}" Requires(P::OwnNodes, Own), &[], "" => "OwnNode" "" c reply::ok(c.self_service()?.get(c.param("node"))?);
    PATCH "/me/nodes/{node}" Requires(P::OwnNodes, Own), &[], "OwnNodeUpdateRequest" => "OwnNode" "node.updated" c reply::ok(c.self_service()?.update(c.caller()?, c.param("node"), c.json()?).await?);
    POST "/me/nodes/{node}/renew" Requires(P::OwnNodes, Own), &[], "OwnNodeRenewRequest" => "OwnNode" "node.key_renewed" c reply::ok(c.self_service()?.renew(c.caller()?, c.param("node"), c.json()?).await?);
    DELETE "/me/nodes/{node}" Requires(P::OwnNodes, Own), &[], "" => "" "node.deleted" c reply::no_content(c.self_service()?.delete(c.caller()?, c.param("node")).await?);

    GET(Past) "/tenants" Requires(P::NetworkRead, Own), LIST, "" => "TenantList" "" c reply::ok(service::tenant::list(&c.app, c.caller()?, &c.list_query()).await?);
    POST "/tenants" Requires(P::ClusterWrite, Cluster), &[], "TenantCreateRequest" => "Tenant" "tenant.created" c {
        let made = service::tenant::create(&c.app, c.caller()?, c.json()?).await?;
        reply::created(format!("{BASE}/tenants/{}", made.body.id), made)
    };
    GET(Past) "/tenants/{t}" Requires(P::NetworkRead, Tenant), &[], "" => "Tenant" "" c reply::ok(service::tenant::get(&c.head, c.tenant()?));
    PATCH "/tenants/{t}" Requires(P::ClusterWrite, Tenant), &[], "TenantUpdateRequest" => "Tenant" "tenant.updated" c reply::ok(service::tenant::update(&c.app, c.caller()?, c.tenant()?, c.json()?).await?);
    DELETE "/tenants/{t}" Requires(P::ClusterWrite, Tenant), &[], "" => "" "tenant.deleted" c reply::no_content(service::tenant::delete(&c.app, c.caller()?, c.tenant()?).await?);

    GET(Past) "/tenants/{t}/cvlans" Requires(P::NetworkRead, Tenant), LIST, "" => "CvlanList" "" c reply::ok(service::cvlan::list(&c.app, c.tenant()?, &c.list_query()).await?);
    POST "/tenants/{t}/cvlans" Requires(P::NetworkWrite, Tenant), &[], "CvlanCreateRequest" => "Cvlan" "cvlan.created" c {
        let made = service::cvlan::create(&c.app, c.caller()?, c.tenant()?, c.json()?).await?;
        reply::created(tenant_resource_path(&c, "cvlans", &made.body.id), made)
    };
    GET(Past) "/tenants/{t}/cvlans/{cvlan}" Requires(P::NetworkRead, Tenant), &[], "" => "Cvlan" "" c reply::ok(service::cvlan::get(&c.head, c.tenant()?, c.param("cvlan"))?);
    PATCH "/tenants/{t}/cvlans/{cvlan}" Requires(P::NetworkWrite, Tenant), &[], "CvlanUpdateRequest" => "Cvlan" "cvlan.updated" c reply::ok(service::cvlan::update(&c.app, c.caller()?, c.tenant()?, c.param("cvlan"), c.json()?).await?);
    DELETE "/tenants/{t}/cvlans/{cvlan}" Requires(P::NetworkWrite, Tenant), &[], "" => "" "cvlan.deleted" c reply::no_content(service::cvlan::delete(&c.app, c.caller()?, c.tenant()?, c.param("cvlan")).await?);

    GET(Past) "/tenants/{t}/gateways" Requires(P::NetworkRead, Tenant), LIST_UNPAGED, "" => "GatewayList" "" c reply::ok(service::gateway::list(&c.head, c.tenant()?, &c.query)?);
    GET(Past) "/tenants/{t}/cvlans/{cvlan}/gateway" Requires(P::NetworkRead, Tenant), &[], "" => "Gateway" "" c reply::ok(service::gateway::get(&c.head, c.tenant()?, c.param("cvlan"))?);
    PUT "/tenants/{t}/cvlans/{cvlan}/gateway" Requires(P::NetworkWrite, Tenant), &[], "GatewaySetRequest" => "Gateway" "gateway.set" c reply::ok(service::gateway::set(&c.app, c.caller()?, c.tenant()?, c.param("cvlan"), c.json()?).await?);
    DELETE "/tenants/{t}/cvlans/{cvlan}/gateway" Requires(P::NetworkWrite, Tenant), &[], "" => "" "gateway.unset" c reply::no_content(service::gateway::unset(&c.app, c.caller()?, c.tenant()?, c.param("cvlan")).await?);

    GET(Past) "/tenants/{t}/nodes" Requires(P::NetworkRead, Tenant), LIST_NODES, "" => "NodeList" "" c reply::ok(service::node::list(&c.app, c.tenant()?, &c.list_query()).await?);
    POST "/tenants/{t}/nodes" Requires(P::NetworkWrite, Tenant), &[], "NodeCreateRequest" => "Node" "node.created" c {
        let mut device = c.json()?;
        apply_legacy_device_defaults(&c.headers, [&mut device]);
        let made = service::node::create(&c.app, c.caller()?, c.tenant()?, device).await?;
        reply::created(tenant_resource_path(&c, "nodes", &made.body.id), made)
    };
    PATCH "/tenants/{t}/nodes" Requires(P::NetworkWrite, Tenant), &[], "NodeBulkChangeRequest" => "" "node.updated" c reply::no_content(service::node::bulk_change(&c.app, c.caller()?, c.tenant()?, c.json()?).await?);
    POST "/tenants/{t}/nodes:bulk" Requires(P::NetworkWrite, Tenant), &[], "NodeBulkRequest" => "NodeBulkResponse" "node.created" c {
        let mut body: v1::NodeBulkRequest = c.json()?;
        apply_legacy_device_defaults(&c.headers, &mut body.items);
        let status = if body.dry_run { StatusCode::OK } else { StatusCode::CREATED };
        reply::json(status, service::node::bulk(&c.app, c.caller()?, c.tenant()?, body).await?)
    };
    GET(Past) "/tenants/{t}/nodes:columns" Requires(P::NetworkRead, Tenant), &[], "" => "NodeColumns" "" c columns::handle_node_columns(&c).await;
    GET(Past) "/tenants/{t}/nodes/{node}" Requires(P::NetworkRead, Tenant), &[], "" => "Node" "" c reply::ok(service::node::get(&c.app, &c.head, c.read_time(), c.tenant()?, c.param("node"))?);
    PATCH "/tenants/{t}/nodes/{node}" Requires(P::NetworkWrite, Tenant), &[], "NodeUpdateRequest" => "Node" "node.updated" c reply::ok(service::node::update(&c.app, c.caller()?, c.tenant()?, c.param("node"), c.json()?).await?);
    POST "/tenants/{t}/nodes/{node}/approve" Requires(P::NetworkWrite, Tenant), &[], "" => "Node" "node.approved" c reply::ok(service::node::approve(&c.app, c.caller()?, c.tenant()?, c.param("node")).await?);
    PUT "/tenants/{t}/nodes/{node}/tags" Requires(P::NetworkWrite, Tenant), &[], "NodeTagsRequest" => "Node" "node.tags_changed" c reply::ok(service::node::tags(&c.app, c.caller()?, c.tenant()?, c.param("node"), c.json()?).await?);
    PUT "/tenants/{t}/nodes/{node}/endpoints" Requires(P::NetworkWrite, Tenant), &[], "NodeEndpointsRequest" => "Node" "node.endpoints_changed" c reply::ok(service::node::endpoints(&c.app, c.caller()?, c.tenant()?, c.param("node"), c.json()?).await?);
    GET(Past) "/tenants/{t}/nodes/{node}/config" Requires(P::NetworkRead, Tenant), &["noDns", "ipv4Only"], "" => "DeviceFile" "" c reply::ok(service::device_config::render(&c.head, c.tenant()?, c.param("node"), &c.query)?);
    PUT "/tenants/{t}/nodes/{node}/config" Requires(P::NetworkWrite, Tenant), &[], "NodeConfigRequest" => "Node" "node.config_issued" c reply::ok(service::device_config::issue(&c.app, c.caller()?, c.tenant()?, c.param("node"), c.json()?).await?);
    GET(Past) "/tenants/{t}/cvlans/{cvlan}/configs" Requires(P::NetworkRead, Tenant), &[], "" => "DeviceConfigSummary" "" c reply::ok(service::device_config::summary(&c.head, c.tenant()?, c.param("cvlan"))?);
    DELETE "/tenants/{t}/nodes/{node}" Requires(P::NetworkWrite, Tenant), &[], "" => "" "node.deleted" c reply::no_content(service::node::delete(&c.app, c.caller()?, c.tenant()?, c.param("node")).await?);

    GET(Past) "/tenants/{t}/tokens" Requires(P::NetworkRead, Tenant), LIST_STATUS, "" => "TokenList" "" c reply::ok(service::token::list(&c.app, c.tenant()?, &c.list_query()).await?);
    POST "/tenants/{t}/tokens" Requires(P::NetworkWrite, Tenant), &[], "TokenCreateRequest" => "TokenCreateResponse" "token.created" c {
        let made = service::token::create(&c.app, c.caller()?, c.tenant()?, c.json()?).await?;
        let id = made.body.token.as_ref().map(|t| t.id.clone()).unwrap_or_default();
        reply::created(tenant_resource_path(&c, "tokens", &id), made)
    };
    GET(Past) "/tenants/{t}/tokens/{token}" Requires(P::NetworkRead, Tenant), &[], "" => "Token" "" c reply::ok(service::token::get(&c.app, &c.head, c.read_time(), c.tenant()?, c.param("token")).await?);
    DELETE "/tenants/{t}/tokens/{token}" Requires(P::NetworkWrite, Tenant), &[], "" => "" "token.deleted" c reply::no_content(service::token::delete(&c.app, c.caller()?, c.tenant()?, c.param("token")).await?);

    GET(Live) "/tenants/{t}/refusals" Requires(P::NetworkRead, Tenant), &["limit"], "" => "RefusalList" "" c reply::ok(refusals::list(&c).await?);

    GET(Past) "/tenants/{t}/users" Requires(P::UsersRead, Tenant), LIST, "" => "UserList" "" c reply::ok(service::user::list(&c.app, c.tenant()?.record.id, &c.list_query()).await?);
    POST "/tenants/{t}/users" Requires(P::UsersWrite, Tenant), &[], "UserCreateRequest" => "User" "user.created" c {
        let made = service::user::create(&c.app, c.caller()?, c.tenant()?.record.id, c.json()?).await?;
        reply::created(tenant_resource_path(&c, "users", &made.body.id), made)
    };
    GET(Past) "/tenants/{t}/users/{user}" Requires(P::UsersRead, Tenant), &[], "" => "User" "" c reply::ok(service::user::get(&c.head, c.tenant()?.record.id, c.param("user"))?);
    PATCH "/tenants/{t}/users/{user}" Requires(P::UsersWrite, Tenant), &[], "UserUpdateRequest" => "User" "user.role_changed" c reply::ok(service::user::update(&c.app, c.caller()?, &c.head, c.tenant()?.record.id, c.param("user"), c.json()?).await?);
    POST "/tenants/{t}/users/{user}/password" Requires(P::UsersWrite, Tenant), &[], "PasswordResetRequest" => "" "user.password_changed" c reply::no_content(service::user::reset(&c.app, c.caller()?, &c.head, c.tenant()?.record.id, c.param("user"), c.json()?).await?);
    DELETE "/tenants/{t}/users/{user}" Requires(P::UsersWrite, Tenant), &[], "" => "" "user.deleted" c reply::no_content(service::user::delete(&c.app, c.caller()?, &c.head, c.tenant()?.record.id, c.param("user")).await?);
    POST "/tenants/{t}/users/{user}/link" Requires(P::UsersWrite, Tenant), &[], "UserLinkRequest" => "User" "user.linked" c reply::ok(service::user::link(&c.app, c.caller()?, &c.head, c.tenant()?.record.id, c.param("user"), c.json()?).await?);

    GET(Past) "/tenants/{t}/providers" Requires(P::UsersRead, Tenant), LIST_UNPAGED, "" => "ProviderList" "" c reply::ok(service::provider::list(&c.head, c.tenant()?.record.id, &c.query)?);
    POST "/tenants/{t}/providers" Requires(P::UsersWrite, Tenant), &[], "ProviderRequest" => "Provider" "provider.created" c {
        let made = service::provider::create(&c.app, c.caller()?, c.tenant()?.record.id, c.json()?).await?;
        reply::created(tenant_resource_path(&c, "providers", &made.body.id), made)
    };
    GET(Past) "/tenants/{t}/providers/{provider}" Requires(P::UsersRead, Tenant), &[], "" => "Provider" "" c reply::ok(service::provider::get(&c.head, c.tenant()?.record.id, c.param("provider"))?);
    PATCH "/tenants/{t}/providers/{provider}" Requires(P::UsersWrite, Tenant), &[], "ProviderRequest" => "Provider" "provider.updated" c reply::ok(service::provider::update(&c.app, c.caller()?, &c.head, c.tenant()?.record.id, c.param("provider"), c.json()?).await?);
    POST "/tenants/{t}/providers/{provider}/sync" Requires(P::UsersWrite, Tenant), &[], "UserSyncRequest" => "UserSyncPlan" "user.created" c reply::ok(service::provisioning::sync(&c.app, c.caller()?, &c.head, c.tenant()?.record.id, c.param("provider"), c.json()?).await?);
    DELETE "/tenants/{t}/providers/{provider}" Requires(P::UsersWrite, Tenant), &[], "" => "" "provider.deleted" c reply::no_content(service::provider::delete(&c.app, c.caller()?, &c.head, c.tenant()?.record.id, c.param("provider")).await?);

    GET(Past) "/tenants/{t}/api-keys" Requires(P::UsersRead, Tenant), LIST_EXPIRING, "" => "ApiKeyList" "" c reply::ok(service::api_key::list(&c.app, c.tenant()?.record.id, &c.list_query()).await?);
    POST "/tenants/{t}/api-keys" Requires(P::UsersWrite, Tenant), &[], "ApiKeyCreateRequest" => "ApiKeyCreateResponse" "api_key.created" c {
        let made = service::api_key::create(&c.app, c.caller()?, c.tenant()?.record.id, c.json()?).await?;
        let id = made.body.api_key.as_ref().map(|key| key.id.clone()).unwrap_or_default();
        reply::created(tenant_resource_path(&c, "api-keys", &id), made)
    };
    GET(Past) "/tenants/{t}/api-keys/{api_key}" Requires(P::UsersRead, Tenant), &[], "" => "ApiKey" "" c reply::ok(service::api_key::get(&c.app, &c.head, c.read_time(), c.tenant()?.record.id, c.param("api_key"))?);
    DELETE "/tenants/{t}/api-keys/{api_key}" Requires(P::UsersWrite, Tenant), &[], "" => "" "api_key.deleted" c reply::no_content(service::api_key::delete(&c.app, c.caller()?, &c.head, c.tenant()?.record.id, c.param("api_key")).await?);

    GET(Past) "/tenants/{t}/nodes/{node}/groups" Requires(P::NetworkRead, Tenant), &[], "" => "GroupList" "" c reply::ok(service::group::of_node(&c.head, c.tenant()?, c.param("node"))?);
    GET(Past) "/tenants/{t}/groups" Requires(P::NetworkRead, Tenant), LIST, "" => "GroupList" "" c reply::ok(service::group::list(&c.app, c.tenant()?, &c.list_query()).await?);
    POST "/tenants/{t}/groups" Requires(P::NetworkWrite, Tenant), &[], "GroupCreateRequest" => "Group" "group.created" c {
        let made = service::group::create(&c.app, c.caller()?, &c.head, c.tenant()?, c.json()?).await?;
        reply::created(tenant_resource_path(&c, "groups", &made.body.id), made)
    };
    GET(Past) "/tenants/{t}/groups/{group}" Requires(P::NetworkRead, Tenant), &[], "" => "Group" "" c reply::ok(service::group::get(&c.head, c.tenant()?, c.param("group"))?);
    PATCH "/tenants/{t}/groups/{group}" Requires(P::NetworkWrite, Tenant), &[], "GroupUpdateRequest" => "Group" "group.updated" c reply::ok(service::group::update(&c.app, c.caller()?, &c.head, c.tenant()?, c.param("group"), c.json()?).await?);
    DELETE "/tenants/{t}/groups/{group}" Requires(P::NetworkWrite, Tenant), &[], "" => "" "group.deleted" c reply::no_content(service::group::delete(&c.app, c.caller()?, c.tenant()?, c.param("group")).await?);
    GET(Past) "/tenants/{t}/groups/{group}/members" Requires(P::NetworkRead, Tenant), &[], "" => "GroupMemberList" "" c reply::ok(service::group::members(c.caller()?, &c.head, c.tenant()?, c.param("group"))?);

    GET(Past) "/tenants/{t}/policy" Requires(P::NetworkRead, Tenant), &[], "" => "Policy" "" c reply::ok(service::policy::get(&c.app, c.caller()?, &c.head, c.tenant()?.record.id).await?.map(|policy| policy_for_client(&c.headers, policy)));
    PUT "/tenants/{t}/policy" Requires(P::PolicyWrite, Tenant), &[], "PolicySetRequest" => "Policy" "policy.changed" c reply::ok(service::policy::change(&c.app, c.caller()?, c.tenant()?.record.id, PolicyRequest::Whole(c.json()?)).await?.map(|policy| policy_for_client(&c.headers, policy)));
    PATCH "/tenants/{t}/policy" Requires(P::PolicyWrite, Tenant), &[], "PolicyUpdateRequest" => "Policy" "policy.changed" c reply::ok(service::policy::change(&c.app, c.caller()?, c.tenant()?.record.id, PolicyRequest::Part(c.json()?)).await?);
    POST "/tenants/{t}/policy/confirm" Requires(P::PolicyWrite, Tenant), &[], "PolicyConfirmRequest" => "Policy" "policy.changed" c reply::ok(service::policy::confirm(&c.app, c.caller()?, c.tenant()?.record.id, c.json()?).await?);
    POST "/tenants/{t}/policy/separate-routers" Requires(P::PolicyWrite, Tenant), &[], "PolicySeparateRoutersRequest" => "PolicySeparation" "policy.changed" c reply::ok(service::policy::separate::separate(&c.app, c.caller()?, c.tenant()?.record.id, c.json()?).await?);
    POST "/tenants/{t}/policy/preview" Requires(P::NetworkRead, Tenant), &[], "PolicySetRequest" => "PolicyPreview" "" c reply::ok(service::policy::preview(c.caller()?, &c.head, c.tenant()?.record.id, c.json()?).await?);
    GET(Past) "/tenants/{t}/policy/explain" Requires(P::NetworkRead, Tenant), &["from", "to", "port"], "" => "PolicyExplanation" "" c reply::ok(service::policy::query_off_thread(c.caller()?, &c.head, c.tenant()?.record.id, &c.query, service::policy::explain).await?);
    GET(Past) "/tenants/{t}/chain" Requires(P::NetworkRead, Tenant), &["from", "to", "port"], "" => "Chain" "" c {
        let app = c.app.clone();
        let chain = service::policy::query_off_thread(c.caller()?, &c.head, c.tenant()?.record.id, &c.query, move |caller, head, tenant, params| service::chain::get(&app, caller, head, tenant, params));
        reply::ok(chain.await?)
    };
    GET(Past) "/tenants/{t}/policy/who" Requires(P::NetworkRead, Tenant), &["limit", "cursor", "from", "to", "port", "asApproved"], "" => "PolicyReachList" "" c reply::ok(service::policy::who(c.caller()?, &c.head, c.tenant()?, &c.query).await?);
    GET(Past) "/tenants/{t}/policy/check" Requires(P::NetworkRead, Tenant), &[], "" => "PolicyCheck" "" c reply::ok(service::policy::report(c.caller()?, &c.head, c.tenant()?.record.id).await?);
    POST "/tenants/{t}/revert" Requires(P::AuditRead, Tenant), &[], "RevertRequest" => "ChangePlan" "change.reverted" c reply::ok(service::change::revert::revert(&c.app, c.caller()?, c.tenant()?.record.id, c.json()?).await?);

    GET(Past) "/tenants/{t}/pending-changes" Requires(P::NetworkRead, Tenant), &[], "" => "PendingChangeList" "" c reply::ok(service::change::pending::list(c.caller()?, &c.head, c.tenant()?.record.id).await?);
    POST "/tenants/{t}/pending-changes/{change}/confirm" Requires(P::NetworkWrite, Tenant), &[], "" => "PendingChange" "change.confirmed" c reply::ok(service::change::pending::confirm(&c.app, c.caller()?, &c.head, (c.tenant()?.record.id, c.param("change"))).await?);
    POST "/tenants/{t}/pending-changes/{change}/rollback" Requires(P::NetworkWrite, Tenant), &[], "" => "PendingChange" "change.rolled_back" c reply::ok(service::change::pending::roll_back(&c.app, c.caller()?, &c.head, (c.tenant()?.record.id, c.param("change"))).await?);
    GET(Past) "/tenants/{t}/settings" Requires(P::NetworkRead, Tenant), &[], "" => "Settings" "" c reply::bytes("application/json", service::change::document::export(&c.app, c.caller()?, &c.head, c.tenant()?.record.id).await?);
    POST "/tenants/{t}/plan" Requires(P::NetworkRead, Tenant), &[], "ApplyRequest" => "ChangePlan" "" c reply::ok(service::change::document::apply(&c.app, c.caller()?, c.tenant()?.record.id, c.json()?, true).await?);
    POST "/tenants/{t}/apply" Requires(P::NetworkWrite, Tenant), &[], "ApplyRequest" => "ChangePlan" "change.applied" c reply::ok(service::change::document::apply(&c.app, c.caller()?, c.tenant()?.record.id, c.json()?, false).await?);

    GET(Past) "/tenants/{t}/routes" Requires(P::NetworkRead, Tenant), LIST_CVLAN, "" => "RouteList" "" c reply::ok(service::route::list(&c.app, c.tenant()?, &c.list_query()).await?);
    POST "/tenants/{t}/routes" Requires(P::NetworkWrite, Tenant), &[], "RouteCreateRequest" => "Route" "route.created" c {
        let made = service::route::create(&c.app, c.caller()?, c.tenant()?, c.json()?).await?;
        reply::created(tenant_resource_path(&c, "routes", &made.body.id), made)
    };
    GET(Past) "/tenants/{t}/routes/{route}" Requires(P::NetworkRead, Tenant), &[], "" => "Route" "" c reply::ok(service::route::get(&c.head, c.tenant()?, c.param("route"))?);
    PATCH "/tenants/{t}/routes/{route}" Requires(P::NetworkWrite, Tenant), &[], "RouteUpdateRequest" => "Route" "route.updated" c reply::ok(service::route::update(&c.app, c.caller()?, c.tenant()?, c.param("route"), c.json()?).await?);
    DELETE "/tenants/{t}/routes/{route}" Requires(P::NetworkWrite, Tenant), &[], "" => "" "route.deleted" c reply::no_content(service::route::delete(&c.app, c.caller()?, c.tenant()?, c.param("route")).await?);

    GET(Past) "/tenants/{t}/sites" Requires(P::NetworkRead, Tenant), LIST_UNPAGED, "" => "SiteList" "" c reply::ok(service::site::list(&c.head, c.tenant()?, &c.query)?);
    POST "/tenants/{t}/sites" Requires(P::NetworkWrite, Tenant), &[], "SiteCreateRequest" => "Site" "site.created" c {
        let made = service::site::create(&c.app, c.caller()?, c.tenant()?, c.json()?).await?;
        reply::created(tenant_resource_path(&c, "sites", &made.body.id), made)
    };
    GET(Past) "/tenants/{t}/sites/{site}" Requires(P::NetworkRead, Tenant), &[], "" => "Site" "" c reply::ok(service::site::get(&c.head, c.tenant()?, c.param("site"))?);
    DELETE "/tenants/{t}/sites/{site}" Requires(P::NetworkWrite, Tenant), &[], "" => "" "site.deleted" c reply::no_content(service::site::delete(&c.app, c.caller()?, c.tenant()?, c.param("site")).await?);

    GET(Past) "/tenants/{t}/rollouts" Requires(P::NetworkRead, Tenant), LIST_UNPAGED, "" => "RolloutList" "" c reply::ok(service::rollout::list(&c.head, c.tenant()?, &c.query)?);
    POST "/tenants/{t}/rollouts" Requires(P::NetworkWrite, Tenant), &[], "RolloutCreateRequest" => "Rollout" "rollout.created" c {
        let made = service::rollout::create(&c.app, c.caller()?, c.tenant()?, c.json()?).await?;
        reply::created(tenant_resource_path(&c, "rollouts", &made.body.id), made)
    };
    GET(Past) "/tenants/{t}/rollouts/{rollout}" Requires(P::NetworkRead, Tenant), &[], "" => "Rollout" "" c reply::ok(service::rollout::get(&c.head, c.tenant()?, c.param("rollout"))?);
    POST "/tenants/{t}/rollouts/{rollout}/cancel" Requires(P::NetworkWrite, Tenant), &[], "" => "Rollout" "rollout.finished" c reply::ok(service::rollout::cancel(&c.app, c.caller()?, c.tenant()?, c.param("rollout")).await?);

    GET(Past) "/users" Requires(P::UsersRead, Cluster), LIST, "" => "UserList" "" c reply::ok(service::user::list(&c.app, TenantId::default(), &c.list_query()).await?);
    POST "/users" Requires(P::UsersWrite, Cluster), &[], "UserCreateRequest" => "User" "user.created" c {
        let made = service::user::create(&c.app, c.caller()?, TenantId::default(), c.json()?).await?;
        reply::created(format!("{BASE}/users/{}", made.body.id), made)
    };
    GET(Past) "/users/{user}" Requires(P::UsersRead, Cluster), &[], "" => "User" "" c reply::ok(service::user::get(&c.head, TenantId::default(), c.param("user"))?);
    PATCH "/users/{user}" Requires(P::UsersWrite, Cluster), &[], "UserUpdateRequest" => "User" "user.role_changed" c reply::ok(service::user::update(&c.app, c.caller()?, &c.head, TenantId::default(), c.param("user"), c.json()?).await?);
    POST "/users/{user}/password" Requires(P::UsersWrite, Cluster), &[], "PasswordResetRequest" => "" "user.password_changed" c reply::no_content(service::user::reset(&c.app, c.caller()?, &c.head, TenantId::default(), c.param("user"), c.json()?).await?);
    DELETE "/users/{user}" Requires(P::UsersWrite, Cluster), &[], "" => "" "user.deleted" c reply::no_content(service::user::delete(&c.app, c.caller()?, &c.head, TenantId::default(), c.param("user")).await?);
    POST "/users/{user}/link" Requires(P::UsersWrite, Cluster), &[], "UserLinkRequest" => "User" "user.linked" c reply::ok(service::user::link(&c.app, c.caller()?, &c.head, TenantId::default(), c.param("user"), c.json()?).await?);

    GET(Past) "/providers" Requires(P::UsersRead, Cluster), LIST_UNPAGED, "" => "ProviderList" "" c reply::ok(service::provider::list(&c.head, TenantId::default(), &c.query)?);
    POST "/providers" Requires(P::UsersWrite, Cluster), &[], "ProviderRequest" => "Provider" "provider.created" c {
        let made = service::provider::create(&c.app, c.caller()?, TenantId::default(), c.json()?).await?;
        reply::created(format!("{BASE}/providers/{}", made.body.id), made)
    };
    GET(Past) "/providers/{provider}" Requires(P::UsersRead, Cluster), &[], "" => "Provider" "" c reply::ok(service::provider::get(&c.head, TenantId::default(), c.param("provider"))?);
    PATCH "/providers/{provider}" Requires(P::UsersWrite, Cluster), &[], "ProviderRequest" => "Provider" "provider.updated" c reply::ok(service::provider::update(&c.app, c.caller()?, &c.head, TenantId::default(), c.param("provider"), c.json()?).await?);
    POST "/providers/{provider}/sync" Requires(P::UsersWrite, Cluster), &[], "UserSyncRequest" => "UserSyncPlan" "user.created" c reply::ok(service::provisioning::sync(&c.app, c.caller()?, &c.head, TenantId::default(), c.param("provider"), c.json()?).await?);
    DELETE "/providers/{provider}" Requires(P::UsersWrite, Cluster), &[], "" => "" "provider.deleted" c reply::no_content(service::provider::delete(&c.app, c.caller()?, &c.head, TenantId::default(), c.param("provider")).await?);

    GET(Past) "/api-keys" Requires(P::UsersRead, Cluster), LIST_EXPIRING, "" => "ApiKeyList" "" c reply::ok(service::api_key::list(&c.app, TenantId::default(), &c.list_query()).await?);
    POST "/api-keys" Requires(P::UsersWrite, Cluster), &[], "ApiKeyCreateRequest" => "ApiKeyCreateResponse" "api_key.created" c {
        let made = service::api_key::create(&c.app, c.caller()?, TenantId::default(), c.json()?).await?;
        let id = made.body.api_key.as_ref().map(|key| key.id.clone()).unwrap_or_default();
        reply::created(format!("{BASE}/api-keys/{id}"), made)
    };
    GET(Past) "/api-keys/{api_key}" Requires(P::UsersRead, Cluster), &[], "" => "ApiKey" "" c reply::ok(service::api_key::get(&c.app, &c.head, c.read_time(), TenantId::default(), c.param("api_key"))?);
    DELETE "/api-keys/{api_key}" Requires(P::UsersWrite, Cluster), &[], "" => "" "api_key.deleted" c reply::no_content(service::api_key::delete(&c.app, c.caller()?, &c.head, TenantId::default(), c.param("api_key")).await?);

    GET(Live) "/me/totp" Session, &[], "" => "TotpStatus" "" c reply::ok(service::totp::status(&c.head, c.caller()?)?);
    POST "/me/totp/secret" Session, &[], "" => "TotpSecret" "" c reply::ok(service::totp::new_secret(&c.app, &c.head, c.caller()?)?);
    POST "/me/totp" Session, &[], "TotpEnableRequest" => "TotpEnableResponse" "totp.enabled" c {
        c.check_rate_limit(&c.app.quotas.rate.login)?;
        reply::ok(service::totp::enable(&c.app, c.caller()?, c.json()?).await?)
    };
    POST "/me/totp/disable" Session, &[], "TotpDisableRequest" => "" "totp.disabled" c {
        c.check_rate_limit(&c.app.quotas.rate.login)?;
        reply::no_content(service::totp::disable(&c.app, c.caller()?, c.json()?).await?)
    };
    DELETE "/tenants/{t}/users/{user}/totp" Requires(P::UsersWrite, Tenant), &[], "" => "" "totp.disabled" c reply::no_content(service::totp::reset(&c.app, c.caller()?, &c.head, c.tenant()?.record.id, c.param("user")).await?);
    GET(Past) "/tenants/{t}/totp" Requires(P::UsersRead, Tenant), &[], "" => "TotpRequirement" "" c reply::ok(service::totp::requirement(&c.head, c.tenant()?.record.id));
    PUT "/tenants/{t}/totp" Requires(P::UsersWrite, Tenant), &[], "TotpRequirement" => "" "totp.requirement_changed" c reply::no_content(service::totp::require(&c.app, c.caller()?, c.tenant()?.record.id, c.json()?).await?);
    DELETE "/users/{user}/totp" Requires(P::UsersWrite, Cluster), &[], "" => "" "totp.disabled" c reply::no_content(service::totp::reset(&c.app, c.caller()?, &c.head, TenantId::default(), c.param("user")).await?);
    GET(Past) "/totp" Requires(P::UsersRead, Cluster), &[], "" => "TotpRequirement" "" c reply::ok(service::totp::requirement(&c.head, TenantId::default()));
    PUT "/totp" Requires(P::UsersWrite, Cluster), &[], "TotpRequirement" => "" "totp.requirement_changed" c reply::no_content(service::totp::require(&c.app, c.caller()?, TenantId::default(), c.json()?).await?);

    POST "/auth/exchange" Public, &[], "ExchangeRequest" => "ExchangeResponse" "" c reply::ok(service::trust::exchange(&c.app, c.json()?, |session| c.caller_of(session)).await?);
    GET(Past) "/tenants/{t}/trusts" Requires(P::UsersRead, Tenant), LIST_UNPAGED, "" => "TrustList" "" c reply::ok(service::trust::list(&c.app, &c.head, c.read_time(), c.tenant()?.record.id, &c.query)?);
    POST "/tenants/{t}/trusts" Requires(P::UsersWrite, Tenant), &[], "TrustCreateRequest" => "Trust" "api_key.created" c {
        let made = service::trust::create(&c.app, c.caller()?, c.tenant()?.record.id, c.json()?).await?;
        reply::created(tenant_resource_path(&c, "trusts", &made.body.id), made)
    };
    GET(Past) "/tenants/{t}/trusts/{trust}" Requires(P::UsersRead, Tenant), &[], "" => "Trust" "" c reply::ok(service::trust::get(&c.app, &c.head, c.read_time(), c.tenant()?.record.id, c.param("trust"))?);
    DELETE "/tenants/{t}/trusts/{trust}" Requires(P::UsersWrite, Tenant), &[], "" => "" "api_key.deleted" c reply::no_content(service::trust::delete(&c.app, c.caller()?, &c.head, c.tenant()?.record.id, c.param("trust")).await?);

    GET(Past) "/vrouters" Requires(P::ClusterRead, Cluster), LIST_UNPAGED, "" => "VRouterList" "" c reply::ok(service::vrouter::list(&c.app, &c.head, c.read_time(), &c.query).await?);
    POST "/vrouters" Requires(P::ClusterWrite, Cluster), &[], "VRouterAddRequest" => "VRouterAddResponse" "vrouter.admitted" c {
        let made = service::vrouter::add(&c.app, c.caller()?, c.json()?).await?;
        let id = made.body.vrouter.as_ref().map(|v| v.id.clone()).unwrap_or_default();
        reply::created(format!("{BASE}/vrouters/{id}"), made)
    };
    GET(Past) "/vrouters/{vrouter}" Requires(P::ClusterRead, Cluster), &[], "" => "VRouter" "" c reply::ok(service::vrouter::get(&c.app, &c.head, c.read_time(), c.param("vrouter")).await?);
    PATCH "/vrouters/{vrouter}" Requires(P::ClusterWrite, Cluster), &[], "VRouterUpdateRequest" => "VRouter" "vrouter.drained" c reply::ok(service::vrouter::update(&c.app, c.caller()?, &c.head, c.param("vrouter"), c.json()?).await?);
    GET(Past) "/vrouters/{vrouter}/gateways" Requires(P::ClusterRead, Cluster), LIST_UNPAGED, "" => "GatewayList" "" c reply::ok(service::gateway::of_vrouter(&c.head, c.param("vrouter"), &c.query)?);
    DELETE "/vrouters/{vrouter}" Requires(P::ClusterWrite, Cluster), &[], "" => "" "vrouter.removed" c reply::no_content(service::vrouter::remove(&c.app, c.caller()?, &c.head, c.param("vrouter")).await?);

    GET(Past) "/tenants/{t}/consequences" Requires(P::ClusterWrite, Tenant), &[], "" => "ConsequenceList" "" c reply::ok(service::consequence::of_tenant(&c.head, c.read_time(), c.tenant()?));
    GET(Past) "/tenants/{t}/cvlans/{cvlan}/consequences" Requires(P::NetworkRead, Tenant), &[], "" => "ConsequenceList" "" c reply::ok(service::consequence::of_cvlan(&c.head, c.read_time(), c.tenant()?, c.param("cvlan"))?);
    GET(Past) "/tenants/{t}/cvlans/{cvlan}/gateway/consequences" Requires(P::NetworkRead, Tenant), &[], "" => "ConsequenceList" "" c reply::ok(service::consequence::of_gateway(&c.head, c.read_time(), c.tenant()?, c.param("cvlan"))?);
    POST "/tenants/{t}/nodes:consequences" Requires(P::NetworkRead, Tenant), &[], "NodeConsequencesRequest" => "ConsequenceList" "" c reply::ok(service::consequence::of_nodes(&c.head, c.tenant()?, c.json()?)?);
    GET(Past) "/tenants/{t}/groups/{group}/consequences" Requires(P::NetworkRead, Tenant), &[], "" => "ConsequenceList" "" c reply::ok(service::consequence::of_group(&c.head, c.read_time(), c.tenant()?, c.param("group"))?);
    GET(Past) "/tenants/{t}/routes/{route}/consequences" Requires(P::NetworkRead, Tenant), &[], "" => "ConsequenceList" "" c reply::ok(service::consequence::of_route(&c.head, c.read_time(), c.tenant()?, c.param("route"))?);
    GET(Live) "/tenants/{t}/users/{user}/consequences" Requires(P::UsersRead, Tenant), &[], "" => "ConsequenceList" "" c reply::ok(service::consequence::of_user(&c.app, c.caller()?, &c.head, c.tenant()?.record.id, c.param("user")).await?);
    GET(Live) "/tenants/{t}/api-keys/{api_key}/consequences" Requires(P::UsersRead, Tenant), &[], "" => "ConsequenceList" "" c reply::ok(service::consequence::of_api_key(&c.app, c.caller()?, &c.head, c.tenant()?.record.id, c.param("api_key")).await?);
    GET(Live) "/users/{user}/consequences" Requires(P::UsersRead, Cluster), &[], "" => "ConsequenceList" "" c reply::ok(service::consequence::of_user(&c.app, c.caller()?, &c.head, TenantId::default(), c.param("user")).await?);
    GET(Live) "/api-keys/{api_key}/consequences" Requires(P::UsersRead, Cluster), &[], "" => "ConsequenceList" "" c reply::ok(service::consequence::of_api_key(&c.app, c.caller()?, &c.head, TenantId::default(), c.param("api_key")).await?);
    GET(Past) "/vrouters/{vrouter}/consequences" Requires(P::ClusterRead, Cluster), &[], "" => "ConsequenceList" "" c reply::ok(service::consequence::of_vrouter(&c.head, c.read_time(), c.param("vrouter"))?);
    GET(Past) "/tenants/{t}/policy/deleted" Requires(P::NetworkRead, Tenant), &[], "" => "DeletedNameList" "" c reply::ok(service::deleted_names::list(&c.app, c.caller()?, &c.head, c.tenant()?).await?);

    GET(Live) "/cluster" Requires(P::ClusterRead, Cluster), &[], "" => "ClusterStatus" "" c reply::ok(service::system::status(&c.app, &c.head).await?);
    GET(Live) "/cluster/members" Requires(P::ClusterRead, Cluster), LIST_UNPAGED, "" => "MemberList" "" c reply::ok(service::member::list(&c.app, &c.head, &c.query).await?);
    POST "/cluster/members" Requires(P::ClusterWrite, Cluster), &[], "MemberAddRequest" => "MemberAddResponse" "member.admitted" c {
        let made = service::member::add(&c.app, c.caller()?, c.json()?).await?;
        let id = made.body.member.as_ref().map(|m| m.id).unwrap_or_default();
        reply::created(format!("{BASE}/cluster/members/{id}"), made)
    };
    GET(Live) "/cluster/members/{member}" Requires(P::ClusterRead, Cluster), &[], "" => "Member" "" c reply::ok(service::member::get(&c.app, &c.head, c.param("member")).await?);
    DELETE "/cluster/members/{member}" Requires(P::ClusterWrite, Cluster), &[], "" => "" "member.removed" c reply::no_content(service::member::remove(&c.app, c.caller()?, c.param("member")).await?);
    POST "/cluster/members/{member}/promote" Requires(P::ClusterWrite, Cluster), &[], "" => "Member" "" c reply::ok(service::member::promote(&c.app, c.caller()?, c.param("member")).await?);
    POST "/cluster/transfer-leader" Requires(P::ClusterWrite, Cluster), &[], "LeaderTransferRequest" => "Member" "" c reply::ok(service::member::transfer(&c.app, c.caller()?, c.json()?).await?);
    GET(Live) "/cluster/ca" Requires(P::ClusterRead, Cluster), &[], "" => "CaStatus" "" c reply::ok(service::certificates::ca::status(&c.app, &c.head));
    POST "/cluster/ca" Requires(P::ClusterWrite, Cluster), &[], "" => "" "system.ca_replaced" c reply::no_content(service::certificates::ca::replace(&c.app, c.caller()?).await?);
    POST "/cluster/ca/retire" Requires(P::ClusterWrite, Cluster), &[], "CaRetireRequest" => "" "system.ca_retired" c reply::no_content(service::certificates::ca::retire(&c.app, c.caller()?, c.json()?).await?);
    POST "/cluster/key" Requires(P::ClusterWrite, Cluster), &[], "" => "" "system.cluster_key_replaced" c reply::no_content(service::cluster_key::replace(&c.app, c.caller()?).await?);
    GET(Live) "/cluster/support" Requires(P::ClusterRead, Cluster), &[], "" => "" "" c reply::ok(support::files(&c).await?);
    GET(Live) "/cluster/backup" Requires(P::ClusterWrite, Cluster), &["from", "to"], "" => "BackupRecord" "" c export::backup(c).await;
    GET(Past) "/log/events" Requires(P::AuditRead, Own), EVENTS, "" => "EventList" "" c events::handle_events(c).await;
    GET(Past) "/log/changes" Requires(P::AuditRead, Own), CHANGES, "" => "ChangeList" "" c changes::handle_changes(&c).await;
    GET(Live) "/tenants/{t}/diff" Requires(P::AuditRead, Tenant), &["from", "to", "kind", "id", "limit", "access"], "" => "Diff" "" c reply::ok(service::history::diff::get(&c.app, c.caller()?, &c.head, c.tenant()?.record.id, &c.query).await?);
    GET(Live) "/tenants/{t}/activity" Requires(P::AuditRead, Tenant), &["since", "until", "buckets"], "" => "Activity" "" c reply::ok(service::history::activity::get(&c.app, c.caller()?, &c.head, c.tenant()?, &c.query).await?);
    GET(Live) "/log/checkpoints" Requires(P::AuditRead, Own), &[], "" => "CheckpointList" "" c reply::ok(service::system::checkpoints(&c.app, &c.head).await);
    GET(Live) "/log/stats" Requires(P::ClusterRead, Cluster), &[], "" => "LogStats" "" c reply::ok(service::stats::stats(&c.app, &c.head).await?);
    GET(Live) "/log/keys" Requires(P::AuditRead, Own), &[], "" => "LogKeyList" "" c reply::ok(Output::read(&c.head, tree_head_signer::keys(&c.head, c.caller()?.session.tenant().is_nil())));
    GET(Live) "/log/proof" Requires(P::AuditRead, Own), &["size", "seq", "since"], "" => "LogProof" "" c run_to_completion(async move { reply::ok(service::proof::proof(&c.app, c.caller()?, &c.head, &c.query).await?) }).await;
    GET(Live) "/log/export" Requires(P::AuditRead, Own), EXPORT, "" => "ExportRecord" "" c run_to_completion(export::handle_export(c)).await;
    GET(Live) "/log/tile/{level}/{*tile}" Requires(P::AuditRead, Own), &[], "" => "" "" c run_to_completion(tile(c)).await;
    GET(Live) "/log/checkpoint" Requires(P::AuditRead, Own), &[], "" => "" "" c run_to_completion(checkpoint(c)).await;
    POST "/log/checkpoint" Requires(P::ClusterWrite, Cluster), &[], "" => "CheckpointRecord" "system.checkpoint_opened" c reply::ok(service::system::checkpoint(&c.app, c.caller()?).await?);
    POST "/log/repair-time" Requires(P::ClusterWrite, Cluster), &[], "" => "" "system.time_set_back" c reply::no_content(service::warnings::repair_log_time(&c.app, c.caller()?).await?);
    POST "/log/verify" Requires(P::AuditRead, Cluster), &[], "" => "LogVerification" "" c reply::ok(service::system::verify(&c.app).await?);
};

fn tenant_resource_path(c: &Call, noun: &str, id: &str) -> String {
    let tenant = c.tenant().map(|h| h.record.id).unwrap_or_default();
    format!("{BASE}/tenants/{tenant}/{noun}/{id}")
}

/// Runs the work to completion even if the caller disconnects. Dropping a reader of the log's tree
/// would lose the tree, which would then have to be reloaded.
async fn run_to_completion(
    work: impl Future<Output = Result<Response, Problem>> + Send + 'static,
) -> Result<Response, Problem> {
    tokio::spawn(work).await.map_err(Problem::internal)?
}

async fn tile(c: Call) -> Result<Response, Problem> {
    let tile =
        service::proof::tile(&c.app, c.caller()?, &c.head, c.param("level"), c.param("tile"))
            .await?;
    reply::bytes("application/octet-stream", tile)
}

/// Returns the latest tree head, signed by the voters.
async fn checkpoint(c: Call) -> Result<Response, Problem> {
    let _permit = c.app.peers.tree_head_signer.acquire_slot(c.caller()?.session.tenant())?;
    let signed = c.app.peers.tree_head_signer.collect(&c.app.peers.voters, c.head.seq).await?;
    let note = Output::read(&c.head, signed.note.to_string().into_bytes());
    let response = reply::bytes("text/plain; charset=utf-8", note)?;
    Ok(if signed.valid { response } else { export::mark_unsigned(response) })
}

async fn login(c: &Call) -> Result<Response, Problem> {
    c.check_rate_limit(&c.app.quotas.rate.login)?;
    let response = service::totp::login(&c.app, c.json()?, c.source).await?;
    reply::ok(Output::read(&c.app.log.head(), response))
}

fn refresh(c: &Call) -> Result<Response, Problem> {
    let request: v1::RefreshRequest = c.json()?;
    let response = c.app.security.auth.refresh(&c.head.state, &request.refresh_token, now_ms())?;
    reply::ok(Output::read(&c.head, response))
}

async fn logout(c: &Call) -> Result<Response, Problem> {
    let request: v1::RefreshRequest = c.json()?;
    let session = c.app.security.auth.logout(&c.head.state, &request.refresh_token, now_ms())?;
    reply::no_content(service::user::logout(&c.app, &c.caller_of(session)).await?)
}

async fn password(c: &Call) -> Result<Response, Problem> {
    c.check_rate_limit(&c.app.quotas.rate.login)?;
    reply::no_content(service::user::password(&c.app, c.caller()?, c.json()?).await?)
}

#[cfg(test)]
mod tests {
    use crate::http::admin::routes::*;
    use cvlan_core::auth::access::{Role, allowed};

    /// Lists the roles with access, as tenant users or global ones.
    fn allowed_roles(access: Access) -> String {
        let Requires(permission, whose) = access else {
            return if access == Public { "anyone" } else { "anyone with a session" }.to_owned();
        };
        let (nobodys, tenant) =
            (TenantId::default(), TenantId::of("00000000-0000-0000-0000-000000000001"));
        let described = |role: Role| {
            let may = |tenant_state: TenantId| {
                let there = match whose {
                    Tenant => tenant,
                    Cluster => nobodys,
                    Own => tenant_state,
                };
                allowed(role, tenant_state, permission, there)
            };
            match (may(tenant), may(nobodys)) {
                (true, _) => Some(role.as_str().to_owned()),
                (false, true) if role == Role::Superadmin => Some(role.as_str().to_owned()),
                (false, true) => Some(format!("{} (global)", role.as_str())),
                (false, false) => None,
            }
        };
        let described: Vec<_> = Role::ALL.into_iter().filter_map(described).collect();
        match described.split_first() {
            Some(_) if described == Role::ALL.map(Role::as_str) => "all roles".to_owned(),
            Some(_)
                if described == ["superadmin", "tenantadmin", "member", "readonly", "auditor"] =>
            {
                "all but basic".to_owned()
            }
            // A superadmin may do everything, as stated above the table.
            Some((first, others)) if first == "superadmin" && !others.is_empty() => {
                others.join(", ")
            }
            _ => described.join(", "),
        }
    }

    #[test]
    fn every_read_declares_whether_it_has_a_past() {
        for route in ROUTES {
            let advice = "write GET(Past) or GET(Live)";
            assert_eq!(route.timeline.is_some(), route.reads(), "{}: {advice}", route.path);
        }
    }

    #[test]
    fn docs_table_lists_every_route() {
        let line = |route: &Route| {
            let Route { method, path, access, query, request, response, audit, .. } = route;
            let messages = match (request.is_empty(), response.is_empty()) {
                (true, true) => String::new(),
                (true, false) => format!("→ {response}"),
                (false, true) => format!("{request} →"),
                (false, false) => format!("{request} → {response}"),
            };
            let query =
                if query.is_empty() { String::new() } else { format!("?{}", query.join("&")) };
            let allowed_roles = allowed_roles(*access);
            format!("| {method} | `{path}{query}` | {allowed_roles} | {messages} | {audit} |")
        };
        let due: Vec<_> = ROUTES.iter().map(line).collect();
        let docs =
            std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/api.md"))
                .unwrap();
        let methods = ["| GET", "| POST", "| PATCH", "| PUT", "| DELETE"];
        let there: Vec<_> =
            docs.lines().filter(|line| methods.iter().any(|m| line.starts_with(m))).collect();
        assert!(
            there == due,
            "docs/api.md differs from ROUTES; its table has to be\n{}",
            due.join("\n")
        );
    }
}
