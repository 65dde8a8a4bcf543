//! The leader's job that announces and records the expiry of node keys.

use crate::service::resources::oidc::is_reachable;
use cvlan_core::id::ProviderId;
use cvlan_core::node::NodeCommand;
use cvlan_core::node::authorization::{EXPIRIES_MAX, expiring_nodes, providers_to_probe};
use cvlan_core::rules::LEVEL_9;
use cvlan_core::{Command, Meta};
use cvlan_runtime::base::clock::now_ms;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::service::App;
use futures_util::future::join_all;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Interval between checks while a provider is unreachable, or after an error.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// Records all expiries that are due. Returns true if it postponed any.
pub async fn expire_keys(app: &App) -> Result<bool, Problem> {
    let (head, now_ms) = (app.log.head(), now_ms());
    let state = &head.state;
    let providers = providers_to_probe(state, now_ms);
    let mut probes = Vec::new();
    for provider in providers.iter().filter_map(|id| state.providers.get(id)) {
        probes.push(async move { (!is_reachable(app, provider).await).then_some(provider.id) });
    }
    let unreachable: BTreeSet<ProviderId> = join_all(probes).await.into_iter().flatten().collect();
    let mut commands = Vec::new();
    for tenant in state.tenants.values() {
        for ids in expiring_nodes(state, tenant, now_ms, &unreachable).chunks(EXPIRIES_MAX) {
            commands.push(NodeCommand::Expire { tenant: tenant.record.id, ids: ids.to_vec() });
        }
        if head.feature_level >= LEVEL_9 && tenant.keys_to_announce(now_ms).next().is_some() {
            commands.push(NodeCommand::AnnounceExpiries { tenant: tenant.record.id });
        }
    }
    for command in commands {
        app.command(Meta::default(), Command::Node(command)).await?;
    }
    Ok(!unreachable.is_empty())
}

/// Runs until it is dropped, and acts while this member is the leader.
pub async fn run_expiry(app: Arc<App>) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        if !app.log.is_leader() {
            continue;
        }
        match expire_keys(&app).await {
            Ok(false) => continue,
            Ok(true) => tracing::warn!(
                "an identity provider is unreachable, so the expiry of its users' keys is \
                 postponed; retrying"
            ),
            Err(problem) => {
                tracing::info!(code = problem.code, detail = %problem.detail, "failed to record expired keys")
            }
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}
