//! Sends heartbeats, which tell the controllers which vrouters can host shared gateways.
//!
//! ```text
//!  every second: POST /vrouter/alive ─► where the peers of gateways are that another vrouter may take over, and
//!                                       which gateways this one cannot play
//!                                    ◄─ where the peers of gateways are that this one may take over
//! ```

use crate::common::{Common, reachable};
use crate::gateway::Gateway;
use crate::gateways::{RunningGateways, play_shared_gateways};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cvlan_core::state::WgKey;
use cvlan_link::controller::{ControllerError, ControllerUrl};
use cvlan_link::store::StoreError;
use cvlan_proto::v1::{PeerEndpoint, VRouterAliveRequest};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use uuid::Uuid;

const EVERY: Duration = Duration::from_secs(1);
/// Delay before trying the next controller after a failure, and between the parts of a long report.
const NEXT: Duration = Duration::from_millis(200);
/// A controller that takes longer is treated as down.
const ANSWER_MAX: Duration = Duration::from_secs(1);
/// If no controller is reachable for this long after startup, shared gateways resume their previous
/// role.
const ALONE: Duration = Duration::from_secs(5);
/// A gateway list that is this much older than a change notification does not include the change.
const LIST_OLD: Duration = Duration::from_secs(1);
/// The error code for a request body that the controller cannot parse.
const UNKNOWN: &str = "body_invalid";
/// Maximum number of endpoints in a request or a response.
const ENDPOINTS_MAX: usize = 1_000;

// Parsed leniently, because newer controllers may add fields. Large numbers are encoded as strings.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Answer {
    memory: String,
    at: String,
    endpoints: Vec<Endpoint>,
    gateways: String,
    returns: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Endpoint {
    cvlan_id: Uuid,
    wg_public_key: String,
    endpoint: String,
}

/// Activates shared gateways without confirmation if no controller responds.
pub(crate) async fn play_alone(common: &Common, running: &RunningGateways) -> Infallible {
    sleep(ALONE).await;
    if !common.may_play_shared.get() {
        tracing::warn!("no controller is reachable; shared gateways resume their previous role");
        play_shared_gateways(common, running);
    }
    std::future::pending().await
}

/// Sends a heartbeat every second.
pub(crate) async fn send_heartbeats(common: &Common, running: &RunningGateways) -> StoreError {
    let (mut last, mut at) = (Answer::default(), 0_usize);
    // Older controllers reject unknown fields.
    let mut says_failing = true;
    loop {
        let urls = match common.urls() {
            Ok(urls) => urls,
            Err(error) => return error,
        };
        let Some(url) = urls.get(at % urls.len().max(1)) else {
            return StoreError::Damaged("no controller URL");
        };
        let gateways: Vec<Rc<Gateway>> =
            running.borrow().values().filter_map(|listed| listed.gateway.upgrade()).collect();
        let moved = moved_peers(&gateways);
        let failing = gateways.iter().filter(|gateway| says_failing && gateway.fault().is_some());
        let failing = failing.map(|gateway| gateway.cvlan.to_string()).collect();
        let began = Instant::now();
        let answer = timeout(ANSWER_MAX, ask(common, url, &last, (&moved, failing))).await;
        match answer.unwrap_or(Err(ControllerError::Timeout)) {
            Ok(answer) => {
                common.heartbeat_at.set(began);
                if let Err(error) = apply_answer(common, &gateways, &last, &answer, &moved) {
                    return error;
                }
                // A new leader may run a newer version.
                says_failing |= answer.memory != last.memory;
                let has_more = [moved.len(), answer.endpoints.len()].contains(&ENDPOINTS_MAX);
                last = answer;
                sleep(if has_more { NEXT } else { EVERY }).await;
            }
            Err(ControllerError::Problem { code, .. }) if code == UNKNOWN && says_failing => {
                says_failing = false;
            }
            Err(error) => {
                tracing::debug!(%url, "heartbeat failed: {error}");
                at = at.wrapping_add(1);
                sleep(NEXT).await;
            }
        }
    }
}

type MovedPeers = BTreeMap<(Uuid, WgKey), SocketAddr>;

/// Returns the peers whose endpoints have changed since the last report.
fn moved_peers(gateways: &[Rc<Gateway>]) -> MovedPeers {
    let all = gateways.iter().flat_map(|gateway| {
        let moved = gateway.moved.borrow();
        let moved = moved.iter().map(|(peer, at)| ((gateway.cvlan, *peer), *at));
        moved.take(ENDPOINTS_MAX).collect::<Vec<_>>()
    });
    all.take(ENDPOINTS_MAX).collect()
}

async fn ask(
    common: &Common,
    url: &ControllerUrl,
    last: &Answer,
    (moved, failing): (&MovedPeers, Vec<String>),
) -> Result<Answer, ControllerError> {
    let addresses = common.addresses.borrow().clone();
    let endpoints = moved.iter().map(|((cvlan, peer), at)| PeerEndpoint {
        cvlan_id: cvlan.to_string(),
        wg_public_key: BASE64.encode(peer),
        endpoint: at.to_string(),
    });
    let request = VRouterAliveRequest {
        addresses: reachable(&addresses).map(ToString::to_string).collect(),
        memory: last.memory.clone(),
        after: last.at.parse().unwrap_or_default(),
        endpoints: endpoints.collect(),
        failing,
    };
    let body =
        serde_json::to_vec(&request).map_err(|error| ControllerError::Answer(error.to_string()))?;
    common.controller.post(url, "/vrouter/alive", body).await
}

fn apply_answer(
    common: &Common,
    gateways: &[Rc<Gateway>],
    last: &Answer,
    answer: &Answer,
    reported: &MovedPeers,
) -> Result<(), StoreError> {
    for gateway in gateways {
        gateway
            .moved
            .borrow_mut()
            .retain(|peer, at| reported.get(&(gateway.cvlan, *peer)) != Some(at));
        if answer.memory != last.memory {
            // A new leader has no endpoints yet.
            gateway.moved_all()?;
        }
        let here = answer.endpoints.iter().filter(|told| told.cvlan_id == gateway.cvlan);
        let here: Vec<(WgKey, SocketAddr)> = here.filter_map(Endpoint::read).collect();
        if !here.is_empty() && !gateway.plays() {
            gateway.store.borrow_mut().endpoints_change(&here, &[])?;
        }
    }
    if answer.memory == last.memory && answer.returns != last.returns {
        gateways.iter().for_each(|gateway| gateway.call_again.notify_one());
    }
    let is_old = common.list_at.get().is_none_or(|at| at.elapsed() > LIST_OLD);
    if answer.gateways != last.gateways && !last.gateways.is_empty() && is_old {
        common.list_again.notify_one();
    }
    Ok(())
}

impl Endpoint {
    fn read(&self) -> Option<(WgKey, SocketAddr)> {
        let peer = BASE64.decode(&self.wg_public_key).ok()?.try_into().ok()?;
        Some((peer, self.endpoint.parse().ok()?))
    }
}
