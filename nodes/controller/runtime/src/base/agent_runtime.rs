//! The threads of the agent listener, the apps, the relay and the store of observations.
//!
//! A change or a failover makes thousands of their tasks ready at once. On one runtime, Raft's heartbeats and the admin API would
//! wait behind all of them, and cause an election. These threads have their own queue, and a lower priority.

use futures_util::FutureExt as _;
use rustix::process::{getpid, getpriority_process, setpriority_process};
use std::num::NonZero;
use std::sync::{LazyLock, OnceLock};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinHandle;

/// Added to the process's niceness. The other threads then get three quarters of a contended core. A larger value would let
/// other programs on the host starve the relay.
const NICENESS: i32 = 5;

pub static CORES: LazyLock<usize> =
    LazyLock::new(|| std::thread::available_parallelism().map_or(1, NonZero::get));

/// All controllers of a process share it, and it runs until the process exits.
static RUNTIME: OnceLock<Runtime> = OnceLock::new();

/// Starts the threads, unless they are running.
pub fn start() -> std::io::Result<()> {
    if RUNTIME.get().is_some() {
        return Ok(());
    }
    let mut builder = Builder::new_multi_thread();
    let runtime =
        builder.enable_all().thread_name("agents").on_thread_start(lower_priority).build()?;
    if let Err(second) = RUNTIME.set(runtime) {
        second.shutdown_background();
    }
    Ok(())
}

/// Gives the calling thread the priority of these threads.
pub fn lower_priority() {
    let lowered = getpriority_process(Some(getpid()))
        .and_then(|niceness| setpriority_process(None, niceness + NICENESS));
    if let Err(error) = lowered {
        tracing::debug!(%error, "cannot lower the priority of a thread");
    }
}

/// Before [`start`], this is the caller's runtime.
pub fn handle() -> Handle {
    RUNTIME.get().map_or_else(Handle::current, |runtime| runtime.handle().clone())
}

pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    handle().spawn(task.boxed())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn its_tasks_and_their_blocking_jobs_run_below_the_caller() {
        start().unwrap();
        let niceness = || getpriority_process(None).unwrap();
        let task =
            spawn(
                async move { [niceness(), tokio::task::spawn_blocking(niceness).await.unwrap()] },
            );
        assert_eq!(task.await.unwrap(), [(niceness() + NICENESS).min(19); 2]);
    }
}
