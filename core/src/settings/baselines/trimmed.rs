//! The baselines for edits whose earlier state the log cannot supply.
//!
//! The versions in the ledger give exact baselines. For every other edit, the worst case is assumed, and
//! `settings/doubt.rs` decides about what that finds.

use super::{Baseline, Certainty, Merge, STEPS_MAX, steps};
use crate::id::Seq;
use crate::settings::concerned_edits::Edit;
use crate::settings::edit_target::EditTarget;
use crate::settings::widening::{WorstCase, names_deleted_group};
use crate::state::TenantState;
use crate::state::ledger::Entry;
use cvlan_proto::v1::FormerVersion;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Maximum number of events that get an exact baseline each. Those from the log count too.
const EXACT_STEPS_MAX: usize = 100;
/// Maximum number of baselines for one list of other edits. More would only name the origin more precisely.
const INEXACT_STEPS_MAX: usize = 3;

/// An edit that is too old to check.
#[derive(Clone)]
pub(crate) struct Suspect {
    pub origin: String,
    pub is_legacy: bool,
}

impl Merge {
    /// Returns the edits that may have removed more access than the added baselines show.
    pub(super) fn undo_without_history(&mut self, edits: &[Edit]) -> Vec<Edit> {
        // A command may have created such a deny rule. No stored version shows the policy without it.
        let policy = self.current.policy();
        let denies = edits
            .iter()
            .filter(|it| it.entry.key.detail.is_empty() && it.target.is_deny_in(&policy));
        self.undone_last.extend(denies.filter(|it| it.entry.has_all_versions()).cloned());

        let versions = edits.iter().flat_map(|it| it.entry.former_versions());
        let events = BTreeSet::from_iter(versions.map(|it| it.seq));
        let count = EXACT_STEPS_MAX.saturating_sub(self.baselines.len()).max(STEPS_MAX);
        let events = Vec::from_iter(events.into_iter().rev().take(count));
        let is_exact = |Edit { entry, .. }: &Edit| {
            let mut versions = entry.former_versions();
            entry.has_all_versions()
                && versions
                    .all(|it| events.contains(&it.seq) && !names_deleted_group(it, &self.current))
        };
        let inexact = Vec::from_iter(edits.iter().filter(|it| !is_exact(it)).cloned());
        events.into_iter().for_each(|event| self.undo_event(edits, Seq(event)));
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
                target.restore(version, tenant);
            }
        });
    }

    /// Varies the last baseline. No other baseline may build on the returned ones, because they may never have existed.
    pub(super) fn assume(&mut self, edits: &[Edit]) -> Vec<Baseline> {
        let known = self.baselines.len();
        let wanted = &self.wanted.clone();
        let copied = Vec::from_iter(edits.iter().filter(|it| !it.is_widened).cloned());
        self.undo(&copied, |edit, tenant| edit.target.copy(wanted, tenant));
        let stand_in = self.baselines.drain(known..);
        let mut assumed =
            Vec::from_iter(stand_in.map(|it| Baseline { certainty: Certainty::StandIn, ..it }));

        let worst_case =
            WorstCase { current: &self.current.clone(), wanted, result: &self.result.policy() };
        // Legacy edits come last, so that they add nothing to the baselines that can fail a plan.
        for is_legacy in [false, true] {
            let first = self.baselines.len();
            let own = edits.iter().filter(|it| it.entry.has_legacy_edit() == is_legacy);
            for step in steps(own.cloned().collect(), INEXACT_STEPS_MAX) {
                self.undo(&step, |edit, tenant| worst_case.add(&edit.target, &edit.entry, tenant));
            }
            for baseline in self.baselines.iter_mut().skip(first) {
                baseline.certainty = Certainty::Widest { is_legacy };
            }
        }
        assumed.extend(self.baselines.drain(known..));
        assumed
    }

    /// The last baseline without the settings of the legacy edits, and the result if the set overwrote those edits.
    pub(super) fn without_legacy(
        &mut self,
        inexact: &[Edit],
        without_rules: &TenantState,
    ) -> Vec<Baseline> {
        let mut legacy =
            Vec::from_iter(inexact.iter().filter(|it| it.entry.has_legacy_edit()).cloned());
        legacy.sort_by_key(|it| it.entry.seq);
        self.undo(&legacy, |edit, tenant| {
            edit.target.copy(without_rules, tenant);
            edit.target.restore(&FormerVersion::default(), tenant);
        });
        let Some(mut emptied) = self.baselines.pop_if(|_| !legacy.is_empty()) else {
            return Vec::new();
        };
        emptied.certainty = Certainty::WithoutLegacy;

        let mut tenant = self.result.clone();
        legacy.iter().for_each(|it| it.target.copy(&self.wanted, &mut tenant));
        vec![Baseline { tenant, ..emptied.clone() }, emptied]
    }

    /// An edit that has ended a route to unknown addresses. Any gain of a routed address might undo it.
    pub(super) fn unknown_route(&self, inexact: &[Edit]) -> Option<Suspect> {
        let routes = inexact.iter().filter(|Edit { entry, target, .. }| {
            matches!(target, EditTarget::Route(..))
                && (entry.key.detail == "prefix" || !target.is_in(&self.wanted))
        });
        let suspects = routes.map(|Edit { entry, .. }| Suspect {
            origin: entry.origin(self.shows_authors),
            is_legacy: entry.has_legacy_edit(),
        });
        suspects.min_by_key(|it| it.is_legacy)
    }
}
