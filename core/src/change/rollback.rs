//! Rolls one pending change back. A timer cannot be refused, so a rollback restores what it can, and notes the rest.

use super::ssh_guard::author::Author;
use super::ssh_guard::widening::check_not_wider;
use crate::auth::access::administrator_behind;
use crate::event::Fact;
use crate::id::{ApiKeyId, GroupId, NodeId, TenantId, UserId};
use crate::machine::Context;
use crate::meta::Meta;
use crate::nouns::change::fact;
use crate::policy::draft::Draft;
use crate::policy::rollback::{policy_fact, roll_back_rules};
use crate::policy::rule::Policy;
use crate::policy::selector::Term;
use crate::rejection::Rejection;
use crate::settings::{
    Action, Lookup, OnConflict, Plan, ResourceKind, Review, Reviewer, Scratch, Verdict,
    adapt_to_kept_addresses, check_range_rules, escaping_nodes, execute, is_address_field,
    is_revocation_field, note,
};
use crate::state::ledger::{Entry, Source};
use crate::state::pending_change::PendingChange;
use crate::state::{State, TenantState};
use cvlan_proto::v1::{self, ResourceChange, change_event::Kind, event::Body, group_event};
use std::collections::BTreeSet;

/// Maximum number of notes in one event.
const NOTES_MAX: usize = 100;
/// Maximum number of notes in an error.
const NOTES_SHOWN_MAX: usize = 10;
/// The codes of notes about a later command's decision, or about a part that was restored.
const EXPECTED: [&str; 5] =
    ["changed_since", "revocation_kept", "revocation_undone", "address_changed", "restart_agent"];

/// The notes of the rollback among a command's events.
pub fn rollback_notes(events: &[v1::Event]) -> &[v1::ChangeNote] {
    let notes = events.iter().find_map(|event| match &event.body {
        Some(Body::Change(v1::ChangeEvent { kind: Some(Kind::RolledBack(e)) })) => {
            Some(e.notes.as_slice())
        }
        _ => None,
    });
    notes.unwrap_or_default()
}

/// Fails if the events, which are in the log, have a rollback that could not restore everything.
pub fn check_rollback_complete(events: &[v1::Event]) -> Result<(), Rejection> {
    let failures = Vec::from_iter(rollback_notes(events).iter().filter(|it| is_failure(it)));
    if failures.is_empty() {
        return Ok(());
    }
    let describe = |note: &&v1::ChangeNote| {
        let field =
            if note.field.is_empty() { String::new() } else { format!("{} of ", note.field) };
        match note.kind.as_str() {
            "" => format!("everything besides the rules ({})", note.detail),
            kind => format!("{field}{kind} {} ({})", note.name, note.detail),
        }
    };
    let shown = Vec::from_iter(failures.iter().take(NOTES_SHOWN_MAX).map(describe)).join(", ");
    let more = if failures.len() > NOTES_SHOWN_MAX { " and more" } else { "" };
    let detail = format!(
        "the change was rolled back, except for {shown}{more}; `cvlanctl history` shows the result"
    );
    Err(Rejection::conflict("rollback_incomplete", detail))
}

fn is_failure(note: &v1::ChangeNote) -> bool {
    let is_range = note.kind == ResourceKind::Cvlan.as_str() && is_address_field(&note.field);
    is_range || !EXPECTED.contains(&note.code.as_str())
}

/// The result of rolling back one change. It cannot fail.
pub(super) struct Rollback {
    pub state: State,
    pub facts: Vec<Fact>,
    pub notes: Vec<v1::ChangeNote>,
}

impl Rollback {
    /// Runs as the system, because the change's author may have lost their role.
    pub fn run(
        state: &State,
        ctx: &Context,
        tenant: TenantId,
        change: &PendingChange,
        expired: bool,
    ) -> Self {
        Self::run_checked(state, ctx, tenant, change, expired, |_| Ok(()))
    }

    /// A timer widens SSH access only for an administrator. The SSH rules may be newer than the change.
    pub fn run_timer(
        state: &State,
        ctx: &Context,
        tenant: TenantId,
        change: &PendingChange,
    ) -> Self {
        Self::run_checked(state, ctx, tenant, change, true, |states| {
            match administrator_behind(state, change.actor.as_ref(), tenant).is_some() {
                true => Ok(()),
                false => check_not_wider(states, tenant, Author::Other, ctx.present_ms()),
            }
        })
    }

    /// `check` gets the states before and after the items. If it fails, only the rules are restored.
    fn run_checked(
        state: &State,
        ctx: &Context,
        tenant: TenantId,
        change: &PendingChange,
        expired: bool,
        check: impl Fn([&State; 2]) -> Result<(), Rejection>,
    ) -> Self {
        let event = |notes| {
            let rolled_back = v1::ChangeRolledBack { change_id: change.id, expired, notes };
            fact(tenant, Kind::RolledBack(rolled_back))
        };
        let mut scratch = Scratch::new(state, ctx, &Meta::default());
        scratch.record(vec![event(Vec::new())]);
        // The rules go first, so that they release the groups that the items delete.
        let policy = state.tenants.get(&tenant).filter(|_| change.has_rules()).map(|t| t.policy());
        let rules = policy.as_ref().and_then(|policy| roll_back_rules(policy, ctx.present_ms()));
        scratch.record(rules.map(|rules| policy_fact(tenant, rules)).into_iter().collect());
        let (items, withheld) = without_revoked_access(state, change, expired);
        let plan = without_later_revocations(state, tenant, change, items);
        let executed = restore_items(state, &scratch, tenant, change, plan.items).and_then(
            |(attempt, notes)| {
                check([&scratch.state, &attempt.state])?;
                Ok((attempt, notes))
            },
        );
        let mut notes = match executed {
            Ok((attempt, notes)) => {
                scratch = attempt;
                [withheld, plan.notes, notes].concat()
            }
            Err(Rejection { code, detail, .. }) => {
                vec![v1::ChangeNote { code: code.to_owned(), detail, ..Default::default() }]
            }
        };
        for item in change.items() {
            restore_referenced_group(&mut scratch, tenant, item, &mut notes);
        }
        if change.has_rules() {
            notes.extend(adapt_rules(&mut scratch, tenant, change.items()).unwrap_or_default());
        }
        // The limit must not hide a failure.
        notes.sort_by_key(|it| !is_failure(it));
        notes.truncate(NOTES_MAX);
        let state = scratch.state.clone();
        let facts = [event(notes.clone())].into_iter();
        Self {
            state,
            facts: facts.chain(scratch.into_facts().into_iter().skip(1)).collect(),
            notes,
        }
    }
}

/// Executes the items on a copy of `start`. Addresses stay if they cannot return, or if their return would give access.
fn restore_items(
    before: &State,
    start: &Scratch,
    tenant: TenantId,
    change: &PendingChange,
    mut items: Vec<ResourceChange>,
) -> Result<(Scratch, Vec<v1::ChangeNote>), Rejection> {
    let before = Lookup::new(before, tenant)?.tenant;
    let now_ms = start.context.present_ms();
    // A move into an older deny is a lockout, which the rollback has to end.
    let has_newer_rules = !change.has_rules() && before.policy().revision.0 > change.id;
    let mut kept = Vec::new();
    // Each round takes an address from the items, or is the last.
    loop {
        let mut attempt = start.clone();
        let notes = execute(&mut attempt, tenant, &items, OnConflict::Skip)?;
        let after = attempt.tenant(tenant)?;
        let is_range = |it: &&v1::ChangeNote| {
            it.kind == ResourceKind::Cvlan.as_str() && is_address_field(&it.field)
        };
        let mut obstacles = Vec::from_iter(notes.iter().filter(is_range).cloned());
        if obstacles.is_empty() {
            obstacles = match check_range_rules(before, after, now_ms, &items) {
                Ok(()) if has_newer_rules => {
                    escaping_nodes(before, after, now_ms).into_values().collect()
                }
                Ok(()) => Vec::new(),
                Err(refusal) => range_notes(&items, &refusal),
            };
        }
        if !omit_addresses(before, &mut items, &obstacles) {
            return Ok((attempt, [kept, notes].concat()));
        }
        kept.extend(obstacles);
    }
}

fn range_notes(items: &[ResourceChange], refusal: &Rejection) -> Vec<v1::ChangeNote> {
    let is_update = |it: &&ResourceChange| {
        it.kind == ResourceKind::Cvlan.as_str() && it.action == Action::Update.as_str()
    };
    let notes = items.iter().filter(is_update).flat_map(|item| {
        let ranges = item.fields.iter().filter(|it| is_address_field(&it.field));
        ranges.map(move |it| note(item, &it.field, refusal.code, &refusal.detail))
    });
    notes.collect()
}

/// Leaves out the addresses that the notes are about, and those of the nodes in such a range. Returns false if there are none.
fn omit_addresses(
    tenant: &TenantState,
    items: &mut [ResourceChange],
    notes: &[v1::ChangeNote],
) -> bool {
    let kept = BTreeSet::from_iter(notes.iter().map(|it| (it.id.as_str(), it.field.as_str())));
    let mut omitted = 0;
    for ResourceChange { id, fields, .. } in
        items.iter_mut().filter(|it| it.action == Action::Update.as_str())
    {
        let cvlan =
            tenant.nodes.get(&NodeId::of(id)).map_or_else(|| id.clone(), |it| it.cvlan.text());
        let is_kept = |it: &mut v1::FieldChange| {
            is_address_field(&it.field)
                && (kept.contains(&(id.as_str(), "")) || kept.contains(&(&cvlan, &it.field)))
        };
        omitted += fields.extract_if(.., is_kept).count();
    }
    omitted > 0
}

/// The restored rules were written for the earlier addresses.
fn adapt_rules(
    scratch: &mut Scratch,
    tenant: TenantId,
    items: &[ResourceChange],
) -> Option<Vec<v1::ChangeNote>> {
    let result = scratch.state.tenants.get(&tenant)?;
    let (adapted, notes) = adapt_to_kept_addresses(result, items)?;
    let change = Draft::restore(&adapted, scratch.context.present_ms()).change(&result.policy())?;
    scratch.record(vec![policy_fact(tenant, change)]);
    Some(notes)
}

/// A timer names only the revocations of its own command.
fn without_later_revocations(
    state: &State,
    tenant: TenantId,
    change: &PendingChange,
    items: Vec<ResourceChange>,
) -> Plan {
    let Ok(lookup) = Lookup::new(state, tenant) else { return Plan::default() };
    let verdict = |entry: &Entry| match is_named_by_timer(change.id, entry) {
        true => Verdict::Named,
        false => Verdict::Keep,
    };
    Review::of(lookup, items, Reviewer { verdict: &verdict, shows_authors: false }).plan
}

pub(super) fn is_named_by_timer(change_id: u64, entry: &Entry) -> bool {
    // The rollback of a later change returns to this change's value. An entry without an author precedes the ledger.
    let may_be_own = entry.source == Source::Rollback || entry.author.is_empty();
    let is_earlier = entry.seq.0 < change_id;
    match entry.key.kind.is_repeatable() {
        true => {
            !entry.is_merged()
                && (entry.timer == change_id || may_be_own && !is_earlier && !entry.is_repeat())
        }
        false => entry.timer == change_id || may_be_own || is_earlier,
    }
}

/// Returns the items to execute, and notes for the others. A timer does not restore a node or a role after its author was
/// deleted or disabled. Otherwise a user could hide access from their own revocation.
fn without_revoked_access(
    state: &State,
    change: &PendingChange,
    expired: bool,
) -> (Vec<ResourceChange>, Vec<v1::ChangeNote>) {
    let is_revoked = change.actor.as_ref().is_some_and(|author| match author.kind.as_str() {
        "user" => state.users.get(&UserId::of(&author.id)).is_none_or(|user| user.disabled),
        "api_key" => state.api_keys.get(ApiKeyId::of(&author.id)).is_none(),
        _ => false,
    });
    let enables = |it: &v1::FieldChange| {
        it.field == "status" && it.after == ["active"]
            || is_revocation_field(it) && !it.before.is_empty()
    };
    let restores_access = |item: &ResourceChange| match ResourceKind::parse(&item.kind) {
        Some(ResourceKind::Node) => {
            item.action == Action::Create.as_str() || item.fields.iter().any(enables)
        }
        Some(ResourceKind::User) => item.action == Action::Update.as_str(),
        _ => false,
    };
    let (withheld, items): (Vec<_>, Vec<_>) =
        change.items().iter().cloned().partition(|it| expired && is_revoked && restores_access(it));
    let note = |ResourceChange { kind, id, name, .. }| v1::ChangeNote {
        kind,
        id,
        name,
        field: String::new(),
        code: "author_deleted".to_owned(),
        detail: "the author of the change was deleted or disabled, so this access is not restored"
            .to_owned(),
    };
    (items, withheld.into_iter().map(note).collect())
}

pub(super) fn refers_to_group(policy: &Policy, group: GroupId) -> bool {
    let tests = policy.tests.iter().flat_map(|test| test.pairs.terms());
    policy.rule_terms().chain(tests).any(|term| *term == Term::Group(group))
}

/// Recreates a group that the restored rules need, if its item was left out. Otherwise a deny rule
/// would match nothing. The group gets a generated name if its own is taken.
fn restore_referenced_group(
    scratch: &mut Scratch,
    tenant: TenantId,
    item: &ResourceChange,
    notes: &mut Vec<v1::ChangeNote>,
) {
    let (state, id) = (&scratch.state, GroupId::of(&item.id));
    let Some(current) = state.tenants.get(&tenant) else { return };
    let is_missing = item.kind == ResourceKind::Group.as_str() && !current.groups.contains_key(&id);
    if !is_missing || !refers_to_group(&current.policy(), id) {
        return;
    }
    let values = |name: &'static str| {
        item.fields.iter().filter(move |it| it.field == name).flat_map(|it| &it.after).cloned()
    };
    let is_node = |id: &String| current.nodes.contains_key(&NodeId::of(id));
    let is_user = |id: &String| state.users.contains_key(&UserId::of(id));
    let name = match current.group_find(&item.name) {
        Some(_) => format!("restored-{}", id.0.simple()),
        None => item.name.clone(),
    };
    notes.retain(|note| note.id != item.id);
    if name != item.name {
        notes.push(v1::ChangeNote {
            kind: item.kind.clone(),
            id: item.id.clone(),
            name: item.name.clone(),
            field: "name".to_owned(),
            code: "group_exists".to_owned(),
            detail: format!("its name is taken, so it was restored as {name}"),
        });
    }
    let created = v1::GroupCreated {
        group_id: item.id.clone(),
        name,
        description: values("description").collect(),
        node_ids: values("nodes").filter(is_node).collect(),
        user_ids: values("users").filter(is_user).collect(),
    };
    let kind = Some(group_event::Kind::Created(created));
    scratch.record(vec![Fact { tenant, body: Body::Group(v1::GroupEvent { kind }) }]);
}
