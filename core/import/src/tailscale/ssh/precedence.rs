//! Narrows an entry where a stricter entry would decide the login.
//!
//! Tailscale uses the first matching entry, and tries all `check` entries before any `accept`. Headscale takes the period
//! from the first `check` entry for the two nodes, whatever its accounts. In CVLAN the most permissive rule decides.

use crate::tailscale::ssh::entry::{Accounts, Entry, Nodes};
use cvlan_core::policy::rule::LIST_MAX;
use std::collections::BTreeSet;

/// The logins of one source, one destination and one word of `users`.
#[derive(Clone, Copy)]
pub(super) struct Logins<'e> {
    pub(super) from: &'e Nodes<'e>,
    pub(super) to: &'e Nodes<'e>,
    pub(super) accounts: Accounts<'e>,
}

/// The limits under which logins are allowed.
#[derive(Default)]
pub(super) struct Limits {
    pub(super) except: BTreeSet<String>,
    pub(super) to_except: BTreeSet<String>,
    pub(super) check_minutes: Option<u64>,
}

fn covers(end: &[Nodes<'_>], nodes: &Nodes<'_>) -> bool {
    end.iter().any(|it| it.covers(nodes))
}

/// The selectors that remove `end` from `nodes`; `None` if there are none, or if no node would remain.
fn exceptions(end: &[Nodes<'_>], nodes: &Nodes<'_>) -> Option<Vec<String>> {
    let overlapping = || end.iter().filter(|it| it.may_overlap(nodes));
    let is_possible = !covers(end, nodes) && overlapping().all(|it| it.is_exact);
    is_possible.then(|| overlapping().flat_map(|it| it.selectors.clone()).collect())
}

impl<'e> Logins<'e> {
    fn may_share_nodes(self, entry: &Entry<'_>) -> bool {
        entry.from.iter().any(|it| it.may_overlap(self.from))
            && entry.to.iter().any(|it| it.may_overlap(self.to))
    }

    pub(super) fn may_overlap(self, entry: &Entry<'_>) -> bool {
        self.may_share_nodes(entry) && entry.accounts.iter().any(|it| it.may_overlap(self.accounts))
    }

    /// Returns true if the entry's selectors and accounts lose none of these logins.
    pub(super) fn are_kept_by(self, entry: &Entry<'_>) -> bool {
        let keeps = |end: &[Nodes<'_>], nodes: &Nodes<'_>| {
            let mut overlapping = end.iter().filter(|it| it.may_overlap(nodes));
            overlapping.all(|it| (it.is_exact && nodes.is_exact) || it.selectors == nodes.selectors)
        };
        let mut accounts = entry.accounts.iter().filter(|it| it.may_overlap(self.accounts));
        keeps(&entry.from, self.from)
            && keeps(&entry.to, self.to)
            && accounts.all(|it| it.converted().is_some())
    }

    /// Limits that exclude the nodes of all these entries.
    fn avoid(self, entries: &[&Entry<'_>], check_minutes: Option<u64>) -> Option<Limits> {
        let mut limits = Limits { check_minutes, ..Limits::default() };
        for entry in entries {
            match exceptions(&entry.to, self.to) {
                Some(selectors) => limits.to_except.extend(selectors),
                None => limits.except.extend(exceptions(&entry.from, self.from)?),
            }
        }
        (limits.except.len().max(limits.to_except.len()) <= LIST_MAX).then_some(limits)
    }

    /// Returns true if `other` can decide one of these logins more strictly than `own`.
    pub(super) fn is_overruled(self, own: &Entry<'_>, other: &Entry<'_>) -> bool {
        let is_shorter =
            other.check_minutes.unwrap_or(u64::MAX) < own.check_minutes.unwrap_or(u64::MAX);
        let sets_period = own.check_minutes.is_some() && other.number < own.number;
        self.needs_recorder(own, other)
            || (is_shorter
                && (self.may_overlap(other) || (sets_period && self.may_share_nodes(other))))
    }

    fn needs_recorder(self, own: &Entry<'_>, other: &Entry<'_>) -> bool {
        let rank = |entry: &Entry<'_>| (entry.check_minutes.is_none(), entry.number);
        other.enforces_recorder && rank(other) < rank(own) && self.may_overlap(other)
    }

    /// The limits of each rule for these logins of `own`. `strict` has the entries with a check or an enforced recorder.
    pub(super) fn limit(self, own: &Entry<'_>, strict: &[&Entry<'_>]) -> Vec<Limits> {
        let overruling =
            Vec::from_iter(strict.iter().copied().filter(|it| self.is_overruled(own, it)));
        let outside = self.avoid(&overruling, own.check_minutes);

        // The rule of an overruling entry may already give all logins that were excluded.
        let covered_ends = |entry: &&Entry<'_>| {
            let has_account = entry.accounts.iter().any(|it| it.covers(self.accounts));
            let ends = [covers(&entry.from, self.from), covers(&entry.to, self.to)];
            ends.iter()
                .filter(|is_covered| **is_covered && has_account && !entry.is_skipped)
                .count()
        };
        let is_complete = match outside {
            Some(_) => overruling.iter().all(|entry| covered_ends(entry) > 0),
            None => overruling.iter().any(|entry| covered_ends(entry) == 2),
        };
        let inside = if is_complete { None } else { self.with_shortest_check(own, strict) };
        outside.into_iter().chain(inside).collect()
    }

    fn with_shortest_check(self, own: &Entry<'_>, strict: &[&Entry<'_>]) -> Option<Limits> {
        let nearby = strict.iter().copied().filter(|it| self.may_share_nodes(it));
        let (refusing, checking): (Vec<_>, Vec<_>) =
            nearby.partition(|it| it.check_minutes == Some(0) || self.needs_recorder(own, it));
        self.avoid(&refusing, Some(checking.iter().filter_map(|it| it.check_minutes).min()?))
    }

    pub(super) fn combine(
        [sources, destinations]: [&'e [Nodes<'e>]; 2],
        accounts: &'e [Accounts<'e>],
    ) -> impl Iterator<Item = Self> {
        let pairs =
            sources.iter().flat_map(move |from| destinations.iter().map(move |to| (from, to)));
        let pairs =
            pairs.filter(|(from, to)| !from.selectors.is_empty() && !to.selectors.is_empty());
        pairs.flat_map(move |(from, to)| {
            accounts.iter().map(move |it| Self { from, to, accounts: *it })
        })
    }
}
