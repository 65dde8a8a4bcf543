//! Sync by long polling, the fallback if a middlebox strips the upgrade. Only one request is in
//! flight at a time.
//!
//! ```text
//!  upgrade not taken ─► POST poll {checkpoint, endpoints, wait} ─► answer ─► the same Session and Sink ─► again …
//!                                                                     └ after [`AGAIN`]: is there an upgrade now?
//! ```

use super::follow::{Ended, Follow, Sink, asked, frame_take};
use super::session::Session;
use crate::controller::{ControllerClient, ControllerError, ControllerUrl};
use crate::store::StoreError;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cvlan_core::sync::{FEATURES, HEALTH_HEADER, prefixes_feature};
use cvlan_proto::Message;
use cvlan_proto::v1::{self, SyncFrame, sync_frame::Frame};
use serde::Deserialize;
use serde_json::Value;
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};

const PATH: &str = "/client/poll";
/// Long-poll duration in seconds. It is below the controller's own limit and the usual one-minute
/// proxy timeout.
const WAIT_S: u32 = 50;
/// Time allowed for the response in addition to [`WAIT_S`].
const MARGIN: Duration = Duration::from_secs(20);
/// Maximum response size: a map with the maximum number of peers.
const BODY_MAX: usize = 64 << 20;
/// Minimum interval between the starts of two requests.
const APART: Duration = Duration::from_secs(1);
/// The stream is retried after polling for this long.
const AGAIN: Duration = Duration::from_secs(600);

// Parsed leniently: a newer controller may send more fields.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Answer {
    checkpoint: String,
    map: Option<Value>,
    delta: Option<Value>,
    redirect: Option<Value>,
    relays: Option<Relays>,
    upgrade: Option<Value>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Relays {
    urls: Vec<String>,
    offloads_off: Vec<String>,
}

impl Answer {
    /// Converts the response to the equivalent stream frame.
    fn frame(self) -> Result<SyncFrame, serde_json::Error> {
        let Self { checkpoint, map, delta, redirect, relays: _, upgrade } = self;
        let frame = match (map, delta, redirect) {
            (Some(map), _, _) => Frame::Map(serde_json::from_value(map)?),
            (_, Some(delta), _) => Frame::Delta(serde_json::from_value(delta)?),
            (_, _, Some(redirect)) => Frame::Redirect(serde_json::from_value(redirect)?),
            (None, None, None) => {
                let upgrade = upgrade.map(serde_json::from_value).transpose()?;
                Frame::Heartbeat(v1::Heartbeat { checkpoint, upgrade, ..Default::default() })
            }
        };
        Ok(SyncFrame { frame: Some(frame) })
    }
}

/// Returns true if a failed upgrade is not the controller's verdict on this node: a middlebox
/// responded, or stripped the upgrade header.
pub(super) fn is_in_between(error: &ControllerError) -> bool {
    match error {
        ControllerError::Answer(_) => true,
        ControllerError::Problem { status, code, .. } => {
            code == "unexplained" || matches!(status, 400 | 426)
        }
        ControllerError::Url(_)
        | ControllerError::Unreachable(_)
        | ControllerError::Untrusted { .. }
        | ControllerError::Broken(_)
        | ControllerError::Timeout => false,
    }
}

impl Follow {
    /// Polls this controller until it is time to fail over, or for [`AGAIN`].
    pub(super) async fn polls(
        &mut self,
        url: &ControllerUrl,
        sink: &impl Sink,
    ) -> Result<Ended, StoreError> {
        let (mut heard, until) = (false, Instant::now() + AGAIN);
        loop {
            let began = Instant::now();
            // Applied changes are durable before the next request acknowledges them.
            let have = sink.checkpoint()?.filter(|_| !sink.learns());
            let mut session = Session::new(have);
            let endpoints = self.endpoints.borrow_and_update().clone();
            let Some(Frame::Hello(mut hello)) = session.hello(endpoints).frame else {
                return Ok(broken("no hello".to_owned(), heard));
            };
            hello.features.extend(prefixes_feature(sink.own()?.as_ref()));
            let features = hello.features.join(",");
            let (controller, request) = (self.controller.clone(), question(hello));
            let health = self.health.borrow_and_update().clone();
            let answer = tokio::select! {
                answer = ask(&controller, url, request, &health, features) => answer,
                // Otherwise the value would stay locked during the wait.
                true = async { self.health.wait_for(|now| (&now.faults, now.ipv6_off) != (&health.faults, health.ipv6_off)).await.is_ok() } => {
                    sleep_until(began + APART).await;
                    continue;
                }
                // Report the change immediately, by replacing this request with a new one.
                Ok(()) = self.endpoints.changed() => {
                    sleep_until(began + APART).await;
                    continue;
                }
            };
            let frame = match answer {
                Ok(mut answer) => {
                    if let Some(Relays { urls, offloads_off }) = answer.relays.take() {
                        sink.relays(v1::Relays { urls, offloads_off });
                    }
                    answer.frame().map_err(|error| error.to_string())
                }
                Err(error) => match error.refusal() {
                    Some((code, detail)) => return Ok(Ended::Bye { code, detail }),
                    None => Err(error.to_string()),
                },
            };
            let frame = match frame {
                Ok(frame) => frame,
                Err(error) => return Ok(broken(error, heard)),
            };
            if !std::mem::replace(&mut heard, true) {
                tracing::info!(%url, "sync: connected (polling)");
                self.live_set(url, true, None);
            }
            if let Some(ended) = frame_take(&mut session, frame, sink)? {
                return Ok(ended);
            }
            if Instant::now() >= until {
                return Ok(Ended::Again);
            }
            sleep_until(began + APART).await;
        }
    }
}

fn broken(error: String, heard: bool) -> Ended {
    Ended::Broken { error, heard }
}

fn question(hello: v1::Hello) -> v1::PollRequest {
    v1::PollRequest { checkpoint: hello.checkpoint, endpoints: hello.endpoints, wait: WAIT_S }
}

/// Encodes the health for a header, because older controllers reject unknown fields in the body.
fn reported(health: &v1::Health) -> String {
    let (faults, direct, relayed) = (health.faults.clone(), health.direct, health.relayed);
    let (rx_bytes, tx_bytes, ipv6_off) = (health.rx_bytes, health.tx_bytes, health.ipv6_off);
    let short = v1::Health {
        direct,
        relayed,
        rx_bytes,
        tx_bytes,
        faults,
        ipv6_off,
        ..v1::Health::default()
    };
    BASE64.encode(short.encode_to_vec())
}

async fn ask(
    controller: &ControllerClient,
    url: &ControllerUrl,
    request: v1::PollRequest,
    health: &v1::Health,
    features: String,
) -> Result<Answer, ControllerError> {
    let body =
        serde_json::to_vec(&request).map_err(|error| ControllerError::Answer(error.to_string()))?;
    let within = Duration::from_secs(WAIT_S.into()) + MARGIN;
    let path = asked(PATH, request.checkpoint.parse().ok());
    let headers = vec![(HEALTH_HEADER, reported(health)), (FEATURES, features)];
    timeout(within, controller.post_slow(url, &path, (body, headers), within, BODY_MAX))
        .await
        .map_err(|_| ControllerError::Timeout)?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_is_one_frame_of_the_stream() {
        let check = |json: &str, frame: Option<Frame>| {
            let answer: Answer = serde_json::from_str(json).unwrap();
            assert_eq!(answer.frame().ok().and_then(|f| f.frame), frame, "{json}");
        };
        let beat = Frame::Heartbeat(v1::Heartbeat { checkpoint: "c".into(), ..Default::default() });
        check(r#"{"checkpoint":"c","keepalive":true,"map":null,"somethingNew":1}"#, Some(beat));
        let map = v1::Map { checkpoint: "c".into(), ..v1::Map::default() };
        check(r#"{"checkpoint":"c","map":{"checkpoint":"c","peers":[]}}"#, Some(Frame::Map(map)));
        let delta =
            v1::Delta { checkpoint: "d".into(), removed: vec!["x".into()], ..v1::Delta::default() };
        check(r#"{"delta":{"checkpoint":"d","removed":["x"]}}"#, Some(Frame::Delta(delta)));
        let redirect = v1::Redirect { urls: vec!["https://a:1".into()], after_ms: 5 };
        check(
            r#"{"redirect":{"urls":["https://a:1"],"afterMs":5}}"#,
            Some(Frame::Redirect(redirect)),
        );
        check(r#"{"map":{"peers":7}}"#, None);
    }

    #[test]
    fn whose_word_a_refused_upgrade_is() {
        let problem = |status, code: &str| ControllerError::Problem {
            status,
            code: code.into(),
            detail: "d".into(),
        };
        for (error, expected) in [
            (ControllerError::Answer("no upgrade".into()), true),
            (problem(426, "upgrade_required"), true),
            (problem(400, "bad_request"), true),
            (problem(502, "unexplained"), true),
            (problem(403, "unexplained"), true),
            (problem(403, "node_disabled"), false),
            (problem(401, "node_deleted"), false),
            (problem(503, "view_behind"), false),
            (ControllerError::Timeout, false),
        ] {
            assert_eq!(is_in_between(&error), expected, "{error}");
        }
    }
}
