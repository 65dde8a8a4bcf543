//! Redirects machines away from a member whose log has stalled: there is no leader, no quorum, or
//! its disk is full. Its machines would otherwise miss revocations.
//!
//! ```text
//!  stalled ─► ask the other members, again and again ─► for long enough? ─► could the rest be a majority? ─► a RedirectRound
//! ```
//! The members of an election reach each other and are all stalled, so even a slow election moves no machine.

use crate::cluster::redirect_round::{Agent, RedirectRound};
use crate::service::App;
use crate::service::agents::probe::{STALL_REPORT_LIFETIME, stall_reason, stalled_members};
use cvlan_core::id::{MemberId, NodeId};
use cvlan_core::rules::LEVEL_11;
use cvlan_raft::Members;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch::Receiver;
use tokio::time::{Instant, sleep};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The presence expiry is this many times the delay of the first round. Machines thus move long before they count as offline.
const EXPIRY_PER_DELAY: u32 = 10;
/// Interval between rounds. A machine that has returned is left alone for this long.
const ROUND_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// An agent that connects during a round is redirected after this delay. A stream that closed while the agent was still
/// sending its hello would be reset, and lose the redirect.
const NEWCOMER_DELAY: Duration = Duration::from_millis(500);

/// Starts rounds of redirects while the log is stalled. Runs until dropped.
pub async fn watch(app: Arc<App>, presence_expiry: Duration) {
    loop {
        sleep(CHECK_INTERVAL).await;
        let delay = redirect_delay(app.log.head().feature_level, presence_expiry);
        redirect_while_stalled(&app, delay).await;
    }
}

/// An older member confirms no stall, so with the short delay an election would look like a partition.
fn redirect_delay(feature_level: u32, presence_expiry: Duration) -> Duration {
    if feature_level >= LEVEL_11 { presence_expiry / EXPIRY_PER_DELAY } else { presence_expiry }
}

async fn redirect_while_stalled(app: &App, delay: Duration) {
    let stalled_since = Instant::now();
    let mut last_round: Option<Instant> = None;
    let mut confirmed = BTreeMap::<MemberId, Instant>::new();
    while stall_reason(app).is_some() {
        confirmed.extend(stalled_members(app).await.into_iter().map(|id| (id, Instant::now())));
        confirmed.retain(|_, at| at.elapsed() < STALL_REPORT_LIFETIME);
        let stalled: BTreeSet<MemberId> = confirmed.keys().copied().collect();
        // The probes may have taken seconds.
        let Some(why) = stall_reason(app) else { break };

        let is_due = stalled_since.elapsed() >= delay
            && last_round.is_none_or(|at| at.elapsed() >= ROUND_INTERVAL);
        if is_due && may_have_quorum(&app.log.head().members, app.member, &stalled) {
            tracing::warn!(
                why,
                "this member's log is stalled; redirecting machines to other cluster members. \
                 Check its disk and its connection to the other controllers"
            );
            last_round = Some(Instant::now());
            let round = RedirectRound::default();
            round.set_stalled(stalled);
            app.lifecycle.redirects.send_replace(Some(Arc::new(round)));
        } else if let Some(round) = &*app.lifecycle.redirects.borrow() {
            round.set_stalled(stalled);
        }
        sleep(CHECK_INTERVAL).await;
    }

    if last_round.is_some() {
        // The end of a round wakes no connection.
        app.lifecycle.redirects.send_if_modified(|round| {
            *round = None;
            false
        });
    }
}

/// Returns true if the voters other than `own` and `stalled` are a majority.
pub fn may_have_quorum(members: &Members, own: MemberId, stalled: &BTreeSet<MemberId>) -> bool {
    let may_work = |id: &&u64| **id != own.0 && !stalled.contains(&MemberId(**id));
    members.voters.iter().all(|voters| 2 * voters.iter().filter(may_work).count() > voters.len())
}

/// Returns once a round redirects the agent. An app ignores the round in which it has connected, because it would only
/// repeat its request on the same connection.
pub(super) async fn until_redirected(
    mut rounds: Receiver<Option<Arc<RedirectRound>>>,
    agent: Agent,
    is_app: bool,
) {
    if !is_app && rounds.borrow().is_some() {
        // Boxed, or every stream would reserve space for the timer.
        Box::pin(sleep(NEWCOMER_DELAY)).await;
        rounds.mark_changed();
    }
    while rounds.changed().await.is_ok() {
        if rounds.borrow_and_update().as_ref().is_some_and(|round| round.claim(agent)) {
            return;
        }
    }
    std::future::pending().await
}

/// The URLs for a redirect of the node, because this member is stalled or stopping.
pub fn redirect_urls(app: &App, node: NodeId) -> Vec<String> {
    let round = app.lifecycle.redirects.borrow().clone();
    let Some(round) = round.filter(|_| !*app.lifecycle.draining.borrow()) else {
        return app.node_urls_elsewhere();
    };
    let head = app.log.head();
    let members = head.state.members.iter().map(|(id, member)| (*id, &member.node_urls[..]));
    round.urls(node, (app.member, &app.site.node_urls), members)
}

#[cfg(test)]
mod tests {
    use super::*;
    use cvlan_core::rules::LEVEL_10;

    #[test]
    fn the_redirect_delay_is_short_only_if_all_members_confirm_stalls() {
        for (level, expected_s) in [(LEVEL_10, 60), (LEVEL_11, 6), (LEVEL_11 + 1, 6)] {
            let delay = redirect_delay(level, Duration::from_secs(60));
            assert_eq!(delay, Duration::from_secs(expected_s), "level {level}");
        }
    }

    #[test]
    fn machines_stay_unless_the_other_voters_can_be_a_majority() {
        let check = |case: &str, voters: &[&[u64]], stalled: &[u64], expected: bool| {
            let voters = voters.iter().map(|ids| ids.iter().copied().collect()).collect();
            let members = Members { voters, ..Members::default() };
            let stalled = stalled.iter().copied().map(MemberId).collect();
            assert_eq!(may_have_quorum(&members, MemberId(1), &stalled), expected, "{case}");
        };
        check("cut off, or its disk is full", &[&[1, 2, 3]], &[], true);
        check("an election, or two full disks", &[&[1, 2, 3]], &[2], false);
        check("cut off with a learner", &[&[1, 2, 3]], &[4], true);
        check("two of five are cut off", &[&[1, 2, 3, 4, 5]], &[2], true);
        check("an election among three of five", &[&[1, 2, 3, 4, 5]], &[2, 3], false);
        check("the only voter", &[&[1]], &[], false);
        check("a learner that is cut off", &[&[2]], &[], true);
        check("a learner whose voter is stalled", &[&[2]], &[2], false);
        check("the old voters need this member", &[&[1], &[1, 2, 3]], &[], false);
    }
}
