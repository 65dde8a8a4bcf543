//! Records rejected machines: counted by cause, written to this member's log output, and the latest
//! per tenant kept in memory.
//!
//! A tenant sees a rejection only if it signed the token, so outsiders cannot flood its list.
//! Outsiders can cause refused token exchanges, which therefore have a limit of their own.

use crate::service::{App, Output};
use cvlan_core::auth::access::{Permission, permit};
use cvlan_core::id::TenantId;
use cvlan_core::state::TenantState;
use cvlan_core::{Actor, State};
use cvlan_proto::v1;
use cvlan_raft::Head;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Maximum number of rejections retained across all tenants.
pub const ENTRIES_MAX: usize = 4_096;
/// Maximum number of rejections retained per tenant.
pub const ENTRIES_PER_TENANT_MAX: usize = 128;
/// Maximum length, in characters, of each field that a machine reports about itself.
const FIELD_CHARS_MAX: usize = 128;
/// An app retries more often, so an older rejection has ended.
const FOR_APPS_LIFETIME: Duration = Duration::from_secs(300);

#[derive(Default)]
pub struct Refusals {
    /// The latest rejections, oldest first.
    entries: Mutex<VecDeque<(TenantId, v1::Refusal)>>,
    /// The latest rejection that concerns the apps of all tenants. It names no client.
    for_apps: Mutex<Option<(Instant, v1::Refusal)>>,
}

impl Refusals {
    pub fn set_for_apps(&self, refusal: v1::Refusal) {
        *self.for_apps.lock() = Some((Instant::now(), refusal));
    }

    /// Records a rejection. At a limit, evicts the tenant's oldest entry or else the oldest
    /// overall.
    pub fn add(&self, tenant: TenantId, mut refusal: v1::Refusal) {
        for field in [&mut refusal.hostname, &mut refusal.os, &mut refusal.agent_version] {
            *field = field.chars().filter(|c| !c.is_control()).take(FIELD_CHARS_MAX).collect();
        }
        let mut entries = self.entries.lock();
        let is_alike = |(of, other): &(TenantId, v1::Refusal)| {
            *of == tenant && other.trust.is_some() == refusal.trust.is_some()
        };
        let own = entries.iter().filter(|entry| is_alike(entry)).count();
        if own >= ENTRIES_PER_TENANT_MAX
            && let Some(oldest) = entries.iter().position(is_alike)
        {
            entries.remove(oldest);
        } else if entries.len() >= ENTRIES_MAX {
            entries.pop_front();
        }
        entries.push_back((tenant, refusal));
    }

    /// The latest rejections across all tenants, newest first.
    pub fn newest(&self, limit: usize) -> Vec<v1::Refusal> {
        let entries = self.entries.lock();
        entries.iter().rev().take(limit).map(|(_, refusal)| refusal.clone()).collect()
    }

    /// A tenant's rejections, newest first.
    pub fn of(&self, tenant: TenantId, limit: usize) -> Vec<v1::Refusal> {
        let entries = self.entries.lock();
        let own = entries.iter().rev().filter(|(of, _)| *of == tenant);
        own.take(limit).map(|(_, refusal)| refusal.clone()).collect()
    }
}

/// Lists this member's latest rejections of a tenant's machines. Refused exchanges show a trust's
/// claims, so only callers who may read trusts get them.
pub fn list(
    app: &App,
    head: &Head<State>,
    actor: &Actor,
    tenant: &TenantState,
    limit: usize,
) -> Output<v1::RefusalList> {
    let reads_trusts = permit(&head.state, actor, Permission::UsersRead, tenant.record.id).is_ok();
    let mut all = app.refusals.of(tenant.record.id, usize::MAX);
    let recent =
        app.refusals.for_apps.lock().clone().filter(|(at, _)| at.elapsed() < FOR_APPS_LIFETIME);
    if let Some((_, refusal)) = recent.filter(|_| !tenant.app_cvlans.is_empty()) {
        let seconds = |it: &v1::Refusal| it.time.map(|time| time.seconds);
        all.insert(all.partition_point(|it| seconds(it) > seconds(&refusal)), refusal);
    }
    let items =
        all.into_iter().filter(|it| reads_trusts || it.trust.is_none()).take(limit).collect();
    Output::read(head, v1::RefusalList { items })
}

#[cfg(test)]
mod tests {
    use crate::service::agents::refusals::*;
    use uuid::Uuid;

    #[test]
    fn tenant_evicts_only_its_own_oldest_entries() {
        let refusals = Refusals::default();
        let tenant = |n| TenantId(Uuid::from_u128(n));
        let refusal = |code: usize| v1::Refusal {
            code: code.to_string(),
            hostname: format!("a\u{1b}[2J{}", "b".repeat(500)),
            ..v1::Refusal::default()
        };
        refusals.add(tenant(1), refusal(0));
        for n in 1..ENTRIES_PER_TENANT_MAX + 10 {
            refusals.add(tenant(2), refusal(n));
        }
        let codes =
            |of, limit| refusals.of(of, limit).into_iter().map(|r| r.code).collect::<Vec<_>>();
        assert_eq!(codes(tenant(1), 9), ["0"]);
        assert_eq!(
            codes(tenant(2), 2),
            [(ENTRIES_PER_TENANT_MAX + 9).to_string(), (ENTRIES_PER_TENANT_MAX + 8).to_string()]
        );
        assert_eq!(codes(tenant(2), usize::MAX).len(), ENTRIES_PER_TENANT_MAX);
        let field = refusals.of(tenant(1), 1).remove(0).hostname;
        assert!(field.len() == FIELD_CHARS_MAX && !field.contains('\u{1b}'), "{field:?}");
        for n in 0..ENTRIES_MAX as u128 {
            refusals.add(tenant(n + 10), refusal(0));
        }
        assert!(codes(tenant(1), 9).is_empty());
        assert_eq!(refusals.entries.lock().len(), ENTRIES_MAX);
    }
}
