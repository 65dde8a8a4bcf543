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
mod drift;
mod entries;
mod export;
mod network;
mod nodes;
mod overwritable;
mod path;
mod planner;
mod policy;
mod prune;
mod references;
mod rename;
mod renamed;
#[cfg(test)]
mod revocation_tests;
mod revocations;
mod servers;
#[cfg(test)]
mod ssh_tests;
#[cfg(test)]
mod switch_tests;
#[cfg(test)]
pub(crate) mod tests;

pub use drift::check_revert;
pub use export::export;
pub use overwritable::{seen_edits, seen_section};
pub use path::Section;
pub use planner::Author;

use crate::document::planner::Planner;
use cvlan_core::id::TenantId;
use cvlan_core::machine::Context;
use cvlan_core::policy::draft::Draft;
use cvlan_core::rejection::Rejection;
use cvlan_core::settings::drift::{adopt_new_devices, adopt_older_edits};
use cvlan_core::settings::{Lookup, Plan, diff};
use cvlan_core::state::State;
use cvlan_proto::v1;
use std::collections::BTreeSet;
use uuid::Uuid;

/// Why a document has no plan.
#[derive(Debug)]
pub struct PlanError {
    pub rejection: Rejection,
    /// Present if the code is `drift`.
    pub drift: Option<Box<v1::Drift>>,
}

impl From<Rejection> for PlanError {
    fn from(rejection: Rejection) -> Self {
        Self { rejection, drift: None }
    }
}

/// Computes the change set that gives the tenant the document's settings. It checks no permission to write.
///
/// New resources get consecutive ids from the random `first_id`.
pub fn plan(
    state: &State,
    context: &Context,
    tenant: TenantId,
    request: &v1::ApplyRequest,
    author: Author,
    first_id: Uuid,
) -> Result<Plan, PlanError> {
    let settings = request.settings.as_ref().ok_or_else(|| {
        path::invalid("the request has no `settings`; GET tenants/{t}/settings shows the format")
    })?;
    let pruned = prune::parse_sections(&request.prune)?;
    let state = &mut state.clone();
    // The log does the same with its first change at feature level 12.
    adopt_older_edits(state, tenant);
    let manages_nodes = !settings.nodes.is_empty() || pruned.contains(&Section::Nodes);
    let new_devices = manages_nodes.then(|| adopt_new_devices(state, tenant)).flatten();

    let mut planner = Planner::new(state, context, tenant, author, first_id)?;
    planner.read_options(request)?;
    planner.new_devices = new_devices;
    let original = planner.original.clone();
    let mention_edit = |it| renamed::mention_edit(&original, author.shows_users, it);
    plan_renames(&mut planner, settings, &pruned).map_err(mention_edit)?;
    let (corrected, corrections) = drift::correct(&planner, settings)?;
    // A corrected document always fails in `drift::check`.
    let corrected = corrected.map(|it| v1::ApplyRequest { settings: Some(it), ..request.clone() });
    let (submitted, request) = (settings, corrected.as_ref().unwrap_or(request));
    let settings = request.settings.as_ref().unwrap_or(submitted);
    plan_sections(&mut planner, settings, &pruned).map_err(mention_edit)?;

    let items = planner.changes(state)?;
    renamed::check_skipped_machines(&planner, settings, &items)?;
    let mut plan = revocations::review(&planner, request, state, context, items.clone())?;
    drift::check(&planner, (submitted, request), &corrections, (state, context), &plan)?;
    drift::acknowledge(&planner, request, Lookup::new(state, tenant)?, &items, &mut plan);
    plan.notes.extend(planner.into_notes());
    Ok(plan)
}

/// Checks a policy file as a document with one section, and returns what the file acknowledges. `draft` is the parsed file.
pub fn check_policy(
    state: &State,
    context: &Context,
    tenant: TenantId,
    (file, draft): (&v1::PolicySetRequest, &Draft),
    author: Author,
) -> Result<Option<v1::LedgerReferences>, PlanError> {
    let policy = v1::PolicySetRequest { seen: None, overwrite: None, ..file.clone() };
    let settings =
        v1::Settings { policy: Some(policy), seen: file.seen.clone(), ..Default::default() };
    let request = v1::ApplyRequest {
        settings: Some(settings.clone()),
        overwrite: file.overwrite.clone(),
        ..Default::default()
    };
    let state = &mut state.clone();
    adopt_older_edits(state, tenant);
    let mut planner = Planner::new(state, context, tenant, author, Uuid::nil())?;
    planner.read_options(&request)?;
    let (corrected, corrections) = drift::correct(&planner, &settings)?;
    let request = v1::ApplyRequest { settings: corrected.or(request.settings), ..request };

    policy::record_draft(&mut planner, draft);
    let items = diff(state, &planner.scratch.state, tenant);
    let mut plan = revocations::review(&planner, &request, state, context, items.clone())?;
    drift::check(&planner, (&settings, &request), &corrections, (state, context), &plan)?;
    drift::acknowledge(&planner, &request, Lookup::new(state, tenant)?, &items, &mut plan);
    Ok(plan.basis.acknowledged)
}

fn plan_renames(
    planner: &mut Planner,
    settings: &v1::Settings,
    pruned: &BTreeSet<Section>,
) -> Result<(), Rejection> {
    rename::rename_cvlans(planner, settings)?;
    // A node may take the name of a pruned record.
    dns::prune_names(planner, settings, pruned)?;
    rename::rename_nodes_and_groups(planner, settings)
}

/// Runs the nouns' commands on the planner's copy of the tenant.
fn plan_sections(
    planner: &mut Planner,
    settings: &v1::Settings,
    pruned: &BTreeSet<Section>,
) -> Result<(), Rejection> {
    nodes::match_owners(planner, settings);
    revocations::read_seen(planner, settings)?;
    nodes::plan_keys(planner, settings)?;
    // Deletions come first, because they release ranges, addresses and keys.
    prune::prune_network(planner, settings, pruned)?;
    network::plan_cvlans(planner, settings)?;
    network::plan_gateways(planner, settings)?;
    network::check_sites(planner, settings)?;
    nodes::find_absent_machines(planner, settings)?;
    // An exit node needs its route.
    network::plan_routes(planner, settings)?;
    nodes::plan_nodes(planner, settings)?;
    dns::plan_names(planner, settings)?;
    servers::plan_servers(planner, settings)?;
    access::plan_users(planner, settings)?;
    let omitted = access::plan_groups(planner, settings)?;
    if let Some(policy) = &settings.policy {
        policy::plan_policy(planner, policy)?;
    }
    access::check_omitted_members(planner, &omitted)?;
    // The previous policy may have used these groups.
    prune::prune_groups(planner, settings, pruned)
}
