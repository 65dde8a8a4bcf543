//! Passes an ACME challenge from `cvlancli acme-hook` to a controller. The daemon knows how this machine reaches them.
//!
//! The daemon serves one local tool at a time, so each request is one short attempt, and the tool repeats it.

use super::Shared;
use cvlan_link::controller::{ControllerClient, ControllerError, ControllerUrl};
use cvlan_link::store::StoreError;
use cvlan_proto::v1::AcmeChallengeRequest;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::time::timeout;

pub(super) const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChallengeAttempt {
    /// The name of the TXT record.
    pub name: String,
    pub value: String,
    /// The number of earlier attempts, which selects the controller. The connected one is the first.
    pub earlier: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChallengeOutcome {
    Published,
    Refused(String),
    /// Another attempt may succeed.
    Failed(String),
}

pub(super) async fn publish(
    shared: &Shared,
    controller: &ControllerClient,
    attempt: ChallengeAttempt,
) -> Result<ChallengeOutcome, StoreError> {
    let ChallengeAttempt { name, value, earlier } = attempt;
    let mut urls = shared.store.borrow().urls()?;
    urls.sort_by_key(|url| *url != shared.live.borrow().url);
    let url = urls.get(earlier % urls.len().max(1)).map_or("", String::as_str);
    let body = serde_json::to_vec(&AcmeChallengeRequest { name, value }).unwrap_or_default();
    let post = async {
        let url: ControllerUrl = url.parse()?;
        controller.post::<IgnoredAny>(&url, "/client/acme-challenge", body).await
    };
    Ok(match timeout(ATTEMPT_TIMEOUT, post).await.unwrap_or(Err(ControllerError::Timeout)) {
        Ok(_) => ChallengeOutcome::Published,
        Err(error) if error.code() == "route_not_found" => ChallengeOutcome::Refused(
            "the controller is too old to publish DNS challenges for HTTPS certificates; upgrade \
             it"
            .into(),
        ),
        Err(error) if error.is_final() => ChallengeOutcome::Refused(error.to_string()),
        Err(error) => ChallengeOutcome::Failed(format!("{url}: {error}")),
    })
}
