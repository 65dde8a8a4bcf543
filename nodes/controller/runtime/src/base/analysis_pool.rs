//! Shares the CPU between the tenants' policy analyses, and stops an analysis when its caller has gone.
//!
//! ```text
//!  a tenant's lane: one at a time ─► started: bounds memory ─► running: one per core ─► result
//!                                                                 ▲          │ after a time slice
//!                                                                 └──────────┘
//! ```
//! Every queue is first in, first out. A tenant therefore gets the same share however many requests it sends.

use crate::base::problem::Problem;
use crate::base::task::spawn_blocking;
use cvlan_core::id::TenantId;
use cvlan_core::policy::interrupt::supervise;
use http::StatusCode;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Maximum number of requests in one queue of a tenant.
const QUEUED_MAX: usize = 1_024;
/// Maximum number of started analyses, for each kind of lane.
const STARTED_MAX: usize = 8;
/// How long an analysis runs before a waiting one gets its core.
const TIME_SLICE: Duration = Duration::from_millis(10);
/// After this many invalidated runs, an edit makes denies wait, or a series of them would starve it.
const OVERTAKEN_RUNS_MAX: usize = 2;

/// Each tenant has all lanes, so that no query delays an emergency deny.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lane {
    /// Questions about one state: `who`, `explain`, `why` and `check`.
    Query,
    /// Scans of the recorded traffic.
    Flows,
    /// Previews of a policy, and the access reports of diffs.
    Preview,
    /// An apply or a revert begins with its plan.
    DryRun,
    /// The cached test results that a read of the policy shows. Edits begin with that read.
    Findings,
    /// The status report's scan of the nodes.
    Status,
    Write,
    /// The tests of an [`Edit::Deny`].
    Deny,
}

impl Lane {
    pub fn of_change(is_dry_run: bool) -> Self {
        if is_dry_run { Self::DryRun } else { Self::Write }
    }
}

/// Each kind waits in a queue of its own, so an edit waits for the denies, and for at most one of each other kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Edit {
    /// A change that only sets deny rules. It waits for no other kind, not even for the running edit, which then repeats
    /// its tests.
    Deny,
    /// Any other change of the policy.
    Rules,
    /// An apply or a revert.
    ChangeSet,
    /// A change of nodes, groups or routes.
    Resources,
}

impl Edit {
    pub fn lane(self) -> Lane {
        if self == Self::Deny { Lane::Deny } else { Lane::Write }
    }
}

/// The right to edit a tenant, until it is dropped.
pub struct EditTurn {
    _permits: Vec<OwnedSemaphorePermit>,
}

/// A tenant's requests pass each of its queues one at a time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Queue {
    Analyses(Lane),
    Edits,
    /// Precedes `Edits`.
    EditsOf(Edit),
}

pub struct AnalysisPool {
    /// Each request in a queue holds one reference to its semaphore.
    queues: Mutex<BTreeMap<(TenantId, Queue), Weak<Semaphore>>>,
    started: Mutex<BTreeMap<Lane, Arc<Semaphore>>>,
    cores: Arc<Semaphore>,
}

impl Default for AnalysisPool {
    /// Uses half of the cores. With at least two, a step that cannot pause does not block every tenant.
    fn default() -> Self {
        Self::new(std::thread::available_parallelism().map_or(2, |cores| (cores.get() / 2).max(2)))
    }
}

impl AnalysisPool {
    fn new(cores: usize) -> Self {
        Self {
            queues: Mutex::default(),
            started: Mutex::default(),
            cores: Arc::new(Semaphore::new(cores)),
        }
    }

    /// Runs an analysis on a blocking thread. Dropping the future stops it.
    pub async fn run<T: Send + 'static>(
        &self,
        tenant: TenantId,
        lane: Lane,
        analysis: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Problem> {
        self.check_capacity(tenant, Queue::Analyses(lane))?;
        self.run_admitted(tenant, lane, analysis).await
    }

    /// Like [`Self::run`], for the response to a write. It is never refused, because `busy` means that nothing was done.
    pub async fn run_admitted<T: Send + 'static>(
        &self,
        tenant: TenantId,
        lane: Lane,
        analysis: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Problem> {
        let turn = self
            .queue(tenant, Queue::Analyses(lane))
            .acquire_owned()
            .await
            .map_err(Problem::internal)?;
        let started = self.started_in(lane).acquire_owned().await.map_err(Problem::internal)?;

        let caller = Arc::new(());
        let mut share = CpuShare {
            caller: Arc::downgrade(&caller),
            cores: self.cores.clone(),
            runtime: Handle::current(),
            slice: None,
        };
        let job = spawn_blocking(move || {
            let _permits = (turn, started);
            share.wait_for_core().continue_value()?;
            supervise(move || share.wait_for_core(), analysis).ok()
        });
        let result = job.await.map_err(Problem::internal)?;
        drop(caller);
        result.ok_or_else(|| Problem::internal("a policy analysis was stopped"))
    }

    /// Waits for the tenant's earlier edits. Hold the turn from reading the state until the edit is written.
    ///
    /// An edit invalidates the test runs of all concurrent ones. Without turns, a stream of new nodes could starve a new rule.
    /// `earlier_runs` counts the invalidated runs of this edit.
    pub async fn begin_edit(
        &self,
        tenant: TenantId,
        edit: Edit,
        earlier_runs: usize,
    ) -> Result<EditTurn, Problem> {
        let mut permits = vec![self.enter(tenant, Queue::EditsOf(edit)).await?];
        if edit != Edit::Deny {
            permits.push(self.enter(tenant, Queue::Edits).await?);
            let denies = self.enter(tenant, Queue::EditsOf(Edit::Deny)).await?;
            permits.extend((earlier_runs >= OVERTAKEN_RUNS_MAX).then_some(denies));
        }
        Ok(EditTurn { _permits: permits })
    }

    async fn enter(&self, tenant: TenantId, queue: Queue) -> Result<OwnedSemaphorePermit, Problem> {
        self.check_capacity(tenant, queue)?;
        self.queue(tenant, queue).acquire_owned().await.map_err(Problem::internal)
    }

    fn check_capacity(&self, tenant: TenantId, queue: Queue) -> Result<(), Problem> {
        if self.queues.lock().get(&(tenant, queue)).map_or(0, Weak::strong_count) < QUEUED_MAX {
            return Ok(());
        }
        let detail =
            "too many of this tenant's requests are waiting for a policy analysis; try again";
        Err(Problem::retry_later(StatusCode::SERVICE_UNAVAILABLE, "busy", detail, 1))
    }

    fn started_in(&self, lane: Lane) -> Arc<Semaphore> {
        self.started
            .lock()
            .entry(lane)
            .or_insert_with(|| Arc::new(Semaphore::new(STARTED_MAX)))
            .clone()
    }

    fn queue(&self, tenant: TenantId, queue: Queue) -> Arc<Semaphore> {
        let mut queues = self.queues.lock();
        if let Some(semaphore) = queues.get(&(tenant, queue)).and_then(Weak::upgrade) {
            return semaphore;
        }
        let semaphore = Arc::new(Semaphore::new(1));
        queues.retain(|_, semaphore| semaphore.strong_count() > 0);
        queues.insert((tenant, queue), Arc::downgrade(&semaphore));
        semaphore
    }
}

/// One analysis's use of the cores.
struct CpuShare {
    caller: Weak<()>,
    cores: Arc<Semaphore>,
    runtime: Handle,
    /// Its core, and since when it has had it.
    slice: Option<(OwnedSemaphorePermit, Instant)>,
}

impl CpuShare {
    /// Queues for a core again if the time slice is over. Breaks if the caller has gone.
    fn wait_for_core(&mut self) -> ControlFlow<()> {
        if self.slice.as_ref().is_none_or(|(_, since)| since.elapsed() >= TIME_SLICE) {
            self.slice = None;
            let core = self.runtime.block_on(self.cores.clone().acquire_owned());
            self.slice = core.ok().map(|core| (core, Instant::now()));
        }
        if self.caller.strong_count() == 0 {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cvlan_core::policy::interrupt::yield_point;
    use cvlan_testkit::TEST_TIMEOUT;
    use futures_util::FutureExt as _;
    use tokio::sync::mpsc::unbounded_channel;
    use uuid::Uuid;

    #[tokio::test]
    async fn a_flood_of_long_previews_blocks_only_its_own_lane_and_ends_with_its_callers() {
        let pool = AnalysisPool::new(1);
        let [flooding, other] = [1, 2].map(|n| TenantId(Uuid::from_u128(n)));
        let (sender, mut progress) = unbounded_channel();
        let deadline = Instant::now() + TEST_TIMEOUT;
        let long = move || {
            sender.send("started").unwrap();
            while Instant::now() < deadline {
                yield_point();
            }
            sender.send("finished").unwrap();
        };
        let mut flood: Vec<_> = std::iter::repeat_n(long, QUEUED_MAX)
            .map(|long| Box::pin(pool.run(flooding, Lane::Preview, long)))
            .collect();
        assert!(flood.iter_mut().all(|request| request.now_or_never().is_none()));
        assert_eq!(progress.recv().await, Some("started"));

        assert_eq!(pool.run(flooding, Lane::Preview, || 1).await.unwrap_err().code, "busy");
        for lane in [Lane::Query, Lane::of_change(true), Lane::Findings, Lane::Write, Lane::Deny] {
            assert_eq!(pool.run(flooding, lane, || 2).await, Ok(2));
        }
        assert_eq!(pool.run(other, Lane::Preview, || 3).await, Ok(3));

        drop(flood);
        assert_eq!(progress.recv().await, None, "none finishes, and no other one starts");
        assert_eq!(pool.run(flooding, Lane::Preview, || 4).await, Ok(4));
    }

    #[tokio::test]
    async fn an_edit_overtakes_a_full_queue_of_another_kind() {
        for (urgent, flooding) in [
            (Edit::Rules, Edit::Resources),
            (Edit::Rules, Edit::ChangeSet),
            (Edit::ChangeSet, Edit::Resources),
            (Edit::Resources, Edit::ChangeSet),
        ] {
            let pool = AnalysisPool::new(1);
            let begin = |edit| {
                Box::pin(tokio::task::unconstrained(pool.begin_edit(TenantId::default(), edit, 0)))
            };
            let running = begin(flooding).await.unwrap();
            let mut flood = Vec::from_iter((1..QUEUED_MAX).map(|_| begin(flooding)));
            assert!(flood.iter_mut().all(|edit| edit.now_or_never().is_none()));
            assert_eq!(begin(flooding).await.err().unwrap().code, "busy");

            let mut urgent = begin(urgent);
            assert!((&mut urgent).now_or_never().is_none());
            drop(running);
            assert!(flood.iter_mut().all(|edit| edit.now_or_never().is_none()));
            drop(urgent.now_or_never().unwrap().unwrap());
            assert!(flood.remove(0).now_or_never().unwrap().is_ok());
        }
    }

    #[tokio::test]
    async fn a_deny_overtakes_the_running_edit_but_cannot_starve_it() {
        let pool = AnalysisPool::new(1);
        let begin = |edit, runs| pool.begin_edit(TenantId::default(), edit, runs).now_or_never();
        for edit in [Edit::Rules, Edit::ChangeSet, Edit::Resources] {
            let running = begin(edit, 0).unwrap().unwrap();
            let deny = begin(Edit::Deny, 0).unwrap().unwrap();
            drop(running);
            assert!(begin(edit, 1).is_none(), "a later edit would invalidate the deny's tests");

            drop(deny);
            let _starved = begin(edit, OVERTAKEN_RUNS_MAX).unwrap().unwrap();
            assert!(begin(Edit::Deny, 0).is_none());
        }
    }

    #[tokio::test]
    async fn a_panic_is_an_error_and_frees_its_lane() {
        let pool = AnalysisPool::new(1);
        let failed = pool.run::<()>(TenantId::default(), Lane::Write, || panic!("a bug")).await;
        assert_eq!(failed.unwrap_err().code, "internal");
        assert_eq!(pool.run(TenantId::default(), Lane::Write, || 1).await, Ok(1));
    }
}
