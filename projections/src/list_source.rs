//! One interface for the lists of the present, which the views serve, and those of a past state.

use crate::db::Views;
use crate::error::Error;
use crate::list::{Page, Query};
use crate::memory;
use crate::nouns::{self, for_each_noun, tenant};
use cvlan_core::State;
use cvlan_core::id::{Checkpoint, TenantId};
use cvlan_proto::v1;

/// The origin of a list's rows. Every call blocks.
#[derive(Clone, Copy)]
pub enum ListSource<'a> {
    Views(&'a Views),
    /// A state and its position in the log. Each page scans the tenant's rows.
    State(&'a State, Checkpoint),
}

impl ListSource<'_> {
    /// A page of tenants. `only` restricts it to the tenant that the caller may see.
    pub fn tenants(self, only: Option<TenantId>, query: &Query) -> Result<Page<v1::Tenant>, Error> {
        match self {
            Self::Views(views) => views.tenants(only, query),
            Self::State(state, at) => {
                let rows = tenant::rows(state).map(|row| tenant::cells(row));
                memory::page((state, at), (&tenant::TABLE, rows), only, query, tenant::read)
            }
        }
    }
}

/// Omits the other tenants, so that their size does not affect the cost of a list.
fn with_only_tenant(state: &State, tenant: TenantId) -> State {
    let mut scoped = state.clone();
    scoped.tenants.clear();
    if let Some(found) = state.tenants.get(&tenant) {
        scoped.tenants.insert(tenant, found.clone());
    }
    scoped
}

macro_rules! lists {
    ($($(#[$doc:meta])* $list:ident: $noun:ident::$Noun:ident,)*) => {
        impl ListSource<'_> {$(
            $(#[$doc])*
            pub fn $list(self, tenant: TenantId, query: &Query) -> Result<Page<v1::$Noun>, Error> {
                match self {
                    Self::Views(views) => views.$list(tenant, query),
                    Self::State(state, at) => {
                        let scoped = with_only_tenant(state, tenant);
                        let rows = nouns::$noun::rows(&scoped).map(|row| nouns::$noun::cells(row));
                        let (table, read) = (&nouns::$noun::TABLE, nouns::$noun::read);
                        memory::page((state, at), (table, rows), Some(tenant), query, read)
                    }
                }
            }
        )*}
    };
}

for_each_noun!(lists);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::Table;
    use crate::testing::World;
    use std::fmt::Debug;

    /// Compares the first pages of every sort order, status and some searches.
    fn check<T: Debug + PartialEq>(
        (sources, now_ms): ([ListSource<'_>; 2], u64),
        table: &Table,
        list: impl Fn(ListSource<'_>, &Query) -> Result<Page<T>, Error>,
    ) {
        let base = Query { limit: 3, now_ms, ..Query::default() };
        let sorts = table.sorts.iter().flat_map(|(sort, _)| [sort.to_string(), format!("-{sort}")]);
        let sorts = sorts.map(|sort| Query { sort, ..base.clone() });
        let statuses = ["active", "disabled", "expired", "used_up", "cvlan_deleted"]
            .map(|status| Query { status: status.into(), ..base.clone() });
        let searches = ["1", "A", "0-0", "10.", "%"].map(|q| Query { q: q.into(), ..base.clone() });
        for mut query in sorts.chain(statuses).chain(searches) {
            for _ in 0..3 {
                let [from_views, from_state] =
                    sources.map(|source| list(source, &query).map_err(|error| error.code()));
                assert_eq!(from_state, from_views, "{} {query:?}", table.name);
                query.cursor = from_views.map(|page| page.next_cursor).unwrap_or_default();
                if query.cursor.is_empty() {
                    break;
                }
            }
        }
    }

    #[test]
    fn a_state_gives_the_same_pages_and_cursors_as_its_views() {
        let (world, dir) = (World::new(11, 1500), tempfile::tempdir().unwrap());
        let views = Views::open(dir.path().join("views.db")).unwrap();
        views.rebuild(&world.state, world.checkpoint()).unwrap();
        let state = ListSource::State(&world.state, world.checkpoint());
        let both = ([ListSource::Views(&views), state], world.now_ms);
        check(both, &tenant::TABLE, |source, query| source.tenants(None, query));
        macro_rules! check_lists {
            ($($(#[$doc:meta])* $list:ident: $noun:ident::$Noun:ident,)*) => {
                for id in world.state.tenants.keys().copied().chain([TenantId::default()]) {
                    $(check(both, &nouns::$noun::TABLE, |source, query| source.$list(id, query));)*
                }
            };
        }
        for_each_noun!(check_lists);
    }
}
