//! The input and output of each service's `render`, which builds a resource's response for a read, a
//! write and a replay.

use crate::service::{App, Output};
use cvlan_core::id::TenantId;
use cvlan_core::state::TenantState;
use cvlan_core::{Rules, State};
use cvlan_raft::{CommandResponse, Head};

/// The states that a response shows. They differ only in the replay of a resource that has changed.
#[derive(Clone, Copy)]
pub struct Source<'a> {
    /// Has the resource and its parents, and possibly nothing else.
    pub state: &'a State,
    /// Has the names, counts and presence of other resources.
    pub context: &'a State,
}

impl<'a> Source<'a> {
    pub fn of(head: &'a Head<State>) -> Self {
        Self { state: &head.state, context: &head.state }
    }

    pub fn tenant(self, id: TenantId) -> Option<&'a TenantState> {
        self.state.tenants.get(&id).map(|tenant| &**tenant)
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

    pub fn read(self, head: &Head<State>) -> Output<T> {
        Output::read(head, self.body).revision(self.revision)
    }

    pub fn written(self, app: &App, response: &CommandResponse<Rules>) -> Output<T> {
        app.written(response, self.body).revision(self.revision)
    }
}
