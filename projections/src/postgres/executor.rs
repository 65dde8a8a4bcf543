//! Runs sqlx's futures from synchronous code.

use crate::error::Error;
use sqlx::postgres::PgDatabaseError;
use std::future::Future;
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::sync::watch;

/// Timeout for a statement on the rows of one fold.
pub(super) const STATEMENT_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for a statement on all rows.
pub(super) const REBUILD_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// Runs a query on the calling thread until it completes, times out, or is cancelled.
pub(super) struct QueryExecutor {
    runtime: Runtime,
    stop: watch::Receiver<bool>,
}

impl QueryExecutor {
    pub(super) fn new(stop: watch::Receiver<bool>) -> Result<Self, Error> {
        Ok(Self {
            runtime: tokio::runtime::Builder::new_current_thread().enable_all().build()?,
            stop,
        })
    }

    pub(super) fn run<T>(
        &self,
        timeout: Duration,
        work: impl Future<Output = sqlx::Result<T>>,
    ) -> Result<T, Error> {
        let mut stop = self.stop.clone();
        self.runtime.block_on(async {
            tokio::select! {
                biased;
                Ok(_) = stop.wait_for(|stop| *stop) => Err(Error::Log("this member is shutting down".to_owned())),
                done = tokio::time::timeout(timeout, work) => match done {
                    Ok(done) => done.map_err(|e| postgres_error(&e)),
                    Err(_) => Err(Error::Postgres(format!("no response within {} s", timeout.as_secs()))),
                },
            }
        })
    }
}

/// Formats the server's error on one line, with its detail and hint.
fn postgres_error(error: &sqlx::Error) -> Error {
    let database = error.as_database_error().and_then(|e| e.try_downcast_ref::<PgDatabaseError>());
    let text = match database {
        Some(e) => {
            let more = [e.detail(), e.hint()]
                .into_iter()
                .flatten()
                .map(|more| format!("; {more}"))
                .collect::<String>();
            format!("{} ({}){more}", e.message(), e.code())
        }
        None => error.to_string(),
    };
    Error::Postgres(text.split_whitespace().collect::<Vec<_>>().join(" "))
}
