//! Starts tasks without their types. Tokio compiles its task harness, about 80 functions, again for each type that it is given.

use futures_util::FutureExt as _;
use std::any::Any;
use tokio::task::{JoinError, JoinHandle};

type ErasedJob = Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>;

/// Like [`tokio::spawn`].
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(task.boxed())
}

/// Like [`tokio::task::spawn_blocking`]: the job starts at once, and continues if the result is dropped.
pub fn spawn_blocking<T: Send + 'static>(
    job: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = Result<T, JoinError>> + Send + Unpin {
    spawn_erased(Box::new(move || Box::new(job()))).map(restore_type)
}

fn spawn_erased(job: ErasedJob) -> JoinHandle<Box<dyn Any + Send>> {
    tokio::task::spawn_blocking(job)
}

fn restore_type<T: 'static>(
    result: Result<Box<dyn Any + Send>, JoinError>,
) -> Result<T, JoinError> {
    Ok(*result?.downcast().unwrap_or_else(|_| unreachable!("the job returns this type")))
}
