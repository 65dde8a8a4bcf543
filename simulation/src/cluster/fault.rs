//! Injects the faults of the schedule.

use super::Cluster;
use super::machine::Machine;
use super::operator::Loss;
use super::schedule::{Direction, Fault, FaultKind, FaultTarget};
use crate::disk::Faults;
use crate::lock;
use crate::net::Effect;
use crate::runtime::{now_us, sleep_us};
use crate::trace::MarkKind;
use cvlan_raft::Role;
use std::collections::BTreeSet;
use std::sync::Arc;

impl Cluster {
    /// Injects one fault of the schedule, with a burst of commands around it.
    pub(super) async fn fault(self: Arc<Self>, index: usize) {
        let Some(fault) = self.faults.get(index).copied() else { return };
        let burst = 1 + self.setup.commands / self.faults.len().max(1) as u64;
        let before_ms = self.draw(60);
        self.sleep_until(fault.at_ms.saturating_sub(before_ms)).await;
        self.give_tickets(burst / 2);
        self.sleep_until(fault.at_ms).await;
        if self.is_over() {
            return;
        }
        self.count(|c| c.increment("faults"));
        let ends_us = now_us() + fault.duration_ms * 1000;
        self.trace.mark(
            self.lane(fault.kind),
            MarkKind::Fault(ends_us),
            format_args!("fault {index}: {:?}", fault.kind),
        );
        self.give_tickets(burst - burst / 2);
        self.inject_fault(fault).await;
    }

    /// Returns the timeline lane in which the fault is drawn.
    fn lane(&self, what: FaultKind) -> Option<usize> {
        let who = match what {
            FaultKind::CrashAtCall(who, ..)
            | FaultKind::Crash(who, _)
            | FaultKind::Pause(who)
            | FaultKind::Stop(who)
            | FaultKind::DamageSnapshot(who)
            | FaultKind::DamageLog(who)
            | FaultKind::Wipe(who)
            | FaultKind::Replace(who)
            | FaultKind::Full(who, _)
            | FaultKind::SlowDisk(who)
            | FaultKind::FailedCall(who, _)
            | FaultKind::Isolate(who, _)
            | FaultKind::ResetConnections(who)
            | FaultKind::DropFrames(who)
            | FaultKind::SlowNet(who, _)
            | FaultKind::Clock(who, _)
            | FaultKind::LeftBehind(who) => who,
            FaultKind::Blackout
            | FaultKind::Split(..)
            | FaultKind::Transfer
            | FaultKind::Learner => return None,
        };
        self.find(who).map(|machine| machine.at)
    }

    /// Resolves a fault's target to a machine.
    pub(super) fn find(&self, who: FaultTarget) -> Option<Arc<Machine>> {
        let living: Vec<_> =
            self.machines.iter().filter(|m| m.state().member.is_some()).cloned().collect();
        let voters: Vec<_> = living.iter().filter(|m| m.state().voter).cloned().collect();
        let nth =
            |of: &[Arc<Machine>], n: u64| of.get(n.checked_rem(of.len() as u64)? as usize).cloned();
        match who {
            FaultTarget::Leader => self.leader().or_else(|| voters.first().cloned()),
            FaultTarget::Voter(n) => nth(&voters, n),
            FaultTarget::Any(n) => nth(&living, n),
        }
    }

    /// The machine whose member is the leader with the highest term.
    pub(super) fn leader(&self) -> Option<Arc<Machine>> {
        let leaders = self.machines.iter().filter_map(|machine| {
            let status = machine.up()?.member.status();
            (status.role == Role::Leader).then_some((status.term, machine))
        });
        leaders.max_by_key(|(term, _)| *term).map(|(_, machine)| machine.clone())
    }

    async fn inject_fault(self: &Arc<Self>, fault: Fault) {
        let for_us = fault.duration_ms * 1000;
        match fault.kind {
            FaultKind::CrashAtCall(who, calls, power) => self.with_target(who, |victim| {
                let mut now = victim.state();
                (now.power, now.down_until_us) = (Some(power), now_us() + for_us);
                now.recovery_crash = calls.is_multiple_of(2).then_some((calls, power));
                if let Some(disk) = &now.disk {
                    disk.plan(|so_far, faults| faults.die_at = Some(so_far + calls));
                }
            }),
            FaultKind::Crash(who, power) => {
                self.with_target(who, |victim| victim.kill(&self.net, power, fault.duration_ms))
            }
            FaultKind::Blackout => {
                for machine in &self.machines {
                    machine.kill(&self.net, true, fault.duration_ms + self.draw(300));
                }
            }
            FaultKind::Pause(who) => {
                let Some(up) = self.find(who).and_then(|victim| victim.up()) else { return };
                up.process.pause();
                sleep_us(for_us).await;
                up.process.resume();
                self.count(|c| c.increment("pauses"));
            }
            FaultKind::Stop(who) => {
                let Some(victim) = self.find(who) else { return };
                self.stop(&victim, self.one_in(3), fault.duration_ms).await;
                self.count(|c| c.increment("stops"));
            }
            FaultKind::DamageSnapshot(who) => self.lose_disk(who, Loss::Snapshot).await,
            FaultKind::DamageLog(who) => self.lose_disk(who, Loss::Log).await,
            FaultKind::Wipe(who) => self.lose_disk(who, Loss::Disk).await,
            FaultKind::Replace(who) => self.replace_voter(who).await,
            FaultKind::Full(who, free_bytes) => {
                self.disk_fault(who, for_us, Some(free_bytes), |_, _| {}).await
            }
            FaultKind::SlowDisk(who) => {
                self.disk_fault(who, for_us, None, |_, faults| faults.slow_until = u64::MAX).await
            }
            FaultKind::FailedCall(who, calls) => {
                self.disk_fault(who, for_us, None, |so_far, faults| {
                    faults.fail_at = Some(so_far + calls)
                })
                .await;
            }
            FaultKind::Isolate(who, direction) => {
                if let Some(victim) = self.find(who) {
                    self.partition(BTreeSet::from([victim.at]), direction, for_us).await;
                }
            }
            FaultKind::Split(mask, direction) => {
                let group = (0..self.machines.len()).filter(|at| mask >> at & 1 == 1).collect();
                self.partition(group, direction, for_us).await;
            }
            FaultKind::ResetConnections(who) => self.disturb(who, false),
            FaultKind::DropFrames(who) => self.disturb(who, true),
            FaultKind::SlowNet(who, ms) => {
                let Some(victim) = self.find(who) else { return };
                let others = (0..self.machines.len()).filter(|at| *at != victim.at);
                let slow: Vec<_> = others
                    .map(|at| self.net.begin(Effect::Slow(victim.at, at, ms * 1000)))
                    .collect();
                sleep_us(for_us).await;
                slow.into_iter().for_each(|number| self.net.end(number));
            }
            FaultKind::Clock(who, by_ms) => {
                self.with_target(who, |victim| victim.clock.jump(by_ms))
            }
            FaultKind::Transfer => self.transfer().await,
            FaultKind::Learner => self.add_or_remove_learner().await,
            FaultKind::LeftBehind(who) => self.leave_behind(who, for_us).await,
        }
    }

    fn with_target(&self, who: FaultTarget, hit: impl FnOnce(&Machine)) {
        if let Some(victim) = self.find(who) {
            hit(&victim);
        }
    }

    /// Shuts a member down gracefully, then kills its process, with a power loss if `power` is set.
    pub(super) async fn stop(&self, machine: &Machine, power: bool, downtime_ms: u64) {
        let Some(up) = machine.up() else { return };
        machine.state().stopping = true;
        up.call(super::CALL_TIMEOUT, |member| async move { member.shutdown().await }).await;
        if !up.process.is_dead() {
            machine.kill(&self.net, power, downtime_ms);
        }
    }

    async fn disk_fault(
        &self,
        who: FaultTarget,
        for_us: u64,
        free_bytes: Option<u64>,
        plan: impl FnOnce(u64, &mut Faults),
    ) {
        let Some(victim) = self.find(who) else { return };
        let Some(disk) = victim.state().disk.clone() else { return };
        disk.plan(plan);
        if free_bytes.is_some() {
            lock(&victim.medium).set_free_bytes(free_bytes);
        }
        sleep_us(for_us).await;
        lock(&victim.medium).set_free_bytes(None);
        disk.plan(|_, faults| (faults.slow_until, faults.fail_at) = (0, None));
    }

    /// Partitions a group of machines from the others.
    pub(super) async fn partition(
        &self,
        group: BTreeSet<usize>,
        direction: Direction,
        for_us: u64,
    ) {
        let others: BTreeSet<usize> =
            (0..self.machines.len()).filter(|at| !group.contains(at)).collect();
        let mut cuts = Vec::new();
        if direction != Direction::In {
            cuts.push(self.net.begin(Effect::Cut(group.clone(), others.clone())));
        }
        if direction != Direction::Out {
            cuts.push(self.net.begin(Effect::Cut(others, group)));
        }
        sleep_us(for_us).await;
        cuts.into_iter().for_each(|number| self.net.end(number));
    }

    fn disturb(&self, who: FaultTarget, swallow: bool) {
        let Some(victim) = self.find(who) else { return };
        for at in (0..self.machines.len()).filter(|at| *at != victim.at) {
            self.net.disturb(victim.at, at, swallow);
        }
    }

    /// Isolates a member that has unreplicated entries. The others continue and purge the entries
    /// that it needs. It then rejoins, possibly after a restart.
    async fn leave_behind(&self, who: FaultTarget, for_us: u64) {
        let Some(victim) = self.find(who) else { return };
        let group = BTreeSet::from([victim.at]);
        let busy = async {
            for _ in 0..4 {
                sleep_us(for_us / 5).await;
                self.give_tickets(20);
                if let Some(leader) = self.leader().and_then(|machine| machine.up()) {
                    leader
                        .call(super::CALL_TIMEOUT, |member| async move {
                            member.snapshot().await.is_ok()
                        })
                        .await;
                }
            }
        };
        futures_util::future::join(self.partition(group, Direction::Both, for_us), busy).await;
        if self.one_in(3) {
            victim.kill(&self.net, self.one_in(2), self.draw(200));
        }
    }
}
