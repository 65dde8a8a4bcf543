//! The final checks, once the faults have stopped. Every member has the same log and state, and the
//! events produce that state. Views match the state. Agents have the same map as a new session.
//! Removed members have stopped. A node is online if it has a stream.

use super::agent::AgentMap;
use super::machine::{CallOutcome, RunningMember};
use super::{CALL_TIMEOUT, Cluster};
use crate::disk::{Faults, SimDisk};
use crate::ledger::short;
use crate::lock;
use crate::runtime::{NodeRt, Process, now_us, sleep_us};
use cvlan_core::generator::Rng;
use cvlan_core::id::{Checkpoint, Seq, TenantId};
use cvlan_core::log::proof::{check_continuation, verify_inclusion};
use cvlan_core::machine::StateMachine as _;
use cvlan_core::{Rules, State};
use cvlan_projections::{Query, Views};
use cvlan_raft::{Head, HistoryError, Proof, Role, VerifyError, VerifyReport, verify_dir};
use std::sync::Arc;

/// Timeout for all members to reach the leader's head, ms.
const CONVERGE_MS: u64 = 20_000;

/// Timeout for one member's history to be backfilled to all, ms.
const BACKFILL_MS: u64 = 60_000;

/// Maximum number of attempts to read a log that advances by itself, with a checkpoint every
/// minute.
const QUIESCE_ATTEMPTS: u32 = 5;

/// Restart delay that keeps a member down while its directory is read, ms.
const RESTART_DELAY_MS: u64 = 3_600_000;

/// Events per fold of a view.
const FOLD_BATCH: usize = 64;

impl Cluster {
    /// Runs the final checks.
    pub(super) async fn finish(&self, agents: Vec<Option<AgentMap>>) -> Result<(), String> {
        self.presence_settles().await?;
        self.check_histories_complete().await?;
        let (members, head) = self.quiesce().await?;
        self.count(|c| {
            c.add("events", head.seq.0);
            c.add("members", members.len() as u64);
            c.add("skipped", members.iter().map(|up| up.member.status().skipped).sum());
        });
        if self.ledger.highest() > head.seq.0 {
            return Err(format!(
                "the log ends at event {}, yet {} was acknowledged",
                head.seq,
                self.ledger.highest()
            ));
        }
        if self.ledger.last() != head.seq.0 {
            return Err(format!(
                "{} events are known, the head is at {}",
                self.ledger.last(),
                head.seq
            ));
        }
        let digest = head.digest::<Rules>();
        for up in &members {
            let other = up.member.head();
            if (other.seq, other.root, other.digest::<Rules>()) != (head.seq, head.root, digest) {
                return Err(format!(
                    "at event {} the head has root {} and digest {}, s{} root {} and digest {} at event {}",
                    head.seq,
                    short(&head.root),
                    short(&digest),
                    up.at,
                    short(&other.root),
                    short(&other.digest::<Rules>()),
                    other.seq
                ));
            }
        }
        self.ledger.check_head(&head);
        self.ledger.check_all(&head)?;
        self.check_removed_stopped()?;
        let events = self.ledger.events();
        self.check_retention_period(&events)?;
        self.check_level_order(&events, &head)?;
        views(&events, &head)?;
        for up in &members {
            self.check_replay(up, &head).await?;
        }
        self.check_proofs(&members, &head).await?;
        let agents: Vec<AgentMap> = agents.into_iter().flatten().collect();
        let nodes = agents.iter().map(|agent| agent.node).collect();
        self.agents_converge(agents).await?;
        self.check_presence_tracking(&nodes).await?;
        for up in &members {
            self.check_past_states(up, &events).await?;
        }
        match members.as_slice() {
            [only] => self.check_offline_verify(only).await,
            _ => Ok(()),
        }
    }

    /// Waits until every machine's member is open and has applied its whole log.
    async fn converged(&self) -> Result<Vec<RunningMember>, String> {
        let until = now_us() + CONVERGE_MS * 1000;
        loop {
            let expected =
                self.machines.iter().filter(|machine| machine.state().member.is_some()).count();
            let up: Vec<RunningMember> =
                self.machines.iter().filter_map(|machine| machine.up()).collect();
            let at = |up: &RunningMember| {
                (
                    up.member.head().seq,
                    up.member.status().last_index,
                    up.member.status().applied_index,
                )
            };
            let first = up.first().map(at);
            let leaders = up.iter().filter(|up| up.member.status().role == Role::Leader).count();
            let same =
                up.len() == expected && leaders == 1 && up.iter().all(|up| Some(at(up)) == first);
            if same && first.is_some_and(|(_, last, applied)| last == applied) {
                return Ok(up);
            }
            if now_us() > until {
                let all: Vec<String> =
                    up.iter().map(|up| format!("s{} {:?}", up.at, at(up))).collect();
                return Err(format!(
                    "{leaders} leaders, {} of {expected} members are open: {}",
                    up.len(),
                    all.join(", ")
                ));
            }
            sleep_us(50_000).await;
        }
    }

    /// Checks that all members backfill the retained history if any one member has it.
    async fn check_histories_complete(&self) -> Result<(), String> {
        let until = now_us() + BACKFILL_MS * 1000;
        let mut late = 0;
        loop {
            let up = self.converged().await?;
            let from: Vec<(usize, u64)> =
                up.iter().map(|up| (up.at, up.member.status().history_from)).collect();
            let least = from.iter().map(|(_, from)| *from).min().unwrap_or_default();
            let lacks = |(up, (_, from)): &(&RunningMember, &(usize, u64))| {
                (least..*from).contains(&self.history_due(up))
            };
            let missing = up.iter().zip(&from).filter(lacks).count() as u64;
            late = late.max(missing);
            if missing == 0 {
                self.count(|c| c.add("histories_mended", late - missing));
                return Ok(());
            }
            if now_us() > until {
                return Err(format!(
                    "history remains incomplete on some members (machine, first event): {from:?}"
                ));
            }
            sleep_us(200_000).await;
        }
    }

    /// Waits until all members are at the same head, and reads all their history. If an automatic
    /// checkpoint advanced the log meanwhile, it is read again. Nothing changes until the next
    /// await.
    async fn quiesce(&self) -> Result<(Vec<RunningMember>, Arc<Head<State>>), String> {
        for _ in 0..QUIESCE_ATTEMPTS {
            let members = self.converged().await?;
            let Some(head) = members.first().map(|up| up.member.head()) else {
                return Err("no member is up".into());
            };
            self.read_back(&members, head.seq.0).await?;
            if members.iter().all(|up| up.member.head().seq == head.seq) {
                return Ok((members, head));
            }
        }
        Err(format!("the log advanced by itself {QUIESCE_ATTEMPTS} times while it was being read"))
    }

    /// Reads every member's history, as far back as it goes.
    async fn read_back(&self, members: &[RunningMember], upto: u64) -> Result<(), String> {
        let mut by_history_start: Vec<&RunningMember> = members.iter().collect();
        by_history_start.sort_by_key(|up| up.member.status().history_from);
        for up in by_history_start {
            let mut from = up.member.status().history_from.max(1);
            self.count(|c| c.add("history_gaps", u64::from(from > 1)));
            while from <= upto {
                let page = 50 + self.draw(200) as usize;
                let read = up.call(CALL_TIMEOUT, move |member| async move {
                    member.history(Seq(from), page).await
                });
                match read.await {
                    CallOutcome::Done(Ok(events)) if !events.is_empty() => {
                        self.ledger.read_back(&events);
                        from += events.len() as u64;
                    }
                    CallOutcome::Done(Ok(_)) => {
                        return Err(format!("s{} has no event {from} of {upto}", up.at));
                    }
                    CallOutcome::Done(Err(HistoryError::Trimmed { .. }))
                        if up.member.status().history_from > from =>
                    {
                        from = up.member.status().history_from;
                    }
                    CallOutcome::Done(Err(error)) => {
                        return Err(format!("s{} at event {from}: {error}", up.at));
                    }
                    CallOutcome::Exited | CallOutcome::TimedOut => {
                        return Err(format!("s{} did not return event {from}", up.at));
                    }
                }
            }
        }
        Ok(())
    }

    /// Checks that replaying a member's log yields the same head, if the log goes back far enough.
    async fn check_replay(&self, up: &RunningMember, head: &Head<State>) -> Result<(), String> {
        let seq = head.seq;
        let verified =
            up.call(CALL_TIMEOUT, move |member| async move { member.log_verify(Some(seq)).await });
        match verified.await {
            CallOutcome::Done(Ok(report)) => {
                self.count(|c| c.increment("last_replays"));
                self.check_replay_matches(up.at, &report, head, true)
            }
            CallOutcome::Done(Err(VerifyError::History(HistoryError::Trimmed { .. })))
                if up.member.status().history_from > 1 =>
            {
                Ok(())
            }
            CallOutcome::Done(Err(error)) => Err(format!("log verify on s{}: {error}", up.at)),
            CallOutcome::Exited | CallOutcome::TimedOut => {
                Err(format!("log verify on s{} did not finish", up.at))
            }
        }
    }

    /// Checks that a replay produced this head and the known checkpoint roots. The digest includes
    /// the Raft membership, which changes without an event. It is therefore compared only if the
    /// membership has been stable since the last event.
    pub(super) fn check_replay_matches(
        &self,
        at: usize,
        report: &VerifyReport,
        head: &Head<State>,
        membership_stable: bool,
    ) -> Result<(), String> {
        let digest = if membership_stable { head.digest::<Rules>() } else { report.digest };
        let replayed = (report.epoch, report.seq, report.root, report.digest);
        if replayed != (head.epoch, head.seq, head.root, digest) {
            return Err(format!(
                "a replay on s{at} ends at event {} with digest {}, the head is at {} with {}",
                report.seq,
                short(&report.digest),
                head.seq,
                short(&digest)
            ));
        }
        let known = |seq: Seq| self.ledger.root_at(seq.0);
        let mut checkpoints = report.checkpoints.iter();
        match checkpoints.find(|c| known(c.seq).is_some_and(|root| root != c.root)) {
            Some(wrong) => {
                Err(format!("a replay on s{at} found a different root at checkpoint {}", wrong.seq))
            }
            None => Ok(()),
        }
    }

    /// Stops the only member gracefully and cuts its power. Its directory, verified offline, must
    /// still yield its last head.
    async fn check_offline_verify(&self, up: &RunningMember) -> Result<(), String> {
        let Some(machine) = self.machines.get(up.at) else { return Ok(()) };
        // After a checkpoint, the member has nothing left to write on its own.
        up.call(CALL_TIMEOUT, |member| async move { member.checkpoint().await.is_ok() }).await;
        self.stop(machine, true, RESTART_DELAY_MS).await;
        while machine.state().disk.is_some() {
            sleep_us(1_000).await;
        }
        let rng = Rng(self.draw(u64::MAX));
        let (medium, process) = (machine.medium.clone(), Arc::new(Process::default()));
        let disk =
            SimDisk::start(up.at, medium, process, self.trace.clone(), rng, Faults::default());
        let report = verify_dir::<Rules, NodeRt>(disk.clone()).await;
        disk.end();
        let report =
            report.map_err(|error| format!("the directory failed verification: {error}"))?;
        self.check_replay_matches(up.at, &report, &up.member.head(), true)
    }

    /// Checks that every member returns the same proofs, even for trimmed events. A member that
    /// never had the full history proves the part that it has.
    async fn check_proofs(
        &self,
        members: &[RunningMember],
        head: &Head<State>,
    ) -> Result<(), String> {
        let seq = head.seq;
        let (event, old) = (Seq(1 + self.draw(seq.0)), Seq(1 + self.draw(seq.0)));
        let mut first = None;
        for up in members {
            let pending = up.call(CALL_TIMEOUT, move |member| async move {
                member.prove(seq, Some(event), Some(old)).await
            });
            let proof = match pending.await {
                CallOutcome::Done(Ok(proof)) => proof,
                CallOutcome::Done(Err(HistoryError::Trimmed { .. })) if self.tree_is_late(up) => {
                    self.check_proofs_from_base(up, head).await?;
                    continue;
                }
                CallOutcome::Done(Err(error)) => {
                    return Err(format!("s{} failed to return a proof: {error}", up.at));
                }
                CallOutcome::Exited | CallOutcome::TimedOut => {
                    return Err(format!("s{} did not respond with a proof", up.at));
                }
            };
            if !is_valid_proof(&proof, head, (event, old))
                || first.get_or_insert_with(|| proof.clone()) != &proof
            {
                return Err(format!(
                    "s{} returned a wrong proof for event {event} and size {old}",
                    up.at
                ));
            }
            let trimmed = event.0 < up.member.status().history_from;
            self.count(|c| c.increment(if trimmed { "proofs_of_gone" } else { "proofs" }));
        }
        Ok(())
    }

    /// Checks that a tree that starts from a base proves the events after it. If the base could not
    /// be saved, it proves only its head.
    async fn check_proofs_from_base(
        &self,
        up: &RunningMember,
        head: &Head<State>,
    ) -> Result<(), String> {
        let (seq, from) = (head.seq, up.member.status().history_from.min(head.seq.0));
        let (event, old) =
            (Seq(from + self.draw(seq.0 - from + 1)), Seq(from + self.draw(seq.0 - from + 1)));
        let pending = up.call(CALL_TIMEOUT, move |member| async move {
            member.prove(seq, Some(event), Some(old)).await
        });
        let head_only = match pending.await {
            CallOutcome::Done(Ok(proof)) if is_valid_proof(&proof, head, (event, old)) => {
                self.count(|c| c.increment("proofs_late"));
                return Ok(());
            }
            CallOutcome::Done(Err(HistoryError::Trimmed { .. })) => {
                up.call(
                    CALL_TIMEOUT,
                    move |member| async move { member.prove(seq, None, None).await },
                )
                .await
            }
            _ => {
                return Err(format!(
                    "s{} does not prove event {event}, which it has, or size {old}",
                    up.at
                ));
            }
        };
        match head_only {
            CallOutcome::Done(Ok(proof)) if proof.root == head.root => {
                self.count(|c| c.increment("proofs_alone"));
                Ok(())
            }
            _ => Err(format!("s{} does not prove its head", up.at)),
        }
    }

    /// Checks that no removed member is running or still in another member's membership.
    fn check_removed_stopped(&self) -> Result<(), String> {
        for (id, _) in lock(&self.removals).iter().filter(|(_, out)| **out) {
            let runs = self.machines.iter().find(|machine| machine.state().member == Some(*id));
            if let Some(machine) = runs.filter(|machine| machine.up().is_some()) {
                return Err(format!("member {id} was removed, and still runs on s{}", machine.at));
            }
            let known = self.machines.iter().filter_map(|machine| machine.up());
            if let Some(up) =
                known.into_iter().find(|up| up.member.head().members.addresses.contains_key(id))
            {
                return Err(format!(
                    "member {id} was removed, but s{} still lists it as a member",
                    up.at
                ));
            }
        }
        Ok(())
    }
}

/// Returns true if the proof is for this head and proves both inclusion and consistency.
fn is_valid_proof(proof: &Proof, head: &Head<State>, (event, old): (Seq, Seq)) -> bool {
    let Proof { root, inclusion: Some(is), consistency: Some(was) } = proof else { return false };
    let is_in = verify_inclusion(is.leaf, event.0 - 1, head.seq.0, root, &is.path);
    is_in && check_continuation(old.0, &was.root, head.seq.0, root, &was.path) && *root == head.root
}

/// Checks that a view folded incrementally equals a view rebuilt from the final state.
fn views(events: &[cvlan_proto::v1::Event], head: &Head<State>) -> Result<(), String> {
    let context =
        |what: &'static str| move |error: cvlan_projections::Error| format!("{what}: {error}");
    let dir =
        tempfile::tempdir().map_err(|error| format!("creating a directory for views: {error}"))?;
    let open = |name: &str| Views::open(dir.path().join(name)).map_err(context("opening a view"));
    let (incremental, rebuilt) = (open("kept")?, open("rebuilt")?);
    let mut state = State::default();
    incremental
        .rebuild(&state, Checkpoint { epoch: head.epoch, seq: Seq(0) })
        .map_err(context("an empty view"))?;
    for step in events.chunks(FOLD_BATCH) {
        step.iter().for_each(|event| Rules::apply(&mut state, event));
        incremental.fold(&state, &step.iter().collect::<Vec<_>>()).map_err(context("folding"))?;
    }
    rebuilt.rebuild(&head.state, head.checkpoint()).map_err(context("rebuilding a view"))?;
    let tenants: Vec<TenantId> = head.state.tenants.keys().copied().collect();
    for tenant in tenants.into_iter().chain([TenantId::default()]) {
        let of = |views: &Views| rows(views, tenant, head.time_ms).map_err(context("listing"));
        if of(&incremental)? != of(&rebuilt)? {
            return Err(format!("the view of tenant {tenant} does not match the state"));
        }
    }
    Ok(())
}

/// Returns everything that the lists show for a tenant.
fn rows(views: &Views, tenant: TenantId, now_ms: u64) -> Result<String, cvlan_projections::Error> {
    let mut query = Query { limit: cvlan_projections::LIMIT_MAX, now_ms, ..Query::default() };
    let mut all = format!("{:?}", views.tenants(Some(tenant), &query)?.items);
    all += &format!("{:?}", views.cvlans(tenant, &query)?.items);
    all += &format!("{:?}", views.tokens(tenant, &query)?.items);
    all += &format!("{:?}", views.users(tenant, &query)?.items);
    loop {
        let page = views.nodes(tenant, &query)?;
        all += &format!("{:?}", page.items);
        if page.next_cursor.is_empty() {
            return Ok(all);
        }
        query.cursor = page.next_cursor;
    }
}
