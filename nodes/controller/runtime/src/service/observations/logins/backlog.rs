//! The records whose newest totals are not in the store yet.

use super::attempt::Share;
use cvlan_core::id::TenantId;
use cvlan_core::name::plural;
use cvlan_proto::v1::LoginRecord;
use std::collections::HashMap;

/// Maximum number of records of each share.
pub(super) const BACKLOG_MAX: usize = 5_000;

#[derive(Clone)]
pub(super) struct Unstored {
    pub share: Share,
    pub record: LoginRecord,
}

#[derive(Default)]
struct Queue {
    by_id: HashMap<String, LoginRecord>,
    /// The attempts that did not fit, since this process started.
    dropped: usize,
}

#[derive(Default)]
pub(super) struct Backlog {
    queues: HashMap<Share, Queue>,
    /// The last write to the store failed.
    pub is_failing: bool,
}

impl Backlog {
    pub fn insert(&mut self, Unstored { share, record }: Unstored) {
        let queue = self.queues.entry(share).or_default();
        if queue.by_id.len() < BACKLOG_MAX || queue.by_id.contains_key(&record.id) {
            queue.by_id.insert(record.id.clone(), record);
        } else {
            queue.dropped += 1;
        }
    }

    /// Removes the records that have not changed during their write.
    pub fn remove_stored(&mut self, stored: &[Unstored]) {
        for Unstored { share, record } in stored {
            if let Some(queue) = self.queues.get_mut(share)
                && queue.by_id.get(&record.id) == Some(record)
            {
                queue.by_id.remove(&record.id);
            }
        }
        self.queues.retain(|_, queue| !queue.by_id.is_empty() || queue.dropped > 0);
    }

    fn queues_of(&self, tenant: Option<TenantId>) -> impl Iterator<Item = (&Share, &Queue)> {
        self.queues.iter().filter(move |(share, _)| tenant.is_none_or(|id| id == share.tenant))
    }

    /// `None` selects all tenants.
    pub fn records(&self, tenant: Option<TenantId>) -> impl Iterator<Item = Unstored> {
        self.queues_of(tenant).flat_map(|(share, queue)| {
            queue.by_id.values().map(|record| Unstored { share: *share, record: record.clone() })
        })
    }

    pub fn count(&self, tenant: Option<TenantId>) -> usize {
        self.queues_of(tenant).map(|(_, queue)| queue.by_id.len()).sum()
    }

    pub fn warnings(&self, tenant: Option<TenantId>) -> Vec<String> {
        let mut warnings = Vec::new();
        let waiting = self.count(tenant);
        if self.is_failing && waiting > 0 {
            warnings.push(format!(
                "This controller cannot store logins, and has {} only in memory. Check its disk before you restart it.",
                plural(waiting, "record")
            ));
        }

        let dropped = self.queues_of(tenant).map(|(_, queue)| queue.dropped).sum();
        if dropped > 0 {
            warnings.push(format!(
                "This controller lost up to {} while it could not store logins.",
                plural(dropped, "attempt")
            ));
        }
        warnings
    }
}
