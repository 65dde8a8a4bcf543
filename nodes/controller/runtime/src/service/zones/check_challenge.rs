//! The random TXT records with which `zone check` recognises this cluster's name servers.
//!
//! They are in the members' memory, not in the log. So a check stays a read, and no restored copy of the cluster has them.

use crate::base::problem::Problem;
use crate::base::random::bytes;
use crate::cluster::voter_client::QUESTION_UNKNOWN;
use crate::service::App;
use cvlan_core::id::MemberId;
use cvlan_proto::v1::voter_question::Kind;
use futures_util::future::join_all;
use http::StatusCode;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// How long a challenge is served. It exceeds the longest check.
const LIFETIME: Duration = Duration::from_secs(60);
/// A silent member delays a check by at most this much.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(4);
/// Maximum number of zones with challenges.
const ZONES_MAX: usize = 4096;
/// Maximum number of challenges in one zone. A new challenge replaces the oldest.
const CHALLENGES_MAX: usize = 64;
/// Maximum number of values in one response.
const VALUES_MAX: usize = 4;
/// Maximum size of a member's request.
const REQUEST_MAX: usize = 512;

/// The sender chooses only numbers, so a stolen learner cannot publish a record that a CA accepts.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CheckChallenge {
    zone: String,
    label: u64,
    value: u64,
}

impl CheckChallenge {
    pub fn generate(zone: &str) -> Self {
        let random = || u64::from_ne_bytes(bytes());
        Self { zone: zone.to_owned(), label: random(), value: random() }
    }

    /// Each challenge has a new name, which no resolver has in its cache.
    pub fn name(&self) -> String {
        format!("_cvlan-check-{:016x}.{}", self.label, self.zone)
    }

    pub fn value(&self) -> String {
        format!("cvlan-check={:016x}", self.value)
    }
}

/// Each zone's challenges with their expiry, newest first.
#[derive(Default)]
pub struct CheckChallenges(Mutex<BTreeMap<String, VecDeque<(CheckChallenge, Instant)>>>);

impl CheckChallenges {
    fn insert(&self, challenge: CheckChallenge) -> Result<(), Problem> {
        let now = Instant::now();
        let mut zones = self.0.lock();
        zones.retain(|_, challenges| challenges.front().is_some_and(|(_, expiry)| *expiry > now));
        if zones.len() >= ZONES_MAX && !zones.contains_key(&challenge.zone) {
            let detail = "too many zones are being checked; try again";
            return Err(Problem::retry_later(StatusCode::SERVICE_UNAVAILABLE, "busy", detail, 5));
        }

        let challenges = zones.entry(challenge.zone.clone()).or_default();
        challenges.push_front((challenge, now + LIFETIME));
        challenges.truncate(CHALLENGES_MAX);
        Ok(())
    }

    /// Stores the challenge that another member has sent.
    pub fn receive(&self, request: &[u8]) -> Result<(), Problem> {
        let request = Some(request).filter(|it| it.len() <= REQUEST_MAX);
        let challenge = request.and_then(|it| serde_json::from_slice(it).ok());
        let invalid = || Problem::invalid("request_invalid", "the check's challenge is malformed");
        self.insert(challenge.ok_or_else(invalid)?)
    }

    /// The TXT values of a name. The apex repeats the newest ones, because no wildcard record can hide it from a check.
    pub(super) fn served_values(&self, zone: &str, name: &str) -> Vec<String> {
        let now = Instant::now();
        let zones = self.0.lock();
        let live = zones.get(zone).into_iter().flatten().filter(|(_, expiry)| *expiry > now);
        let matching = live.filter(|(challenge, _)| name == zone || name == challenge.name());
        matching.take(VALUES_MAX).map(|(challenge, _)| challenge.value()).collect()
    }
}

/// The members that do not serve a challenge.
#[derive(Default)]
pub struct Undelivered {
    /// They have responded that their version lacks the request.
    pub unsupported: Vec<MemberId>,
    pub unreachable: Vec<MemberId>,
}

/// Sends the challenge to every cluster member, because learners are name servers too.
pub async fn publish(app: &App, challenge: &CheckChallenge) -> Result<Undelivered, Problem> {
    app.zones.check_challenges.insert(challenge.clone())?;
    let request = serde_json::to_vec(challenge).map_err(Problem::internal)?;
    let members = Vec::from_iter(app.log.head().members.addresses.keys().copied().map(MemberId));
    let deliveries = members.into_iter().filter(|member| *member != app.member).map(|member| {
        let response = app.peers.voters.exchange(member, Kind::CheckChallenge(request.clone()));
        async move { (member, timeout(DELIVERY_TIMEOUT, response).await.ok().flatten()) }
    });

    let mut undelivered = Undelivered::default();
    for (member, response) in join_all(deliveries).await {
        match response.as_ref().map(|it| it.refused.as_str()) {
            Some("") => {}
            Some(QUESTION_UNKNOWN) => undelivered.unsupported.push(member),
            Some(_) | None => undelivered.unreachable.push(member),
        }
    }
    Ok(undelivered)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_challenge_ends_with_its_lifetime_and_only_its_own_zone_displaces_it() {
        let store = CheckChallenges::default();
        let add = |zone: &str| {
            let challenge = CheckChallenge::generate(zone);
            store.receive(&serde_json::to_vec(&challenge).unwrap()).unwrap();
            challenge
        };
        let served = |it: &CheckChallenge| store.served_values(&it.zone, &it.name());
        let kept = add("a.example");
        let displaced = add("b.example");
        for _ in 0..CHALLENGES_MAX {
            add("b.example");
        }
        assert_eq!(served(&kept), [kept.value()]);
        assert_eq!(store.served_values("a.example", "a.example"), [kept.value()]);
        assert!(served(&displaced).is_empty());

        tokio::time::advance(LIFETIME).await;
        assert!(served(&kept).is_empty());
    }
}
