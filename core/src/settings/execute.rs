//! Executes a change set through the nouns' own commands.
//!
//! Steps run in dependency order. Those that fail are retried while others make progress, because a name or an address may
//! be released later in the set.

use crate::id::{NodeId, TenantId};
use crate::rejection::{Kind, Rejection};
use crate::settings::fields::{Action, ResourceKind};
use crate::settings::node::move_aside;
use crate::settings::policy::write_policy;
use crate::settings::policy_parts::policy_parts;
use crate::settings::resource::Lookup;
use crate::settings::revocation_fields::{RevocationField, is_revocation_field, revocation_facts};
use crate::settings::scratch::Scratch;
use crate::settings::step::{Conflict, OnConflict, Step, label, note, resolve};
use crate::settings::write::Writer;
use cvlan_proto::v1::{ChangeNote, ResourceChange};
use std::collections::BTreeSet;
use std::net::Ipv4Addr;

/// Maximum number of resources in one change set: 10,000 devices with their groups, routes and rules.
pub const CHANGES_MAX: usize = 12_000;
/// Maximum number of passes over the failed steps. The longest chain is policy, group, node, gateway, CVLAN, and back.
const PASSES_MAX: usize = 12;
/// From this pass on, contested names and addresses are moved aside, and a node may get another address.
const FALLBACK_PASS: usize = 2;

/// Applies the items to `scratch` in dependency order. After an error, discard `scratch`.
pub fn execute(
    scratch: &mut Scratch,
    tenant: TenantId,
    items: &[ResourceChange],
    on_conflict: OnConflict,
) -> Result<Vec<ChangeNote>, Rejection> {
    if items.len() > CHANGES_MAX {
        let detail = format!(
            "this changes {} resources, and the maximum is {CHANGES_MAX}; split it into several changes",
            items.len()
        );
        return Err(Rejection::invalid("changes_count", detail));
    }
    let (steps, mut notes) = resolve_all(scratch, tenant, items, on_conflict)?;
    let mut tasks = into_tasks(steps);
    // Each round drops or splits at least one task, and starts again, so that a dropped task leaves no trace.
    loop {
        let mut writer = Writer::new(scratch.clone(), tenant, on_conflict);
        let failed = run_tasks(&mut writer, &tasks);
        if failed.is_empty() {
            *scratch = writer.scratch;
            notes.append(&mut writer.notes);
            return Ok(notes);
        }
        let is_fatal = |(_, rejection): &&(usize, Rejection)| {
            on_conflict == OnConflict::Reject
                || matches!(rejection.kind, Kind::Forbidden | Kind::Unproven)
        };
        if let Some((index, rejection)) = failed.iter().find(is_fatal) {
            let subject = tasks.get(*index).map(Task::label).unwrap_or_default();
            let detail = with_subject(&subject, &rejection.detail);
            return Err(Rejection::new(rejection.kind, rejection.code, detail));
        }
        for (index, rejection) in failed.into_iter().rev() {
            let failed = tasks.remove(index);
            tasks.splice(index..index, failed.split_or_drop(&rejection, &mut notes));
        }
    }
}

fn with_subject(subject: &str, detail: &str) -> String {
    if detail.starts_with(&format!("{subject} ")) {
        detail.to_owned()
    } else {
        format!("{subject}: {detail}")
    }
}

fn resolve_all<'a>(
    scratch: &Scratch,
    tenant: TenantId,
    items: &'a [ResourceChange],
    on_conflict: OnConflict,
) -> Result<(Vec<Step<'a>>, Vec<ChangeNote>), Rejection> {
    let (state, tenant_state) = (&scratch.state, scratch.tenant(tenant)?);
    let (mut steps, mut notes, mut parts) = (Vec::new(), Vec::new(), None);
    let mut is_policy_blocked = false;
    for item in items {
        let known = ResourceKind::parse(&item.kind).zip(Action::parse(&item.action));
        let (kind, action) = known.ok_or_else(|| {
            let detail = format!(
                "this controller's version cannot {} a {}; upgrade the controllers",
                item.action, item.kind
            );
            Rejection::invalid("change_invalid", detail)
        })?;
        let mut current = if kind.is_policy() {
            let parts =
                parts.get_or_insert_with(|| policy_parts(&tenant_state.policy(), |_, _| true));
            parts.get(&(kind, item.id.clone())).cloned()
        } else {
            kind.read(Lookup { state, tenant: tenant_state }, &item.id)
                .map(|resource| resource.fields)
        };
        if let Some(current) =
            current.as_mut().filter(|_| item.fields.iter().any(is_revocation_field))
        {
            for field in RevocationField::all_of(&item.kind) {
                current.set(field.name, field.events(state, tenant, &item.id));
            }
        }
        let is_gone = |id: &String| !tenant_state.nodes.contains_key(&NodeId::of(id));
        let (step, conflicts) = resolve(item, (kind, action), current, on_conflict, is_gone);
        let is_overwritten = on_conflict == OnConflict::Overwrite && step.is_some();
        for Conflict { field, what, is_done } in conflicts {
            let revision = state.revision(&(kind.resource().key)(tenant, &item.id));
            let last = revision.map(|seq| format!(" (last event: {seq})")).unwrap_or_default();
            let subject = if field.is_empty() {
                "this resource".to_owned()
            } else {
                format!("the field `{field}`")
            };
            if on_conflict == OnConflict::Reject {
                let detail = format!(
                    "{}: {subject} {what} after the plan was made{last}; nothing was applied, so plan again",
                    label(item)
                );
                return Err(Rejection::conflict("change_conflict", detail));
            }
            if !is_done && !is_overwritten {
                let detail = format!("{subject} {what} in the meantime{last}, so it is skipped");
                notes.push(note(item, &field, "changed_since", &detail));
                is_policy_blocked |= kind.is_policy() && on_conflict == OnConflict::Skip;
            }
        }
        steps.extend(step);
    }
    if is_policy_blocked {
        let detail = "this part of the policy is not reverted. A command's policy edits are \
            reverted only together, and a later change has modified one of them";
        let blocked = steps.extract_if(.., |step: &mut Step<'_>| step.kind.is_policy());
        notes.extend(blocked.map(|step| note(step.item, "", "changed_since", detail)));
    }
    Ok((steps, notes))
}

/// Steps that succeed or fail together.
enum Task<'a> {
    Resource(Step<'a>),
    /// Restoring an allow rule without its deny rule could open more than either policy did.
    Policy(Vec<Step<'a>>),
}

impl Task<'_> {
    fn label(&self) -> String {
        match self {
            Self::Resource(step) => label(step.item),
            Self::Policy(_) => "the policy".to_owned(),
        }
    }

    /// Splits a failed update into one task for each field. Any other task becomes a note.
    fn split_or_drop(self, rejection: &Rejection, notes: &mut Vec<ChangeNote>) -> Vec<Self> {
        let note = |item, field| note(item, field, rejection.code, &rejection.detail);
        match self {
            Self::Resource(step) if step.action == Action::Update && step.changes.len() > 1 => {
                let single =
                    |change| Self::Resource(Step { changes: vec![change], ..step.clone() });
                return step.changes.iter().cloned().map(single).collect();
            }
            Self::Resource(step) => {
                let field = step.changes.first().filter(|_| step.action == Action::Update);
                notes.push(note(step.item, field.map_or("", |change| &change.field)));
            }
            Self::Policy(steps) => notes.extend(steps.iter().map(|step| note(step.item, ""))),
        }
        Vec::new()
    }
}

fn into_tasks(steps: Vec<Step<'_>>) -> Vec<Task<'_>> {
    let (policy, mut steps): (Vec<_>, Vec<_>) =
        steps.into_iter().partition(|step| step.kind.is_policy());
    // The address pool finds a quarantined address fastest in ascending order.
    let address = |step: &Step<'_>| step.new_text("ipv4")?.parse::<Ipv4Addr>().ok();
    steps.sort_by_cached_key(|step| (rank(step), address(step)));
    let policy = (!policy.is_empty()).then_some(Task::Policy(policy));
    steps.into_iter().map(Task::Resource).chain(policy).collect()
}

/// Deletions run first, dependents before what they depend on. The other steps follow in the opposite order.
fn rank(step: &Step<'_>) -> (i32, bool) {
    let depth = step.kind as i32 + 1;
    match (step.kind, step.action) {
        // A route moves before the deletion of its old router would remove it.
        (ResourceKind::Route, Action::Update) => (i32::MIN, false),
        (_, Action::Delete) => (-depth, false),
        (_, action) => (depth, action == Action::Create),
    }
}

/// Returns the tasks that still fail when no more progress is possible, by ascending index.
fn run_tasks(writer: &mut Writer, tasks: &[Task<'_>]) -> Vec<(usize, Rejection)> {
    let mut waiting: Vec<_> = tasks.iter().enumerate().collect();
    let mut failed = Vec::new();
    for pass in 0..PASSES_MAX {
        if pass == FALLBACK_PASS {
            move_contested_names(writer, waiting.iter().map(|(_, task)| *task));
            move_contested_addresses(writer, waiting.iter().map(|(_, task)| *task));
            writer.allows_fallback = true;
        }
        let count = waiting.len();
        failed.clear();
        waiting.retain(|(index, task)| {
            let result = match task {
                Task::Resource(step) => write_resource(writer, step),
                Task::Policy(steps) => write_policy(writer, steps),
            };
            result.map_err(|rejection| failed.push((*index, rejection))).is_err()
        });
        if waiting.is_empty() || pass >= FALLBACK_PASS && waiting.len() == count {
            break;
        }
    }
    failed
}

fn write_resource(writer: &mut Writer, step: &Step<'_>) -> Result<(), Rejection> {
    let revocations = revocation_facts(&writer.scratch, writer.tenant, step)?;
    writer.write(step)?;
    writer.scratch.record(revocations);
    Ok(())
}

fn resource_steps<'t>(tasks: impl Iterator<Item = &'t Task<'t>>) -> Vec<&'t Step<'t>> {
    let steps = tasks.filter_map(|task| match task {
        Task::Resource(step) => Some(step),
        Task::Policy(_) => None,
    });
    steps.collect()
}

/// Gives a temporary address to each node that is about to release an address that another step needs, as in a swap.
fn move_contested_addresses<'t>(writer: &mut Writer, tasks: impl Iterator<Item = &'t Task<'t>>) {
    let mut steps = resource_steps(tasks);
    steps.retain(|step| step.kind == ResourceKind::Node);
    for field in ["ipv4", "ipv6"] {
        let wanted: BTreeSet<_> = steps.iter().filter_map(|step| step.new_text(field)).collect();
        let is_contested = |step: &&&Step<'_>| {
            step.change(field).is_some() && wanted.contains(step.current.text(field))
        };
        for step in steps.iter().filter(is_contested) {
            // If this fails, the step that needs the address reports the conflict.
            let _ = move_aside(&mut writer.scratch, writer.tenant, step, field);
        }
    }
}

/// Gives a temporary name to each resource that is about to release a name that another step needs, as in a swap.
fn move_contested_names<'t>(writer: &mut Writer, tasks: impl Iterator<Item = &'t Task<'t>>) {
    let steps = resource_steps(tasks);
    let wanted: BTreeSet<_> =
        steps.iter().filter_map(|step| Some((step.kind, step.new_text("name")?))).collect();
    for step in steps {
        let releases_name = step.action == Action::Delete || step.change("name").is_some();
        if releases_name && wanted.contains(&(step.kind, step.current.text("name").to_owned())) {
            // If this fails, the step that needs the name reports the conflict.
            let _ = writer.rename(step.kind, &step.item.id, format!("tmp-{}", step.item.id));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::with_subject;

    #[test]
    fn a_rejection_names_its_subject_once() {
        assert_eq!(with_subject("group dba", "group dba is used"), "group dba is used");
        assert_eq!(with_subject("group db", "group dba exists"), "group db: group dba exists");
    }
}
