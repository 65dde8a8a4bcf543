//! Refuses a plan that would drop one of its own restrictions in order to keep a command's.

use crate::base::problem::Problem;
use crate::service::history::past::{earliest_moment, head_at};
use crate::service::{App, Caller};
use cvlan_core::id::{Seq, TenantId};
use cvlan_core::settings::{Lookup, Surplus};
use std::collections::BTreeSet;

/// Maximum number of past states that one plan reads.
const STATES_MAX: usize = 100;

/// Reads the state before each edit, newest first. A surplus that none of them explains fails the plan.
pub(super) async fn check_surpluses(
    app: &App,
    caller: &Caller,
    tenant: TenantId,
    mut open: Vec<Surplus>,
) -> Result<(), Problem> {
    if open.is_empty() {
        return Ok(());
    }
    let (earliest, _) = earliest_moment(app).await?;
    let mut visited = BTreeSet::new();
    while visited.len() < STATES_MAX {
        let edits = open.iter().flat_map(|it| &it.edits).copied();
        let Some(edit) = edits.filter(|it| *it > earliest && !visited.contains(it)).max() else {
            break;
        };
        visited.insert(edit);

        let past = head_at(app, caller.session.tenant(), Seq(edit.0 - 1)).await?;
        let earlier = Lookup::new(&past.state, tenant)?;
        open.retain_mut(|it| !it.is_explained_before(edit, earlier));
    }
    open.first().map_or(Ok(()), |it| Err(it.refusal().into()))
}
