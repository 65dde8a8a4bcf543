//! A simulated host of the cluster: its disk, clock and power, and the process lifecycle of its
//! member.
//!
//! ```text
//! idle ─► a member is assigned ─► boot ─► open ─► up, watched ─► ended: killed, at a call, stopped, removed
//!   ▲                              ▲                                │
//!   └─ removed, wiped ─────────────┴── power cut or not, some rest ─┘
//! ```

use super::Cluster;
use super::presence::{Stays, ended_early};
use super::retention::History;
use super::takeover::HeardVrouters;
use super::versions;
use crate::clock::SimClock;
use crate::disk::{Faults, Medium, SimDisk};
use crate::lock;
use crate::net::{Listener, Net};
use crate::runtime::{NodeRt, Process, now_us, sleep_us};
use crate::trace::Sign;
use cvlan_core::Rules;
use cvlan_core::generator::Rng;
use cvlan_core::id::{CvlanId, MemberId, Seq, TenantId};
use cvlan_core::network_map::scopes;
use cvlan_core::released_text::FEATURE_LEVEL;
use cvlan_core::sync::SharedPeers;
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
const IDLE_LOOK_US: u64 = 50_000;

/// A machine, with or without a member.
pub struct Machine {
    /// The machine's index, which also determines its slot and address.
    pub at: usize,
    /// The contents of its disk.
    pub medium: Arc<Mutex<Medium>>,
    pub clock: Arc<SimClock>,
    now: Mutex<Now>,
}

/// The mutable state of a machine.
#[derive(Default)]
pub struct Now {
    /// The member that runs here.
    pub member: Option<u64>,
    pub voter: bool,
    /// The member's handle while it is open.
    pub up: Option<Up>,
    /// The disk while the process runs.
    pub disk: Option<Arc<SimDisk>>,
    /// The machine does not boot before this time, µs.
    pub rests_until_us: u64,
    /// Whether the next process exit is also a power loss.
    pub power: Option<bool>,
    /// The next process crashes at this disk call during recovery, with or without a power loss.
    pub recovery_ends: Option<(u64, bool)>,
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
    pub(super) stays: Stays,
    /// The last event of an installed snapshot, which affects all scopes.
    installed: u64,
}

/// A process with an open member.
#[derive(Clone)]
pub struct Up {
    /// The machine's index.
    pub at: usize,
    pub member: Member<Rules, NodeRt>,
    pub process: Arc<Process>,
    /// State shared by the streams of this process.
    pub peers: Arc<SharedPeers>,
    /// The vrouter liveness that this process has observed.
    pub(super) vrouters: Arc<Mutex<HeardVrouters>>,
}

/// The outcome of a call.
pub enum Called<T> {
    /// The call returned.
    Done(T),
    /// The process exited first.
    Gone,
    /// The call timed out.
    Late,
}

impl Up {
    /// Runs a call inside the member's process, so that the call cannot outlive it.
    pub async fn call<T, F>(
        &self,
        limit: Duration,
        call: impl FnOnce(Member<Rules, NodeRt>) -> F,
    ) -> Called<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let answered = pin!(self.process.spawn(call(self.member.clone())));
        let (gone, late) = (pin!(self.process.gone()), pin!(self.late(limit)));
        match select(answered, select(gone, late)).await {
            Either::Left((Ok(done), _)) => Called::Done(done),
            // A panic, which the hook has recorded.
            Either::Left((Err(_), _)) | Either::Right((Either::Left(_), _)) => Called::Gone,
            Either::Right((Either::Right(_), _)) => Called::Late,
        }
    }

    /// Completes once the process has run for `limit` without being paused.
    async fn late(&self, limit: Duration) {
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
            now: Mutex::default(),
        }
    }

    pub fn now(&self) -> MutexGuard<'_, Now> {
        lock(&self.now)
    }

    /// The member, if it is open.
    pub fn up(&self) -> Option<Up> {
        self.now().up.clone()
    }

    /// Kills the process, with a power loss if `power` is set. The machine stays down for
    /// `rest_ms`.
    pub fn kill(&self, net: &Net, power: bool, rest_ms: u64) {
        let disk = {
            let mut now = self.now();
            now.power = Some(power);
            now.rests_until_us = now_us() + rest_ms * 1000;
            now.disk.clone()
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
        let mut now = self.now();
        *lock(&self.medium) = Medium::default();
        (now.damaged, now.lost, now.joined) = (false, false, false);
        now.history = History::default();
        now.member.take()
    }

    /// Drops the member and disk handles at the end of the seed.
    pub fn forget(&self) {
        let (up, disk) = {
            let mut now = self.now();
            (now.up.take(), now.disk.take())
        };
        drop((up, disk));
    }

    /// Assigns a new member to this machine.
    pub fn assign(&self, member: u64) {
        let mut now = self.now();
        (now.member, now.reserved, now.joined) = (Some(member), false, false);
        now.history = History::default();
        now.rests_until_us = now_us();
    }

    /// The last event applied here that affected a scope.
    pub fn woken(&self, scope: (TenantId, CvlanId)) -> u64 {
        let now = self.now();
        now.woken.get(&scope).copied().unwrap_or_default().max(now.installed)
    }

    fn applied(&self, applied: &Applied<Rules>) {
        let mut now = self.now();
        now.history.applied(&applied.head.machine);
        if applied.events.is_empty() {
            now.installed = applied.head.seq.0;
            now.history.jumps(applied.head.seq.0);
        }
        for event in applied.events.iter() {
            for scope in scopes(&applied.head.machine, event) {
                now.woken.insert(scope, event.seq);
            }
        }
    }

    /// Returns the member to start now, or the time until the next check, µs.
    fn boots(&self) -> Result<u64, u64> {
        let now = self.now();
        let rests_us = now.rests_until_us.saturating_sub(now_us());
        match now.member.filter(|_| !now.lost) {
            Some(member) if rests_us == 0 => Ok(member),
            Some(_) => Err(rests_us.min(IDLE_LOOK_US)),
            None => Err(IDLE_LOOK_US),
        }
    }
}

impl Cluster {
    /// Boots and reboots one machine until the seed ends.
    pub(super) async fn run_machine(self: Arc<Self>, machine: Arc<Machine>) {
        while !self.over() {
            match machine.boots() {
                Ok(member) => self.life(&machine, member).await,
                Err(wait_us) => sleep_us(wait_us).await,
            }
        }
    }

    async fn life(self: &Arc<Self>, machine: &Arc<Machine>, member: u64) {
        let at = machine.at;
        let process = Arc::new(Process::default());
        let rng = Rng(self.draw(u64::MAX));
        let recovery_ends = machine.now().recovery_ends.take();
        let disk = SimDisk::start(
            at,
            machine.medium.clone(),
            process.clone(),
            self.trace.clone(),
            rng,
            Faults { die_at: recovery_ends.map(|(call, _)| call), ..Faults::default() },
        );
        let (tx, ended) = Cfg::<NodeRt>::oneshot::<()>();
        let (net, victim) = (self.net.clone(), machine.clone());
        disk.on_end(move || {
            if victim.now().power == Some(true) {
                net.power(victim.at, false);
            }
            let _ = tx.send(());
        });
        self.net.power(at, true);
        self.ledger.starts(member);
        self.version_starts(machine, member);
        {
            let mut now = machine.now();
            (now.disk, now.stopping, now.installed) = (Some(disk.clone()), false, 0);
            now.power = recovery_ends.map(|(_, power)| power);
            now.woken.clear();
        }
        let lives = pin!(self.lives(machine, member, &process, &disk));
        let why = match select(ended, lives).await {
            Either::Left(_) => "killed",
            Either::Right((why, _)) => why,
        };
        self.net.listen(at, None);
        let (opened, power) = {
            let mut now = machine.now();
            now.disk = None;
            now.stays.end(&self.sessions);
            (now.up.take().is_some(), now.power.take().unwrap_or_default())
        };
        disk.end();
        self.versions.ends(member);
        self.count(|c| {
            c.add("calls", disk.calls());
            c.add("files_gone", disk.gone());
            c.one("lives");
            c.add("in_recovery", u64::from(why == "killed" && !opened));
        });
        self.trace.mark(
            Some(at),
            Sign::Down,
            format_args!("m{member} exited: {why}, power loss: {power}"),
        );
        if power {
            let unsynced = lock(&machine.medium).power_cut(&mut Rng(self.draw(u64::MAX)));
            self.trace.line(format_args!(
                "s{at} {unsynced} files and directories had unsynced changes"
            ));
            self.count(|c| c.add("unsynced", unsynced as u64));
        }
    }

    async fn lives(
        self: &Arc<Self>,
        machine: &Arc<Machine>,
        member: u64,
        process: &Arc<Process>,
        disk: &Arc<SimDisk>,
    ) -> &'static str {
        let options = self.options(machine, member, disk.clone());
        lock(&machine.medium).has_refused();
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
                let full = lock(&machine.medium).has_refused();
                let mut now = machine.now();
                now.rests_until_us = now_us() + 200_000;
                if now.damaged {
                    now.lost = true;
                } else if !full && !disk.has_failed() {
                    drop(now);
                    self.ledger.broken(format!(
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
        self.history_seen(machine, &open, &open.status(), true);
        self.trace.mark(
            Some(machine.at),
            Sign::Up,
            format_args!("m{member} is open at event {}", open.head().seq),
        );
        self.net
            .listen(machine.at, Some(Listener { member: open.clone(), process: process.clone() }));
        let up = Up {
            at: machine.at,
            member: open.clone(),
            process: process.clone(),
            peers: Arc::default(),
            // Each process gets a unique name.
            vrouters: Arc::new(Mutex::new(HeardVrouters::new(format!("m{member} {}", now_us())))),
        };
        machine.now().up = Some(up.clone());
        if self.retention.holds(machine).is_some() {
            let _written = NodeRt::spawn(self.clone().export(up.clone()));
        }
        if self.has_vrouters() {
            let _kept = process.spawn(self.clone().gateways_keep(up.clone()));
        }
        let _told = NodeRt::spawn(self.clone().presence(up, MemberId(member)));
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
        let mut led = None;
        loop {
            sleep_us(100_000 + self.draw(100_000)).await;
            let status = member.status();
            self.check_bounds(&status);
            if status.regressed {
                let what = "lost entries that it had acknowledged";
                self.ledger.broken(format!("member {} {what}", status.member));
            }
            if status.forked {
                let what = "has committed entries that the leader lacks";
                self.ledger.broken(format!("member {} {what}", status.member));
            }
            self.history_seen(machine, member, &status, false);
            let leads = (status.role == Role::Leader).then_some(status.term);
            if leads != led {
                let sign = leads.map_or(Sign::Follows, Sign::Leads);
                let what = format_args!(
                    "m{} is {} in term {}",
                    status.member,
                    status.role.name(),
                    status.term
                );
                self.trace.mark(Some(machine.at), sign, what);
                led = leads;
            }
            if status.removed {
                self.count(|c| c.one("removed"));
                member.shutdown().await;
                let mut now = machine.now();
                now.member = None;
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
            if stopped && !machine.now().stopping {
                if !disk.has_failed() {
                    self.ledger
                        .broken(format!("member {} stopped: {:?}", status.member, status.fatal));
                }
                machine.now().rests_until_us = now_us() + 300_000;
                return "stopped by itself";
            }
        }
    }

    fn check_bounds(&self, status: &Status) {
        if let Some(seq) = status.diverged {
            self.ledger.broken(format!(
                "member {} detected state divergence at event {seq}",
                status.member
            ));
        }
        self.versions.seen(status.feature_level);
        if status.feature_level > status.known_level {
            let (level, known) = (status.feature_level, status.known_level);
            self.ledger.broken(format!(
                "member {} runs at level {level} but supports only {known}",
                status.member
            ));
        }
        // In-flight commands may be queued again.
        let waiting = self.limits.queue + (self.limits.in_flight + 1) * self.limits.entry_commands;
        if status.queue > waiting || status.in_flight > self.limits.in_flight {
            self.ledger.broken(format!(
                "member {} has {} queued commands and {} entries in flight",
                status.member, status.queue, status.in_flight
            ));
        }
        self.count(|c| c.most("most_connections", self.net.connections() as u64));
    }

    fn options(&self, machine: &Arc<Machine>, member: u64, disk: Arc<SimDisk>) -> Options<Rules> {
        let (ledger, here, sessions) =
            (self.ledger.clone(), machine.clone(), self.sessions.clone());
        let levels = self.versions.levels.clone();
        let mut limits = self.limits.clone();
        limits.level = machine.now().runs_older.then_some(versions::OLDER);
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
                    .for_each(|early| ledger.broken(early));
                let early = applied
                    .events
                    .iter()
                    .find_map(|e| versions::raised_early(&levels, &applied.head, e));
                early.into_iter().for_each(|early| ledger.broken(early));
            })],
            limits,
            timing: Timing::default(),
            faults,
        }
    }
}
