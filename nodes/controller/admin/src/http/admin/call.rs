//! Binds a handler to its operation: parses the request into the operation's types, and encodes the handler's result.

use crate::http::admin::reply;
use crate::service::call::{Call, CallContext};
use crate::service::resources::node::own::SelfService;
use axum::extract::RawPathParams;
use axum::response::Response;
use bytes::Bytes;
use cvlan_core::auth::access::Permission;
use cvlan_core::id::TenantId;
use cvlan_operations::{Access, PermissionScope, Route, Routed};
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::http::body::parse_json;
use cvlan_runtime::service::Output;
use cvlan_runtime::service::app::list::Params;
use futures_util::future::BoxFuture;
use http::HeaderMap;
use std::sync::Arc;

/// The values of the path's placeholders.
#[derive(Clone, Debug, Default)]
pub struct PathParams(Arc<[(String, String)]>);

impl From<&RawPathParams> for PathParams {
    fn from(params: &RawPathParams) -> Self {
        Self(params.iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }
}

impl PathParams {
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(n, _)| n == name).map(|(_, v)| v.as_str())
    }
}

/// A request whose path and body are not parsed yet.
#[derive(Clone)]
pub struct RawCall {
    pub cx: CallContext,
    pub route: &'static Route,
    pub params: PathParams,
    pub body: Bytes,
}

impl RawCall {
    /// Builds a plain read of the same resource by the same caller.
    pub fn as_read(&self, route: &'static Route) -> Self {
        let cx =
            CallContext { query: Params::default(), headers: HeaderMap::new(), ..self.cx.clone() };
        Self { cx, route, params: self.params.clone(), body: Bytes::new() }
    }

    fn check(&self) -> Result<(), Problem> {
        let Self { cx, route, .. } = self;
        if route.limits_logins {
            cx.app.quotas.rate.login.check(cx.source, &cx.app.metrics)?;
        }
        match route.access {
            // Otherwise a handler that has a global twin would act for the cluster.
            Access::Requires(_, PermissionScope::Tenant) => cx.tenant().map(drop)?,
            Access::Requires(Permission::OwnNodes, _) => SelfService::of(cx).map(drop)?,
            Access::Requires(..) | Access::Session | Access::Public => {}
        }
        Ok(())
    }

    fn parse<O: Routed>(self) -> Result<Call<O>, Problem> {
        self.check()?;
        let Self { cx, route, params, body } = self;
        let body = if route.request.is_empty() { Default::default() } else { parse_json(&body)? };
        Ok(Call { cx, path: O::of_path(|name| params.get(name).map(str::to_owned)), body })
    }
}

/// What a handler of the operation `O` may return.
pub trait Responds<O> {
    fn respond(self, route: &Route, tenant: TenantId) -> Result<Response, Problem>;
}

impl<O: Routed> Responds<O> for Output<O::Response> {
    fn respond(self, route: &Route, tenant: TenantId) -> Result<Response, Problem> {
        reply::of_route(route, tenant, self)
    }
}

/// Streams, exports and login pages build their own response.
impl<O> Responds<O> for Response {
    fn respond(self, _: &Route, _: TenantId) -> Result<Response, Problem> {
        Ok(self)
    }
}

pub type HandlerFuture = BoxFuture<'static, Result<Response, Problem>>;

pub struct Handler {
    /// As [`Route::operation`].
    pub operation: &'static str,
    pub run: Box<dyn Fn(RawCall) -> HandlerFuture + Send + Sync>,
}

impl Handler {
    /// The handler's argument names its operation.
    pub fn of<O, R, F>(handler: impl Fn(Call<O>) -> F + Copy + Send + Sync + 'static) -> Self
    where
        O: Routed,
        R: Responds<O>,
        F: Future<Output = Result<R, Problem>> + Send + 'static,
    {
        let run = move |raw: RawCall| -> HandlerFuture {
            let (route, tenant) = (raw.route, raw.cx.tenant_id());
            Box::pin(async move { handler(raw.parse()?).await?.respond(route, tenant) })
        };
        Self { operation: O::ROUTE.operation, run: Box::new(run) }
    }
}
