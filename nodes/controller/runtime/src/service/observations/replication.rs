//! Each voter long-polls every other cluster member for the changes of its store. A poll acknowledges its position.
//!
//! A voter passes on all that it has, so a new or rebuilt one receives the whole history. None of this needs a leader.

use crate::base::agent_runtime;
use crate::base::problem::Problem;
use crate::service::App;
use crate::service::observations::shared_store::unavailable;
use crate::service::observations::subjects::predates_observations;
use cvlan_core::id::MemberId;
use cvlan_observations::{Fetched, Kinds, is_caught_up};
use cvlan_proto::Message;
use cvlan_proto::v1::{self, voter_question::Kind};
use futures_util::future::join_all;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// Maximum wait for a change. It is below the timeout of requests between members.
const POLL_WAIT: Duration = Duration::from_secs(10);
/// Each poll opens a TLS connection, so a response gathers changes for this long.
const GATHER_DELAY: Duration = Duration::from_millis(500);
/// Delay after a failed poll, and interval for checking the set of members.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// It is below the agents' timeout for a response.
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(8);
/// A member's observations count as missing this long after its last complete page.
const STALE_AFTER: Duration = Duration::from_secs(30);

/// Responds to a voter's poll.
pub async fn respond(app: &App, voter: MemberId, after: u64) -> Result<Vec<u8>, Problem> {
    let mut position = app.observations.position.subscribe();
    if is_caught_up(after) && after <= *position.borrow() {
        app.observations.replicated.send_if_modified(|all| all.insert(voter, after) != Some(after));
        // A timeout gives an empty page.
        drop(timeout(POLL_WAIT, position.wait_for(|position| *position > after)).await);
        sleep(GATHER_DELAY).await;
    }

    app.observations.with_store(move |it| Ok(it.changes(after, Kinds::ALL)?.encode_to_vec())).await
}

/// Returns once a majority of the voters has everything up to this position of the local store.
pub async fn await_majority(app: &App, position: u64) -> Result<(), Problem> {
    let mut replicated = app.observations.replicated.subscribe();
    let majority =
        replicated.wait_for(|all| is_majority(app, |id| all.get(&id) >= Some(&position)));
    let detail = "too few voters have stored these flow or login records; try again";
    timeout(MAJORITY_TIMEOUT, majority).await.map(drop).map_err(|_| unavailable(detail.to_owned()))
}

/// Returns false if this controller may lack observations that were acknowledged a while ago.
pub fn is_current(app: &App) -> bool {
    let caught_up = app.observations.caught_up.lock();
    is_majority(app, |id| caught_up.get(&id).is_some_and(|at| at.elapsed() < STALE_AFTER))
}

/// This controller always counts. During a change of membership, each set of voters needs its majority.
fn is_majority(app: &App, counts: impl Fn(MemberId) -> bool) -> bool {
    app.log.head().members.voters.iter().all(|voters| {
        let ids = voters.iter().map(|id| MemberId(*id));
        2 * ids.filter(|id| *id == app.member || counts(*id)).count() > voters.len()
    })
}

/// Runs until dropped.
pub async fn run(app: Arc<App>) {
    loop {
        let members = sources(&app);
        let polls = join_all(members.iter().map(|member| follow(&app, *member)));
        let members_changed = async {
            while sources(&app) == members {
                sleep(RETRY_INTERVAL).await;
            }
        };

        tokio::select! {
            _ = polls, if !members.is_empty() => {}
            () = members_changed => {}
        }
    }
}

/// Empty unless this member votes.
fn sources(app: &App) -> BTreeSet<MemberId> {
    let head = app.log.head();
    let others = head.state.members.values().filter(|it| it.id != app.member && app.log.votes());
    let has_store = |version: &str| !predates_observations(version);
    let sources = others.filter(|it| it.joined.as_ref().is_some_and(|it| has_store(&it.version)));
    sources.map(|member| member.id).collect()
}

async fn follow(app: &App, member: MemberId) {
    loop {
        let mut after = app.observations.with_store(move |it| it.fetched(member.0)).await.ok();
        // An odd position gets its response at once, so that this controller soon knows whether it is current.
        after = after.map(|position| position | 1);
        while let Some(position) = after {
            after = fetch(app, member, position).await;
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Stores the next page, and returns its position.
async fn fetch(app: &App, member: MemberId, after: u64) -> Option<u64> {
    let response = app.peers.voters.poll_member(member, Kind::ObservationsAfter(after)).await?;
    let page = agent_runtime::handle().spawn_blocking(move || Message::decode(&*response.body));
    let v1::ObservationPage { items, position, more, mut evicted_before_ms } =
        page.await.ok()?.ok()?;
    // A learner has only what its own agents reported.
    if !app.log.head().members.voters.iter().flatten().any(|voter| *voter == member.0) {
        evicted_before_ms.clear();
    }

    if position != after {
        let source = Fetched { member: member.0, position, evicted_before_ms };
        app.observations.write_fetched(items, Some(source)).await.ok()?;
    }
    if !more {
        app.observations.caught_up.lock().insert(member, Instant::now());
    }
    Some(position)
}
