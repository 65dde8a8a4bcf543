//! Plans a revert: executes it leniently on a copy of the state, and compares the result with the current state.

use crate::id::TenantId;
use crate::machine::Context;
use crate::meta::Meta;
use crate::rejection::Rejection;
use crate::settings::diff::diff;
use crate::settings::execute::execute;
use crate::settings::fields::{Action, ResourceKind};
use crate::settings::scratch::Scratch;
use crate::settings::step::{OnConflict, note};
use crate::state::State;
use cvlan_proto::v1::{ChangeNote, FieldChange, ResourceChange};
use std::collections::BTreeMap;

/// A change set that applies to the current state without conflicts, and what it leaves out.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    pub items: Vec<ResourceChange>,
    pub notes: Vec<ChangeNote>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RevertScope {
    /// One command. Fields that were changed again stay unless `force` is set.
    Command { force: bool },
    /// One named resource, to a moment. It is deleted only with `prune`.
    Resource { prune: bool },
    /// The tenant, to a moment. Users, tokens, API keys and ephemeral nodes stay. Newer resources are deleted only with
    /// `prune`, and machines never.
    Tenant { prune: bool },
}

fn classify(change: &ResourceChange) -> Option<(ResourceKind, Action)> {
    ResourceKind::parse(&change.kind).zip(Action::parse(&change.action))
}

fn field<'c>(change: &'c ResourceChange, name: &str) -> Option<&'c FieldChange> {
    change.fields.iter().find(|field| field.field == name)
}

/// Returns true if the change creates or deletes an ephemeral node.
fn is_ephemeral_node(change: &ResourceChange) -> bool {
    matches!(classify(change), Some((ResourceKind::Node, Action::Create | Action::Delete)))
        && field(change, "ephemeral").is_some()
}

/// Returns true if a revert can undo this change.
pub fn is_revertible(change: &ResourceChange) -> bool {
    use ResourceKind as K;
    let is_removal = change.action == Action::Delete.as_str() && is_ephemeral_node(change);
    !is_removal
        && !matches!(
            classify(change),
            None | Some((K::Tenant, Action::Create | Action::Delete))
                | Some((K::Site | K::User | K::Token | K::ApiKey, Action::Delete))
        )
}

/// Selects one resource from `diff(now, then)`; the kind `policy` selects all its parts. A deleted node comes with its
/// CVLAN, its routes and its group memberships: without them, deny rules would miss it. A deleted CVLAN
/// comes with its DNS records and domains.
pub fn select_resource(
    mut changes: Vec<ResourceChange>,
    kind: ResourceKind,
    id: &str,
) -> Vec<ResourceChange> {
    let is_selected = |change: &ResourceChange| match ResourceKind::parse(&change.kind) {
        Some(other) if kind == ResourceKind::Policy => other.is_policy(),
        other => other == Some(kind) && change.id == id,
    };
    let restores_node = |change: &&ResourceChange| {
        is_selected(change) && classify(change) == Some((ResourceKind::Node, Action::Create))
    };
    let cvlan = changes.iter().find(restores_node).and_then(|node| field(node, "cvlan"));
    let cvlan = cvlan.and_then(|cvlan| cvlan.after.first().cloned());
    let has_id = |field: &FieldChange| field.after.iter().any(|value| value == id);
    let restores_cvlan = kind == ResourceKind::Cvlan
        && changes.iter().any(|it| is_selected(it) && it.action == Action::Create.as_str());
    changes.retain_mut(|change| match classify(change) {
        _ if is_selected(change) => true,
        Some((other, Action::Create)) if restores_cvlan && other.is_dns() => {
            field(change, "cvlan").is_some_and(has_id)
        }
        _ if cvlan.is_none() => false,
        Some((ResourceKind::Cvlan, Action::Create)) => Some(&change.id) == cvlan.as_ref(),
        Some((ResourceKind::Route, Action::Create)) => field(change, "via").is_some_and(has_id),
        Some((ResourceKind::Group, Action::Update)) => {
            change.fields.retain(|field| field.field == "nodes" && has_id(field));
            for members in &mut change.fields {
                (members.before, members.after) = (Vec::new(), vec![id.to_owned()]);
            }
            !change.fields.is_empty()
        }
        _ => false,
    });
    changes
}

/// Whether the scope includes a wanted change.
enum Verdict {
    Include,
    /// Left out without a note, because it is outside the scope.
    Ignore,
    /// A newer resource stays, for this reason.
    Keep(&'static str),
}

fn judge(change: &ResourceChange, scope: RevertScope) -> Verdict {
    use ResourceKind as K;
    let (prune, is_tenant) = match scope {
        RevertScope::Command { .. } => return Verdict::Include,
        RevertScope::Resource { prune } => (prune, false),
        RevertScope::Tenant { prune } => (prune, true),
    };
    let awaits_approval = field(change, "approved")
        .is_some_and(|approved| approved.before.iter().chain(&approved.after).eq(["false"]));
    match classify(change) {
        // Rules form one policy. A newer allow rule that stayed would defeat the revert.
        Some((kind, _)) if kind.is_policy() => Verdict::Include,
        Some((K::User | K::Token | K::ApiKey, _)) if is_tenant => Verdict::Ignore,
        _ if is_tenant && is_ephemeral_node(change) => Verdict::Ignore,
        // Only a superadmin may rename a tenant.
        Some((K::Tenant, _)) if is_tenant => {
            Verdict::Keep("its display name stays; revert the resource `tenant` to restore it")
        }
        // Machines advertise and withdraw these routes themselves.
        Some((K::Route, _)) if is_tenant && awaits_approval => Verdict::Ignore,
        Some((K::Node, Action::Delete)) if is_tenant && field(change, "key").is_none() => {
            Verdict::Keep("this machine enrolled since, and a tenant's revert never deletes one")
        }
        Some((_, Action::Delete)) if !prune => {
            Verdict::Keep("it was created since, and only pruning deletes it")
        }
        _ => Verdict::Include,
    }
}

/// `wanted` is `diff(after, before)` of a command, or `diff(now, then)`, possibly filtered. Permissions are not checked.
pub fn plan_revert(
    now: &State,
    context: &Context,
    tenant: TenantId,
    mut wanted: Vec<ResourceChange>,
    scope: RevertScope,
) -> Result<Plan, Rejection> {
    let mut kept = Vec::new();
    wanted.retain(|change| match judge(change, scope) {
        Verdict::Include => true,
        Verdict::Ignore => false,
        Verdict::Keep(reason) => {
            kept.push(note(change, "", "kept", reason));
            false
        }
    });
    let forced = scope == RevertScope::Command { force: true };
    let on_conflict = if forced { OnConflict::Overwrite } else { OnConflict::Skip };
    let mut scratch = Scratch::new(now, context, &Meta::default());
    let mut notes = execute(&mut scratch, tenant, &wanted, on_conflict)?;
    let mut records: BTreeMap<_, _> =
        wanted.into_iter().filter_map(|change| Some((change.id, change.record?))).collect();
    let mut items = diff(now, &scratch.state, tenant);
    for item in &mut items {
        match classify(item) {
            Some((ResourceKind::Node, _)) => item.record = records.remove(&item.id),
            Some((ResourceKind::Cvlan, Action::Create)) => {
                let mut tokens = scratch.tenant(tenant)?.tokens.values();
                if tokens.any(|it| it.cvlan.text() == item.id && it.uses < it.max_uses) {
                    let detail = "its unexpired tokens can enrol machines again";
                    notes.push(note(item, "", "tokens_usable", detail));
                }
            }
            Some((ResourceKind::Gateway, Action::Create)) => {
                let detail = "the gateway gets a new key, so its devices need new files";
                notes.push(note(item, "", "new_key", detail));
            }
            _ => {}
        }
    }
    notes.append(&mut kept);
    Ok(Plan { items, notes })
}
