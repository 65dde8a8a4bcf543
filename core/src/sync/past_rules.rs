//! The access rules that were recently replaced. With them, an agent that missed a change of the rules during a failover gets a
//! delta instead of a full map.

use crate::event::tenant_of;
use crate::id::{Seq, TenantId};
use crate::policy::rule::Policy;
use crate::state::State;
use cvlan_proto::v1::{Event, event::Body};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// Maximum number of replaced policies of a tenant. They share their unchanged rules.
const REPLACED_MAX: usize = 16;
/// Maximum number of rules in them, which bounds the memory if they share none.
const REPLACED_RULES_MAX: usize = 40_000;

#[derive(Debug, Default)]
struct TenantRules {
    current: Option<Arc<Policy>>,
    /// Each policy with the event that replaced it, newest first.
    replaced: VecDeque<(Arc<Policy>, Seq)>,
}

impl TenantRules {
    fn replace(&mut self, next: Option<Arc<Policy>>, event: Seq) {
        let previous = std::mem::replace(&mut self.current, next);
        // Of several changes in one batch, only the policy before the first is known.
        if let Some(previous) = previous.filter(|it| it.revision < event) {
            self.replaced.push_front((previous, event));
            self.replaced.truncate(REPLACED_MAX);

            let mut rules = 0;
            self.replaced.retain(|(policy, _)| {
                rules += policy.rules.len();
                rules <= REPLACED_RULES_MAX
            });
        }
    }
}

/// `None` until the first state is known.
#[derive(Debug, Default)]
pub(super) struct PastRules(Option<BTreeMap<TenantId, TenantRules>>);

impl PastRules {
    /// See [`super::SharedPeers::on_applied`].
    pub(super) fn on_applied(&mut self, state: &State, events: &[Event]) {
        let Some(tenants) = self.0.as_mut().filter(|_| !events.is_empty()) else {
            let tenants = state.tenants.iter().filter_map(|(id, tenant)| {
                Some((
                    *id,
                    TenantRules {
                        current: Some(tenant.rules()?.clone()),
                        ..TenantRules::default()
                    },
                ))
            });
            self.0 = Some(tenants.collect());
            return;
        };

        for event in
            events.iter().filter(|it| matches!(it.body, Some(Body::Policy(_) | Body::Tenant(_))))
        {
            let id = tenant_of(event);
            match state.tenants.get(&id) {
                Some(tenant) => {
                    tenants.entry(id).or_default().replace(tenant.rules().cloned(), Seq(event.seq))
                }
                None => drop(tenants.remove(&id)),
            }
        }
    }

    /// Returns true if the rules after the event `seq` are within the newest quarter of both limits. They then outlast the
    /// changes during a failover.
    pub(super) fn is_recent(&self, tenant: TenantId, seq: Seq) -> bool {
        let Some(known) = self.0.as_ref().and_then(|all| all.get(&tenant)) else { return false };
        let mut rules = 0;
        let mut recent = known.replaced.iter().take(REPLACED_MAX / 4).take_while(|(policy, _)| {
            rules += policy.rules.len();
            rules <= REPLACED_RULES_MAX / 4
        });
        recent.any(|(policy, end)| (policy.revision..*end).contains(&seq))
    }

    /// The tenant's rules after the event `seq`, if they have been replaced since and are still known.
    pub(super) fn at(&self, tenant: TenantId, seq: Seq) -> Option<Arc<Policy>> {
        let replaced = &self.0.as_ref()?.get(&tenant)?.replaced;
        let (policy, _) =
            replaced.iter().find(|(policy, end)| (policy.revision..*end).contains(&seq))?;
        Some(policy.clone())
    }
}
