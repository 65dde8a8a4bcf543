//! The control daemon's part of `cvlancli set`, `down` and `up`.

use super::Shared;
use super::operator::find_user;
use crate::preferences::{CtrlChange, CtrlPreferences, HostPreferences, HostRequest, Operator};
use cvlan_base::sync::agent_feature::VOUCH;
use cvlan_link::local::{Client, LocalError, Reply};
use cvlan_link::store::{Store, StoreError};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::time::Duration;
use tokio::time::timeout;
use uuid::Uuid;

/// A change waits for the disk, for `nft`, and perhaps for a large configuration before it.
pub(super) const CHANGE_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct StoredPreferences {
    values: CtrlPreferences,
    /// `CVLAN_OFFER_ROUTE`, as of the last start.
    offer_variable: Vec<IpNet>,
    /// The node that the machine was then.
    node: Uuid,
    /// See [`has_run_0_5`].
    has_run_0_5: bool,
}

fn read(store: &Store) -> Result<StoredPreferences, StoreError> {
    Ok(store.preferences()?.and_then(|json| serde_json::from_str(&json).ok()).unwrap_or_default())
}

fn write(store: &mut Store, stored: &StoredPreferences) -> Result<(), StoreError> {
    let json = serde_json::to_string(stored).map_err(|_| StoreError::Corrupt("preferences"))?;
    store.set_preferences(&json)
}

/// The offered routes follow their variable if it has changed since the last start, or the machine has a new node.
pub(super) fn load(
    store: &mut Store,
    node: Uuid,
    offer_variable: &[IpNet],
) -> Result<CtrlPreferences, StoreError> {
    let mut stored = read(store)?;
    if stored.offer_variable != offer_variable || stored.node != node {
        stored.node = node;
        stored.offer_variable = offer_variable.to_vec();
        stored.values.offer_routes = offer_variable.to_vec();
        write(store, &stored)?;
    }
    Ok(stored.values)
}

/// Returns true if the machine ran version 0.5 or later before its last upgrade. The state of `cvland` does not show that.
/// Call this before the first sync, which replaces the evidence.
pub(super) fn has_run_0_5(store: &mut Store) -> Result<bool, StoreError> {
    let mut stored = read(store)?;
    if store.needs_resync() && stored.has_run_0_5 != store.was_synced_with(VOUCH)? {
        stored.has_run_0_5 = !stored.has_run_0_5;
        write(store, &stored)?;
    }
    Ok(stored.has_run_0_5)
}

pub(super) async fn change(shared: &Shared, change: CtrlChange) -> Result<Reply, StoreError> {
    let operator = match change.operator {
        None => shared.preferences.borrow().operator.clone(),
        Some(name) if name.is_empty() => None,
        Some(name) => match find_user(&name).await {
            Some(uid) => Some(Operator { name, uid }),
            None => {
                return Ok(Reply::error(
                    "user_unknown",
                    format!("this machine has no user {name:?}"),
                ));
            }
        },
    };

    let mut store = shared.store.borrow_mut();
    let mut stored = read(&store)?;
    let offer_routes = change.offer_routes.unwrap_or_else(|| stored.values.offer_routes.clone());
    let values = CtrlPreferences { offer_routes, operator };
    if values != stored.values {
        tracing::info!(?values, "a user has changed the settings");
        stored.values = values.clone();
        write(&mut store, &stored)?;
        shared.preferences.send_replace(values);
        shared.settings_changed.notify_one();
    }
    Ok(Reply::json_response(&stored.values))
}

/// Returns `None` if the data daemon does not respond, and an error if it rejects the request.
pub(crate) async fn ask_cvland(
    socket: &Path,
    request: &HostRequest,
) -> Result<Option<HostPreferences>, LocalError> {
    let ask = async { Client::connect(socket).await?.query(request).await };
    match timeout(CHANGE_TIMEOUT, ask).await {
        Ok(Ok(preferences)) => Ok(Some(preferences)),
        Ok(Err(error @ LocalError::Rejected { .. })) => Err(error),
        Ok(Err(_)) | Err(_) => Ok(None),
    }
}
