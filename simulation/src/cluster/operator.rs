//! The cluster's operator: bootstraps it, adds and removes members, replaces members that lost
//! their disk, and transfers leadership.

use super::machine::{CallOutcome, Machine, MachineState};
use super::schedule::FaultTarget;
use super::{CALL_TIMEOUT, Cluster, FOUNDER};
use crate::lock;
use crate::net::address;
use crate::runtime::{NodeRt, now_us, sleep_us};
use cvlan_core::Rules;
use cvlan_core::generator::Rng;
use cvlan_raft::{Member, WriteError};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, MutexGuard};

/// Timeout of a membership change, ms. In a healthy cluster, reaching it is a violation.
const MEMBERSHIP_TIMEOUT_MS: u64 = 25_000;

/// Maximum number of polls, 20 ms apart, until a damaged machine opens or gives up. This outlasts
/// any downtime.
const DAMAGE_POLLS: u32 = 3_000;

/// The part of a disk that is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Loss {
    /// The whole disk.
    Disk,
    /// One bit of the log.
    Log,
    /// The newest snapshot.
    Snapshot,
}

type Handle = Member<Rules, NodeRt>;

impl Cluster {
    /// Bootstraps the first member, then adds the others one by one.
    pub(super) async fn form_cluster(&self) -> Result<(), String> {
        let Some(founder) = self.machines.first() else { return Ok(()) };
        founder.state().voter = true;
        founder.assign(FOUNDER);
        founder.state().joined = true;
        loop {
            if let Some(up) = founder.up() {
                let (epoch, command) = (self.epoch, self.bootstrap.clone());
                let result = up
                    .call(CALL_TIMEOUT, move |member| async move {
                        member.bootstrap(epoch, command).await
                    })
                    .await;
                match result {
                    CallOutcome::Done(Ok(_) | Err(WriteError::AlreadyBootstrapped)) => break,
                    CallOutcome::Done(Err(error)) => {
                        self.trace.line(format_args!("bootstrap: {}", error.code()))
                    }
                    CallOutcome::Exited | CallOutcome::TimedOut => {}
                }
            }
            if now_us() > MEMBERSHIP_TIMEOUT_MS * 1000 {
                return Err("the first member did not accept the bootstrap command".into());
            }
            sleep_us(5_000).await;
        }
        let (voters, learners) = self.shape;
        for machine in self.machines.iter().take(voters + learners).skip(1) {
            if !self.join(machine, machine.at < voters).await {
                return Err(format!("s{} could not join a healthy cluster", machine.at));
            }
        }
        Ok(())
    }

    /// Retries a call on random members until it succeeds. Returns false after [`MEMBERSHIP_TIMEOUT_MS`].
    async fn retry_on_any_member<F>(&self, what: String, call: impl Fn(Handle) -> F) -> bool
    where
        F: Future<Output = Result<(), String>> + Send + 'static,
    {
        let until = now_us() + MEMBERSHIP_TIMEOUT_MS * 1000;
        while now_us() < until && !self.is_over() {
            if let Some(up) = self.random_member() {
                match up.call(CALL_TIMEOUT, &call).await {
                    CallOutcome::Done(Ok(())) => {
                        self.trace.line(format_args!("{what}: done by s{}", up.at));
                        return true;
                    }
                    CallOutcome::Done(Err(code)) => {
                        self.trace.line(format_args!("{what}: s{} returned {code}", up.at))
                    }
                    CallOutcome::Exited => {}
                    CallOutcome::TimedOut => {
                        self.ledger.report_violation(format!(
                            "{what}: s{} did not respond for {CALL_TIMEOUT:?}",
                            up.at
                        ));
                    }
                }
            }
            sleep_us(50_000 + self.draw(200_000)).await;
        }
        false
    }

    /// Starts a new member on an empty machine.
    async fn join(&self, machine: &Arc<Machine>, voter: bool) -> bool {
        let id = self.last_member.fetch_add(1, Relaxed) + 1;
        machine.state().voter = voter;
        machine.assign(id);
        self.add_member(machine.at, id, voter).await
    }

    /// Adds a member to the cluster. Idempotent.
    async fn add_member(&self, at: usize, id: u64, voter: bool) -> bool {
        let added = self.retry_on_any_member(
            format!("add m{id} on s{at}"),
            move |member: Handle| async move {
                member.learner_add(id, address(at)).await.map_err(|error| error.code().to_owned())
            },
        );
        if !added.await {
            return false;
        }
        self.count(|c| c.increment("added"));
        if let Some(machine) = self.machines.get(at) {
            machine.state().joined = true;
        }
        if !voter {
            return true;
        }
        let promoted = self.retry_on_any_member(
            format!("promote m{id} on s{at}"),
            move |member: Handle| async move {
                member.promote(id).await.map_err(|error| error.code().to_owned())
            },
        );
        let promoted = promoted.await;
        self.count(|c| c.add("promoted", u64::from(promoted)));
        promoted
    }

    /// Removes a member from the cluster.
    async fn remove(&self, id: u64) -> bool {
        let removed =
            self.retry_on_any_member(format!("remove m{id}"), move |member: Handle| async move {
                member.member_remove(id).await.map_err(|error| error.code().to_owned())
            });
        // A request without a response may have been applied. Only a retry can confirm it.
        let removed = removed.await;
        lock(&self.removals).insert(id, removed);
        self.count(|c| c.add("members_removed", u64::from(removed)));
        removed
    }

    /// Returns a fault's target if its member has joined. An add request still in flight would undo
    /// its removal.
    fn find_joined(&self, who: FaultTarget) -> Option<Arc<Machine>> {
        self.find(who).filter(|machine| machine.state().joined)
    }

    /// Loses or damages a disk, one at a time across the cluster. A member that fails to open is
    /// replaced. If its replacement cannot become a voter, this seed loses no further disk: with
    /// two voters left, that could lose the quorum.
    pub(super) async fn lose_disk(&self, who: FaultTarget, loss: Loss) {
        if self.loss.swap(true, Relaxed) {
            return;
        }
        let mut recovered = true;
        if let Some(victim) = self.find_joined(who) {
            match loss {
                Loss::Disk => self.count(|c| c.increment("wiped")),
                Loss::Log | Loss::Snapshot => self.damage(&victim, loss).await,
            }
            if loss == Loss::Disk || victim.state().lost {
                recovered = self.replace(&victim).await;
            }
            victim.state().damaged = false;
        }
        self.loss
            .store(!recovered || self.machines.iter().any(|machine| machine.state().lost), Relaxed);
    }

    /// While the member is down, corrupts its newest snapshot or one bit synced to the log long
    /// ago. The member must detect it. Without that snapshot, recovery starts from an older one or
    /// from the first entry. A member with trimmed history and two snapshots should open after one
    /// is corrupted, but this check also accepts a failure.
    async fn damage(&self, victim: &Machine, loss: Loss) {
        let has_full_history =
            self.setup.alone || victim.up().is_some_and(|up| up.member.status().history_from <= 1);
        victim.kill(&self.net, true, 300);
        sleep_us(1_000).await;
        let damaged = {
            let (mut medium, mut rng) = (lock(&victim.medium), Rng(self.draw(u64::MAX)));
            let names = |dir: &str, end: &str| {
                let all = medium.list(dir).into_iter().filter(|name| name.ends_with(end));
                all.map(|name| format!("{dir}/{name}")).collect::<Vec<_>>()
            };
            let (logs, snapshots) = (names("log", ".seg"), names("snapshots", ".snap"));
            match loss {
                Loss::Snapshot => {
                    snapshots.last().filter(|name| medium.damage(name, &mut rng).is_ok()).cloned()
                }
                Loss::Log | Loss::Disk => logs
                    .first()
                    .filter(|name| medium.damage_early(name, &mut rng).is_some())
                    .cloned(),
            }
        };
        let Some(name) = damaged else { return };
        self.trace.line(format_args!("s{} damage {name}", victim.at));
        self.count(|c| {
            c.increment(if loss == Loss::Log { "damaged_logs" } else { "damaged_snapshots" })
        });
        victim.state().damaged = loss == Loss::Log || !has_full_history;
        // A busy disk or a blackout delays the start, so wait until it opens or gives up.
        for _ in 0..DAMAGE_POLLS {
            sleep_us(20_000).await;
            if victim.state().lost || victim.up().is_some() {
                return;
            }
        }
    }

    /// Removes the member of a lost disk and starts a new one on its machine.
    async fn replace(&self, victim: &Arc<Machine>) -> bool {
        let voter = victim.state().voter;
        let Some(old) = victim.wipe(&self.net) else { return true };
        victim.state().reserved = true;
        if !self.remove(old).await {
            // No member may start there before the old one is removed. `settle` does the rest.
            let mut now = victim.state();
            (now.member, now.lost, now.reserved) = (Some(old), true, false);
            return false;
        }
        self.count(|c| c.increment("replaced"));
        self.join(victim, voter).await
    }

    /// Gracefully removes a voter, possibly the leader. It notices the removal and rejoins under a
    /// new id.
    pub(super) async fn replace_voter(&self, who: FaultTarget) {
        if self.loss.swap(true, Relaxed) {
            return;
        }
        let found = self.find_joined(who).and_then(|victim| {
            let (member, voter) = {
                let now = victim.state();
                (now.member, now.voter)
            };
            Some((victim, member?, voter))
        });
        let mut recovered = true;
        if let Some((victim, old, voter)) = found
            && self.remove(old).await
        {
            victim.state().reserved = true;
            for _ in 0..200 {
                if victim.state().member.is_none() {
                    break;
                }
                sleep_us(50_000).await;
            }
            // A partitioned member does not learn of its removal.
            if victim.state().member == Some(old) {
                self.count(|c| c.increment("removed_unheard"));
                victim.wipe(&self.net);
            }
            recovered = self.join(&victim, voter).await;
        }
        self.loss
            .store(!recovered || self.machines.iter().any(|machine| machine.state().lost), Relaxed);
    }

    pub(super) async fn add_or_remove_learner(&self) {
        let is_learner =
            |now: MutexGuard<'_, MachineState>| now.member.is_some() && !now.voter && now.joined;
        let add_or_remove_learner =
            self.machines.iter().find(|machine| is_learner(machine.state())).cloned();
        let id = add_or_remove_learner.as_ref().and_then(|machine| machine.state().member);
        match id.filter(|_| self.one_in(2)) {
            Some(id) => drop(self.remove(id).await),
            None => {
                let is_free = |now: MutexGuard<'_, MachineState>| {
                    now.member.is_none() && now.disk.is_none() && !now.reserved
                };
                let free = self.machines.iter().find(|machine| is_free(machine.state())).cloned();
                // One machine stays free.
                if let Some(machine) = free.filter(|machine| machine.at + 1 < self.machines.len()) {
                    self.join(&machine, false).await;
                }
            }
        }
    }

    pub(super) async fn transfer(&self) {
        let Some(up) = self.random_member() else { return };
        let to = self
            .find(FaultTarget::Voter(self.draw(8)))
            .and_then(|machine| machine.state().member)
            .filter(|_| self.one_in(2));
        let call = up.call(CALL_TIMEOUT, move |member| async move {
            member.transfer(to).await.map_err(|e| e.code())
        });
        match call.await {
            CallOutcome::Done(Ok(leader)) => {
                self.trace.line(format_args!("m{leader} took over, requested {to:?}"));
                self.count(|c| c.increment("transfers"));
            }
            CallOutcome::Done(Err(code)) => {
                self.trace.line(format_args!("transfer to {to:?} failed: {code}"))
            }
            CallOutcome::Exited => {}
            CallOutcome::TimedOut => self
                .ledger
                .report_violation(format!("a transfer got no response for {CALL_TIMEOUT:?}")),
        }
    }

    /// Heals all faults and repairs the cluster as an operator would. Every repair must succeed.
    pub(super) async fn settle(&self) -> Result<(), String> {
        self.calm.store(true, Relaxed);
        self.net.heal();
        for machine in &self.machines {
            lock(&machine.medium).set_free_bytes(None);
        }
        sleep_us(3_000_000).await;
        for machine in &self.machines {
            let (member, lost, voter) = {
                let now = machine.state();
                (now.member, now.lost, now.voter)
            };
            let removed = member.and_then(|id| lock(&self.removals).get(&id).copied());
            let recovered = match (member, removed) {
                (Some(_), Some(false)) => self.replace(machine).await,
                (Some(_), Some(true)) => {
                    self.wait_for_removal(machine).await?;
                    !voter || self.join(machine, true).await
                }
                (Some(_), None) if lost => self.replace(machine).await,
                (Some(id), None) => self.add_member(machine.at, id, voter).await,
                (None, _) => !voter || self.join(machine, true).await,
            };
            if !recovered {
                return Err(format!(
                    "the member on s{} cannot be repaired although all faults were healed",
                    machine.at
                ));
            }
        }
        Ok(())
    }

    /// Waits for a removed member to stop. A member removed before it learned of any other member
    /// is wiped instead.
    async fn wait_for_removal(&self, machine: &Machine) -> Result<(), String> {
        if machine.up().is_some_and(|up| up.member.head().members.addresses.is_empty()) {
            self.count(|c| c.increment("removed_unheard"));
            machine.wipe(&self.net);
            return Ok(());
        }
        for _ in 0..200 {
            if machine.state().member.is_none() {
                return Ok(());
            }
            sleep_us(50_000).await;
        }
        Err(format!(
            "member {:?} was removed but still runs on s{}",
            machine.state().member,
            machine.at
        ))
    }
}
