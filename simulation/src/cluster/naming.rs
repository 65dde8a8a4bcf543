//! Clients that address resources by name, as users do. The API resolves a name in the receiving
//! member's state and sends a command with the resulting id.
//!
//! ```text
//! create x ─► rename it to y ─► create another x ─► delete "x", asked of a leader that was paused: which one goes?
//! ```
//! Many resources share a few names, so the names move often. The ledger checks that the modified
//! resource had the name at some time between the request and the change.

use super::client::user_actor;
use super::machine::{CallOutcome, RunningMember};
use super::{CALL_TIMEOUT, Cluster};
use crate::ledger::Lookup;
use crate::runtime::sleep_us;
use cvlan_core::cvlan::CvlanCommand;
use cvlan_core::generator::Rng;
use cvlan_core::id::{CommandId, CvlanId, TenantId};
use cvlan_core::{Command, CommandEnvelope, Meta, State};
use cvlan_raft::Head;
use std::sync::Arc;

/// Number of names that move between CVLANs.
const NAMES: u64 = 3;

impl Cluster {
    /// Runs one such client until fault injection stops.
    pub(super) async fn naming_client(self: Arc<Self>) {
        // A script reuses a name right after a rename, which a follower may not have applied yet.
        let mut vacated_name = None;
        while !self.is_calm() && !self.is_over() {
            if vacated_name.is_none() {
                sleep_us(self.draw(4_000_000)).await;
            }
            let name = vacated_name.take().unwrap_or_else(|| self.random_name());
            let Some(up) = self.random_member() else { continue };
            let since = self.ledger.highest();
            let Some(head) = self.lookup_head(&up).await else { continue };
            let Some(tenant_state) = head.state.tenants.values().next() else { continue };
            let tenant = tenant_state.record.id;
            let cvlan = tenant_state.cvlan_find(&name).map(|cvlan| cvlan.record.id);
            let command = Command::Cvlan(self.cvlan_command_for(tenant, cvlan, &name));
            let is_rename = matches!(command, Command::Cvlan(CvlanCommand::Update { .. }));
            let id = CommandId(Rng(self.draw(u64::MAX)).uuid());
            let mut command = CommandEnvelope { meta: Meta { id, ..Meta::default() }, command };
            if let Some(actor) = user_actor(&head.state, &command) {
                command.meta.actor = actor;
            }
            if self.write_once(&up, command).await
                && let Some(cvlan) = cvlan
            {
                self.count(|c| c.increment("lookups"));
                vacated_name = is_rename.then(|| name.clone());
                self.ledger.record_lookup(Lookup { command: id, tenant, name, cvlan, since });
            }
        }
    }

    fn random_name(&self) -> String {
        format!("x{}", self.draw(NAMES))
    }

    /// Creates the CVLAN if it does not exist; otherwise renames or deletes it.
    fn cvlan_command_for(
        &self,
        tenant: TenantId,
        cvlan: Option<CvlanId>,
        name: &str,
    ) -> CvlanCommand {
        match cvlan {
            Some(id) if self.one_in(3) => CvlanCommand::Delete { tenant, id },
            Some(id) => CvlanCommand::Update { tenant, id, name: Some(self.random_name()) },
            None => {
                let mut rng = Rng(self.draw(u64::MAX));
                CvlanCommand::Create {
                    tenant,
                    id: CvlanId(rng.uuid()),
                    name: name.to_owned(),
                    ipv4: String::new(),
                    ipv6: String::new(),
                    global_id: rng.bytes(),
                }
            }
        }
    }

    /// Returns the state in which names are resolved, the same one that the API uses.
    async fn lookup_head(&self, up: &RunningMember) -> Option<Arc<Head<State>>> {
        let stale = self.setup.stale_lookup;
        let call = up.call(CALL_TIMEOUT, move |member| async move {
            if stale { Ok(member.head()) } else { member.confirmed_head().await }
        });
        match call.await {
            CallOutcome::Done(head) => head.ok(),
            CallOutcome::Exited | CallOutcome::TimedOut => None,
        }
    }
}
