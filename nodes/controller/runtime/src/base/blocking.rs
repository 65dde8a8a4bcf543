//! Runs blocking file I/O off the threads that serve requests.

use crate::base::task::spawn_blocking;
use std::io;

/// Runs a blocking job on the blocking thread pool.
pub async fn blocking<T: Send + 'static>(
    job: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, String> {
    spawn_blocking(job).await.map_err(|e| e.to_string())?.map_err(|e| e.to_string())
}
