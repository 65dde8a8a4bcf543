//! The background jobs of the runtime that need no settings.

use crate::base::task::spawn;
use crate::service::App;
use crate::service::agents::app_maps;
use crate::service::agents::failover;
use crate::service::maintenance::certificates::step_ca;
use crate::service::maintenance::disk;
use crate::service::observations::logins;
use crate::service::observations::{erasure, maintenance, replication, subjects};
use crate::service::sinks;
use std::sync::Arc;
use tokio::task::JoinHandle;

/// Each job runs until it is aborted.
pub fn start(app: &Arc<App>) -> Vec<JoinHandle<()>> {
    vec![
        spawn(logins::run_flusher(app.clone())),
        spawn(step_ca::run_refresh(app.clone())),
        spawn(app_maps::run(app.clone())),
        spawn(failover::run_failover(app.clone())),
        spawn(disk::watch(app.clone())),
        spawn(subjects::run(app.clone())),
        spawn(erasure::run(app.clone())),
        spawn(replication::run(app.clone())),
        spawn(maintenance::run(app.clone())),
        spawn(sinks::run_ledger_cleanup(app.clone())),
        spawn(sinks::webhook::tenants::run(app.clone())),
        spawn(sinks::webhook::url_key::run_recording(app.clone())),
    ]
}
