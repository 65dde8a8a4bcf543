//! The tenants' public zones: nodes publish ACME challenges in them, and this controller's name server answers for them.
//!
//! ```text
//!  node ─► publish_challenge ─► log ─► state ◄─ reply ◄─ name_server, once the leader has confirmed the state ◄─ the CA's resolver
//! ```

pub mod check_challenge;
pub mod name_server;
pub mod reply;
mod udp;

use crate::base::problem::Problem;
use crate::service::App;
use check_challenge::CheckChallenges;
use cvlan_core::dns::NameCommand;
use cvlan_core::id::TenantId;
use cvlan_core::rules::LEVEL_11;
use cvlan_core::state::Node;
use cvlan_core::{Actor, Command, Meta};
use cvlan_proto::v1;
use cvlan_raft::liveness::leaderless_reason;
use http::StatusCode;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use tokio::time::Instant;

/// The local state of this controller's zones.
pub struct Zones {
    pub has_name_server: bool,
    pub check_challenges: CheckChallenges,
    /// Why the name server does not listen on an address.
    faults: Mutex<BTreeMap<SocketAddr, String>>,
    /// Each tenant's last check of its delegation. The lock is held while a check runs.
    pub checks: Mutex<BTreeMap<TenantId, Arc<tokio::sync::Mutex<Option<LastCheck>>>>>,
}

pub struct LastCheck {
    pub finished: Instant,
    /// The tenant's revision.
    pub revision: u64,
    pub result: v1::ZoneCheck,
}

impl Zones {
    pub fn new(has_name_server: bool) -> Self {
        Self {
            has_name_server,
            check_challenges: CheckChallenges::default(),
            faults: Mutex::default(),
            checks: Mutex::default(),
        }
    }

    pub fn faults(&self) -> Vec<String> {
        self.faults.lock().values().cloned().collect()
    }
}

/// Returns once the challenge is committed. Every name server then serves it, or reports a failure.
pub async fn publish_challenge(
    app: &App,
    node: &Node,
    source: IpAddr,
    request: v1::AcmeChallengeRequest,
) -> Result<(), Problem> {
    app.require_level(LEVEL_11)?;
    // After 503, the hook tries the next controller. The leader does not take a learner's word for the caller.
    app.security.cluster_keys.require_voter(&app.log)?;
    if let Some(cause) = leaderless_reason(&app.log.status(), &app.log.head().members) {
        return Err(Problem::retry_later(StatusCode::SERVICE_UNAVAILABLE, "no_leader", cause, 1));
    }
    let actor = Actor::Node(node.id, node.name.to_string());
    let meta = Meta { actor, source: source.to_string(), ..Meta::default() };
    let command = NameCommand::Challenge { node_key: node.wg_key, request };
    app.command(meta, Command::Name(command)).await.map(drop)
}
