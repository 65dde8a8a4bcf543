//! This controller's store of observations, with the thread that commits its writes in groups. A failure of the store
//! affects nothing else: the controller starts and serves without it.

use crate::base::agent_runtime;
use crate::base::disk::{DISK_FULL, DiskSpace};
use crate::base::problem::Problem;
use crate::base::quota::{PerKeyLimit, Slots};
use cvlan_core::id::{MemberId, NodeId};
use cvlan_observations::{Fetched, Store};
use cvlan_proto::v1::{self, observation::Kind};
use http::StatusCode;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot, watch};

/// The subdirectory of the data directory.
pub const DIR: &str = "observations";
/// Maximum number of writes in a commit, and in the queue.
const GROUP_MAX: usize = 1024;
/// The pause after a commit of flows. Each sync competes with those of the log.
const COMMIT_PAUSE: Duration = Duration::from_millis(200);
/// Agents send a refused batch again within this time.
const REDELIVERY_TIME: Duration = Duration::from_secs(60);
/// Flows leave a tenth of the disk to the log, within these bounds.
const FLOWS_RESERVE_BYTES: [u64; 2] = [128 << 20, 2 << 30];
/// Logins and names are small, so they are stored for longer.
const RESERVE_BYTES: u64 = 16 << 20;
/// The memory for agents' batches that are not stored yet, and each tenant's share, in units of [`BATCH_UNIT_BYTES`].
const BATCH_UNITS_MAX: usize = 16_384;
const BATCH_UNITS_SHARE: usize = 4096;
pub const BATCH_UNIT_BYTES: usize = 4096;

/// The limits that the operator has set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreLimits {
    pub flows_ms: u64,
    pub flow_bytes: u64,
    /// 0 keeps all logins.
    pub logins_ms: u64,
}

pub struct SharedStore {
    file: Arc<StoreFile>,
    queue: mpsc::Sender<Write>,
    pub limits: StoreLimits,
    pub batches: Slots,
    pub reporters: PerKeyLimit<NodeId>,
    /// The position of the last commit.
    pub position: watch::Sender<u64>,
    /// The position up to which each other voter has everything.
    pub(super) replicated: watch::Sender<BTreeMap<MemberId, u64>>,
    /// When this controller last had everything of each other member.
    pub caught_up: Mutex<BTreeMap<MemberId, Instant>>,
    /// The last event whose names are in the store.
    pub named: watch::Sender<u64>,
}

struct StoreFile {
    data: PathBuf,
    store: Mutex<Option<Arc<Store>>>,
    position: watch::Sender<u64>,
    /// Why the last access failed.
    failure: Mutex<Option<String>>,
    failed_at: Mutex<Option<Instant>>,
}

struct Write {
    items: Vec<v1::Observation>,
    source: Option<Fetched>,
    done: oneshot::Sender<Result<u64, Problem>>,
}

impl SharedStore {
    pub fn start(data: &Path, limits: StoreLimits) -> Self {
        let position = watch::Sender::new(0);
        let file = Arc::new(StoreFile {
            data: data.to_owned(),
            store: Mutex::default(),
            position: position.clone(),
            failure: Mutex::default(),
            failed_at: Mutex::default(),
        });
        // A failure is reported, and each later access tries again.
        drop(file.store());

        let (queue, writes) = mpsc::channel(GROUP_MAX);
        let writer = file.clone();
        let thread = std::thread::Builder::new().name("observations".to_owned());
        if let Err(error) = thread.spawn(move || writer.run(writes)) {
            file.fail(error);
        }
        Self {
            file,
            queue,
            limits,
            batches: Slots::new(BATCH_UNITS_MAX, BATCH_UNITS_SHARE),
            reporters: PerKeyLimit::default(),
            position,
            replicated: Default::default(),
            caught_up: Default::default(),
            named: Default::default(),
        }
    }

    pub fn store(&self) -> Result<Arc<Store>, Problem> {
        self.file.store()
    }

    /// Runs a job on a blocking thread, which has no priority over the delivery of a revocation.
    pub async fn with_store<T: Send + 'static>(
        &self,
        job: impl FnOnce(&Store) -> cvlan_observations::Result<T> + Send + 'static,
    ) -> Result<T, Problem> {
        let file = self.file.clone();
        let job = move || job(&*file.store()?).map_err(|error| file.fail(error));
        agent_runtime::handle().spawn_blocking(job).await.map_err(Problem::internal)?
    }

    /// Returns a position that includes the items, once they are on this controller's disk.
    pub async fn write(&self, items: Vec<v1::Observation>) -> Result<u64, Problem> {
        self.write_fetched(items, None).await
    }

    pub(super) async fn write_fetched(
        &self,
        items: Vec<v1::Observation>,
        source: Option<Fetched>,
    ) -> Result<u64, Problem> {
        let (done, result) = oneshot::channel();
        self.queue.send(Write { items, source, done }).await.map_err(Problem::internal)?;
        result.await.map_err(Problem::internal)?
    }

    /// Reports an error of the store to the operator, and returns the response for the caller.
    pub fn fail(&self, error: impl Display) -> Problem {
        self.file.fail(error)
    }

    /// Returns true if agents may hold flows that this store has refused.
    pub fn has_refused(&self) -> bool {
        self.failure().is_some()
            || self.file.failed_at.lock().is_some_and(|at| at.elapsed() < REDELIVERY_TIME)
            || !has_space(DiskSpace::of(&self.file.data), true)
    }

    /// What the operator has to fix.
    pub fn failure(&self) -> Option<String> {
        self.file.failure.lock().clone()
    }
}

impl StoreFile {
    fn store(&self) -> Result<Arc<Store>, Problem> {
        let mut slot = self.store.lock();
        if let Some(store) = &*slot {
            return Ok(store.clone());
        }
        let store = Store::open(&self.data.join(DIR)).map_err(|error| self.fail(error))?;
        self.position.send_replace(store.position().map_err(|error| self.fail(error))?);
        Ok(slot.insert(Arc::new(store)).clone())
    }

    fn fail(&self, error: impl Display) -> Problem {
        *self.failed_at.lock() = Some(Instant::now());
        let failure = format!(
            "the store of flows and logins in {} fails: {error}. This controller may be unable to \
             record or list them; see docs/reference/flows.md",
            self.data.join(DIR).display()
        );
        if self.failure.lock().replace(failure.clone()).as_ref() != Some(&failure) {
            tracing::warn!("{failure}");
        }
        unavailable(format!("this controller's store of flows and logins fails: {error}"))
    }

    /// Runs until the queue is dropped.
    fn run(&self, mut queue: mpsc::Receiver<Write>) {
        agent_runtime::lower_priority();
        let mut group = Vec::new();
        while queue.blocking_recv_many(&mut group, GROUP_MAX) > 0 {
            let space = DiskSpace::of(&self.data);
            let lacks_space = |write: &mut Write| !has_space(space, has_flows(&write.items));
            let refused: Vec<_> = group.extract_if(.., lacks_space).collect();
            let items: Vec<_> = group.iter_mut().flat_map(|write| write.items.drain(..)).collect();
            let sources: Vec<_> = group.iter_mut().filter_map(|it| it.source.take()).collect();

            if !group.is_empty() {
                respond(group.drain(..), self.commit(&items, &sources));
            }
            if !refused.is_empty() {
                let problem = self.fail(format!("{DISK_FULL}, except for the log's reserve"));
                respond(refused, Err(problem));
            }
            if has_flows(&items) {
                std::thread::sleep(COMMIT_PAUSE);
            }
        }
    }

    fn commit(&self, items: &[v1::Observation], sources: &[Fetched]) -> Result<u64, Problem> {
        let position = self.store()?.write_fetched(items, sources).map_err(|e| self.fail(e))?;
        self.position.send_if_modified(|last| std::mem::replace(last, position) != position);
        if has_space(DiskSpace::of(&self.data), true) {
            *self.failure.lock() = None;
        }
        Ok(position)
    }
}

fn respond(writes: impl IntoIterator<Item = Write>, result: Result<u64, Problem>) {
    // A caller may have gone.
    writes.into_iter().for_each(|write| drop(write.done.send(result.clone())));
}

/// A report without records only states a gap.
fn has_flows(items: &[v1::Observation]) -> bool {
    items.iter().any(|item| match &item.kind {
        Some(Kind::Flows(flows)) => flows.report.iter().any(|report| !report.records.is_empty()),
        _ => false,
    })
}

pub(crate) fn has_space(space: Option<DiskSpace>, for_flows: bool) -> bool {
    let [least, most] = if for_flows { FLOWS_RESERVE_BYTES } else { [RESERVE_BYTES; 2] };
    space.is_none_or(|space| space.free >= (space.size / 10).clamp(least, most))
}

pub fn unavailable(detail: String) -> Problem {
    Problem::retry_later(StatusCode::SERVICE_UNAVAILABLE, "observations_unavailable", detail, 10)
}
