//! Removes what two rows of a result both count.
//!
//! One reporter may itemise a packet that another has folded, or has counted in an hour that began before a node changed. The rows
//! concerned never sum to more than their largest reporter's total, and the coarser row gives way.

use crate::conversation::Conversation;
use crate::describe::Party;
use crate::record::Counters;
use foldhash::HashMap;
use std::hash::Hash;

pub(crate) fn remove_overlaps(conversations: &mut Vec<Conversation>, parties: &[Party]) {
    let end = |index: usize| parties.get(index).map(|party| (party.end, party.cvlan));
    let pair = |it: &Conversation| (end(it.from), end(it.to), it.is_denied);
    conversations.sort_by_cached_key(|it| it.first_ms);
    remove_excess(conversations, |it| (pair(it), it.service), |_| true);
    remove_excess(conversations, pair, |it| it.service.is_folded);
    conversations.retain(|it| !it.service.is_folded || it.counters != Counters::default());
}

#[derive(Default)]
struct GroupTotals {
    shown: Counters,
    reported: [Counters; 3],
}

/// Takes each group's excess from its first rows that are coarse.
fn remove_excess<K: Hash + Eq>(
    rows: &mut [Conversation],
    group_of: impl Fn(&Conversation) -> K,
    is_coarse: impl Fn(&Conversation) -> bool,
) {
    let mut groups = HashMap::<K, GroupTotals>::default();
    for row in &*rows {
        let group = groups.entry(group_of(row)).or_default();
        group.shown = group.shown.sum(row.counters);
        group.reported.iter_mut().zip(row.sums).for_each(|(total, sum)| *total = total.sum(sum));
    }

    for row in rows.iter_mut().filter(|row| is_coarse(row)) {
        let Some(group) = groups.get_mut(&group_of(row)) else { continue };
        let largest = group.reported.into_iter().fold(Counters::default(), Counters::max);
        let kept = row.counters.without(group.shown.without(largest));
        group.shown = group.shown.without(row.counters.without(kept));
        row.counters = kept;
    }
}
