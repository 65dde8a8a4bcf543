//! The input of an operation's handler. The listener has validated it as the operation's route requires.

use cvlan_core::auth::access::tenant_unknown;
use cvlan_core::id::{Seq, TenantId};
use cvlan_core::state::TenantState;
use cvlan_core::{Command, State};
use cvlan_operations::Routed;
use cvlan_raft::Head;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::security::auth::Session;
use cvlan_runtime::service::app::list::{ListRequest, Params};
use cvlan_runtime::service::app::read_time::ReadTime;
use cvlan_runtime::service::{App, Caller, Output};
use http::HeaderMap;
use std::net::IpAddr;
use std::sync::Arc;

/// A request for the operation `O`.
pub struct Call<O: Routed> {
    pub cx: CallContext,
    /// The values of the path's placeholders.
    pub path: O,
    pub body: O::Request,
}

/// The result of a handler.
pub type Reply<T = ()> = Result<Output<T>, Problem>;

/// What the requests of all operations have.
#[derive(Clone)]
pub struct CallContext {
    pub app: Arc<App>,
    /// The state against which the listener checked the request. With `?at=` it is the past state,
    /// which must not decide any permission.
    pub head: Arc<Head<State>>,
    pub(crate) caller: Option<Caller>,
    pub(crate) tenant: Option<Arc<TenantState>>,
    /// Only the parameters that the route declares.
    pub query: Params,
    /// The client's address.
    pub source: IpAddr,
    pub request_id: String,
    /// The reason for the change, as given by the caller.
    pub reason: String,
    pub headers: HeaderMap,
}

impl CallContext {
    /// Returns the authenticated caller.
    pub fn caller(&self) -> Result<&Caller, Problem> {
        self.caller.as_ref().ok_or_else(|| Problem::internal("a public route has no caller"))
    }

    /// Builds the caller on a public route, from credentials in the body.
    pub fn caller_of(&self, session: Session) -> Caller {
        Caller {
            session,
            read_time: ReadTime::Present,
            request_id: self.request_id.clone(),
            reason: self.reason.clone(),
            source: self.source,
            if_revision: None,
            idempotency: None,
            timer: Default::default(),
            notices: Default::default(),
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

    /// Its id; nil on a route of the cluster, such as a global twin.
    pub fn tenant_id(&self) -> TenantId {
        self.tenant.as_ref().map(|tenant| tenant.record.id).unwrap_or_default()
    }

    /// Wraps a value that was read from [`Self::head`].
    pub fn read<T>(&self, body: T) -> Output<T> {
        Output::read(&self.head, body)
    }

    /// Executes the caller's command, for a response without a body.
    pub async fn write(&self, command: Command) -> Reply {
        let response = self.app.write(self.caller()?, command).await?;
        Ok(self.app.written(&response, ()))
    }

    /// Returns the parameters of a list that a view serves.
    pub fn list_request(&self) -> ListRequest {
        let tenant = self.caller.as_ref().map(|caller| caller.session.tenant()).unwrap_or_default();
        let past = self.past_seq().map(|_| self.head.clone());
        ListRequest { params: self.query.clone(), tenant, time: self.read_time(), past }
    }

    /// The text that a list is searched for.
    pub fn search(&self) -> &str {
        self.query.get("q").unwrap_or_default()
    }

    /// The only page of a short list.
    pub fn unpaged<T>(&self, mut items: Vec<T>) -> Reply<Vec<T>> {
        let total = Some(items.len() as u64);
        items.truncate(self.query.limit()?);
        Ok(Output { total, ..self.read(items) })
    }
}
