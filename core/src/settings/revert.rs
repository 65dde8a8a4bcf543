//! Plans a revert: executes it leniently on a copy of the state, and compares the result with the current state.

use crate::id::TenantId;
use crate::machine::Context;
use crate::rejection::Rejection;
use crate::settings::fields::{Action, ResourceKind};
use crate::settings::plan::Plan;
use crate::settings::resource::{Lookup, TenantRevert, new_value};
use crate::settings::review::{Intent, Review, Reviewer, Verdict, describe, undone_revocations};
use crate::settings::step::{OnConflict, note};
use crate::state::State;
use cvlan_proto::v1::{ChangeNote, FieldChange, ResourceChange};
use std::collections::BTreeMap;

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

/// Returns true if the change has only settings that no change set writes.
pub fn is_read_only(change: &ResourceChange) -> bool {
    ResourceKind::parse(&change.kind).is_some_and(|kind| {
        kind.resource().is_read_only
            || change.fields.iter().all(|it| kind.field(&it.field).is_read_only)
    })
}

/// Returns true if a revert can undo this change.
pub fn is_revertible(change: &ResourceChange) -> bool {
    classify(change).is_some_and(|(kind, action)| match action {
        _ if is_read_only(change) => false,
        Action::Delete => !kind.resource().has_secret && !is_ephemeral_node(change),
        Action::Create => kind != ResourceKind::Tenant,
        Action::Update => true,
    })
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
        Some((ResourceKind::Servers, _)) => {
            let own = format!("node:{id}");
            change.fields.retain(|field| field.after.contains(&own));
            for members in &mut change.fields {
                (members.before, members.after) = (Vec::new(), vec![own.clone()]);
            }
            !change.fields.is_empty()
        }
        _ => false,
    });
    changes
}

/// Whether the scope includes a wanted change.
enum Inclusion {
    Include,
    /// Left out without a note, because it is outside the scope.
    Ignore,
    /// A newer resource stays, for this reason.
    Keep(&'static str),
}

fn judge(change: &ResourceChange, scope: RevertScope, deletes_cvlan: bool) -> Inclusion {
    use ResourceKind as K;
    let (prune, is_tenant) = match scope {
        // A takeover creates a CVLAN together with the owners of its nodes.
        RevertScope::Command { .. }
            if deletes_cvlan && classify(change) == Some((K::User, Action::Delete)) =>
        {
            return Inclusion::Keep(
                "the revert keeps this user, because a deletion could not be undone; to \
                 delete the user, run `cvlanctl user delete`",
            );
        }
        RevertScope::Command { .. } => return Inclusion::Include,
        RevertScope::Resource { prune } => (prune, false),
        RevertScope::Tenant { prune } => (prune, true),
    };
    if let Some((kind, action)) = classify(change).filter(|_| is_tenant) {
        match (kind.resource().tenant_revert, action) {
            (TenantRevert::Restore, _) => {}
            (TenantRevert::Keep(reason), _)
            | (TenantRevert::NoteUpdates(reason), Action::Update) => {
                return Inclusion::Keep(reason);
            }
            (TenantRevert::NoteUpdates(_), _) => return Inclusion::Ignore,
        }
    }

    let awaits_approval = field(change, "approved")
        .is_some_and(|approved| approved.before.iter().chain(&approved.after).eq(["false"]));
    match classify(change) {
        // Rules form one policy. A newer allow rule that stayed would defeat the revert.
        Some((kind, _)) if kind.is_policy() => Inclusion::Include,

        _ if is_tenant && is_ephemeral_node(change) => Inclusion::Ignore,

        // Machines advertise and withdraw these routes themselves.
        Some((K::Route, _)) if is_tenant && awaits_approval => Inclusion::Ignore,
        Some((K::Node, Action::Delete)) if is_tenant && field(change, "key").is_none() => {
            Inclusion::Keep(
                "this machine enrolled after the state that you revert to. It stays, because \
                 reverting a whole tenant never deletes a machine; to delete it, use `cvlanctl \
                 node delete`",
            )
        }
        Some((_, Action::Delete)) if !prune => Inclusion::Keep(
            "this resource is newer than the state that you revert to, so it stays; \
             a revert with --prune deletes newer resources",
        ),
        _ => Inclusion::Include,
    }
}

/// Removes a provisioned group's former source from the change. The directory may have renamed the group, and given the
/// former name to another one.
fn keep_source(lookup: Lookup<'_>, change: &mut ResourceChange) -> Option<ChangeNote> {
    classify(change).filter(|it| *it == (ResourceKind::Group, Action::Update))?;
    lookup.tenant.group_find(&change.id)?.source.as_ref().filter(|it| it.is_provisioned)?;
    let detail = format!(
        "the group keeps its source, because the provider may have renamed {:?}; to change the \
         source, run `cvlanctl group update {} --from PROVIDER:GROUP`",
        field(change, "source")?.after.first()?,
        change.name
    );
    change.fields.retain(|it| it.field != "source");
    Some(note(change, "source", "kept", &detail))
}

/// `wanted` is `diff(after, before)` of a command, or `diff(now, then)`, possibly filtered. Permissions are not checked.
pub fn plan_revert(
    now: &State,
    context: &Context,
    tenant: TenantId,
    mut wanted: Vec<ResourceChange>,
    scope: RevertScope,
    intent: &Intent,
) -> Result<Plan, Rejection> {
    let lookup = Lookup::new(now, tenant)?;
    let deletes_cvlan =
        wanted.iter().any(|it| classify(it) == Some((ResourceKind::Cvlan, Action::Delete)));
    let mut kept = Vec::new();
    wanted.retain_mut(|change| {
        let Some(note) = keep_source(lookup, change) else { return true };
        kept.push(note);
        !change.fields.is_empty()
    });
    wanted.retain(|change| match judge(change, scope, deletes_cvlan) {
        Inclusion::Include => true,
        Inclusion::Ignore => false,
        Inclusion::Keep(reason) => {
            let revocations = undone_revocations(lookup, change)
                .into_iter()
                .map(|it| describe(change, &it, Verdict::Keep, intent.shows_authors).detail);
            let details: Vec<_> = [reason.to_owned()].into_iter().chain(revocations).collect();
            kept.push(note(change, "", "kept", &details.join("; ")));
            false
        }
    });
    let forced = scope == RevertScope::Command { force: true };
    let on_conflict = if forced { OnConflict::Overwrite } else { OnConflict::Skip };
    let reviewer =
        Reviewer { verdict: &|it| intent.verdict(it), shows_authors: intent.shows_authors };
    let mut plan = Review::of(lookup, wanted.clone(), reviewer).plan;
    let mut notes = plan.reduce(now, context, tenant, on_conflict)?;
    let wanted_nodes = wanted.iter().filter(|it| it.kind == ResourceKind::Node.as_str());
    let wanted_owners =
        BTreeMap::from_iter(wanted_nodes.map(|it| (it.id.as_str(), new_value(it, "owner"))));
    let has_other_owner = |item: &ResourceChange| {
        wanted_owners.get(item.id.as_str()).is_some_and(|it| *it != new_value(item, "owner"))
    };
    for item in &plan.items {
        match classify(item) {
            Some((ResourceKind::Node, Action::Create)) if has_other_owner(item) => {
                let detail = "the node returns with its last owner, and is cut off while that \
                    user is disabled; to change the owner, run `cvlanctl node update NAME --owner \
                    USER`";
                notes.push(note(item, "owner", "not_restorable", detail));
            }
            Some((ResourceKind::Cvlan, Action::Create)) => {
                let mut tokens = lookup.tenant.tokens.values();
                if tokens.any(|it| it.cvlan.text() == item.id && it.uses < it.max_uses) {
                    let detail = "once this CVLAN is restored, its unexpired tokens can enrol \
                         machines again; remove unwanted ones with `cvlanctl token delete`";
                    notes.push(note(item, "", "tokens_usable", detail));
                }
            }
            Some((ResourceKind::Gateway, Action::Create)) => {
                let detail = "the gateway gets a new key, so its devices need new WireGuard \
                    files; issue them with `cvlanctl node config`";
                notes.push(note(item, "", "new_key", detail));
            }
            _ => {}
        }
    }
    plan.notes.extend(notes.into_iter().chain(kept));
    Ok(plan)
}
