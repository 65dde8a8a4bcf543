//! A row of a query's result.
//!
//! Up to three nodes report the same packets. Each counter is the largest of their sums, so nothing counts twice, a gap at
//! one end is filled by the other, and neither end can lower the other's numbers.

use crate::record::{Counters, Record, Service};

#[derive(Clone, Debug, PartialEq)]
pub struct Conversation {
    /// Indexes of parties.
    pub from: usize,
    pub to: usize,
    pub service: Service,
    pub is_denied: bool,
    pub counters: Counters,
    pub first_ms: u64,
    pub last_ms: u64,
    /// The number of the rule that last decided it.
    pub(crate) rule: u32,
    /// The sum of each vantage.
    pub(crate) sums: [Counters; 3],
    /// A bit for each vantage that has reported IPv6, and for each that has reported IPv4 or an unknown family.
    pub(crate) ipv6_vantages: u8,
    pub(crate) other_vantages: u8,
}

impl Conversation {
    /// Each reporter's own numbers.
    pub fn reports(&self) -> impl Iterator<Item = Counters> {
        self.sums.into_iter().filter(|sum| *sum != Counters::default())
    }

    /// A bit for each vantage that has reported it.
    pub fn vantages(&self) -> u8 {
        self.ipv6_vantages | self.other_vantages
    }

    pub(crate) fn add(&mut self, record: &Record, is_ipv6: bool) {
        let vantages = if is_ipv6 { &mut self.ipv6_vantages } else { &mut self.other_vantages };
        *vantages |= 1 << record.vantage as u8;
        if let Some(sum) = self.sums.get_mut(record.vantage as usize) {
            *sum = sum.sum(record.counters);
            self.counters = self.counters.max(*sum);
        }
        self.first_ms = self.first_ms.min(record.time.since_ms);
        if (record.time.until_ms, record.key.rule) > (self.last_ms, self.rule) {
            self.last_ms = record.time.until_ms;
            self.rule = record.key.rule;
        }
    }
}
