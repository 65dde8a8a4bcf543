//! The last fault of a seed with `--rollback`: voters restart from older copies of their disks.
//!
//! ```text
//! copy disks ─► a minority stops ─► write ─► power cut ─► minority and copies elect a leader ─► write ─► all return
//! ```
//! The two writes are in different histories, so one is lost and the ledger's invariants end here.
//! A member that has the lost write must stop, report it and keep it, also across a restart.

use super::machine::{CallOutcome, Machine, RunningMember};
use super::retention::History;
use super::{CALL_TIMEOUT, Cluster};
use crate::lock;
use crate::runtime::{now_us, sleep_us};
use bytes::Bytes;
use cvlan_core::generator::Rng;
use cvlan_core::id::Seq;
use std::sync::Arc;

/// Timeout of each step, µs.
const STEP_TIMEOUT_US: u64 = 30_000_000;

const POLL_INTERVAL_US: u64 = 100_000;

/// Time for the commit index to reach every member and its disk, µs.
const COMMIT_SYNC_US: u64 = 2_000_000;

/// A machine stays off until it is started, ms.
const OFF_MS: u64 = 3_600_000;

/// An acknowledged event.
struct Write {
    seq: Seq,
    event: Bytes,
}

impl Cluster {
    /// Injects the fault into a healthy cluster, and checks that no write is lost silently.
    pub(super) async fn roll_back(&self) -> Result<(), String> {
        self.ledger.close();
        let members = self.machines.iter().filter(|machine| machine.state().member.is_some());
        let members: Vec<_> = members.cloned().collect();
        let mut voters: Vec<_> = members.iter().filter(|m| m.state().voter).cloned().collect();
        let (quorum, first) = (voters.len() / 2 + 1, self.draw(voters.len() as u64));
        voters.rotate_left(first as usize);
        // The absent voters and the copies together are a quorum.
        let (absent, present) = voters.split_at(voters.len() - quorum);
        let copy = |machine: &Arc<Machine>| (machine.clone(), lock(&machine.medium).clone());
        let copies: Vec<_> = present.iter().take(quorum - absent.len()).map(copy).collect();

        self.power_off(absent).await;
        let mut writes = vec![self.write_checkpoint().await?];
        sleep_us(COMMIT_SYNC_US).await;
        self.power_off(&members).await;
        for (machine, mut medium) in copies {
            medium.power_cut(&mut Rng(self.draw(u64::MAX)));
            *lock(&machine.medium) = medium;
            machine.state().history = History::default();
            power_on(&[machine]);
        }
        power_on(absent);
        writes.push(self.write_checkpoint().await?);
        // Any two consecutive seeds cover both cases.
        if self.seed.is_multiple_of(2) {
            self.purge_log().await?;
        }
        sleep_us(COMMIT_SYNC_US).await;
        power_on(&members);

        let until_us = now_us() + STEP_TIMEOUT_US;
        while let Err(violation) = self.check_writes(&members, &writes).await {
            if now_us() > until_us {
                return Err(violation);
            }
            sleep_us(POLL_INTERVAL_US).await;
        }
        self.check_restarts(&members).await
    }

    async fn power_off(&self, machines: &[Arc<Machine>]) {
        machines.iter().for_each(|machine| machine.kill(&self.net, true, OFF_MS));
        sleep_us(POLL_INTERVAL_US).await;
    }

    /// Writes a checkpoint, whose events depend on the whole history before it.
    async fn write_checkpoint(&self) -> Result<Write, String> {
        let until_us = now_us() + STEP_TIMEOUT_US;
        while now_us() < until_us {
            if let Some(up) = self.leader().and_then(|machine| machine.up())
                && let CallOutcome::Done(Ok(attested)) =
                    up.call(CALL_TIMEOUT, |member| async move { member.checkpoint().await }).await
                && let Some(event) = read_event(&up, attested.checkpoint.seq).await
            {
                return Ok(Write { seq: attested.checkpoint.seq, event });
            }
            sleep_us(POLL_INTERVAL_US).await;
        }
        Err("a quorum accepts no write during the rollback".into())
    }

    /// Purges the log past the fork point, so that returning members are sent a snapshot.
    async fn purge_log(&self) -> Result<(), String> {
        for _ in 0..self.limits.purge_behind + 2 {
            self.write_checkpoint().await?;
        }
        for up in self.machines.iter().filter_map(|machine| machine.up()) {
            up.call(CALL_TIMEOUT, |member| async move { member.snapshot().await.is_ok() }).await;
        }
        self.count(|c| c.increment("rollback_snapshots"));
        Ok(())
    }

    /// Each write is on all members that replicate, or a stopped member has it and reports it.
    async fn check_writes(&self, members: &[Arc<Machine>], writes: &[Write]) -> Result<(), String> {
        for Write { seq, event } in writes {
            let (mut kept, mut missing, mut reported) = (0, 0, 0);
            for machine in members {
                let up = machine.up().ok_or_else(|| format!("s{} does not start", machine.at))?;
                let has_event = read_event(&up, *seq).await.as_ref() == Some(event);
                match up.member.status().lost_events {
                    Some(lost) if has_event && (lost.first..=lost.last).contains(&seq.0) => {
                        reported += 1;
                    }
                    Some(_) => {}
                    None if has_event => kept += 1,
                    None => missing += 1,
                }
            }
            if (kept > 0) == (reported > 0) || (kept > 0 && missing > 0) {
                return Err(format!(
                    "after a rollback, {kept} members have acknowledged event {seq}, {missing} lack it and {reported} report it as lost"
                ));
            }
        }
        Ok(())
    }

    /// A member that reports lost events does not start again.
    async fn check_restarts(&self, members: &[Arc<Machine>]) -> Result<(), String> {
        let is_stopped = |machine: &&Arc<Machine>| {
            machine.up().is_some_and(|up| up.member.status().lost_events.is_some())
        };
        let stopped: Vec<_> = members.iter().filter(is_stopped).cloned().collect();
        if stopped.is_empty() {
            return Err("after a rollback, no member reports lost events".into());
        }
        self.count(|c| c.add("forks_reported", stopped.len() as u64));
        self.power_off(&stopped).await;
        power_on(&stopped);
        sleep_us(COMMIT_SYNC_US).await;
        match stopped.iter().find(|machine| machine.up().is_some()) {
            Some(machine) => Err(format!("s{} starts despite its lost events", machine.at)),
            None => Ok(()),
        }
    }
}

fn power_on(machines: &[Arc<Machine>]) {
    machines.iter().for_each(|machine| machine.state().down_until_us = now_us());
}

async fn read_event(up: &RunningMember, seq: Seq) -> Option<Bytes> {
    match up.call(CALL_TIMEOUT, move |member| async move { member.history(seq, 1).await }).await {
        CallOutcome::Done(Ok(mut events)) => events.pop().map(|(_, event)| event),
        CallOutcome::Done(Err(_)) | CallOutcome::Exited | CallOutcome::TimedOut => None,
    }
}
