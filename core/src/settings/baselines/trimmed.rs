//! The baselines for edits whose earlier state the log cannot supply.
//!
//! The versions in the ledger give exact baselines. For every other edit, the worst case is assumed.

use super::{Baseline, Merge, steps};
use crate::id::Seq;
use crate::settings::concerned_edits::{Edit, Treatment};
use crate::settings::edit_target::EditTarget;
use crate::settings::widening::{WorstCase, names_deleted_group};
use crate::state::ledger::Entry;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Maximum number of events that get an exact baseline each.
const EXACT_STEPS_MAX: usize = 16;
/// Maximum number of baselines for one list of other edits. More would only name the origin more precisely.
const INEXACT_STEPS_MAX: usize = 3;

impl Merge {
    /// Returns the edits that may have removed more access than the added baselines show.
    pub(super) fn undo_without_history(&mut self, mut edits: Vec<Edit>) -> Vec<Edit> {
        // A command may have created such a deny rule. No stored version shows the policy without it.
        let policy = self.current.policy();
        let denies = edits
            .iter()
            .filter(|it| it.entry.key.detail.is_empty() && it.target.is_deny_in(&policy));
        self.undone_last.extend(denies.filter(|it| it.entry.has_all_versions()).cloned());

        edits.retain(|it| !self.is_abandoned_in_ledger(it));
        let versions = edits.iter().flat_map(|it| it.entry.former_versions());
        let events = BTreeSet::from_iter(versions.map(|it| it.seq));
        let events = Vec::from_iter(events.into_iter().rev().take(EXACT_STEPS_MAX));
        let is_exact = |Edit { entry, .. }: &Edit| {
            let mut versions = entry.former_versions();
            entry.has_all_versions()
                && versions
                    .all(|it| events.contains(&it.seq) && !names_deleted_group(it, &self.current))
        };
        let mut inexact = Vec::from_iter(edits.iter().filter(|it| !is_exact(it)).cloned());

        // The set's version explains the access that only a command gave.
        let wanted = self.wanted.clone();
        let copied = inexact.iter().filter(|it| it.treatment != Treatment::Widened);
        for step in steps(copied.cloned().collect(), INEXACT_STEPS_MAX) {
            self.undo(&step, |edit, tenant| edit.target.copy(&wanted, tenant));
        }
        events.into_iter().for_each(|event| self.undo_event(&edits, Seq(event)));

        // Version 0.4 stored no versions, and its outdated files must keep working. Their own version stands in.
        inexact.retain(|it| {
            let precedes_versions = it.target.has_versions() && it.entry.former.is_none();
            !(precedes_versions && it.treatment == Treatment::Withheld && it.target.is_in(&wanted))
        });
        inexact
    }

    /// Restores the versions that one event has replaced.
    fn undo_event(&mut self, edits: &[Edit], event: Seq) {
        let has_version = |edit: &&Edit| edit.entry.former_versions().any(|it| it.seq == event.0);
        let mut edits = Vec::from_iter(edits.iter().filter(has_version).cloned());
        // An entry has the author and the reason of its last event only.
        for Edit { entry, .. } in edits.iter_mut().filter(|it| it.entry.seq != event) {
            let former = entry.former.clone();
            *entry = Arc::new(Entry { former, ..Entry::new(entry.key.clone(), event) });
        }
        self.undo(&edits, |Edit { entry, target, .. }, tenant| {
            for version in entry.former_versions().filter(|it| it.seq == event.0) {
                tenant.policy = Some(Arc::new(target.with_version(version, &tenant.policy())));
            }
        });
    }

    /// Widens the last baseline. No other baseline may build on the returned ones, because they may never have existed.
    pub(super) fn assume_worst_case(&mut self, edits: &[Edit]) -> Vec<Baseline> {
        let known = self.baselines.len();
        let worst_case =
            WorstCase { current: &self.current.clone(), result: &self.result.policy() };
        for step in steps(edits.to_vec(), INEXACT_STEPS_MAX) {
            self.undo(&step, |edit, tenant| worst_case.add(&edit.target, &edit.entry, tenant));
        }
        self.baselines.drain(known..).map(|it| Baseline { is_assumed: true, ..it }).collect()
    }

    fn is_abandoned_in_ledger(&self, Edit { entry, target, .. }: &Edit) -> bool {
        let EditTarget::Rule(name) = target else { return false };
        entry.has_all_versions()
            && entry.former_versions().all(|version| {
                let earlier = target.with_version(version, &self.current.policy());
                self.is_harmless_deletion(&earlier, name, version.created_by_command)
            })
    }
}
