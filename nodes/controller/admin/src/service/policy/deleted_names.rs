//! The last names of deleted resources that access rules still refer to.
//!
//! The policy itself keeps their ids: with a name, `policy apply` would bind the rule to a new
//! resource.

use crate::service::call::{Call, Reply};
use cvlan_core::auth::access::Permission;
use cvlan_core::id::Seq;
use cvlan_core::policy::selector::Term;
use cvlan_describe::sentence::name_in;
use cvlan_operations as op;
use cvlan_proto::v1;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::service::{App, Caller};
use std::collections::BTreeMap;
use uuid::Uuid;

/// Maximum number of names that one request reads from the log. Further selectors keep their ids.
const NAMES_MAX: usize = 200;

/// The selectors in the tenant's rules, tests and tag owners whose resource is deleted.
pub async fn list(Call { cx, .. }: Call<op::PolicyDeletedNameList>) -> Reply<v1::DeletedNameList> {
    let tenant = cx.tenant()?;
    let (state, policy) = (&cx.head.state, tenant.policy());
    let shows_users = cx.caller()?.has_permission(Permission::UsersRead, tenant.record.id);
    let mut deleted = BTreeMap::new();
    for term in policy.terms() {
        let id = match term {
            Term::Node(id) if !tenant.nodes.contains_key(id) => id.0,
            Term::Cvlan(id) if !tenant.cvlans.contains_key(id) => id.0,
            Term::User(id) if shows_users && !state.users.contains_key(id) => id.0,
            _ => continue,
        };
        deleted.insert(id, term.to_string());
    }
    let mut items = Vec::with_capacity(deleted.len());
    for (id, selector) in deleted {
        let name = if items.len() < NAMES_MAX {
            last_name(&cx.app, cx.caller()?, cx.head.seq, id).await?
        } else {
            None
        };
        let last_selector =
            selector.replace(&id.to_string(), &name.unwrap_or_else(|| id.to_string()));
        items.push(v1::DeletedName { selector, last_selector });
    }
    Ok(cx.read(v1::DeletedNameList { items }))
}

async fn last_name(
    app: &App,
    caller: &Caller,
    last: Seq,
    id: Uuid,
) -> Result<Option<String>, Problem> {
    let namings =
        app.read_view(caller.session.tenant(), move |views| views.name_events(id, Seq(last.0 + 1)));
    for seq in namings.await? {
        if let Some((_, name)) = app.retained_event(seq).await?.as_ref().and_then(name_in) {
            return Ok(Some(name.to_owned()));
        }
    }
    Ok(None)
}
