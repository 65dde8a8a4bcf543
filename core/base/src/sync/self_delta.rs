//! Deltas of a machine's own entry, whose rules and prefixes can be thousands of times the size of a change.
//!
//! The entry is a small *head* and four lists. A delta has the new head, and edits each list by position: a rule's number
//! is not unique among compiled rules. A checksum of each list proves that both ends edit the same one.

use crate::sync::agent_feature::SELF_DELTA;
use cvlan_proto::{Message, v1};
use sha2::{Digest as _, Sha256};
use std::cell::LazyCell;
use std::collections::HashMap;
use std::mem::take;

/// The first 8 bytes of the SHA-256 of an encoded message.
pub type Digest = u64;

pub fn digest(message: &impl Message) -> Digest {
    let hash = Sha256::digest(message.encode_to_vec());
    hash.first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes))
}

/// Combines digests in their order.
pub fn list_checksum(digests: impl IntoIterator<Item = Digest>) -> u64 {
    const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;
    let add = |sum: u64, digest: Digest| (sum.rotate_left(23) ^ digest).wrapping_mul(MULTIPLIER);
    digests.into_iter().fold(1, add)
}

/// The lists of an entry.
#[derive(Debug, Default)]
pub struct SelfLists {
    pub rules: Vec<v1::AccessRule>,
    pub subnet_rules: Vec<v1::AccessRule>,
    pub subnet_prefixes: Vec<v1::AccessPrefix>,
    pub prefixes: Vec<String>,
}

impl SelfLists {
    /// Leaves the head.
    pub fn take_from(own: &mut v1::Self_) -> Self {
        let prefixes = own.prefixes.take().map(Vec::from).unwrap_or_default();
        let mut lists = Self { prefixes, ..Self::default() };
        if let Some(access) = &mut own.access {
            lists.rules = take(&mut access.rules);
            if let Some(subnets) = &mut access.subnets {
                lists.subnet_rules = take(&mut subnets.rules);
                lists.subnet_prefixes = take(&mut subnets.prefixes);
            }
        }
        lists
    }

    pub fn joined_with(self, mut head: v1::Self_) -> v1::Self_ {
        head.prefixes = (!self.prefixes.is_empty()).then(|| self.prefixes.into());
        if let Some(access) = &mut head.access {
            access.rules = self.rules;
            if let Some(subnets) = &mut access.subnets {
                subnets.rules = self.subnet_rules;
                subnets.prefixes = self.subnet_prefixes;
            }
        }
        head
    }

    fn checksums(&self) -> [u64; 4] {
        [
            list_checksum(self.rules.iter().map(digest)),
            list_checksum(self.subnet_rules.iter().map(digest)),
            list_checksum(self.subnet_prefixes.iter().map(digest)),
            list_checksum(self.prefixes.iter().map(digest)),
        ]
    }
}

/// Identifies an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SelfChecksum {
    pub head: Digest,
    /// In the order of [`SelfLists`].
    pub lists: [u64; 4],
}

impl SelfChecksum {
    pub fn of(mut own: v1::Self_) -> Self {
        let lists = SelfLists::take_from(&mut own).checksums();
        Self { head: digest(&own), lists }
    }

    /// Its entry in `Hello.features`.
    pub fn to_feature(self) -> String {
        let lists = self.lists.map(|sum| format!("{sum:x}")).join(".");
        format!("{SELF_DELTA}={:x}.{lists}", self.head)
    }

    /// `None` for any other feature.
    pub fn of_feature(feature: &str) -> Option<Self> {
        let mut sums = feature.strip_prefix(SELF_DELTA)?.strip_prefix('=')?.split('.');
        let mut next = || u64::from_str_radix(sums.next()?, 16).ok();
        Some(Self { head: next()?, lists: [next()?, next()?, next()?, next()?] })
    }
}

/// Returns the edits that turn one list into the other, and the indexes in `after` of the items that they add.
pub fn diff_lists(before: &[Digest], after: &[Digest]) -> (Vec<v1::ListEdit>, Vec<usize>) {
    let positions = LazyCell::new(|| before.iter().zip(0..).collect::<HashMap<_, usize>>());
    let mut edits = Vec::<v1::ListEdit>::new();
    let mut added = Vec::new();
    let mut next = 0;
    for (index, digest) in after.iter().enumerate() {
        let found = match before.get(next) {
            Some(expected) if expected == digest => Some(next),
            Some(_) => positions.get(digest).copied().filter(|at| *at > next),
            None => None,
        };
        match (found, edits.last_mut()) {
            (Some(at), Some(last)) if at == next && last.added == 0 => last.kept += 1,
            (Some(at), _) => {
                edits.push(v1::ListEdit { removed: (at - next) as u32, kept: 1, added: 0 })
            }
            (None, Some(last)) => last.added += 1,
            (None, None) => edits.push(v1::ListEdit { removed: 0, kept: 0, added: 1 }),
        }
        match found {
            Some(at) => next = at + 1,
            None => added.push(index),
        }
    }
    (edits, added)
}

/// `None` if an edit needs more items than there are.
fn edit_list<T>(before: Vec<T>, edits: &[v1::ListEdit], added: Vec<T>) -> Option<Vec<T>> {
    let mut before = before.into_iter();
    let mut added = added.into_iter();
    let mut after = Vec::new();
    for edit in edits {
        let length = after.len() + edit.kept as usize + edit.added as usize;
        before.by_ref().take(edit.removed as usize).for_each(drop);
        after.extend(before.by_ref().take(edit.kept as usize));
        after.extend(added.by_ref().take(edit.added as usize));
        if after.len() != length {
            return None;
        }
    }
    Some(after)
}

/// Returns the new entry; `None` if the delta is not for this one.
pub fn apply_self_delta(mut own: v1::Self_, delta: v1::SelfDelta) -> Option<v1::Self_> {
    let before = SelfLists::take_from(&mut own);
    if list_checksum(before.checksums()) != delta.base {
        return None;
    }

    let mut head = delta.self_?;
    let added = SelfLists::take_from(&mut head);
    let after = SelfLists {
        rules: edit_list(before.rules, &delta.rules, added.rules)?,
        subnet_rules: edit_list(before.subnet_rules, &delta.subnet_rules, added.subnet_rules)?,
        subnet_prefixes: edit_list(
            before.subnet_prefixes,
            &delta.subnet_prefixes,
            added.subnet_prefixes,
        )?,
        prefixes: edit_list(before.prefixes, &delta.prefixes, added.prefixes)?,
    };
    Some(after.joined_with(head))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;

    fn own(prefixes: &[&str]) -> v1::Self_ {
        let prefixes = Vec::from_iter(prefixes.iter().map(|text| (*text).to_owned()));
        let rule = v1::AccessRule { number: 1, name: "a".into(), ..Default::default() };
        let access = v1::AccessRules { rules: vec![rule], ..Default::default() };
        let head = v1::Self_ { name: "laptop".into(), access: Some(access), ..Default::default() };
        v1::Self_ { prefixes: Some(prefixes.into()), ..head }
    }

    #[test]
    fn edits_turn_any_list_into_any_other() {
        let mut rng = Rng(85);
        for _ in 0..2_000 {
            let [before, after] =
                [(); 2].map(|()| Vec::from_iter((0..rng.below(12)).map(|_| rng.below(8))));
            let (edits, added) = diff_lists(&before, &after);
            let added = added.iter().map(|at| after[*at]).collect();
            assert_eq!(edit_list(before.clone(), &edits, added), Some(after), "{before:?}");
        }
    }

    #[test]
    fn a_small_change_of_a_long_list_is_a_small_edit() {
        let before = Vec::from_iter(0..1_000);
        let mut after = before.clone();
        after[300] = 2_000;
        after.remove(700);
        let (edits, added) = diff_lists(&before, &after);
        assert_eq!((edits.len(), added), (3, vec![300]));
    }

    #[test]
    fn a_delta_applies_only_to_its_base_and_within_its_lists() {
        let before = own(&["10.1.0.0/16"]);
        let delta = |kept, added| v1::SelfDelta {
            base: list_checksum(SelfChecksum::of(before.clone()).lists),
            self_: Some(own(&["10.2.0.0/16"])),
            rules: vec![v1::ListEdit { kept: 1, ..Default::default() }],
            prefixes: vec![v1::ListEdit { removed: 0, kept, added }],
            ..Default::default()
        };
        let after = own(&["10.1.0.0/16", "10.2.0.0/16"]);
        assert_eq!(apply_self_delta(before.clone(), delta(1, 1)), Some(after));
        assert_eq!(apply_self_delta(own(&["10.3.0.0/16"]), delta(1, 1)), None);
        assert_eq!(apply_self_delta(before.clone(), delta(2, 1)), None);
        assert_eq!(apply_self_delta(before.clone(), delta(1, u32::MAX)), None);
    }

    /// Agents and controllers of different versions compare these values.
    #[test]
    fn the_checksum_is_stable_and_survives_the_hello() {
        let checksum = SelfChecksum::of(own(&["10.1.0.0/16"]));
        assert_eq!(
            checksum.to_feature(),
            "self-delta=ed9dd7c136221777.52e03200f3c8277b.1.1.75104b6086863d23"
        );
        assert_eq!(SelfChecksum::of_feature(&checksum.to_feature()), Some(checksum));
        for other in ["self-delta", "self-delta=1.2", "self-delta=x.1.1.1.1", "prefixes=1"] {
            assert_eq!(SelfChecksum::of_feature(other), None, "{other}");
        }
    }
}
