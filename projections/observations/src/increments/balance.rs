//! Counts a conversation's packets once, although up to three vantages report them.
//!
//! Traffic is emitted at its first report, and becomes credit of the other vantages. Their reports consume that credit before
//! they emit anything. So the emitted sum always equals a vantage's own sum plus its credit.

use super::stored::Numbers;
use crate::describe::Part;
use crate::record::{Counters, Vantage};
use crate::time::DAY_MS;
use cvlan_base::flows::{Family, HOUR_MS};

/// Maximum difference between the times that two vantages give to a packet.
const SKEW_MAX_MS: u64 = 5 * 60_000;

pub(super) struct Balance {
    /// By vantage: the older credit, and that of the last hour. A vantage that has lost records never uses its credit up, and
    /// that must not absorb later traffic.
    credits: [[Credit; 2]; 3],
    /// For a day after a report without a family, credit of either family matches. That report may have used the wrong one.
    pooled_until_ms: u64,
}

#[derive(Default)]
struct Credit {
    /// It includes traffic of unknown family.
    ipv4: Counters,
    ipv6: Counters,
    /// The last packet that another vantage has reported. Later traffic is new, so a reporter that falls silent hides nothing.
    /// The credit stays, because an earlier report may still arrive.
    until_ms: u64,
}

impl Credit {
    /// The family's own credit, then that of the other family.
    fn by_family(&mut self, family: Option<Family>) -> [&mut Counters; 2] {
        match family {
            Some(Family::Ipv4) | None => [&mut self.ipv4, &mut self.ipv6],
            Some(Family::Ipv6) => [&mut self.ipv6, &mut self.ipv4],
        }
    }
}

impl Balance {
    pub fn from_numbers(mut numbers: Numbers) -> Self {
        let pooled_until_ms = numbers.pop();
        let mut pop = |_| Credit {
            ipv4: numbers.pop_counters(),
            ipv6: numbers.pop_counters(),
            until_ms: numbers.pop(),
        };
        let credits = std::array::from_fn(|_| std::array::from_fn(&mut pop));
        Self { credits, pooled_until_ms }
    }

    pub fn to_numbers(&self) -> Numbers {
        let mut numbers = Numbers::default();
        for credit in self.credits.iter().flatten().rev() {
            numbers.push(credit.until_ms);
            numbers.push_counters(credit.ipv6);
            numbers.push_counters(credit.ipv4);
        }
        numbers.push(self.pooled_until_ms);
        numbers
    }

    /// Returns the share of a record's growth that no other vantage has reported.
    pub fn add(&mut self, growth: &Part) -> Counters {
        if growth.family.is_none() {
            self.pooled_until_ms = self.pooled_until_ms.max(growth.time.until_ms + DAY_MS);
        }
        let families = if growth.time.since_ms < self.pooled_until_ms { 2 } else { 1 };

        let mut new = growth.counters;
        let own = self.credits.get_mut(growth.vantage as usize).into_iter().flatten();
        for credit in own.filter(|credit| growth.time.since_ms <= credit.until_ms + SKEW_MAX_MS) {
            for stored in credit.by_family(growth.family).into_iter().take(families) {
                (*stored, new) = (stored.without(new), new.without(*stored));
            }
        }

        for (vantage, [older, credit]) in Vantage::ALL.into_iter().zip(&mut self.credits) {
            if vantage != growth.vantage {
                if growth.time.until_ms / HOUR_MS > credit.until_ms / HOUR_MS {
                    let Credit { ipv4, ipv6, until_ms } = std::mem::take(credit);
                    *older =
                        Credit { ipv4: older.ipv4.sum(ipv4), ipv6: older.ipv6.sum(ipv6), until_ms };
                }
                credit.until_ms = credit.until_ms.max(growth.time.until_ms);
                let [stored, _] = credit.by_family(growth.family);
                *stored = stored.sum(new);
            }
        }
        new
    }
}
