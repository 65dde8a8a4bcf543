//! A tenant's settings as a document in which names identify resources.
//!
//! ```text
//!  state ─► export ─► document ─► plan: the nouns' own commands, on a copy ─► diff ─► change set
//! ```
//! The plan of a tenant's own export is always empty.

mod access;
#[cfg(test)]
mod app_tests;
pub mod carrier;
#[cfg(test)]
mod certificate_tests;
mod dns;
#[cfg(test)]
mod dns_tests;
mod export;
#[cfg(test)]
mod merge_tests;
mod network;
mod nodes;
mod path;
mod planner;
mod policy;
mod prune;
mod rename;
#[cfg(test)]
mod revocation_tests;
mod revocations;
#[cfg(test)]
mod ssh_tests;
#[cfg(test)]
mod switch_tests;
#[cfg(test)]
pub(crate) mod tests;

pub use export::export;
pub use path::Section;

use crate::document::planner::Planner;
use cvlan_core::id::TenantId;
use cvlan_core::machine::Context;
use cvlan_core::rejection::Rejection;
use cvlan_core::settings::{Intent, Merge, MergeInput, OnConflict, Plan};
use cvlan_core::state::State;
use cvlan_core::state::ledger::outline_of;
use cvlan_proto::v1;
use uuid::Uuid;

/// Computes the change set that gives the tenant the document's settings. It checks no permission to write.
///
/// `shows_users` is false if the caller may not list users. New resources get consecutive ids from the random `first_id`.
pub fn plan(
    state: &State,
    context: &Context,
    tenant: TenantId,
    request: &v1::ApplyRequest,
    shows_users: bool,
    first_id: Uuid,
) -> Result<Plan, Rejection> {
    let settings = request.settings.as_ref().ok_or_else(|| {
        path::invalid("the request has no `settings`; GET tenants/{t}/settings shows the format")
    })?;
    let pruned = prune::parse_sections(&request.prune)?;
    let mut planner = Planner::new(state, context, tenant, shows_users, first_id)?;
    planner.intent = Intent::parse(
        request.undo_revocations.clone(),
        request.keep_restrictions(),
        request.refuse_unchecked(),
    )
    .map_err(path::invalid)?;
    planner.intent.shows_authors = shows_users;
    planner.outline = outline_of(settings);
    planner.accepts_machines = request.accept_machines();
    planner.renumbers = request.renumber();

    rename::rename_cvlans(&mut planner, settings)?;
    // A node may take the name of a pruned record.
    dns::prune_names(&mut planner, settings, &pruned)?;
    rename::rename_nodes_and_groups(&mut planner, settings)?;
    nodes::match_owners(&mut planner, settings);
    revocations::read_seen(&mut planner, settings)?;
    nodes::plan_keys(&mut planner, settings)?;
    // Deletions come first, because they release ranges, addresses and keys.
    prune::prune_network(&mut planner, settings, &pruned)?;
    network::plan_cvlans(&mut planner, settings)?;
    network::plan_gateways(&mut planner, settings)?;
    network::check_sites(&mut planner, settings)?;
    nodes::find_absent_machines(&mut planner, settings)?;
    // An exit node needs its route.
    network::plan_routes(&mut planner, settings)?;
    nodes::plan_nodes(&mut planner, settings)?;
    dns::plan_names(&mut planner, settings)?;
    access::plan_users(&mut planner, settings)?;
    let omitted = access::plan_groups(&mut planner, settings)?;
    if let Some(policy) = &settings.policy {
        policy::plan_policy(&mut planner, policy)?;
    }
    access::check_omitted_members(&planner, &omitted)?;
    // The previous policy may have used these groups.
    prune::prune_groups(&mut planner, settings, &pruned)?;

    let items = planner.changes(state)?;
    let mut plan = revocations::review(&planner, request, state, context, items.clone())?;
    if request.keep_restrictions() {
        plan.keeps_restrictions = true;
        plan.merge = Merge::of(&MergeInput {
            state,
            context,
            tenant,
            wanted: &items,
            on_conflict: OnConflict::Skip,
            reviewed: plan.to_set(),
            named: 0..0,
            shows_authors: shows_users,
        })?;
    }
    plan.notes.extend(planner.into_notes());
    Ok(plan)
}
