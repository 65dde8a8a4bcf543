//! Shares each [`PeerVisibility`] among the streams of its CVLAN.
//!
//! An entry lives as long as a stream uses it, so any number of tenants fit. Each CVLAN has its own lock.

use super::{PeerVisibility, Viewer};
use crate::id::{CvlanId, Epoch, Seq};
use crate::policy::compiled::Compiled;
use crate::policy::rule::Policy;
use crate::state::{CvlanState, TenantState};
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};
use std::time::Duration;

/// Number of the newest entries that stay without a stream, for polling and reconnecting agents.
const RETAINED_MAX: usize = 16;

/// A CVLAN's lock is held for longer only while an entry is computed.
const LOOKUP_TIMEOUT: Duration = Duration::from_micros(100);

/// The inputs of [`Compiled`]: the log, and the revisions of the CVLAN's rules and routes.
type RulesKey = (Epoch, Seq, Seq);
/// The inputs of a [`PeerVisibility`]: its rules, the last edit of groups, tags, owners and addresses, the set of machines,
/// and the viewer.
pub(crate) type Key = (RulesKey, Seq, Option<(usize, Seq)>, Viewer);
/// The entries of one CVLAN, oldest first.
type Entries = Mutex<Vec<(Key, Weak<PeerVisibility>)>>;

/// Shared by all streams of a controller.
#[derive(Debug, Default)]
pub(crate) struct VisibilityCache {
    cvlans: Mutex<Cvlans>,
    retained: Mutex<VecDeque<Arc<PeerVisibility>>>,
}

#[derive(Debug, Default)]
struct Cvlans {
    entries: BTreeMap<CvlanId, Arc<Entries>>,
    /// Unused CVLANs are removed when there are more than this.
    sweep_above: usize,
}

impl Cvlans {
    fn entries_of(&mut self, cvlan: CvlanId) -> Arc<Entries> {
        if self.entries.len() > self.sweep_above {
            self.entries.retain(|_, entries| {
                Arc::get_mut(entries)
                    .is_none_or(|it| it.get_mut().iter().any(|(_, it)| it.strong_count() > 0))
            });
            self.sweep_above = 2 * self.entries.len();
        }
        self.entries.entry(cvlan).or_default().clone()
    }
}

/// What a visibility is computed from.
#[derive(Clone, Copy)]
pub(crate) struct Inputs<'a> {
    epoch: Epoch,
    /// They have the machines.
    tenant: &'a TenantState,
    cvlan: &'a CvlanState,
    viewer: Viewer,
    policy: &'a Policy,
    /// It has the routes and the routers.
    routes: &'a TenantState,
    routes_revision: Seq,
    /// The revision of an earlier version of the rules and routes.
    version: Option<Seq>,
}

impl<'a> Inputs<'a> {
    pub(crate) fn new(
        epoch: Epoch,
        (tenant, cvlan): (&'a TenantState, &'a CvlanState),
        policy: &'a Policy,
        viewer: Viewer,
    ) -> Self {
        let routes_revision = cvlan.routes_revision;
        Self {
            epoch,
            tenant,
            cvlan,
            viewer,
            policy,
            routes: tenant,
            routes_revision,
            version: None,
        }
    }

    /// The same machines under a version of the tenant's rules and routes that has been replaced since; `None` if that had the
    /// default rules.
    pub(crate) fn under(self, earlier: &'a TenantState) -> Option<Self> {
        let version =
            Some(earlier.access_revision()).filter(|it| *it < self.tenant.access_revision())?;
        Some(Self {
            policy: earlier.rules()?,
            routes: earlier,
            routes_revision: self.routes_revision.min(earlier.routes_revision),
            version: Some(version),
            ..self
        })
    }

    pub(crate) fn key(&self) -> Key {
        let edited = self.tenant.policy.as_ref().map(|policy| policy.edited).unwrap_or_default();
        let rules = (self.epoch, self.policy.revision, self.routes_revision);
        match self.version {
            // Any later set of machines serves, because a delta has every machine that changed after the version's end.
            Some(version) => (rules, version, None, self.viewer),
            None => (rules, edited, Some(self.cvlan.scope.membership_version()), self.viewer),
        }
    }
}

impl VisibilityCache {
    /// Returns true if [`Self::get`] would neither compute nor wait.
    pub(crate) fn has(&self, inputs: Inputs<'_>) -> bool {
        let key = inputs.key();
        let entries = self.cvlans.lock().entries_of(inputs.cvlan.record.id);
        let entries = entries.try_lock_for(LOOKUP_TIMEOUT);
        entries.is_some_and(|all| {
            all.iter().any(|(cached, it)| *cached == key && it.strong_count() > 0)
        })
    }

    pub(crate) fn get(&self, inputs: Inputs<'_>) -> Arc<PeerVisibility> {
        let Inputs { tenant, cvlan, viewer, policy, routes, .. } = inputs;
        let key = inputs.key();
        let entries = self.cvlans.lock().entries_of(cvlan.record.id);
        // The lock is held while computing, so that concurrent callers share the result.
        let mut entries = entries.lock();
        let newest = |matches: &dyn Fn(&Key) -> bool| {
            entries.iter().rev().filter(|(key, _)| matches(key)).find_map(|(_, it)| it.upgrade())
        };
        if let Some(visibility) = newest(&|cached| *cached == key) {
            return visibility;
        }

        let visibility = Arc::new(match newest(&|cached| cached.0 == key.0) {
            Some(earlier) => earlier.updated((tenant, cvlan), viewer),
            None => {
                let compiled = Arc::new(Compiled::of(routes, cvlan, policy));
                PeerVisibility::of((tenant, cvlan), compiled, viewer)
            }
        });
        entries.retain(|(_, it)| it.strong_count() > 0);
        entries.push((key, Arc::downgrade(&visibility)));
        drop(entries);

        self.retain(visibility.clone());
        visibility
    }

    fn retain(&self, visibility: Arc<PeerVisibility>) {
        let mut retained = self.retained.lock();
        let evicted = (retained.len() == RETAINED_MAX).then(|| retained.pop_front());
        retained.push_back(visibility);
        // Freeing a large entry takes milliseconds.
        drop(retained);
        drop(evicted);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{cvlan, cvlan_create, given, tenant};

    #[test]
    fn entries_live_while_they_are_used_and_few_live_longer() {
        let mut w = given();
        for n in 100..200 {
            w.ok(cvlan_create(1, n, &format!("c{n}"), &format!("10.{n}.0.0/24"), ""));
        }
        let cache = VisibilityCache::default();
        let tenant = &w.state.tenants[&tenant(1)];
        let get = |n| {
            let scope = (&**tenant, &*tenant.cvlans[&cvlan(n)]);
            cache.get(Inputs::new(Epoch([1; 16]), scope, &tenant.policy(), Viewer::Filtering))
        };

        let used = Vec::from_iter((100..200).map(get));
        assert!((100..200).zip(&used).all(|(n, used)| Arc::ptr_eq(&get(n), used)));

        let unused = Vec::from_iter(used.into_iter().map(|it| Arc::downgrade(&it)));
        assert_eq!(unused.iter().filter_map(Weak::upgrade).count(), RETAINED_MAX);
    }
}
