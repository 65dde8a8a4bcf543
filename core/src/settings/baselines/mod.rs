//! The versions of a tenant that `policy/analysis/merge` compares, for a change set that keeps restrictions.
//!
//! A baseline is the current tenant without some edits of commands. It is not a past state, which would also differ by the
//! nodes that have enrolled and the files that were applied. Each baseline undoes more edits than the previous one:
//!
//! ```text
//!  current ─► restricting memberships ─► other edits, newest first, read from history ─► creations, other memberships
//! ```
//! Creations come last, because a rule that does not exist would hide what a command has removed from it.
//! `trimmed.rs` undoes the edits that history has lost.

mod trimmed;

pub(crate) use trimmed::Suspect;

use crate::id::{Seq, TenantId};
use crate::machine::Context;
use crate::meta::Meta;
use crate::policy::rule::Policy;
use crate::rejection::Rejection;
use crate::settings::concerned_edits::{Edit, concerned_edits};
use crate::settings::edit_target::EditTarget;
use crate::settings::execute::execute;
use crate::settings::resource::Lookup;
use crate::settings::scratch::Scratch;
use crate::settings::step::OnConflict;
use crate::state::ledger::{Entry, Setting};
use crate::state::{State, TenantState};
use cvlan_proto::v1::{ChangeSet, ResourceChange};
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
    pub certainty: Certainty,
}

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Certainty {
    /// It shows both the access that commands took and the access that they gave.
    Known,
    /// It has the set's own version in place of an unknown one, and shows only what commands may have given.
    StandIn,
    /// It has the widest version in place of an unknown one, and shows only what commands may have taken.
    Widest { is_legacy: bool },
    /// It shows only which access does not depend on the legacy edits whose earlier version is unknown.
    WithoutLegacy,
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
    /// Those that no past state can explain.
    lost: Vec<Edit>,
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
            lost: Vec::new(),
            undone_last: Vec::new(),
        };

        let policies = [merge.current.policy(), merge.wanted.policy()];
        let (restricting, others): (Vec<_>, Vec<_>) = edits.into_iter().partition(|edit| {
            policies.iter().any(|it| edit.target.is_restricting_member(lookup.tenant, it))
        });
        merge.undo_in_steps(restricting, |edit, tenant| edit.target.toggle(tenant));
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
        let edits =
            current.tenant.ledger.iter().filter(is_later).filter_map(|it| Edit::of(it, current));
        let mut merge = Self {
            state: current.state.clone(),
            current: current.tenant.clone(),
            wanted: result.clone(),
            result: result.clone(),
            baselines: Vec::new(),
            now_ms,
            shows_authors: false,
            unread: Vec::new(),
            lost: Vec::new(),
            undone_last: Vec::new(),
        };
        merge.undo_in_steps(edits.collect(), |edit, tenant| edit.target.copy(planned, tenant));
        merge.restore_groups(planned);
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
        let edits = Vec::from_iter(self.unread.extract_if(.., |it| it.entry.seq >= event));
        // A ledger has only the last edit of a field.
        for edit in &edits {
            match entry_before(&edit.entry, event, earlier) {
                Some(entry) if entry.seq >= event => self.lost.push(Edit { entry, ..edit.clone() }),
                Some(entry) => self.enqueue(Edit { entry, ..edit.clone() }),
                None => {}
            }
        }
        self.undo(&edits, |edit, tenant| edit.target.copy(earlier, tenant));
        if !edits.is_empty() {
            self.restore_groups(earlier);
        }
    }

    /// A restored rule may name a group that was deleted after it.
    fn restore_groups(&mut self, earlier: &TenantState) {
        let Some(Baseline { tenant, .. }) = self.baselines.last_mut() else { return };
        let deleted =
            earlier.groups.iter().filter(|(id, _)| !self.current.groups.contains_key(*id));
        for (id, group) in deleted {
            tenant.groups.insert(*id, group.clone());
            // Commands may have removed members before that.
            let edits = earlier.ledger.edits_of(&Setting::new("group", &group.name));
            let keys = edits.filter(|it| !it.is_acknowledged).map(|it| &it.key);
            for member in keys.filter_map(|it| it.detail.strip_prefix('/')?.parse().ok()) {
                EditTarget::Member(*id, member).set_member(true, tenant);
            }
        }
    }

    /// Adds the last baselines, and returns [`Self::unknown_route`].
    pub(crate) fn finish(&mut self) -> Option<Suspect> {
        let wanted = self.wanted.clone();
        let lost = Vec::from_iter(self.unread.drain(..).chain(self.lost.drain(..)));
        let inexact = self.undo_without_history(&lost);
        let mut assumed = self.assume(&inexact);

        // A grant that the set has too explains no difference between the set and its result.
        let policy = self.current.policy();
        let mut edits = std::mem::take(&mut self.undone_last);
        edits.retain(|it| {
            it.target.is_deny_in(&policy)
                || it.target.is_in(&wanted) != it.target.is_in(&self.current)
        });
        let without_rules = TenantState { policy: Some(Arc::new(Policy::empty())), ..wanted };
        if !edits.is_empty() {
            self.undo_in_steps(edits, |edit, tenant| edit.target.copy(&without_rules, tenant));
            assumed.extend(self.assume(&inexact));
        }
        assumed.extend(self.without_legacy(&inexact, &without_rules));
        self.baselines.extend(assumed);
        self.unknown_route(&inexact)
    }

    fn enqueue(&mut self, edit: Edit) {
        match &edit.target {
            EditTarget::Tag(..) | EditTarget::Member(..) => self.undone_last.push(edit),
            _ if edit.entry.is_creation() => self.undone_last.push(edit),
            _ => self.unread.push(edit),
        }
    }

    fn undo_in_steps(&mut self, edits: Vec<Edit>, undo: impl Fn(&Edit, &mut TenantState)) {
        for step in steps(edits, STEPS_MAX) {
            self.undo(&step, &undo);
        }
    }

    fn undo(&mut self, edits: &[Edit], undo: impl Fn(&Edit, &mut TenantState)) {
        let Some(Edit { entry: first, .. }) = edits.first() else { return };
        let mut tenant = self.baselines.last().map_or(&self.current, |it| &it.tenant).clone();
        edits.iter().for_each(|it| undo(it, &mut tenant));
        let mut origin = first.origin(self.shows_authors);
        if edits.iter().any(|it| it.entry.command != first.command) {
            origin += ", or a later one";
        }
        self.baselines.push(Baseline { tenant, origin, certainty: Certainty::Known });
    }
}

/// The entry as it was before `event`. A past ledger lacks the versions that a replay has added since.
/// Below feature level 10 it also lacks the edits. The entry then keeps its event, and stands for any earlier edits.
pub(super) fn entry_before(entry: &Entry, event: Seq, earlier: &TenantState) -> Option<Arc<Entry>> {
    let recorded = earlier.ledger.edit(&entry.key).filter(|it| it.seq < event);
    if recorded.is_some_and(|it| it.has_all_versions()) {
        return recorded.cloned();
    }
    let mut former = entry.former.clone();
    former.iter_mut().for_each(|it| it.items.retain(|version| version.seq < event.0));
    let before = match (recorded, former.as_ref().and_then(|it| it.items.last())) {
        (Some(recorded), _) => Entry::clone(recorded),
        (None, Some(version)) => Entry::new(entry.key.clone(), Seq(version.seq)),
        (None, None) if earlier.has_complete_ledger() || entry.has_all_versions() => return None,
        (None, None) => entry.clone(),
    };
    Some(Arc::new(Entry { former, ..before }))
}

/// Splits the edits into at most `count` lists, newest first.
fn steps(mut edits: Vec<Edit>, count: usize) -> Vec<Vec<Edit>> {
    edits.sort_by_key(|it| it.entry.seq);
    edits.rchunks(edits.len().div_ceil(count).max(1)).map(<[Edit]>::to_vec).collect()
}
