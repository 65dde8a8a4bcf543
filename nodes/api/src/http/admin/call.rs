//! The context of one admin API request, validated as its route requires.

use crate::base::problem::Problem;
use crate::base::rate_limits::Limit;
use crate::http::body::parse_json;
use crate::http::forward::Forward;
use crate::http::headers::{BASE, FORWARDED};
use crate::http::server::Client;
use crate::security::auth::Session;
use crate::service::list::{ListRequest, Params};
use crate::service::node::own::SelfService;
use crate::service::read_time::ReadTime;
use crate::service::{App, Caller};
use axum::extract::RawPathParams;
use bytes::Bytes;
use cvlan_core::State;
use cvlan_core::auth::access::tenant_unknown;
use cvlan_core::id::{Seq, TenantId};
use cvlan_core::state::TenantState;
use cvlan_proto::v1::VoterAnswer;
use cvlan_raft::Head;
use http::{HeaderMap, Method, Uri};
use serde::de::DeserializeOwned;
use std::net::IpAddr;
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
    /// Returns a placeholder's value; empty if the path has no such placeholder.
    pub fn get(&self, name: &str) -> &str {
        self.0.iter().find(|(n, _)| n == name).map(|(_, v)| v.as_str()).unwrap_or_default()
    }
}

/// The input of a route's handler.
#[derive(Clone)]
pub struct Call {
    /// The controller.
    pub app: Arc<App>,
    /// The state against which the listener checked the request. With `?at=` it is the past state,
    /// which must not decide any permission.
    pub head: Arc<Head<State>>,
    pub(super) caller: Option<Caller>,
    pub(super) tenant: Option<Arc<TenantState>>,
    pub(super) params: PathParams,
    /// Query parameters; only those that the route declares.
    pub query: Params,
    pub(super) body: Bytes,
    /// The client's address.
    pub source: IpAddr,
    pub request_id: String,
    /// The reason for the change, as given by the caller.
    pub reason: String,
    /// The request headers.
    pub headers: HeaderMap,
}

impl Call {
    /// Builds a plain read of the same resource by the same caller.
    pub(super) fn as_read(&self) -> Self {
        Self {
            app: self.app.clone(),
            head: self.head.clone(),
            caller: self.caller.clone(),
            tenant: self.tenant.clone(),
            params: self.params.clone(),
            query: Params::default(),
            body: Bytes::new(),
            source: self.source,
            request_id: self.request_id.clone(),
            reason: String::new(),
            headers: HeaderMap::new(),
        }
    }

    /// Returns the authenticated caller.
    pub fn caller(&self) -> Result<&Caller, Problem> {
        self.caller.as_ref().ok_or_else(|| Problem::internal("a public route has no caller"))
    }

    /// Builds the caller on a public route, from credentials in the body.
    pub fn caller_of(&self, session: Session) -> Caller {
        let (request_id, reason) = (self.request_id.clone(), self.reason.clone());
        Caller {
            session,
            read_time: ReadTime::Present,
            request_id,
            reason,
            source: self.source,
            if_revision: None,
            idempotency: None,
            timer: Default::default(),
        }
    }

    pub fn read_time(&self) -> ReadTime {
        self.caller.as_ref().map_or(ReadTime::Present, |caller| caller.read_time)
    }

    /// The last event that a read of the past may show; `None` in the present.
    pub fn past_seq(&self) -> Option<Seq> {
        (!self.read_time().is_present()).then_some(self.head.seq)
    }

    /// The tenant in the path.
    pub fn tenant(&self) -> Result<&TenantState, Problem> {
        Ok(self.tenant.as_deref().ok_or_else(tenant_unknown)?)
    }

    /// The caller's own nodes. Fails unless the caller is a user of a tenant.
    pub fn self_service(&self) -> Result<SelfService<'_>, Problem> {
        SelfService::of(&self.app, &self.head, self.caller()?)
    }

    /// Returns the value of a path placeholder.
    pub fn param(&self, name: &str) -> &str {
        self.params.get(name)
    }

    /// Parses the body as JSON.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, Problem> {
        parse_json(&self.body)
    }

    /// Returns the parameters of a list request.
    pub fn list_query(&self) -> ListRequest {
        let tenant =
            self.caller.as_ref().map_or(TenantId::default(), |caller| caller.session.tenant());
        let past = self.past_seq().map(|_| self.head.clone());
        ListRequest { params: self.query.clone(), tenant, time: self.read_time(), past }
    }

    /// Sends a GET below [`BASE`] to all other voters as the same caller, and returns their
    /// responses. A forwarded request is not fanned out again.
    pub async fn query_other_voters(&self, path: &str) -> Result<Vec<VoterAnswer>, Problem> {
        if self.headers.contains_key(FORWARDED) {
            return Ok(Vec::new());
        }
        let forward = Forward {
            is_agent_listener: false,
            method: &Method::GET,
            uri: &format!("{BASE}{path}").parse::<Uri>().map_err(Problem::internal)?,
            headers: &self.headers,
            body: Vec::new(),
            client: &Client { address: self.source, certificate: None, is_proxied: false },
            request_id: &self.request_id,
            idempotent: true,
        };
        Ok(self.app.peers.voters.request_all(forward.into_voter_request()).await)
    }

    /// Returns 429 if this address exceeds the rate limit.
    pub fn check_rate_limit(&self, limit: &Limit) -> Result<(), Problem> {
        limit.check(self.source, &self.app.metrics)
    }
}
