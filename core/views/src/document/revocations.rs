//! Decides which revocations a document knows of. A document that knows of none is stale, and undoes none.
//!
//! A document knows a revocation if its entry has `seen`, which the export writes, or if it was applied with it before.

use crate::document::export::node_name_by_id;
use crate::document::path::Section;
use crate::document::planner::Planner;
use cvlan_core::id::{NodeId, Seq, UserId};
use cvlan_core::machine::Context;
use cvlan_core::node::wg_key_parse;
use cvlan_core::rejection::Rejection;
use cvlan_core::rules::LEVEL_9;
use cvlan_core::settings::{Lookup, OnConflict, Plan, ResourceKind, Verdict, undone_by};
use cvlan_core::state::State;
use cvlan_core::state::ledger::Class;
use cvlan_core::state::ledger::{EntryKey, EntryKind};
use cvlan_proto::v1;
use cvlan_proto::v1::{ChangeNote, ResourceChange};
use std::collections::BTreeSet;

/// Maximum number of entries that one apply acknowledges. The next one continues.
const ACKNOWLEDGED_MAX: usize = 5_000;

/// Reads the entries' `seen`. A number counts only if it is an event of that node or user, so that a file from another
/// cluster names nothing.
pub(super) fn read_seen(planner: &mut Planner, settings: &v1::Settings) {
    let original = planner.original.clone();
    let nodes = settings.nodes.iter().filter_map(|(name, wanted)| {
        let seen = wanted.seen?;
        let deleted = || {
            Some(original.ledger.of_wg_key(&wg_key_parse(wanted.key()).ok()?)?.key.subject.clone())
        };
        Some((planner.any_node_named(name).map(|it| it.id.text()).or_else(deleted)?, seen))
    });
    let users = settings.users.iter().filter_map(|(name, wanted)| {
        Some((planner.scratch.state.user_find(planner.tenant_id, name)?.id.text(), wanted.seen?))
    });
    let is_own_event = |(id, seen): &(String, u64)| {
        original.ledger.of_subject(id.clone()).any(|it| it.seq.0 == *seen)
            || original.nodes.get(&NodeId::of(id)).is_some_and(|it| it.revision.0 == *seen)
    };
    planner.seen = nodes.chain(users).filter(is_own_event).collect();
}

/// Leaves out what would undo a revocation that the document does not know, and lists what the document acknowledges.
pub(super) fn review(
    planner: &Planner,
    request: &v1::ApplyRequest,
    before: &State,
    context: &Context,
    items: Vec<ResourceChange>,
) -> Result<Plan, Rejection> {
    let lookup = Lookup::new(before, planner.tenant_id)?;
    let undone: Vec<_> = items.iter().flat_map(|item| undone_by(lookup, item)).collect();
    let mut plan = Plan::reviewed(lookup, items, |entry| planner.verdict(entry));
    if undone.iter().any(|entry| planner.verdict(entry) == Verdict::Keep) {
        let notes = plan.reduce(before, context, planner.tenant_id, OnConflict::Skip)?;
        check_rules_applied(&notes)?;
        plan.notes.extend(notes);
    }

    if before.system.feature_level >= LEVEL_9 {
        let undone: BTreeSet<_> = undone.iter().map(|it| &it.key).collect();
        let mut items = acknowledged(planner, request, !plan.items.is_empty());
        items.retain(|(key, _)| !undone.contains(key));
        let items: Vec<_> =
            items.iter().take(ACKNOWLEDGED_MAX).map(|(key, seq)| key.to_reference(*seq)).collect();
        plan.basis.acknowledged = (!items.is_empty() || !plan.items.is_empty())
            .then_some(v1::LedgerReferences { items, outline: planner.outline });
    }
    Ok(plan)
}

/// An apply must not succeed without its rules, which may have a new deny.
fn check_rules_applied(notes: &[ChangeNote]) -> Result<(), Rejection> {
    let Some(note) =
        notes.iter().find(|it| it.kind == ResourceKind::Rule.as_str() && it.code != "rule_expired")
    else {
        return Ok(());
    };
    let detail = format!(
        "the rules depend on something that was revoked: {}; export the settings again",
        note.detail
    );
    Err(Rejection::conflict("change_conflict", detail))
}

/// The entries about which the document makes a statement.
fn acknowledged(
    planner: &Planner,
    request: &v1::ApplyRequest,
    has_changes: bool,
) -> Vec<(EntryKey, Seq)> {
    let Some(settings) = &request.settings else { return Vec::new() };
    let ledger = &planner.original.ledger;
    let mut names = Vec::new();
    let mut entries = Vec::new();
    for (name, wanted) in &settings.nodes {
        let Some(node) = planner.node_named(name).and_then(|it| planner.original.nodes.get(&it.id))
        else {
            names.extend(awaited_name(planner, name, wanted).map(|key| (key, Seq(0))));
            continue;
        };
        names.extend(
            planner
                .original
                .unaccepted_name(node)
                .filter(|_| planner.accepts_machines)
                .map(|it| (it.key.clone(), it.seq)),
        );
        entries.extend(planner.original.disabling_of(node).filter(|_| wanted.status.is_some()));
    }
    for (name, _) in settings.users.iter().filter(|(_, it)| it.role.is_some()) {
        let Some(user) = planner.scratch.state.user_find(planner.tenant_id, name) else { continue };
        entries.extend(
            ledger
                .of_subject(user.id.text())
                .filter(|it| it.key.kind == EntryKind::Demoted)
                .cloned(),
        );
    }

    // Restrictions alone justify a write only for a caller who keeps them.
    if has_changes || planner.intent.keeps_restrictions {
        entries.extend(
            ledger
                .iter()
                .filter(|it| {
                    it.key.kind.class() == Class::Restriction
                        && covers(planner, request, settings, &it.key)
                })
                .cloned(),
        );
    }
    // A file with `seen` needs no record, and older copies of it then stay stale.
    let unknown =
        entries.iter().filter(|it| !planner.was_applied_with(it) && !planner.has_seen(it));
    names.into_iter().chain(unknown.map(|it| (it.key.clone(), it.seq))).collect()
}

fn awaited_name(planner: &Planner, text: &str, wanted: &v1::NodeSettings) -> Option<EntryKey> {
    let (cvlan, name) =
        text.split_once('/').filter(|_| wanted.key.is_none() && wanted.owner.is_none())?;
    let cvlan = planner.cvlan_named(cvlan)?.record.id;
    let is_recorded = planner
        .original
        .ledger
        .hold_on(cvlan, name, planner.scratch.context.present_ms())
        .is_some();
    let is_taken = planner
        .any_node_named(text)
        .is_some_and(|it| planner.original.unaccepted_name(it).is_some());
    (!is_recorded && !is_taken).then(|| EntryKind::NameAwaited.key(cvlan, name))
}

/// Returns true if the document has the complete list from which the entry removed something.
fn covers(
    planner: &Planner,
    request: &v1::ApplyRequest,
    settings: &v1::Settings,
    key: &EntryKey,
) -> bool {
    let cvlan = || settings.cvlans.get(&*planner.tenant().cvlan_find(&key.subject)?.record.name);
    let prunes = |section: Section| request.prune.iter().any(|it| it == section.as_str());
    match key.kind {
        EntryKind::Deleted => prunes(Section::Nodes),
        EntryKind::RouteDeleted => prunes(Section::Routes),
        EntryKind::RecordDeleted => prunes(Section::Names),
        EntryKind::DomainDeleted => prunes(Section::Domains),
        EntryKind::AllowDeleted | EntryKind::AllowNarrowed | EntryKind::DenyAdded => {
            settings.policy.is_some()
        }
        EntryKind::TagRemoved | EntryKind::TagRestricted => {
            let name =
                node_name_by_id(planner.tenant(), NodeId::of(&key.subject)).unwrap_or_default();
            settings.nodes.get(&name).is_some_and(|it| it.tags.is_some())
        }
        EntryKind::MemberRemoved | EntryKind::MemberRestricted => {
            settings.groups.get(&key.subject).map_or(prunes(Section::Groups), |group| {
                let is_user = planner.scratch.state.users.contains_key(&UserId::of(&key.detail));
                if is_user { group.users.is_some() } else { group.nodes.is_some() }
            })
        }
        EntryKind::ApprovalRequired => cvlan().is_some_and(|it| it.approval.is_some()),
        EntryKind::AppsEnded => cvlan().is_some_and(|it| it.apps.is_some()),
        EntryKind::SelfServiceEnded => cvlan().is_some_and(|it| it.self_service.is_some()),
        _ => false,
    }
}
