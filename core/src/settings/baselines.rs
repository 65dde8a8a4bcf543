//! The versions of a tenant that `policy/analysis/merge` compares, for a change set that keeps restrictions.
//!
//! A baseline is the current tenant without some edits of commands. It is not a past state, which would also differ by the
//! nodes that have enrolled and the files that were applied. Each baseline undoes more edits than the previous one:
//!
//! ```text
//!  current ─► restricting memberships ─► other edits, newest first, read from history ─► creations, other memberships
//! ```
//! Creations come last, because a rule that does not exist would hide what a command has removed from it.

use crate::id::{Seq, TenantId};
use crate::machine::Context;
use crate::meta::Meta;
use crate::net::address::overlap;
use crate::policy::rule::{DEFAULT_RULE, Effect, Policy, Rule};
use crate::policy::selector::Term;
use crate::rejection::Rejection;
use crate::settings::edit_target::{EditTarget, rule_named};
use crate::settings::execute::execute;
use crate::settings::grants::{Outlook, Part};
use crate::settings::resource::Lookup;
use crate::settings::scratch::Scratch;
use crate::settings::step::OnConflict;
use crate::state::ledger::{Entry, EntryKey, Setting};
use crate::state::{State, TenantState};
use cvlan_proto::v1::{ChangeSet, ResourceChange};
use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

/// Maximum number of baselines for one list of edits that need no history. Beyond it, edits share a baseline.
const STEPS_MAX: usize = 16;

#[derive(Clone)]
pub(crate) struct Baseline {
    pub tenant: TenantState,
    /// The edit that the previous baseline still has, for the refusal.
    pub origin: String,
}

#[derive(Clone)]
struct Edit {
    entry: Arc<Entry>,
    target: EditTarget,
}

impl Edit {
    /// Returns false if `later`, a version after the edit, shows all access that the edit can have taken away.
    /// An edit of a deny rule took at most what the rule still denies, and an extension of an allow rule took nothing.
    fn needs_earlier_version(&self, later: &Policy) -> bool {
        let EditTarget::Rule(name) = &self.target else { return true };
        let field = self.entry.key.detail.as_str();
        match rule_named(later, name).map(|it| it.effect) {
            // The deny rule may have replaced an allow rule.
            Some(Effect::Deny) => matches!(field, "" | "allow"),
            Some(Effect::Allow) => {
                self.entry.values.is_empty() || !matches!(field, "allow" | "from" | "to")
            }
            None => true,
        }
    }
}

/// For each kind of access, the origin of an edit that may have taken any such access away.
pub(crate) struct UnknownEdits {
    pub ports: Option<String>,
    pub logins: Option<String>,
}

/// A change set before its review, and after it.
pub struct MergeInput<'m> {
    pub state: &'m State,
    pub context: &'m Context,
    pub tenant: TenantId,
    pub wanted: &'m [ResourceChange],
    pub reviewed: ChangeSet,
    pub on_conflict: OnConflict,
    /// The events whose edits the caller wants to undo.
    pub named: Range<u64>,
    pub shows_authors: bool,
}

/// Call [`Self::rewind`] for each [`Self::next_edit`] that history has, and then `check_merge`.
#[derive(Clone)]
pub struct Merge {
    /// Resolves the names of users.
    pub(crate) state: State,
    pub(crate) current: TenantState,
    /// The tenant if the set overwrote every edit.
    pub(crate) wanted: TenantState,
    pub(crate) result: TenantState,
    pub(crate) baselines: Vec<Baseline>,
    pub(crate) now_ms: u64,
    pub(crate) shows_authors: bool,
    /// The edits whose earlier version is still to be read.
    unread: Vec<Edit>,
    undone_last: Vec<Edit>,
}

impl fmt::Debug for Merge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Merge").finish_non_exhaustive()
    }
}

impl Merge {
    /// `None` if the set writes nothing, or concerns no edit.
    pub fn of(input: &MergeInput<'_>) -> Result<Option<Box<Self>>, Rejection> {
        let lookup = Lookup::new(input.state, input.tenant)?;
        let edits = concerned_edits(lookup, input);
        if edits.is_empty() || input.reviewed.items.is_empty() {
            return Ok(None);
        }
        let tenant_after = |items| {
            let mut scratch = Scratch::new(input.state, input.context, &Meta::default());
            execute(&mut scratch, input.tenant, items, input.on_conflict)?;
            scratch.tenant(input.tenant).cloned()
        };
        let result = tenant_after(&input.reviewed.items)?;
        let is_complete = input.wanted == input.reviewed.items;
        let mut merge = Self {
            state: input.state.clone(),
            current: lookup.tenant.clone(),
            wanted: if is_complete { result.clone() } else { tenant_after(input.wanted)? },
            result,
            baselines: Vec::new(),
            now_ms: input.context.present_ms(),
            shows_authors: input.shows_authors,
            unread: Vec::new(),
            undone_last: Vec::new(),
        };

        let policies = [merge.current.policy(), merge.wanted.policy()];
        let (restricting, others): (Vec<_>, Vec<_>) = edits.into_iter().partition(|edit| {
            policies.iter().any(|it| edit.target.is_restricting_member(lookup.tenant, it))
        });
        merge.undo_in_steps(restricting, |target, tenant| target.toggle(tenant));
        others.into_iter().for_each(|edit| merge.enqueue(edit));
        Ok(Some(Box::new(merge)))
    }

    /// Compares the result of a plan with the edits that commands have made since `planned`. `None` if there are none.
    pub fn of_later_edits(
        planned: &TenantState,
        current: Lookup<'_>,
        result: &TenantState,
        now_ms: u64,
    ) -> Option<Box<Self>> {
        let is_later = |entry: &&Arc<Entry>| {
            !entry.is_acknowledged
                && planned.ledger.get(&entry.key).is_none_or(|it| it.seq < entry.seq)
        };
        let edits = current.tenant.ledger.iter().filter(is_later).filter_map(|entry| {
            Some(Edit { target: EditTarget::of(&entry.key, current)?, entry: entry.clone() })
        });
        let mut merge = Self {
            state: current.state.clone(),
            current: current.tenant.clone(),
            wanted: result.clone(),
            result: result.clone(),
            baselines: Vec::new(),
            now_ms,
            shows_authors: false,
            unread: Vec::new(),
            undone_last: Vec::new(),
        };
        let policy = planned.policy();
        let edits = edits.filter(|edit| match &edit.target {
            EditTarget::Rule(name) => {
                !rule_named(&policy, name).is_some_and(|it| is_catch_all(it))
                    || !merge.is_abandoned(&policy, name)
            }
            _ => true,
        });
        let edits = Vec::from_iter(edits);
        merge.undo_in_steps(edits, |target, tenant| target.copy(planned, tenant));
        (!merge.baselines.is_empty()).then(|| Box::new(merge))
    }

    /// The first event of the newest command whose edits are unread.
    pub fn next_edit(&self) -> Option<Seq> {
        let entries = self.unread.iter().map(|it| &it.entry);
        let newest = entries.clone().max_by_key(|it| it.seq)?;
        entries.filter(|it| it.command == newest.command).map(|it| it.seq).min()
    }

    /// `earlier` is the tenant just before `event`.
    pub fn rewind(&mut self, event: Seq, earlier: &TenantState) {
        let mut edits = Vec::from_iter(self.unread.extract_if(.., |it| it.entry.seq >= event));
        // A ledger has only the last edit of a field.
        for Edit { entry, target } in &edits {
            if let Some(entry) = earlier.ledger.edit(&entry.key).filter(|it| it.seq < event) {
                self.enqueue(Edit { entry: entry.clone(), target: target.clone() });
            }
        }
        edits.retain(|edit| match &edit.target {
            EditTarget::Rule(name) => {
                let is_by_command =
                    earlier.ledger.edit(&Setting::new("rule", name).whole()).is_some();
                let policy = earlier.policy();
                let may_be_abandoned =
                    is_by_command || rule_named(&policy, name).is_some_and(|it| is_catch_all(it));
                !may_be_abandoned || !self.is_abandoned(&policy, name)
            }
            _ => true,
        });
        self.undo(&edits, |target, tenant| target.copy(earlier, tenant));
    }

    /// Adds the last baselines. The set's version stands in for one that history has lost. Returns the edits that
    /// need an earlier version, and have neither.
    pub(crate) fn finish(&mut self) -> UnknownEdits {
        let wanted = self.wanted.clone();
        let mut edits = std::mem::take(&mut self.unread);
        let oldest = self.baselines.last().map_or(&self.current, |it| &it.tenant).policy();
        let find_unknown = |is_ssh: bool| {
            let edit = edits.iter().find(|it| {
                matches!(it.target, EditTarget::SshRule(_)) == is_ssh
                    && !it.target.is_in(&wanted)
                    && it.needs_earlier_version(&oldest)
            });
            edit.map(|it| it.entry.origin(self.shows_authors))
        };
        let unknown = UnknownEdits { ports: find_unknown(false), logins: find_unknown(true) };
        self.undo_in_steps(edits, |target, tenant| target.copy(&wanted, tenant));

        // A grant that the set has too explains no difference between the set and its result.
        let policy = self.current.policy();
        let is_deny = |target: &EditTarget| matches!(target, EditTarget::Rule(name) if rule_named(&policy, name).is_some_and(|it| it.effect == Effect::Deny));
        edits = std::mem::take(&mut self.undone_last);
        edits.retain(|it| {
            is_deny(&it.target) || it.target.is_in(&wanted) != it.target.is_in(&self.current)
        });
        let without_rules = TenantState { policy: Some(Arc::new(Policy::empty())), ..wanted };
        self.undo_in_steps(edits, |target, tenant| target.copy(&without_rules, tenant));
        unknown
    }

    fn enqueue(&mut self, edit: Edit) {
        let is_creation = edit.entry.key.detail.is_empty() && !edit.entry.values.is_empty();
        match &edit.target {
            EditTarget::Rule(name)
                if name == DEFAULT_RULE && self.is_abandoned(&Policy::default(), name) => {}
            EditTarget::Tag(..) | EditTarget::Member(..) => self.undone_last.push(edit),
            _ if is_creation => self.undone_last.push(edit),
            _ => self.unread.push(edit),
        }
    }

    /// Returns true if the rule is deleted, and the set has it under no name. Such a deletion restricts nothing unless a file
    /// wrote the rule for certain pairs. Otherwise the end of a catch-all, or of an emergency rule, would forbid every grant.
    fn is_abandoned(&self, earlier: &Policy, name: &str) -> bool {
        let wanted = self.wanted.policy();
        let is_successor = |old: &Rule, new: &Rule| {
            let has_some_ports = earlier.ports(&old.ports).overlaps(&wanted.ports(&new.ports));
            old.pairs == new.pairs
                && (old.ports == new.ports || has_some_ports && !is_catch_all(old))
        };
        rule_named(&self.current.policy(), name).is_none()
            && rule_named(earlier, name)
                .is_none_or(|old| !wanted.rules.values().any(|new| is_successor(old, new)))
    }

    fn undo_in_steps(
        &mut self,
        mut edits: Vec<Edit>,
        undo: impl Fn(&EditTarget, &mut TenantState),
    ) {
        edits.sort_by_key(|it| it.entry.seq);
        for step in edits.rchunks(edits.len().div_ceil(STEPS_MAX).max(1)) {
            self.undo(step, &undo);
        }
    }

    fn undo(&mut self, edits: &[Edit], undo: impl Fn(&EditTarget, &mut TenantState)) {
        let Some(Edit { entry: first, .. }) = edits.first() else { return };
        let mut tenant = self.baselines.last().map_or(&self.current, |it| &it.tenant).clone();
        edits.iter().for_each(|it| undo(&it.target, &mut tenant));
        let mut origin = first.origin(self.shows_authors);
        if edits.iter().any(|it| it.entry.command != first.command) {
            origin += ", or a later one";
        }
        self.baselines.push(Baseline { tenant, origin });
    }
}

/// Returns true if the rule allows everything, like the default rule.
fn is_catch_all(rule: &Rule) -> bool {
    rule.ports == ["all"] && rule.pairs.terms().all(|it| matches!(it, Term::Any | Term::SameCvlan))
}

/// The kept edits of the settings that the set states or would change. Others stay in the ledger for ever, and so must not
/// limit a file that manages only a part of the tenant.
fn concerned_edits(lookup: Lookup<'_>, input: &MergeInput<'_>) -> Vec<Edit> {
    let ledger = &lookup.tenant.ledger;
    let outlook = Outlook::new(lookup, input.wanted);
    let stated =
        input.reviewed.basis.iter().flat_map(|it| &it.acknowledged).flat_map(|it| &it.items);
    let mut keys = BTreeSet::from_iter(stated.filter_map(EntryKey::from_reference));
    let written = BTreeSet::from_iter(input.reviewed.items.iter().map(|it| (&it.kind, &it.id)));
    let mut subnets = Vec::new();
    let mut overruled = BTreeSet::new();
    for item in input.wanted {
        let grants = outlook.grants_of(item);
        let edits = || ledger.edits_of(&grants.setting).filter(|it| !it.is_acknowledged);
        let is_changed = |member: &str| {
            item.fields
                .iter()
                .flat_map(|it| it.before.iter().chain(&it.after))
                .any(|it| it == member)
        };
        let changed = edits().filter(|it| it.key.detail.strip_prefix('/').is_none_or(is_changed));
        keys.extend(changed.map(|it| it.key.clone()));
        if let Some(EditTarget::Route(_, subnet)) = EditTarget::of(&grants.setting.whole(), lookup)
        {
            subnets.push(subnet);
        }
        // The review lets a set widen a rule or a route if it names the edit, or has all that commands have appended.
        if grants.parts.contains(&Part::Whole) && written.contains(&(&item.kind, &item.id)) {
            overruled.insert(grants.setting.whole().subject);
        }
    }

    let is_kept = |it: &&Arc<Entry>| {
        !it.is_acknowledged
            && !input.named.contains(&it.seq.0)
            && !overruled.contains(&it.key.subject)
    };
    let edits = ledger.iter().filter(is_kept).filter_map(|entry| {
        Some(Edit { target: EditTarget::of(&entry.key, lookup)?, entry: entry.clone() })
    });
    // A route with another prefix or router is another setting, but has the same addresses.
    let is_concerned = |edit: &Edit| {
        keys.contains(&edit.entry.key)
            || matches!(&edit.target, EditTarget::Route(_, own) if subnets.iter().any(|it| overlap(it, own)))
    };
    edits.filter(is_concerned).collect()
}
