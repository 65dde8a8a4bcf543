//! A simulated host of the cluster: its disk, clock and power, and the process lifecycle of its
//! member.
//!
//! ```text
//! idle ─► a member is assigned ─► boot ─► open ─► up, watched ─► ended: killed, at a call, stopped, removed
//!   ▲                              ▲                                │
//!   └─ removed, wiped ─────────────┴── power cut or not, some rest ─┘
//! ```

use super::Cluster;
use super::presence::{NodeSessions, ended_early};
use super::retention::History;
use super::takeover::VrouterHeartbeats;
use super::versions;
use crate::clock::SimClock;
use crate::disk::{Faults, Medium, SimDisk};
use crate::lock;
use crate::net::{Listener, Net};
use crate::runtime::{NodeRt, Process, now_us, sleep_us};
use crate::trace::MarkKind;
use cvlan_core::Rules;
use cvlan_core::generator::Rng;
use cvlan_core::id::{CvlanId, MemberId, Seq, TenantId};
use cvlan_core::released_text::FEATURE_LEVEL;
use cvlan_core::sync::SharedPeers;
use cvlan_core::sync::network_map::scopes;
use cvlan_raft::types::Cfg;
use cvlan_raft::{Applied, Member, Options, Role, Status, Timing};
use futures_util::future::{Either, select};
use openraft::AsyncRuntime;
use openraft::async_runtime::OneshotSender;
use openraft::type_config::TypeConfigExt;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// How often an idle machine checks for a member to run, µs.
const IDLE_POLL_US: u64 = 50_000;

/// A machine, with or without a member.
pub struct Machine {
    /// The machine's index, which also determines its slot and address.
    pub at: usize,
    /// The contents of its disk.
    pub medium: Arc<Mutex<Medium>>,
    pub clock: Arc<SimClock>,
    state: Mutex<MachineState>,
}

/// The mutable state of a machine.
#[derive(Default)]
pub struct MachineState {
    /// The member that runs here.
    pub member: Option<u64>,
    pub voter: bool,
    /// The member's handle while it is open.
    pub up: Option<RunningMember>,
    /// The disk while the process runs.
    pub disk: Option<Arc<SimDisk>>,
    /// The machine does not boot before this time, µs.
    pub down_until_us: u64,
    /// Whether the next process exit is also a power loss.
    pub power: Option<bool>,
    /// The next process crashes at this disk call during recovery, with or without a power loss.
    pub recovery_crash: Option<(u64, bool)>,
    /// The log was corrupted on purpose, so the member may fail to open.
    pub damaged: bool,
    /// The member can no longer open and must be replaced.
    pub lost: bool,
    /// The member is shutting down gracefully.
    pub stopping: bool,
    /// The member is being replaced, so no other member may start here.
    pub reserved: bool,
    /// The member has joined and can be removed: no request to add it is still in flight.
    pub joined: bool,
    /// The older version is installed.
    pub older: bool,
    /// The running process is the older version.
    pub(super) runs_older: bool,
    /// The history of its member, as observed from outside.
    pub(super) history: History,
    /// The last event of each scope, for the agents' streams.
    woken: BTreeMap<(TenantId, CvlanId), u64>,
    /// The streams of agents.
    pub(super) node_sessions: NodeSessions,
    /// The last event of an installed snapshot, which affects all scopes.
    installed: u64,
}

/// A process with an open member.
#[derive(Clone)]
pub struct RunningMember {
    /// The machine's index.
    pub at: usize,
    pub member: Member<Rules, NodeRt>,
    pub process: Arc<Process>,
    /// State shared by the streams of this process.
    pub peers: Arc<SharedPeers>,
    /// The vrouter liveness that this process has observed.
    pub(super) vrouters: Arc<Mutex<VrouterHeartbeats>>,
}

/// The outcome of a call.
pub enum CallOutcome<T> {
    /// The call returned.
    Done(T),
    /// The process exited first.
    Exited,
    /// The call timed out.
    TimedOut,
}

impl RunningMember {
    /// Runs a call inside the member's process, so that the call cannot outlive it.
    pub async fn call<T, F>(
        &self,
        limit: Duration,
        call: impl FnOnce(Member<Rules, NodeRt>) -> F,
    ) -> CallOutcome<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let task = pin!(self.process.spawn(call(self.member.clone())));
        let (exited, timeout) = (pin!(self.process.killed()), pin!(self.timeout(limit)));
        match select(task, select(exited, timeout)).await {
            Either::Left((Ok(done), _)) => CallOutcome::Done(done),
            // A panic, which the hook has recorded.
            Either::Left((Err(_), _)) | Either::Right((Either::Left(_), _)) => CallOutcome::Exited,
            Either::Right((Either::Right(_), _)) => CallOutcome::TimedOut,
        }
    }

    /// Completes once the process has run for `limit` without being paused.
    async fn timeout(&self, limit: Duration) {
        let (limit_us, mut since) = (limit.as_micros() as u64, now_us());
        loop {
            sleep_us((since + limit_us).saturating_sub(now_us())).await;
            match self.process.resumed_us() {
                resumed if resumed > since => since = resumed,
                _ => return,
            }
        }
    }
}

impl Machine {
    /// Creates an idle machine with an empty disk.
    pub fn new(at: usize, drift_ppm: i64) -> Self {
        Self {
            at,
            medium: Arc::default(),
            clock: Arc::new(SimClock::new(drift_ppm)),
            state: Mutex::default(),
        }
    }

    pub fn state(&self) -> MutexGuard<'_, MachineState> {
        lock(&self.state)
    }

    /// The member, if it is open.
    pub fn up(&self) -> Option<RunningMember> {
        self.state().up.clone()
    }

    /// Kills the process, with a power loss if `power` is set. The machine stays down for
    /// `downtime_ms`.
    pub fn kill(&self, net: &Net, power: bool, downtime_ms: u64) {
        let disk = {
            let mut state = self.state();
            state.power = Some(power);
            state.down_until_us = now_us() + downtime_ms * 1000;
            state.disk.clone()
        };
        if power {
            net.power(self.at, false);
        }
        if let Some(disk) = disk {
            disk.end();
        }
    }

    /// Kills the process and wipes the disk. Returns the member that ran here.
    pub fn wipe(&self, net: &Net) -> Option<u64> {
        self.kill(net, true, 0);
        let mut state = self.state();
        *lock(&self.medium) = Medium::default();
        (state.damaged, state.lost, state.joined) = (false, false, false);
        state.history = History::default();
        state.member.take()
    }

    /// Drops the member and disk handles at the end of the seed.
    pub fn release_handles(&self) {
        let (up, disk) = {
            let mut state = self.state();
            (state.up.take(), state.disk.take())
        };
        drop((up, disk));
    }

    /// Assigns a new member to this machine.
    pub fn assign(&self, member: u64) {
        let mut state = self.state();
        (state.member, state.reserved, state.joined) = (Some(member), false, false);
        state.history = History::default();
        state.down_until_us = now_us();
    }

    /// The last event applied here that affected a scope.
    pub fn woken(&self, scope: (TenantId, CvlanId)) -> u64 {
        let state = self.state();
        state.woken.get(&scope).copied().unwrap_or_default().max(state.installed)
    }

    fn applied(&self, applied: &Applied<Rules>) {
        let mut state = self.state();
        state.history.applied(&applied.head.state);
        if applied.events.is_empty() {
            state.installed = applied.head.seq.0;
            state.history.record_snapshot(applied.head.seq.0);
        }
        for event in applied.events.iter() {
            for scope in scopes(&applied.head.state, event) {
                state.woken.insert(scope, event.seq);
            }
        }
    }

    /// Returns the member to start now, or the time until the next check, µs.
    fn next_boot(&self) -> Result<u64, u64> {
        let state = self.state();
        let down_us = state.down_until_us.saturating_sub(now_us());
        match state.member.filter(|_| !state.lost) {
            Some(member) if down_us == 0 => Ok(member),
            Some(_) => Err(down_us.min(IDLE_POLL_US)),
            None => Err(IDLE_POLL_US),
        }
    }
}

impl Cluster {
    /// Boots and reboots one machine until the seed ends.
    pub(super) async fn run_machine(self: Arc<Self>, machine: Arc<Machine>) {
        while !self.is_over() {
            match machine.next_boot() {
                Ok(member) => self.run_process(&machine, member).await,
                Err(wait_us) => sleep_us(wait_us).await,
            }
        }
    }

    async fn run_process(self: &Arc<Self>, machine: &Arc<Machine>, member: u64) {
        let at = machine.at;
        let process = Arc::new(Process::default());
        let rng = Rng(self.draw(u64::MAX));
        let recovery_crash = machine.state().recovery_crash.take();
        let disk = SimDisk::start(
            at,
            machine.medium.clone(),
            process.clone(),
            self.trace.clone(),
            rng,
            Faults { die_at: recovery_crash.map(|(call, _)| call), ..Faults::default() },
        );
        let (tx, ended) = Cfg::<NodeRt>::oneshot::<()>();
        let (net, victim) = (self.net.clone(), machine.clone());
        disk.on_end(move || {
            if victim.state().power == Some(true) {
                net.power(victim.at, false);
            }
            let _ = tx.send(());
        });
        self.net.power(at, true);
        self.ledger.on_member_start(member);
        self.choose_version(machine, member);
        {
            let mut state = machine.state();
            (state.disk, state.stopping, state.installed) = (Some(disk.clone()), false, 0);
            state.power = recovery_crash.map(|(_, power)| power);
            state.woken.clear();
        }
        let run_member = pin!(self.run_member(machine, member, &process, &disk));
        let why = match select(ended, run_member).await {
            Either::Left(_) => "killed",
            Either::Right((why, _)) => why,
        };
        self.net.listen(at, None);
        let (opened, power) = {
            let mut state = machine.state();
            state.disk = None;
            state.node_sessions.end(&self.sessions);
            (state.up.take().is_some(), state.power.take().unwrap_or_default())
        };
        disk.end();
        self.versions.record_exit(member);
        self.count(|c| {
            c.add("calls", disk.calls());
            c.add("files_gone", disk.removed_segments());
            c.increment("lives");
            c.add("in_recovery", u64::from(why == "killed" && !opened));
        });
        self.trace.mark(
            Some(at),
            MarkKind::Down,
            format_args!("m{member} exited: {why}, power loss: {power}"),
        );
        if power {
            let unsynced = lock(&machine.medium).power_cut(&mut Rng(self.draw(u64::MAX)));
            self.trace
                .line(format_args!("s{at} {unsynced} files and directories had unsynced changes"));
            self.count(|c| c.add("unsynced", unsynced as u64));
        }
    }

    async fn run_member(
        self: &Arc<Self>,
        machine: &Arc<Machine>,
        member: u64,
        process: &Arc<Process>,
        disk: &Arc<SimDisk>,
    ) -> &'static str {
        let peers = Arc::<SharedPeers>::default();
        let mut options = self.options(machine, member, disk.clone());
        let following = peers.clone();
        options
            .observers
            .push(Arc::new(move |it| following.on_applied(&it.head.state, &it.events)));
        lock(&machine.medium).take_rejected_write();
        let opened =
            process.spawn(Member::open(options, self.net.transport(machine.at, member))).await;
        let open = match opened {
            Ok(Ok(open)) => open,
            Ok(Err(error)) => {
                self.trace.line(format_args!("s{} m{member} failed to open: {error}", machine.at));
                if error.code() == "data_folder_newer"
                    && self.older_refuses(machine, "older_refused")
                {
                    return "an older version";
                }
                let full = lock(&machine.medium).take_rejected_write();
                let mut state = machine.state();
                state.down_until_us = now_us() + 200_000;
                if state.damaged {
                    state.lost = true;
                } else if !full && !disk.has_failed() {
                    drop(state);
                    self.ledger.report_violation(format!(
                        "member {member} failed to open: {}: {error}",
                        error.code()
                    ));
                }
                return "not opened";
            }
            // A panic, which the hook has recorded.
            Err(_) => return "panic",
        };
        if let Some(from) = self.retention.holds(machine) {
            open.history_hold(Seq(from));
        }
        self.check_history_start(machine, &open, &open.status(), true);
        self.trace.mark(
            Some(machine.at),
            MarkKind::Up,
            format_args!("m{member} is open at event {}", open.head().seq),
        );
        self.net
            .listen(machine.at, Some(Listener { member: open.clone(), process: process.clone() }));
        let up = RunningMember {
            at: machine.at,
            member: open.clone(),
            process: process.clone(),
            peers,
            // Each process gets a unique name.
            vrouters: Arc::new(Mutex::new(VrouterHeartbeats::new(format!(
                "m{member} {}",
                now_us()
            )))),
        };
        machine.state().up = Some(up.clone());
        if self.retention.holds(machine).is_some() {
            let _export = NodeRt::spawn(self.clone().export(up.clone()));
        }
        if self.has_vrouters() {
            let _gateways = process.spawn(self.clone().run_gateway_failover(up.clone()));
        }
        let _presence = NodeRt::spawn(self.clone().presence(up, MemberId(member)));
        // Events committed while all members went down at once never reached an observer.
        while !self.ledger.is_closed() && self.ledger.last() < open.head().seq.0 {
            match open.history(Seq(self.ledger.last() + 1), 200).await {
                Ok(events) if !events.is_empty() => self.ledger.read_back(&events),
                Ok(_) | Err(_) => break,
            }
        }
        self.watch(machine, &open, disk).await
    }

    /// Monitors a member from outside and returns why it exited.
    async fn watch(
        &self,
        machine: &Machine,
        member: &Member<Rules, NodeRt>,
        disk: &SimDisk,
    ) -> &'static str {
        let mut previous_term = None;
        loop {
            sleep_us(100_000 + self.draw(100_000)).await;
            let status = member.status();
            self.check_bounds(&status);
            if status.regressed {
                let what = "lost entries that it had acknowledged";
                self.ledger.report_violation(format!("member {} {what}", status.member));
            }
            if status.forked {
                let what = "has committed entries that the leader lacks";
                self.ledger.report_violation(format!("member {} {what}", status.member));
            }
            self.check_history_start(machine, member, &status, false);
            let leader_term = (status.role == Role::Leader).then_some(status.term);
            if leader_term != previous_term {
                let sign = leader_term.map_or(MarkKind::SteppedDown, MarkKind::BecameLeader);
                let what = format_args!(
                    "m{} is {} in term {}",
                    status.member,
                    status.role.name(),
                    status.term
                );
                self.trace.mark(Some(machine.at), sign, what);
                previous_term = leader_term;
            }
            if status.removed {
                self.count(|c| c.increment("removed"));
                member.shutdown().await;
                let mut state = machine.state();
                state.member = None;
                *lock(&machine.medium) = Medium::default();
                return "removed";
            }
            let stopped = status.fatal.is_some() || status.role == Role::Stopped;
            if stopped
                && status.fatal.as_ref().is_some_and(|why| why.contains(FEATURE_LEVEL))
                && self.older_refuses(machine, "older_stopped")
            {
                return "an older version";
            }
            if stopped && !machine.state().stopping {
                if !disk.has_failed() {
                    self.ledger.report_violation(format!(
                        "member {} stopped: {:?}",
                        status.member, status.fatal
                    ));
                }
                machine.state().down_until_us = now_us() + 300_000;
                return "stopped by itself";
            }
        }
    }

    fn check_bounds(&self, status: &Status) {
        if let Some(seq) = status.diverged {
            self.ledger.report_violation(format!(
                "member {} detected state divergence at event {seq}",
                status.member
            ));
        }
        self.versions.record_level(status.feature_level);
        if status.feature_level > status.known_level {
            let (level, supported) = (status.feature_level, status.known_level);
            self.ledger.report_violation(format!(
                "member {} runs at level {level} but supports only {supported}",
                status.member
            ));
        }
        // In-flight commands may be queued again.
        let waiting = self.limits.queue + (self.limits.in_flight + 1) * self.limits.entry_commands;
        if status.queue > waiting || status.in_flight > self.limits.in_flight {
            self.ledger.report_violation(format!(
                "member {} has {} queued commands and {} entries in flight",
                status.member, status.queue, status.in_flight
            ));
        }
        self.count(|c| c.record_max("most_connections", self.net.connections() as u64));
    }

    fn options(&self, machine: &Arc<Machine>, member: u64, disk: Arc<SimDisk>) -> Options<Rules> {
        let (ledger, here, sessions) =
            (self.ledger.clone(), machine.clone(), self.sessions.clone());
        let levels = self.versions.levels.clone();
        let mut limits = self.limits.clone();
        limits.level = machine.state().runs_older.then_some(versions::OLDER_LEVEL);
        // Each disk call and frame draws random numbers. Seeds without a rollback omit those of
        // fork detection, so that the corpus and the injected bugs keep their histories.
        let mut faults = self.setup.faults;
        faults.passive_fork_checks |= !self.setup.rollback;
        Options {
            member,
            address: crate::net::address(machine.at),
            disk,
            clock: machine.clock.clone(),
            initialize: member == super::FOUNDER,
            observers: vec![Arc::new(move |applied| {
                ledger.observe(member, applied);
                here.applied(applied);
                applied
                    .events
                    .iter()
                    .filter_map(|e| ended_early(&sessions, e))
                    .for_each(|early| ledger.report_violation(early));
                let early = applied
                    .events
                    .iter()
                    .find_map(|e| versions::raised_early(&levels, &applied.head, e));
                early.into_iter().for_each(|early| ledger.report_violation(early));
            })],
            limits,
            timing: Timing::default(),
            faults,
        }
    }
}
