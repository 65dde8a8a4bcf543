//! The machines, vrouters and learners that have asked this member for a certificate, and wait for a readmission.
//!
//! An entry lasts as long as its cause. After a restart, the agents' retries add the entries again.

use crate::base::clock::now_ms;
use cvlan_core::State;
use cvlan_core::crypto::readmission::Applicant;
use cvlan_core::id::{NodeId, VRouterId};
use cvlan_core::sync::network_map::node_view;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use uuid::Uuid;

/// Maximum number of applicants that get a warning of their own.
const NAMED_MAX: usize = 10;

/// Only the holder of a registered key from before the upgrade can add an entry, which bounds the map.
#[derive(Default)]
pub struct RefusedRenewals(Mutex<BTreeMap<Uuid, RefusedRenewal>>);

pub struct RefusedRenewal {
    pub applicant: Applicant,
    /// The SHA-256 of the key that the applicant has proved.
    pub key: Option<[u8; 32]>,
}

impl RefusedRenewals {
    /// Returns true for an applicant's first refusal.
    pub fn add(&self, refused: RefusedRenewal) -> bool {
        self.0.lock().insert(refused.applicant.id, refused).is_none()
    }

    pub fn warnings(&self, state: &State) -> Vec<String> {
        let mut entries = self.0.lock();
        entries.retain(|_, it| it.applicant.needs_readmission(&state.system, now_ms()));
        let mut all = entries.values().filter_map(|it| it.warning(state));
        let mut warnings: Vec<_> = all.by_ref().take(NAMED_MAX).collect();
        let more = all.count();
        warnings.extend((more > 0).then(|| {
            format!(
                "more machines, vrouters or learners wait for `cvlanctl cluster readmit`: {more}"
            )
        }));
        warnings
    }
}

impl RefusedRenewal {
    /// `None` if the applicant was disabled, removed or replaced. An online node was refused only for an old copy of its state.
    fn warning(&self, state: &State) -> Option<String> {
        let id = self.applicant.id;
        let learner = state.members.values().find(|member| member.id.uuid() == id);
        let (subject, verb) = match (learner, state.vrouters.get(&VRouterId(id))) {
            (Some(learner), _) => (format!("controller {}", learner.name), "remove"),
            (None, Some(vrouter)) => {
                if state.vrouter_proto(vrouter).online() {
                    return None;
                }
                (format!("vrouter {}", vrouter.name), "remove")
            }
            (None, None) => {
                let view = node_view(state, NodeId(id)).ok()?;
                let key = view.node.enrolment.as_ref().map(|it| it.csr_key_hash);
                if key != self.key || state.presence(view.node.id).is_some_and(|it| it.online) {
                    return None;
                }
                (format!("machine {} of {}", view.node.name, view.tenant.record.slug), "disable")
            }
        };
        Some(format!(
            "{subject} is refused and receives no revocations, because its certificate was too old \
             before the upgrade to 0.6; run `cvlanctl cluster readmit {id}`, or {verb} it if it was lost"
        ))
    }
}
