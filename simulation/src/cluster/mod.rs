//! Runs one seed: a cluster of one or more members on simulated machines. It has an operator,
//! clients, readers, agents, vrouters in some seeds, a fault schedule and the checks.
//!
//! ```text
//! schedule ─► faults ─► machines (disk, clock, power, process ─► the real member) ◄─► net ◄─► machines
//!    │                     ▲ any of them                    │ observers
//!    └► bursts of tickets ─► clients, readers, agents ──────┴─► ledger ─► checks: in every round, and after faults end
//!                          ▲ operator: founds, adds, promotes, removes, and replaces members that lost their disk
//! ```
//! Any number of faults may overlap, except that only one disk is lost at a time. A majority quorum
//! cannot guarantee more.

mod agent;
mod checks;
mod chores;
mod client;
mod fault;
mod gateways;
mod machine;
mod naming;
mod operator;
mod past;
mod presence;
mod retention;
mod rollback;
mod routes;
pub mod schedule;
mod script;
mod takeover;
mod versions;
mod vrouter;
mod vrouter_folder;

use crate::disk::SEATS;
use crate::ledger::Ledger;
use crate::lock;
use crate::net::Net;
use crate::report::{Report, Tally};
use crate::runtime::{NodeRt, now_us, sleep_us};
use crate::setup::Setup;
use crate::trace::Trace;
use cvlan_core::CommandEnvelope;
use cvlan_core::generator::{Generator, Rng};
use cvlan_core::id::Epoch;
use cvlan_raft::Limits;
use futures_util::future::{Either, join_all, select};
use machine::{Machine, RunningMember};
use openraft::AsyncRuntime;
use retention::Retention;
use schedule::{FORMED_MS, Fault, HEALED_MS, ROUND_MS};
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::task::{Poll, Waker};
use std::time::Duration;
use versions::Versions;
use vrouter::Vrouters;

/// The member that bootstraps the cluster.
const FOUNDER: u64 = 1;

/// Number of concurrent writers.
const CLIENTS: u64 = 12;

/// Clients that only read, linearizably.
const READERS: u64 = 3;

/// Clients that reuse a few names for many resources.
const NAMING_CLIENTS: u64 = 3;

/// Agents that sync.
const AGENTS: u64 = 6;

/// Baseline command rate between faults, per second.
const BASELINE_RATE: u64 = 1;

/// Deadline for a call to a running member.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);

/// Deadline for a write's response under any fault: it waits up to 2 s for a leader and 2 s for a
/// quorum.
const WRITE_TIMEOUT: Duration = Duration::from_secs(6);

/// Deadline for a write to succeed once all faults are healed, ms.
const PROGRESS_MS: u64 = 10_000;

/// Virtual time that a seed may run beyond its configured minutes, s.
const EXTRA_S: u64 = 180;

/// Runs one seed on this thread.
pub fn run(seed: u64, setup: &Setup) -> Report {
    let trace = Trace::new(setup.text);
    let cluster = Arc::new(Cluster::new(seed, setup, trace.clone()));
    let (virtual_ms, panic) =
        crate::runner::run_world(seed, setup, &trace, cluster.clone().simulate());
    let report = Report {
        seed,
        digest: trace.hash(),
        lines: trace.count(),
        text: trace.text(),
        marks: trace.marks(),
        faults: cluster.faults.iter().map(ToString::to_string).collect(),
        virtual_ms,
        // A panic takes precedence: a later invariant violation is only its consequence.
        violation: panic.or(cluster.ledger.violation()),
        counts: lock(&cluster.counts).clone(),
    };
    cluster.dismantle();
    drop(cluster);
    crate::runner::check_freed(report, &trace)
}

pub(crate) struct Cluster {
    seed: u64,
    setup: Setup,
    trace: Trace,
    ledger: Arc<Ledger>,
    net: Net,
    machines: Vec<Arc<Machine>>,
    /// The initial number of voters and of learners.
    shape: (usize, usize),
    limits: Limits,
    retention: Retention,
    versions: Versions,
    vrouters: Vrouters,
    epoch: Epoch,
    bootstrap: CommandEnvelope,
    faults: Vec<Fault>,
    grammar: Mutex<Generator>,
    rng: Mutex<Rng>,
    counts: Mutex<Tally>,
    tickets: Mutex<Tickets>,
    last_member: AtomicU64,
    /// The agents' live sessions.
    sessions: presence::Sessions,
    /// Members whose removal was requested, and whether it is confirmed.
    removals: Mutex<BTreeMap<u64, bool>>,
    /// A disk was lost and its member has not yet recovered.
    loss: AtomicBool,
    /// Fault injection has stopped.
    calm: AtomicBool,
    is_over: AtomicBool,
}

/// Permits for sending commands.
#[derive(Default)]
struct Tickets {
    left: u64,
    given: u64,
    closed: bool,
    wakers: Vec<Waker>,
}

impl Cluster {
    fn new(seed: u64, setup: &Setup, trace: Trace) -> Self {
        // Independent random streams, so that removing faults changes the rest of the run as little
        // as possible.
        let stream = |n: u64| Rng(Rng(seed ^ n.wrapping_mul(0x9e37_79b9_7f4a_7c15)).next());
        let mut rng = stream(1);
        let mut grammar = Generator::new(stream(2).next());
        let bootstrap = Generator::numbered(grammar.bootstrap(), u64::MAX, 1);
        let shapes = [(3, 1), (3, 2), (5, 1), (4, 1), (3, 0)];
        let drawn = shapes.get(rng.below(5) as usize).copied().unwrap_or((3, 1));
        let shape = if setup.alone { (1, 0) } else { drawn };
        let mut limits = if setup.alone { small_limits(&mut rng) } else { limits(&mut rng) };
        let retention = Retention::draw(stream(5), setup.plain || setup.rollback, &mut limits);
        let versions = Versions::draw(stream(6), setup);
        // With stream 8, no seed of the corpus has vrouters, so those seeds are unaffected.
        let vrouters = Vrouters::draw(stream(8), setup);
        let faults = match setup.script {
            Some(_) => Vec::new(),
            None => schedule::draw(stream(3), setup.minutes, setup.alone),
        };
        trace.line(format_args!("seed {seed} {shape:?} {limits:?}"));
        let seats = if setup.alone { 1 } else { SEATS };
        let machines: Vec<_> = (0..seats)
            .map(|at| Arc::new(Machine::new(at, rng.below(2_000) as i64 - 1_000)))
            .collect();
        machines.iter().for_each(|machine| machine.state().older = versions.mixed);
        Self {
            seed,
            setup: setup.clone(),
            ledger: Arc::new(Ledger::new(trace.clone())),
            net: Net::new(stream(4), trace.clone()),
            trace,
            machines,
            shape,
            limits,
            retention,
            versions,
            vrouters,
            epoch: Epoch(rng.bytes()),
            bootstrap,
            faults,
            grammar: Mutex::new(grammar),
            rng: Mutex::new(rng),
            counts: Mutex::default(),
            tickets: Mutex::default(),
            last_member: AtomicU64::new(FOUNDER),
            sessions: Arc::default(),
            removals: Mutex::default(),
            loss: AtomicBool::new(false),
            calm: AtomicBool::new(false),
            is_over: AtomicBool::new(false),
        }
    }

    /// Breaks the reference cycles: members hold observers, observers hold machines, and machines
    /// and listeners hold members.
    fn dismantle(&self) {
        for machine in &self.machines {
            self.net.listen(machine.at, None);
            machine.release_handles();
        }
    }

    fn draw(&self, n: u64) -> u64 {
        lock(&self.rng).below(n)
    }

    fn one_in(&self, n: u64) -> bool {
        lock(&self.rng).one_in(n)
    }

    fn count(&self, add: impl FnOnce(&mut Tally)) {
        add(&mut lock(&self.counts));
    }

    fn is_over(&self) -> bool {
        self.is_over.load(Relaxed)
    }

    fn is_calm(&self) -> bool {
        self.calm.load(Relaxed)
    }

    /// Returns a random open member.
    fn random_member(&self) -> Option<RunningMember> {
        let up: Vec<RunningMember> =
            self.machines.iter().filter_map(|machine| machine.up()).collect();
        let at = self.draw(up.len() as u64) as usize;
        up.into_iter().nth(at)
    }

    /// Runs the whole seed and returns the virtual time, ms.
    async fn simulate(self: Arc<Self>) -> u64 {
        for machine in &self.machines {
            let _life = NodeRt::spawn(self.clone().run_machine(machine.clone()));
        }
        let scenario = pin!(self.clone().scenario());
        let limit = Duration::from_secs(self.setup.minutes * 60 + EXTRA_S);
        let broken = async {
            while self.ledger.violation().is_none() {
                sleep_us(100_000).await;
            }
        };
        match NodeRt::timeout(limit, select(scenario, pin!(broken))).await {
            Ok(Either::Left((Err(violation), _))) => self.ledger.fail(violation),
            Ok(_) => {}
            Err(_) => self
                .ledger
                .fail(format!("stuck: {} commands have an outcome", self.ledger.answered())),
        }
        self.is_over.store(true, Relaxed);
        self.close_tickets();
        for machine in &self.machines {
            machine.kill(&self.net, true, 0);
        }
        now_us() / 1000
    }

    async fn scenario(self: Arc<Self>) -> Result<(), String> {
        self.form_cluster().await?;
        self.run_script().await?;
        let clients = (1..=CLIENTS).map(|session| NodeRt::spawn(self.clone().client(session)));
        let clients: Vec<_> = clients.collect();
        let readers: Vec<_> = (0..READERS).map(|_| NodeRt::spawn(self.clone().reader())).collect();
        let agents: Vec<_> = (0..AGENTS).map(|n| NodeRt::spawn(self.clone().agent(n))).collect();
        let naming_clients: Vec<_> =
            (0..NAMING_CLIENTS).map(|_| NodeRt::spawn(self.clone().naming_client())).collect();
        let _jobs = NodeRt::spawn(self.clone().run_background_jobs());
        let _pace = NodeRt::spawn(self.clone().pace());
        self.start_vrouters();
        if self.versions.mixed {
            let _roll = NodeRt::spawn(self.clone().run_rolling_upgrade());
        }
        let only = |index: &usize| self.setup.only.as_ref().is_none_or(|only| only.contains(index));
        let faults = (0..self.faults.len()).filter(only);
        let faults: Vec<_> = faults.map(|index| NodeRt::spawn(self.clone().fault(index))).collect();
        for round in 0..schedule::rounds(self.setup.minutes) {
            self.sleep_until(FORMED_MS + round * ROUND_MS + HEALED_MS).await;
            self.probe(1_000 + round).await?;
        }
        self.sleep_until(FORMED_MS + schedule::rounds(self.setup.minutes) * ROUND_MS).await;
        join_all(faults).await;
        self.settle().await?;
        self.await_level_raised().await?;
        self.probe(2_000).await?;
        let given = lock(&self.tickets).given;
        self.give_tickets(self.setup.commands.saturating_sub(given));
        self.sleep_until(self.setup.minutes * 60_000).await;
        self.close_tickets();
        join_all(clients).await;
        join_all(readers).await;
        join_all(naming_clients).await;
        let agents = join_all(agents).await;
        self.check_gateway_failover().await?;
        self.check_route_failover().await?;
        self.vrouters.end();
        self.finish(agents.into_iter().flatten().collect()).await?;
        if self.setup.rollback { self.roll_back().await } else { Ok(()) }
    }

    async fn sleep_until(&self, ms: u64) {
        sleep_us((ms * 1000).saturating_sub(now_us())).await;
    }

    /// Issues tickets at a constant rate, regardless of faults.
    async fn pace(self: Arc<Self>) {
        while !self.is_over() {
            sleep_us(1_000_000 / BASELINE_RATE).await;
            self.give_tickets(1);
        }
    }

    /// Allows `n` more commands to be sent.
    fn give_tickets(&self, n: u64) {
        let wakers = {
            let mut tickets = lock(&self.tickets);
            tickets.left += n;
            tickets.given += n;
            std::mem::take(&mut tickets.wakers)
        };
        wakers.into_iter().for_each(Waker::wake);
    }

    fn close_tickets(&self) {
        lock(&self.tickets).closed = true;
        self.give_tickets(0);
    }

    /// Waits for a ticket. Returns false once there are no more.
    async fn ticket(&self) -> bool {
        std::future::poll_fn(|cx| {
            let mut tickets = lock(&self.tickets);
            if tickets.left > 0 {
                tickets.left -= 1;
                return Poll::Ready(true);
            }
            if tickets.closed {
                return Poll::Ready(false);
            }
            tickets.wakers.push(cx.waker().clone());
            Poll::Pending
        })
        .await
    }
}

/// Limits for a single member, small enough that a short history has many segments, snapshots and
/// purges.
fn small_limits(rng: &mut Rng) -> Limits {
    let segment_bytes = 512 * (8 + rng.below(64));
    let tail_bytes = 1 << (9 + rng.below(8));
    let queue = 4 + rng.below(64) as usize;
    let entry_commands = 1 + rng.below(16) as usize;
    Limits {
        segment_bytes,
        tail_bytes,
        queue,
        entry_commands,
        entry_bytes: 256 << rng.below(6),
        command_bytes: 64 << 10,
        in_flight: 1 + rng.below(6) as usize,
        leader_wait_ms: 50 + rng.below(300),
        snapshot_bytes: 4096 << rng.below(5),
        snapshot_events: 10 + rng.below(150),
        checkpoint_ms: 20_000,
        snapshots_kept: 2 + rng.below(2) as usize,
        purge_behind: rng.below(60),
        backfill_ms: 500,
        backfill_bytes: segment_bytes / 2,
        ..Limits::default()
    }
}

/// Limits for a cluster, small enough to be reached within minutes.
fn limits(rng: &mut Rng) -> Limits {
    Limits {
        leader_wait_ms: 1_000 + rng.below(2_000),
        snapshot_bytes: 32 << (10 + rng.below(4)),
        snapshot_events: 60 + rng.below(500),
        purge_behind: rng.below(100),
        segment_bytes: 1024 * (16 + rng.below(240)),
        part_bytes: 1 << 10,
        ..small_limits(rng)
    }
}
