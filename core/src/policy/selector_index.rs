//! Finds the rules that match a class by its few labels, instead of trying every rule.

use crate::policy::access::{Class, Label, Sides, unpack_labels};
use crate::policy::classes::Bits;
use cvlan_proto::v1::AccessRule;
use foldhash::HashMap;

/// The rules that have one selector, in `from`, `to`, `except` and `toExcept`.
type Uses = [Vec<usize>; 4];

#[derive(Debug)]
pub(super) struct SelectorIndex {
    /// The distinct selectors, by their first label.
    selectors: HashMap<Option<Label>, HashMap<Vec<u8>, Uses>>,
    /// The uses of `any`, which matches every class.
    universal: [Bits; 4],
}

impl SelectorIndex {
    pub(super) fn of(rules: &[AccessRule]) -> Self {
        let mut selectors: HashMap<_, HashMap<Vec<u8>, Uses>> = HashMap::default();
        for (at, rule) in rules.iter().enumerate() {
            let Some((from, to)) = rule.from.as_ref().zip(rule.to.as_ref()) else { continue };
            let lists = [&from.any_of, &to.any_of, &from.except, &to.except];
            for (list, listed) in lists.into_iter().enumerate() {
                for selector in listed {
                    let similar = selectors.entry(unpack_labels(selector).next()).or_default();
                    if let Some(uses) = similar.entry(selector.clone()).or_default().get_mut(list) {
                        uses.push(at);
                    }
                }
            }
        }

        let mut universal = [(); 4].map(|()| Bits::with_capacity(rules.len()));
        for uses in selectors.remove(&None).unwrap_or_default().values() {
            insert_uses(&mut universal, uses);
        }
        Self { selectors, universal }
    }

    /// Equals `Access::sides`.
    pub(super) fn sides(&self, class: &Class) -> Sides {
        let mut matched = self.universal.clone();
        let keys = class.labels().map(Some);
        for (selector, uses) in keys.filter_map(|key| self.selectors.get(&key)).flatten() {
            if unpack_labels(selector).all(|required| class.labels().any(|it| it == required)) {
                insert_uses(&mut matched, uses);
            }
        }

        let [mut from, mut to, not_from, not_to] = matched;
        from.remove(&not_from);
        to.remove(&not_to);
        Sides { from, to }
    }
}

fn insert_uses(matched: &mut [Bits; 4], uses: &Uses) {
    for (bits, rules) in matched.iter_mut().zip(uses) {
        rules.iter().for_each(|at| bits.insert(*at));
    }
}
