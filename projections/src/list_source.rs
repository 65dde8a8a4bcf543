//! One interface for the lists of the present, which the views serve, and those of a past state.

use crate::db::Views;
use crate::error::Error;
use crate::list::{Page, Query};
use crate::memory;
use crate::nouns::{self, for_each_noun, tenant};
use cvlan_core::State;
use cvlan_core::id::{Checkpoint, TenantId};
use cvlan_proto::v1;
use std::sync::Arc;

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

/// Removes the nodes that cannot be on the first page of an unfiltered list by name, and returns their number. Formatting
/// every node's row would take most of that list's time.
fn retain_first_nodes(state: &mut State, tenant: TenantId, query: &Query) -> u64 {
    let Query { cvlan, owner, token, status, q, sort, limit, cursor, now_ms: _ } = query;
    let is_first_page = *limit > 0
        && cvlan.is_none()
        && owner.is_none()
        && token.is_none()
        && [status, q, cursor].iter().all(|text| text.is_empty())
        && ["", "name"].contains(&sort.as_str());
    // One more than a page shows that another page follows.
    let count = limit.saturating_add(1);
    let tenant =
        state.tenants.get_mut(&tenant).filter(|it| is_first_page && it.nodes.len() > count);
    let Some(tenant) = tenant.map(Arc::make_mut) else { return 0 };
    let mut nodes: Vec<_> =
        tenant.nodes.values().map(|node| (&*node.name, node.id, node)).collect();
    nodes.select_nth_unstable_by_key(count, |(name, id, _)| (*name, *id));
    let removed = nodes.len() - count;
    tenant.nodes = nodes.into_iter().take(count).map(|(_, id, node)| (id, node.clone())).collect();
    removed as u64
}

macro_rules! lists {
    ($($(#[$doc:meta])* $list:ident: $noun:ident::$Noun:ident,)*) => {
        impl ListSource<'_> {$(
            $(#[$doc])*
            pub fn $list(self, tenant: TenantId, query: &Query) -> Result<Page<v1::$Noun>, Error> {
                match self {
                    Self::Views(views) => views.$list(tenant, query),
                    Self::State(state, at) => {
                        let mut scoped = with_only_tenant(state, tenant);
                        let (table, read) = (&nouns::$noun::TABLE, nouns::$noun::read);
                        let removed = match table.name == nouns::node::TABLE.name {
                            true => retain_first_nodes(&mut scoped, tenant, query),
                            false => 0,
                        };
                        let rows = nouns::$noun::rows(&scoped).map(|row| nouns::$noun::cells(row));
                        let page = memory::page((state, at), (table, rows), Some(tenant), query, read)?;
                        Ok(Page { total: page.total + removed, ..page })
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
        let tokens = world.state.tenants.values().flat_map(|tenant| tenant.tokens.values());
        let used: Vec<_> = tokens.filter(|token| token.uses > 0).collect();
        assert!(!used.is_empty());
        for token in used {
            check(both, &nouns::node::TABLE, |source, query| {
                source.nodes(token.tenant, &Query { token: Some(token.id), ..query.clone() })
            });
        }
    }
}
