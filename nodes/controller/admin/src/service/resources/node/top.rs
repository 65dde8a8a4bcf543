//! Selects the nodes at the top of the web UI's list, so that it can show them before it has the
//! others. The order must match `machinesSort` and `machinesSplit` there, or the rows would move.

use cvlan_core::node::state::Attention;
use std::cmp::Ordering;

/// What determines a node's position in the list.
#[derive(Clone, Copy)]
pub(super) struct Rank<'a> {
    pub attention: Option<Attention>,
    pub name: &'a str,
}

impl Rank<'_> {
    fn group(self) -> u8 {
        match self.attention {
            Some(Attention::Faulty | Attention::Outage) => 0,
            Some(Attention::Degraded | Attention::ConfigOutdated) => 1,
            Some(Attention::PendingApproval) => 2,
            None => 3,
        }
    }

    fn precedes(self, other: Self) -> bool {
        let by_group = self.group().cmp(&other.group());
        by_group.then_with(|| compare_names(self.name, other.name)).is_lt()
    }
}

/// Returns the first `count` items by rank. Items of equal rank keep their order.
pub(super) fn select<'a, T>(items: impl Iterator<Item = (Rank<'a>, T)>, count: usize) -> Vec<T> {
    let mut top: Vec<(Rank<'a>, T)> = Vec::new();
    for (rank, item) in items {
        if top.len() < count || top.last().is_some_and(|(last, _)| rank.precedes(*last)) {
            let index = top.partition_point(|(other, _)| !rank.precedes(*other));
            top.insert(index, (rank, item));
            top.truncate(count);
        }
    }
    top.into_iter().map(|(_, item)| item).collect()
}

/// Natural order: `web-2` comes before `web-10`.
fn compare_names(left: &str, right: &str) -> Ordering {
    name_parts(left).cmp(name_parts(right))
}

/// The sort keys of a name's numbers and other bytes. Of two numbers, the longer one is greater.
fn name_parts(name: &str) -> impl Iterator<Item = (u8, usize, &[u8])> {
    let parts = name.as_bytes().chunk_by(|a, b| a.is_ascii_digit() && b.is_ascii_digit());
    parts.map(|part| {
        let class = part.first().copied().filter(|byte| !byte.is_ascii_digit()).unwrap_or(b'0');
        (class, part.len(), part)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn severity_comes_before_the_natural_order_of_names() {
        let ordered = [
            (Some(Attention::Outage), "y"),
            (Some(Attention::Faulty), "z"),
            (Some(Attention::ConfigOutdated), "w"),
            (Some(Attention::Degraded), "x"),
            (Some(Attention::PendingApproval), "v"),
            (None, "db"),
            (None, "db-2"),
            (None, "db-2a"),
            (None, "db-01"),
            (None, "db-10"),
            (None, "db-a"),
            (None, "db1"),
        ];
        let items = ordered.map(|(attention, name)| (Rank { attention, name }, name));
        for count in 0..=ordered.len() + 1 {
            let expected: Vec<&str> = ordered.iter().take(count).map(|(_, name)| *name).collect();
            assert_eq!(select(items.into_iter(), count), expected);
            assert_eq!(select(items.into_iter().rev(), count), expected);
        }
    }
}
