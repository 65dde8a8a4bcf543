//! Decides which entries of the ledger a document knows of. It undoes no other revocation.
//!
//! A document knows a revocation that it made, or whose event its entry has in `seen`. It knows an edit or a deletion once it
//! was applied with it.

use crate::document::export::{node_name, node_name_by_id};
use crate::document::path::{Path, Section};
use crate::document::planner::Planner;
use cvlan_core::id::{NodeId, Seq, UserId};
use cvlan_core::machine::Context;
use cvlan_core::node::wg_key_parse;
use cvlan_core::rejection::Rejection;
use cvlan_core::rules::LEVEL_9;
use cvlan_core::settings::{
    Lookup, OnConflict, Plan, ResourceKind, Review, Reviewer, Verdict, undone_restrictions,
};
use cvlan_core::state::ledger::{Entry, EntryKey, EntryKind, Setting, Source};
use cvlan_core::state::{Role, State, Status};
use cvlan_proto::v1::{ChangeNote, ResourceChange};
use cvlan_proto::{StringList, v1};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Maximum number of entries that one apply acknowledges. The next one continues.
const ACKNOWLEDGED_MAX: usize = 5_000;

/// Reads the entries' `seen`. A number counts only if it is an event of that node or user, so that a file from another
/// cluster names nothing.
pub(super) fn read_seen(planner: &mut Planner, settings: &v1::Settings) -> Result<(), Rejection> {
    for (name, wanted) in &settings.nodes {
        check_also_seen(Section::Nodes.entry(name), &wanted.also_seen)?;
    }
    for (name, wanted) in &settings.users {
        check_also_seen(Section::Users.entry(name), &wanted.also_seen)?;
    }

    let original = planner.original.clone();
    let nodes = settings.nodes.iter().filter_map(|(name, wanted)| {
        let seen = listed_events(wanted.seen, &wanted.also_seen)?;
        let by_key = || {
            let wg_key = wg_key_parse(wanted.key()).ok()?;
            let holder = original.holder_of(&planner.scratch.state, &wg_key).map(|it| it.id.text());
            holder.or_else(|| Some(original.ledger.of_wg_key(&wg_key)?.key.subject.clone()))
        };
        Some((planner.any_node_named(name).map(|it| it.id.text()).or_else(by_key)?, seen))
    });
    let users = settings.users.iter().filter_map(|(name, wanted)| {
        let seen = listed_events(wanted.seen, &wanted.also_seen)?;
        Some((planner.scratch.state.user_find(planner.tenant_id, name)?.id.text(), seen))
    });
    let is_own_event = |id: &String, seen: &u64| {
        original.ledger.of_subject(id.clone()).any(|it| it.seq.0 == *seen)
            || original.nodes.get(&NodeId::of(id)).is_some_and(|it| it.revision.0 == *seen)
    };
    planner.seen = nodes.chain(users).collect();
    for (id, events) in &mut planner.seen {
        events.retain(|event| is_own_event(id, event));
    }
    Ok(())
}

fn check_also_seen(entry: Path<'_>, also_seen: &Option<StringList>) -> Result<(), Rejection> {
    let mut listed = also_seen.clone().into_iter().flat_map(Vec::<String>::from);
    let Some(text) = listed.find(|it| it.parse::<u64>().is_err()) else { return Ok(()) };
    let detail = format!("{text:?} is not the number of an event; copy the list from a new export");
    Err(entry.field("alsoSeen").invalid(detail))
}

fn listed_events(seen: Option<u64>, also_seen: &Option<StringList>) -> Option<BTreeSet<u64>> {
    let others = also_seen.clone().into_iter().flat_map(Vec::<String>::from);
    let events = BTreeSet::from_iter(others.filter_map(|it| it.parse().ok()).chain(seen));
    (!events.is_empty()).then_some(events)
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
    let reviewer =
        Reviewer { verdict: &|it| planner.verdict(it), shows_authors: planner.shows_users };
    let Review { mut plan, contested } = Review::of(lookup, items, reviewer);
    add_seen_hints(&mut plan.notes, &contested);
    if contested.iter().any(|(verdict, _)| *verdict == Verdict::Keep) {
        let notes = plan.reduce(before, context, planner.tenant_id, OnConflict::Skip)?;
        check_rules_applied(&notes)?;
        plan.notes.extend(notes);
    }

    if before.system.feature_level >= LEVEL_9 {
        let undone: BTreeSet<_> = contested.iter().map(|(_, it)| &it.key).collect();
        let mut items = acknowledged(planner, request, (lookup, &plan.items));
        items.retain(|(key, _)| !undone.contains(key));
        let users = request.settings.iter().flat_map(|it| &it.users);
        let demotions = users.filter_map(|(name, it)| repeated_demotion(planner, before, name, it));
        items.splice(..0, demotions.map(|key| (key, Seq(0))));
        plan.notes.extend(items.iter().filter_map(|it| addition_note(planner, it)));
        let items: Vec<_> =
            items.iter().take(ACKNOWLEDGED_MAX).map(|(key, seq)| key.to_reference(*seq)).collect();
        plan.basis.acknowledged =
            (!items.is_empty() || !plan.items.is_empty()).then_some(v1::LedgerReferences {
                items,
                outline: planner.outline,
                ..Default::default()
            });
    }
    Ok(plan)
}

/// Names the line with which an entry may enable its node or raise its role.
fn add_seen_hints(notes: &mut [ChangeNote], contested: &[(Verdict, Arc<Entry>)]) {
    let mut by_subject = BTreeMap::<_, BTreeSet<u64>>::new();
    for (_, entry) in contested.iter().filter(|(_, it)| it.key.kind.is_repeatable()) {
        by_subject.entry(&entry.key.subject).or_default().insert(entry.seq.0);
    }
    let is_kept = |it: &&mut ChangeNote| {
        it.code == "revocation_kept" && ["status", "role"].contains(&it.field.as_str())
    };
    for note in notes.iter_mut().filter(is_kept) {
        note.detail +=
            &match Vec::from_iter(by_subject.get(&note.id).into_iter().flatten()).as_slice() {
                [] => continue,
                [only] => format!(
                    "; to undo this revocation, add `seen: {only}` to the node or user in the \
                 settings file"
                ),
                [earlier @ .., last] => {
                    format!(
                        "; to undo all revocations of this node or user, add `seen: {last}, \
                     alsoSeen: {earlier:?}` to its entry in the settings file"
                    )
                }
            };
    }
}

/// An apply must not succeed without its rules, which may have a new deny.
fn check_rules_applied(notes: &[ChangeNote]) -> Result<(), Rejection> {
    let is_rule = |kind: &str| ResourceKind::parse(kind).is_some_and(ResourceKind::is_rule);
    let Some(note) = notes.iter().find(|it| is_rule(&it.kind) && it.code != "rule_expired") else {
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
    (before, items): (Lookup<'_>, &[ResourceChange]),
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
        let disablings = planner.original.disablings_of(node);
        if wanted.status() == Status::Disabled.as_str() && is_own_decision(planner, &disablings) {
            names.push((EntryKind::Disabled.key(node.id, ""), Seq(0)));
        }
        entries.extend(disablings.into_iter().filter(|_| wanted.status.is_some()));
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
    // A file that made a revocation may list other nodes later.
    entries.retain(|it| it.source == Source::File);

    // The write itself acknowledges the restrictions that it undoes, so that a rollback can renew them.
    let undone = undone_restrictions(before, items).into_iter().flatten();
    let undone = BTreeSet::from_iter(undone.map(|it| it.key.clone()));
    let stated = ledger.iter().filter(|it| is_stated(planner, request, settings, &it.key));
    entries.extend(stated.filter(|it| !undone.contains(&it.key)).cloned());
    // A file with `seen` needs no record, and older copies of it then stay stale.
    let unknown =
        entries.iter().filter(|it| !planner.was_applied_with(it) && !planner.has_seen(it));
    names.into_iter().chain(unknown.map(|it| (it.key.clone(), it.seq))).collect()
}

/// Returns true if a file that repeats these revocations adds its own. An export has `seen`, and only repeats the state.
fn is_own_decision(planner: &Planner, in_force: &[Arc<Entry>]) -> bool {
    let is_known =
        |it: &Arc<Entry>| it.source == Source::File || it.is_merged() || planner.has_seen(it);
    planner.scratch.state.keeps_each_revocation(planner.tenant_id)
        && !in_force.is_empty()
        && !in_force.iter().any(is_known)
}

/// The file's own demotion, if the revert of another one would raise the user above the file's role.
fn repeated_demotion(
    planner: &Planner,
    before: &State,
    name: &str,
    wanted: &v1::UserSettings,
) -> Option<EntryKey> {
    let role = Role::of(wanted.role())?;
    let user =
        before.user_find(planner.tenant_id, name).filter(|it| it.role.rank() <= role.rank())?;
    let ledger = &planner.original.ledger;
    let demotions = ledger.of_kind(&user.id.text(), EntryKind::Demoted);
    let former =
        demotions.iter().filter_map(|it| it.former_role_above(role)).min_by_key(|it| it.rank())?;
    let obstacles = Vec::from_iter(ledger.demotions_undone(user.id, former).cloned());
    is_own_decision(planner, &obstacles).then(|| EntryKind::Demoted.key(user.id, role.as_str()))
}

fn addition_note(planner: &Planner, (key, seq): &(EntryKey, Seq)) -> Option<ChangeNote> {
    let (kind, name, field, state) = match (key.kind, seq.0) {
        (EntryKind::Disabled, 0) => {
            let node = planner.original.nodes.get(&NodeId::of(&key.subject))?;
            (ResourceKind::Node, node.name.to_string(), "status", "disabled")
        }
        (EntryKind::Demoted, 0) => {
            let user = planner.scratch.state.users.get(&UserId::of(&key.subject))?;
            (ResourceKind::User, user.name.to_string(), "role", "demoted")
        }
        _ => return None,
    };
    Some(ChangeNote {
        kind: kind.as_str().to_owned(),
        id: key.subject.clone(),
        name,
        field: field.to_owned(),
        code: "revocation_added".to_owned(),
        detail: format!(
            "it is {state} already, and applying this file records a second revocation; to \
             restore its access later, you must undo both"
        ),
    })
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

/// Returns true if the document has the setting of an edit, or the complete list from which a command deleted something.
fn is_stated(
    planner: &Planner,
    request: &v1::ApplyRequest,
    settings: &v1::Settings,
    key: &EntryKey,
) -> bool {
    let prunes = |section: Section| request.prune.iter().any(|it| it == section.as_str());
    let Some((kind, identity)) = Setting::parts_of(key) else {
        return key.kind == EntryKind::Deleted && prunes(Section::Nodes);
    };
    let field = key.detail.as_str();
    let policy = settings.policy.as_ref();
    match ResourceKind::parse(kind) {
        _ if planner.kept_disabled.contains(key) => false,
        Some(ResourceKind::Node) => {
            let name = node_name_by_id(planner.tenant(), NodeId::of(identity)).unwrap_or_default();
            let entry = settings.nodes.get(&name).filter(|_| planner.node_named(&name).is_some());
            entry.is_some_and(|it| match field {
                "exit" => it.exit.is_some(),
                "throughGateway" => it.through_gateway.is_some(),
                "ipv4" => it.ipv4.is_some(),
                "ipv6" => it.ipv6.is_some(),
                _ => it.tags.is_some(),
            })
        }
        Some(ResourceKind::Group) => {
            settings.groups.get(identity).map_or(prunes(Section::Groups), |group| {
                let Some(member) = field.strip_prefix('/') else { return false };
                let is_user = planner.scratch.state.users.contains_key(&UserId::of(member));
                match is_user {
                    true => group.users.is_some(),
                    false => states_membership(planner, settings, identity, NodeId::of(member)),
                }
            })
        }
        Some(ResourceKind::Cvlan) => {
            let cvlan = planner.tenant().cvlan_find(identity);
            cvlan.and_then(|it| settings.cvlans.get(&*it.record.name)).is_some_and(|it| match field
            {
                "approval" => it.approval.is_some(),
                "apps" => it.apps.is_some(),
                "taildrop" => it.taildrop.is_some(),
                "flowLogs" => it.flow_logs.is_some(),
                "deviceRanges" => it.device_ranges.is_some(),
                _ => it.self_service.is_some(),
            })
        }
        Some(ResourceKind::Route) => {
            prunes(Section::Routes) || planner.listed_routes.contains(&Setting::new(kind, identity))
        }
        Some(ResourceKind::Gateway) => prunes(Section::Gateways),
        Some(ResourceKind::Name) => match planner.listed_records.get(&Setting::new(kind, identity))
        {
            Some(false) => false,
            Some(true) if !field.is_empty() => true,
            _ => prunes(Section::Names),
        },
        Some(ResourceKind::Domain) => prunes(Section::Domains),
        Some(ResourceKind::Rule | ResourceKind::Service) => policy.is_some(),
        Some(ResourceKind::SshRule) => policy.is_some_and(|it| it.ssh.is_some()),
        Some(ResourceKind::Subnet) => policy.is_some_and(|it| it.subnets.is_some()),
        Some(ResourceKind::TagOwners) => policy.is_some_and(|it| it.tag_owners.is_some()),
        Some(ResourceKind::AutoApprovers) => policy.is_some_and(|it| it.auto_approvers.is_some()),
        Some(ResourceKind::Policy) => policy.is_some_and(|it| it.routers.is_some()),
        _ => false,
    }
}

/// A list that may have a machine's former name agrees only with the removal of a server that has an entry under its
/// current name.
fn states_membership(
    planner: &Planner,
    settings: &v1::Settings,
    group: &str,
    node: NodeId,
) -> bool {
    let Some(names) = settings.groups.get(group).and_then(|it| it.nodes.clone()) else {
        return false;
    };
    let tenant = planner.tenant();
    let is_member = tenant.group_find(group).is_some_and(|it| it.nodes.contains(&node));
    let server = tenant.nodes.get(&node).filter(|it| it.owner.is_none());
    is_member
        || server.is_some_and(|it| settings.nodes.contains_key(&node_name(tenant, it)))
        || !Vec::<String>::from(names).iter().any(|name| planner.may_be_former_name(name))
}
