//! The controller's background jobs.

use crate::cluster::membership_reconciler::{self, Reconciler};
use crate::cluster::tree_head_signer;
use crate::http::challenge;
use crate::http::peer::certificates;
use crate::process::config::Options;
use crate::security::ca::Live;
use crate::service::{
    App, acme, api_key, archive, backup, ca, disk, partition, policy, presence, rollout, sinks,
    step_ca, takeover, token, warnings,
};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;

/// Certificates that are renewed while they are in use.
pub struct Certificates {
    /// The certificate of this member's listeners.
    pub server: Arc<Live>,
    /// The host names and addresses that it covers.
    pub names: Vec<String>,
    /// The certificate that this member presents to other members.
    pub member: Arc<Live>,
    /// The certificate for browsers, if one is configured.
    pub public: Option<Arc<Live>>,
}

/// Starts all jobs. Each runs until it is aborted.
pub fn start(app: &Arc<App>, options: &Options, shown: Certificates) -> Vec<JoinHandle<()>> {
    let Certificates { server, names, member, public } = shown;
    let reconciler = Reconciler {
        log: app.log.clone(),
        keys: app.security.keys.clone(),
        transport: app.peers.transport.clone(),
        cluster_keys: app.security.cluster_keys.clone(),
        waiting: app.peers.waiting.clone(),
    };
    let signer = (app.peers.tree_head_signer.clone(), app.peers.voters.clone());
    let mut jobs = vec![
        tokio::spawn(membership_reconciler::keep(reconciler)),
        tokio::spawn(tree_head_signer::keep(signer.0, signer.1)),
        tokio::spawn(certificates::renew(app.clone(), server, names, member)),
        tokio::spawn(token::keep(app.clone())),
        tokio::spawn(api_key::keep(app.clone())),
        tokio::spawn(ca::keep(app.clone())),
        tokio::spawn(step_ca::keep(app.clone())),
        tokio::spawn(presence::report(app.clone())),
        tokio::spawn(presence::expire(app.clone(), options.presence_expiry)),
        tokio::spawn(takeover::keep(app.clone())),
        tokio::spawn(policy::keep(app.clone())),
        tokio::spawn(rollout::run_rollouts(app.clone())),
        tokio::spawn(partition::watch(app.clone(), options.presence_expiry)),
        tokio::spawn(disk::watch(app.clone())),
        tokio::spawn(warnings::watch(app.clone())),
    ];
    for sink in &app.copies.sinks {
        let (ca, certificate) = (options.sink_ca.clone(), options.sink_certificate.clone());
        let (data, tls) = (options.data_dir.clone(), sinks::TlsFiles { ca, certificate });
        jobs.push(tokio::spawn(sinks::feed(app.clone(), sink.clone(), data, tls)));
    }
    if let Some(folder) = options.history_export.clone() {
        let every = Duration::from_millis(options.log_limits.history_check_ms);
        jobs.push(tokio::spawn(archive::keep(app.clone(), folder, every)));
    }
    if let Some(schedule) = options.backup.clone() {
        jobs.push(tokio::spawn(backup::keep(app.clone(), schedule)));
    }
    if let Some((files, public)) = options.certificate.clone().zip(public) {
        jobs.push(tokio::spawn(files.keep(public)));
    }
    if let Some(page) = &app.security.page {
        jobs.push(tokio::spawn(challenge::keep(app.clone(), page.clone())));
        jobs.push(tokio::spawn(acme::keep(app.clone(), page.clone())));
    }
    jobs
}
