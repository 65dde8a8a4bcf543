//! What all collections of the API have in common: get, delete, and the response to a write or its replay.

use crate::service::call::{Call, CallContext, Reply};
use cvlan_core::id::TenantId;
use cvlan_core::state::TenantState;
use cvlan_core::{Command, Rules, State};
use cvlan_operations::Routed;
use cvlan_raft::{CommandResponse, Head};
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::service::app::read_time::ReadTime;
use cvlan_runtime::service::{App, Output};
use std::fmt::Display;

/// Implemented by the message that shows one resource. A nil tenant means the cluster.
pub trait Collection: Sized {
    type Id: Copy + Display + Send;
    type Delete: Routed;
    /// The feature level that has the resource's commands.
    const LEVEL: u32 = 0;

    /// Resolves the name or id in a path.
    fn find(cx: &CallContext, name: &str) -> Result<Self::Id, Problem>;
    fn render(source: Source<'_>, id: Self::Id) -> Result<Rendered<Self>, Problem>;
    fn delete_command(tenant: TenantId, id: Self::Id) -> Command;
}

pub async fn get<O: Routed<Response: Collection>>(call: Call<O>) -> Reply<O::Response> {
    let id = find::<O::Response>(&call)?;
    let rendered = O::Response::render(call.cx.source(&call.cx.head), id)?;
    Ok(call.cx.read(rendered.body).revision(rendered.revision))
}

pub async fn delete<C: Collection>(call: Call<C::Delete>) -> Reply {
    call.cx.app.require_level(C::LEVEL)?;
    call.cx.write(C::delete_command(call.cx.tenant_id(), find::<C>(&call)?)).await
}

/// Resolves the last placeholder of the path.
fn find<C: Collection>(call: &Call<impl Routed>) -> Result<C::Id, Problem> {
    C::find(&call.cx, call.path.values().pop().flatten().unwrap_or_default())
}

impl CallContext {
    pub fn source<'a>(&'a self, head: &'a Head<State>) -> Source<'a> {
        Source { time: self.read_time(), ..Source::of(&self.app, head, self.tenant_id()) }
    }

    /// Executes the caller's command, and responds with the resource in its new state.
    pub async fn write_resource<C: Collection>(&self, id: C::Id, command: Command) -> Reply<C> {
        self.app.require_level(C::LEVEL)?;
        let response = self.app.write(self.caller()?, command).await?;
        self.written(&response, id)
    }

    /// The response of [`Self::write_resource`].
    pub fn written<C: Collection>(&self, response: &CommandResponse<Rules>, id: C::Id) -> Reply<C> {
        Ok(C::render(self.source(&self.app.log.head()), id)?.written(&self.app, response, id))
    }
}

/// What a response shows. The two states differ only in the replay of a resource that has changed.
#[derive(Clone, Copy)]
pub struct Source<'a> {
    pub app: &'a App,
    /// Has the resource and its parents, and possibly nothing else.
    pub state: &'a State,
    /// Has the names, counts and presence of other resources.
    pub context: &'a State,
    /// The resource's tenant.
    pub tenant: TenantId,
    pub time: ReadTime,
}

impl<'a> Source<'a> {
    pub fn of(app: &'a App, head: &'a Head<State>, tenant: TenantId) -> Self {
        Self { app, state: &head.state, context: &head.state, tenant, time: ReadTime::Present }
    }

    pub fn tenant(self) -> Option<&'a TenantState> {
        self.state.tenants.get(&self.tenant).map(|tenant| &**tenant)
    }

    pub fn tenant_in_context(self) -> Option<&'a TenantState> {
        Self { state: self.context, ..self }.tenant()
    }
}

/// A resource in its API form.
pub struct Rendered<T> {
    pub body: T,
    /// The ETag.
    pub revision: u64,
}

impl<T> Rendered<T> {
    pub fn map<U>(self, wrap: impl FnOnce(T) -> U) -> Rendered<U> {
        Rendered { body: wrap(self.body), revision: self.revision }
    }

    pub fn written(
        self,
        app: &App,
        response: &CommandResponse<Rules>,
        id: impl Display,
    ) -> Output<T> {
        app.written(response, self.body).revision(self.revision).id(id)
    }
}
