//! Records rejected machines: counted by cause, written to this member's log output, and the latest
//! per tenant kept in memory.
//!
//! A tenant sees a rejection only if it signed the token, so outsiders cannot flood its list.

use crate::service::{App, Output};
use cvlan_core::State;
use cvlan_core::id::TenantId;
use cvlan_core::state::TenantState;
use cvlan_proto::v1;
use cvlan_raft::Head;
use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

/// Maximum number of rejections retained across all tenants.
pub const KEPT_MAX: usize = 4_096;
/// Maximum number of rejections retained per tenant.
pub const KEPT_SHARE: usize = 128;
/// Maximum length, in characters, of each field that a machine reports about itself.
const SAID_MAX: usize = 128;

/// The latest rejections, oldest first.
#[derive(Default)]
pub struct Refusals(Mutex<VecDeque<(TenantId, v1::Refusal)>>);

impl Refusals {
    /// Records a rejection. At a limit, evicts the tenant's oldest entry or else the oldest
    /// overall.
    pub fn add(&self, tenant: TenantId, mut refusal: v1::Refusal) {
        for said in [&mut refusal.hostname, &mut refusal.os, &mut refusal.agent_version] {
            *said = said.chars().filter(|c| !c.is_control()).take(SAID_MAX).collect();
        }
        let mut kept = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let own = kept.iter().filter(|(of, _)| *of == tenant).count();
        if own >= KEPT_SHARE
            && let Some(oldest) = kept.iter().position(|(of, _)| *of == tenant)
        {
            kept.remove(oldest);
        } else if kept.len() >= KEPT_MAX {
            kept.pop_front();
        }
        kept.push_back((tenant, refusal));
    }

    /// The latest rejections across all tenants, newest first.
    pub fn newest(&self, limit: usize) -> Vec<v1::Refusal> {
        let kept = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        kept.iter().rev().take(limit).map(|(_, refusal)| refusal.clone()).collect()
    }

    /// A tenant's rejections, newest first.
    pub fn of(&self, tenant: TenantId, limit: usize) -> Vec<v1::Refusal> {
        let kept = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let own = kept.iter().rev().filter(|(of, _)| *of == tenant);
        own.take(limit).map(|(_, refusal)| refusal.clone()).collect()
    }
}

/// Lists this member's latest rejections of a tenant's machines.
pub fn list(
    app: &App,
    head: &Head<State>,
    home: &TenantState,
    limit: usize,
) -> Output<v1::RefusalList> {
    Output::read(head, v1::RefusalList { items: app.refusals.of(home.record.id, limit) })
}

#[cfg(test)]
mod tests {
    use crate::service::refusals::*;
    use uuid::Uuid;

    #[test]
    fn a_tenant_keeps_its_newest_and_takes_no_others_place() {
        let refusals = Refusals::default();
        let tenant = |n| TenantId(Uuid::from_u128(n));
        let refusal = |code: usize| v1::Refusal {
            code: code.to_string(),
            hostname: format!("a\u{1b}[2J{}", "b".repeat(500)),
            ..v1::Refusal::default()
        };
        refusals.add(tenant(1), refusal(0));
        for n in 1..KEPT_SHARE + 10 {
            refusals.add(tenant(2), refusal(n));
        }
        let codes =
            |of, limit| refusals.of(of, limit).into_iter().map(|r| r.code).collect::<Vec<_>>();
        assert_eq!(codes(tenant(1), 9), ["0"]);
        assert_eq!(
            codes(tenant(2), 2),
            [(KEPT_SHARE + 9).to_string(), (KEPT_SHARE + 8).to_string()]
        );
        assert_eq!(codes(tenant(2), usize::MAX).len(), KEPT_SHARE);
        let said = refusals.of(tenant(1), 1).remove(0).hostname;
        assert!(said.len() == SAID_MAX && !said.contains('\u{1b}'), "{said:?}");
        for n in 0..KEPT_MAX as u128 {
            refusals.add(tenant(n + 10), refusal(0));
        }
        assert!(codes(tenant(1), 9).is_empty());
        assert_eq!(refusals.0.lock().unwrap().len(), KEPT_MAX);
    }
}
