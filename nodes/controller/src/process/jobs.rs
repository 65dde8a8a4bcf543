//! The controller's background jobs.

use crate::cluster::membership_reconciler::{self, Reconciler};
use crate::cluster::tree_head_signer;
use crate::http::challenge;
use crate::http::peer::certificates;
use crate::process::config::Options;
use crate::security::ca::LiveCertificate;
use crate::service::agents::{partition, presence};
use crate::service::delivery::{archive, backup, sinks};
use crate::service::history::change::pending;
use crate::service::maintenance::certificates::{acme, ca, step_ca};
use crate::service::maintenance::{disk, warnings};
use crate::service::observations::{maintenance, replication, subjects};
use crate::service::resources::gateway::failover;
use crate::service::resources::node::expiry;
use crate::service::resources::{api_key, ephemeral, rollout, token, user_details};
use crate::service::{App, policy};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;

/// Certificates that are renewed while they are in use.
pub struct Certificates {
    /// The certificate of this member's listeners.
    pub server: Arc<LiveCertificate>,
    /// The host names and addresses that it covers.
    pub names: Vec<String>,
    /// The certificate that this member presents to other members.
    pub member: Arc<LiveCertificate>,
    /// The certificate for browsers, if one is configured.
    pub public: Option<Arc<LiveCertificate>>,
}

/// Starts all jobs. Each runs until it is aborted.
pub fn start(app: &Arc<App>, options: &Options, certs: Certificates) -> Vec<JoinHandle<()>> {
    let Certificates { server, names, member, public } = certs;
    let reconciler = Reconciler {
        log: app.log.clone(),
        keys: app.security.keys.clone(),
        transport: app.peers.transport.clone(),
        cluster_keys: app.security.cluster_keys.clone(),
        waiting: app.peers.waiting.clone(),
    };
    let signer = (app.peers.tree_head_signer.clone(), app.peers.voters.clone());
    let mut jobs = vec![
        tokio::spawn(membership_reconciler::run_reconciler(reconciler)),
        tokio::spawn(tree_head_signer::run_checkpoint_signing(signer.0, signer.1)),
        tokio::spawn(certificates::renew(app.clone(), server, names, member)),
        tokio::spawn(token::run_sweeper(app.clone())),
        tokio::spawn(expiry::run_expiry(app.clone())),
        tokio::spawn(api_key::run_maintenance(app.clone())),
        tokio::spawn(crate::service::resources::totp::run_recorder(app.clone())),
        tokio::spawn(crate::service::observations::logins::run_flusher(app.clone())),
        tokio::spawn(ca::run_retirement(app.clone())),
        tokio::spawn(step_ca::run_refresh(app.clone())),
        tokio::spawn(crate::service::agents::app_maps::run(app.clone())),
        tokio::spawn(presence::report(app.clone())),
        tokio::spawn(presence::expire(app.clone(), options.presence_expiry)),
        tokio::spawn(ephemeral::run_removal(app.clone(), options.ephemeral_timeout)),
        tokio::spawn(failover::run_failover(app.clone())),
        tokio::spawn(policy::run_expiry(app.clone())),
        tokio::spawn(crate::service::history::change::ledger::run_completion(app.clone())),
        tokio::spawn(crate::service::resources::route_approval::run_approvals(app.clone())),
        tokio::spawn(pending::run_timers(app.clone())),
        tokio::spawn(rollout::run_rollouts(app.clone())),
        tokio::spawn(partition::watch(app.clone(), options.presence_expiry)),
        tokio::spawn(disk::watch(app.clone())),
        tokio::spawn(subjects::run(app.clone())),
        tokio::spawn(replication::run(app.clone())),
        tokio::spawn(maintenance::run(app.clone())),
        tokio::spawn(warnings::watch(app.clone())),
        tokio::spawn(sinks::webhook::tenants::run(app.clone())),
        tokio::spawn(sinks::webhook::url_key::run_recording(app.clone())),
    ];
    for sink in &app.copies.sinks {
        let (ca, certificate) = (options.sink_ca.clone(), options.sink_certificate.clone());
        let (data, tls) = (options.data_dir.clone(), sinks::TlsFiles { ca, certificate });
        jobs.push(tokio::spawn(sinks::feed(app.clone(), sink.clone(), data, tls)));
    }
    if let Some(interval) = options.login_report_interval {
        jobs.push(tokio::spawn(user_details::run_login_reports(app.clone(), interval)));
    }
    if let Some(dir) = options.history_export.clone() {
        let every = Duration::from_millis(options.log_limits.history_check_ms);
        jobs.push(tokio::spawn(archive::run_archiver(app.clone(), dir, every)));
    }
    if let Some(schedule) = options.backup.clone() {
        jobs.push(tokio::spawn(backup::run_schedule(app.clone(), schedule)));
    }
    if let Some((files, public)) = options.certificate.clone().zip(public) {
        jobs.push(tokio::spawn(files.run_reload(public)));
    }
    if let Some(page) = &app.security.web_cert {
        jobs.push(tokio::spawn(challenge::serve_challenges(app.clone(), page.clone())));
        jobs.push(tokio::spawn(acme::run_renewal(app.clone(), page.clone())));
    }
    jobs
}
