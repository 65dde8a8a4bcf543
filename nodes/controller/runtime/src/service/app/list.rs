//! Parameters and paging common to all lists: `limit`, `cursor`, `sort`, `q` and each resource's
//! own filters.

use crate::base::problem::Problem;
use crate::service::app::read_time::ReadTime;
use crate::service::{App, Output};
use cvlan_core::auth::access::tenant_unknown;
use cvlan_core::id::{Seq, TenantId};
use cvlan_core::machine::StateMachine;
use cvlan_core::state::TenantState;
use cvlan_core::{Rules, State};
use cvlan_operations::query::LIMIT_MAX;
use cvlan_projections::{LIMIT_DEFAULT, ListSource, Page, Query, Views};
use cvlan_proto::v1::Event;
use cvlan_raft::{Head, HistoryError};
use std::sync::Arc;

const _: () = assert!(LIMIT_MAX <= cvlan_projections::LIMIT_MAX);

/// A request's query parameters, in order.
#[derive(Clone, Debug, Default)]
pub struct Params(pub Vec<(String, String)>);

impl Params {
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(n, _)| n == name).map(|(_, v)| v.as_str())
    }

    /// Parses a numeric parameter; returns `default` if it is absent.
    pub fn number(&self, name: &str, default: u64) -> Result<u64, Problem> {
        let Some(text) = self.get(name) else { return Ok(default) };
        text.parse().map_err(|_| {
            Problem::invalid("query_invalid", format!("{name} = {text:?} is not a valid number"))
        })
    }

    /// A boolean; absent = false, without a value = true.
    pub fn flag(&self, name: &str) -> Result<bool, Problem> {
        match self.get(name) {
            Some("" | "true" | "1") => Ok(true),
            None | Some("false" | "0") => Ok(false),
            Some(text) => Err(Problem::invalid(
                "query_invalid",
                format!("{name} is true or false, not {text:?}"),
            )),
        }
    }

    /// Resolves `tenant` for a caller of the tenant `reader`. `None` means all tenants, and only a global caller gets it.
    pub fn visible_tenant(
        &self,
        state: &State,
        reader: TenantId,
    ) -> Result<Option<TenantId>, Problem> {
        let text = match self.get("tenant") {
            None => return Ok((!reader.is_nil()).then_some(reader)),
            Some("") => {
                return Err(Problem::invalid("query_invalid", "tenant must be a name or an id"));
            }
            Some(text) => text,
        };
        // A deleted tenant has only its id.
        let found =
            state.tenant_find(text).map(|tenant| tenant.record.id).or_else(|| text.parse().ok());
        Ok(Some(found.filter(|id| reader.is_nil() || *id == reader).ok_or_else(tenant_unknown)?))
    }

    /// The page size, at most [`LIMIT_MAX`].
    pub fn limit(&self) -> Result<usize, Problem> {
        let limit = self.number("limit", LIMIT_DEFAULT as u64)? as usize;
        if (1..=LIMIT_MAX).contains(&limit) {
            return Ok(limit);
        }
        Err(Problem::invalid("query_invalid", format!("limit must be between 1 and {LIMIT_MAX}")))
    }
}

/// A request for a list.
#[derive(Clone)]
pub struct ListRequest {
    /// Recognised parameters only.
    pub params: Params,
    /// The caller's tenant; nil = global.
    pub tenant: TenantId,
    pub time: ReadTime,
    /// The state to list if `time` is in the past.
    pub past: Option<Arc<Head<State>>>,
}

impl ListRequest {
    /// The state that completes a page's rows. Call it after reading the page, because the views
    /// may be ahead of an earlier head.
    pub fn head(&self, app: &App) -> Arc<Head<State>> {
        self.past.clone().unwrap_or_else(|| app.log.head())
    }

    /// Converts the request to a view query, resolving `cvlan` in the tenant.
    pub fn query(&self, tenant: Option<&TenantState>) -> Result<Query, Problem> {
        let text = |name: &str| self.params.get(name).unwrap_or_default().to_owned();
        let cvlan = match (self.params.get("cvlan"), tenant) {
            (Some(name), Some(tenant)) => Some(
                tenant.cvlan_find(name).ok_or_else(cvlan_core::cvlan::cvlan_unknown)?.record.id,
            ),
            _ => None,
        };
        Ok(Query {
            cvlan,
            owner: None,
            token: None,
            status: text("status"),
            q: text("q"),
            sort: text("sort"),
            limit: self.params.limit()?,
            cursor: text("cursor"),
            now_ms: self.time.clock_ms(),
        })
    }
}

impl App {
    /// Reads the views once they include everything that this controller has acknowledged. Takes
    /// the caller's tenant.
    pub async fn read_view<T: Send + 'static>(
        &self,
        tenant: TenantId,
        read: impl FnOnce(&Views) -> Result<T, cvlan_projections::Error> + Send + 'static,
    ) -> Result<T, Problem> {
        let found = async {
            self.views.wait_for(self.log.head().checkpoint()).await?;
            self.views.read(tenant, read).await
        };
        found.await.map_err(|problem| self.with_disk_full(problem))
    }

    /// The event that a row of the audit view refers to; `None` if it was trimmed from the log.
    pub async fn retained_event(&self, seq: Seq) -> Result<Option<Event>, Problem> {
        let page = match self.log.history(seq, 1).await {
            Err(HistoryError::Trimmed { .. }) => return Ok(None),
            page => page?,
        };
        page.first().map(|(_, bytes)| Rules::decode(bytes)).transpose().map_err(Problem::internal)
    }

    /// Reads one page of a view once it has caught up with the local state. That covers this
    /// controller's acknowledged writes and the caller's checkpoint. A page of the past is computed
    /// from its state, in the same queue.
    pub async fn page<T: Send + 'static>(
        &self,
        request: &ListRequest,
        read: impl FnOnce(ListSource<'_>) -> Result<Page<T>, cvlan_projections::Error> + Send + 'static,
    ) -> Result<Output<Page<T>>, Problem> {
        let page = match request.past.clone() {
            None => self.read_view(request.tenant, |views| read(ListSource::Views(views))).await?,
            Some(head) => {
                let scan = move |_: &Views| read(ListSource::State(&head.state, head.checkpoint()));
                self.views.read(request.tenant, scan).await?
            }
        };
        let (at, total) = (page.checkpoint, Some(page.total));
        Ok(Output { total, ..Output::new(page, at, request.head(self).time_ms) })
    }
}
