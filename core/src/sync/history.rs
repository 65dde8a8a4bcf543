//! The access rules and routes that were recently replaced. With them, an agent that missed a change during a failover gets a
//! delta instead of a full map.

use crate::event::tenant_of;
use crate::id::{Seq, TenantId};
use crate::state::{State, TenantState};
use cvlan_proto::v1::{Event, event::Body};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// Maximum number of replaced versions of a tenant. They share their unchanged rules and routes.
const REPLACED_MAX: usize = 16;
/// Maximum number of rules in their distinct policies, which bounds the memory if those share none.
const REPLACED_RULES_MAX: usize = 40_000;

/// The part of a tenant that rules are compiled from. Its only nodes are the routers, or it would pin every node's past.
pub(super) type Version = Arc<TenantState>;

fn version_of(tenant: &TenantState) -> Version {
    let routers = tenant.routes.values().filter_map(|route| tenant.nodes.get(&route.via));
    Arc::new(TenantState {
        nodes: routers.map(|node| (node.id, node.clone())).collect(),
        groups: tenant.groups.clone(),
        routes: tenant.routes.clone(),
        route_prefixes: tenant.route_prefixes.clone(),
        route_machines: tenant.route_machines.clone(),
        routes_revision: tenant.routes_revision,
        policy: tenant.policy.clone(),
        ..TenantState::new(tenant.record.clone())
    })
}

/// The event at which the rules or the routes last changed.
fn revision(tenant: &TenantState) -> Seq {
    tenant.routes_revision.max(tenant.policy.as_ref().map(|it| it.revision).unwrap_or_default())
}

#[derive(Default)]
struct Versions {
    current: Option<Version>,
    /// Each version with the first event of the entry that replaced it, newest first.
    replaced: VecDeque<(Version, Seq)>,
}

impl Versions {
    fn replace(&mut self, next: Version, event: Seq) {
        if let Some(previous) = self.current.replace(next) {
            self.replaced.push_front((previous, event));
            self.replaced.truncate(self.count_within(REPLACED_MAX, REPLACED_RULES_MAX));
        }
    }

    /// The number of the newest replaced versions that both limits allow.
    fn count_within(&self, versions_max: usize, rules_max: usize) -> usize {
        let mut rules = 0;
        let mut counted = None;
        let within = self.replaced.iter().take(versions_max).take_while(|(version, _)| {
            if let Some(policy) = &version.policy
                && counted.replace(policy.revision) != Some(policy.revision)
            {
                rules += policy.rules.len();
            }
            rules <= rules_max
        });
        within.count()
    }

    fn position(&self, seq: Seq) -> Option<usize> {
        self.replaced.iter().position(|(version, end)| (revision(version)..*end).contains(&seq))
    }
}

#[derive(Default)]
pub(super) struct History {
    tenants: Mutex<BTreeMap<TenantId, Versions>>,
    /// False until the first state is known.
    has_started: AtomicBool,
}

impl History {
    /// See [`super::SharedPeers::on_applied`]. Most events take no lock.
    pub(super) fn on_applied(&self, state: &State, events: &[Event]) {
        let has_started = self.has_started.swap(true, Relaxed);
        let Some(first) = events.first().filter(|_| has_started).map(|it| Seq(it.seq)) else {
            let tenants = state.tenants.values().filter(|tenant| revision(tenant) > Seq(0));
            let versions = tenants.map(|tenant| {
                let current = Some(version_of(tenant));
                (tenant.record.id, Versions { current, ..Versions::default() })
            });
            *self.tenants.lock() = versions.collect();
            return;
        };

        for event in events.iter().filter(|event| matches!(event.body, Some(Body::Tenant(_)))) {
            if !state.tenants.contains_key(&tenant_of(event)) {
                self.tenants.lock().remove(&tenant_of(event));
            }
        }
        let ids: BTreeSet<TenantId> = events.iter().map(tenant_of).collect();
        let tenants = ids.iter().filter_map(|id| state.tenants.get(id));
        for tenant in tenants.filter(|tenant| revision(tenant) >= first) {
            let version = version_of(tenant);
            self.tenants.lock().entry(tenant.record.id).or_default().replace(version, first);
        }
    }

    /// Returns true if the version after the event `seq` is within the newest quarter of both limits. It then outlasts the
    /// changes during a failover.
    pub(super) fn is_recent(&self, tenant: TenantId, seq: Seq) -> bool {
        self.tenants.lock().get(&tenant).is_some_and(|known| {
            let recent = known.count_within(REPLACED_MAX / 4, REPLACED_RULES_MAX / 4);
            known.position(seq).is_some_and(|at| at < recent)
        })
    }

    /// The version after the event `seq`, if it has been replaced since and is still known.
    pub(super) fn at(&self, tenant: TenantId, seq: Seq) -> Option<Version> {
        let tenants = self.tenants.lock();
        let known = tenants.get(&tenant)?;
        known.replaced.get(known.position(seq)?).map(|(version, _)| version.clone())
    }
}
