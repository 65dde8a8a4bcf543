//! The access rules and routes that were recently replaced. With them, an agent that missed a change during a failover gets a
//! delta instead of a full map.

use crate::event::tenant_of;
use crate::id::{Seq, TenantId};
use crate::state::{State, TenantState};
use cvlan_proto::v1::{Event, event::Body};
use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use parking_lot::Mutex;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// Maximum number of replaced versions of a tenant. They share their unchanged rules and routes.
const REPLACED_MAX: usize = 128;
/// Maximum number of rules that only they hold.
const REPLACED_RULES_MAX: usize = 40_000;
/// Each version that agents resume from needs a preparation, so live agents stay within this many.
const RECENT_MAX: usize = 4;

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

#[derive(Clone)]
struct Replaced {
    version: Version,
    /// The first event of the entry that replaced it.
    end: Seq,
    /// The number of its rules that the next version lacks.
    own_rules: usize,
}

#[derive(Clone, Default)]
struct Versions {
    current: Option<Version>,
    /// Newest first.
    replaced: VecDeque<Replaced>,
}

impl Versions {
    fn replace(&mut self, next: Version, end: Seq) {
        let later = next.policy();
        if let Some(version) = self.current.replace(next) {
            let earlier = version.policy();
            let changes = earlier.rules.diff(&later.rules);
            let own_rules = changes.filter(|it| !matches!(it, DiffItem::Add(..))).count();
            self.replaced.push_front(Replaced { version, end, own_rules });
            self.replaced.truncate(self.count_within(REPLACED_MAX, REPLACED_RULES_MAX));
        }
    }

    /// The number of the newest replaced versions that both limits allow.
    fn count_within(&self, versions_max: usize, rules_max: usize) -> usize {
        let mut rules = 0;
        let within = self.replaced.iter().take(versions_max).take_while(|replaced| {
            rules += replaced.own_rules;
            rules <= rules_max
        });
        within.count()
    }

    fn position(&self, seq: Seq) -> Option<usize> {
        self.replaced.iter().position(|it| (it.version.access_revision()..it.end).contains(&seq))
    }
}

type Tenants = OrdMap<TenantId, Arc<Versions>>;

#[derive(Default)]
pub(super) struct History {
    /// Locked only to copy or swap it, so that no stream delays Raft's thread.
    tenants: Mutex<Tenants>,
    /// False until the first state is known.
    has_started: AtomicBool,
}

impl History {
    fn tenants(&self) -> Tenants {
        self.tenants.lock().clone()
    }

    /// Only the log's thread calls it.
    fn edit(&self, edit: impl FnOnce(&mut Tenants)) {
        let mut tenants = self.tenants();
        edit(&mut tenants);
        std::mem::swap(&mut *self.tenants.lock(), &mut tenants);
    }

    /// See [`super::SharedPeers::on_applied`]. Most events take no lock.
    pub(super) fn on_applied(&self, state: &State, events: &[Event]) {
        let has_started = self.has_started.swap(true, Relaxed);
        let Some(first) = events.first().filter(|_| has_started).map(|it| Seq(it.seq)) else {
            let tenants = state.tenants.values().filter(|tenant| tenant.access_revision() > Seq(0));
            let versions = tenants.map(|tenant| {
                let current = Some(version_of(tenant));
                (tenant.record.id, Arc::new(Versions { current, ..Versions::default() }))
            });
            return self.edit(|tenants| *tenants = versions.collect());
        };

        for event in events.iter().filter(|event| matches!(event.body, Some(Body::Tenant(_)))) {
            if !state.tenants.contains_key(&tenant_of(event)) {
                self.edit(|tenants| drop(tenants.remove(&tenant_of(event))));
            }
        }
        let ids: BTreeSet<TenantId> = events.iter().map(tenant_of).collect();
        let tenants = ids.iter().filter_map(|id| state.tenants.get(id));
        for tenant in tenants.filter(|tenant| tenant.access_revision() >= first) {
            self.edit(|tenants| {
                let versions = tenants.entry(tenant.record.id).or_default();
                Arc::make_mut(versions).replace(version_of(tenant), first);
            });
        }
    }

    /// Returns true if the version after the event `seq` is among the newest. It then outlasts the changes during a failover.
    pub(super) fn is_recent(&self, tenant: TenantId, seq: Seq) -> bool {
        self.tenants().get(&tenant).is_some_and(|known| {
            let recent = known.count_within(RECENT_MAX, REPLACED_RULES_MAX / 4);
            known.position(seq).is_some_and(|at| at < recent)
        })
    }

    /// The version after the event `seq`, if it has been replaced since and is still known.
    pub(super) fn at(&self, tenant: TenantId, seq: Seq) -> Option<Version> {
        let tenants = self.tenants();
        let known = tenants.get(&tenant)?;
        known.replaced.get(known.position(seq)?).map(|it| it.version.clone())
    }
}
