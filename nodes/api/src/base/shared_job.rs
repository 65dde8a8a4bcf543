//! Runs one blocking job at a time for all tasks that need its result.

use tokio::sync::watch;

/// True while a job runs.
#[derive(Default)]
pub struct SharedJob(watch::Sender<bool>);

/// Ends the job, even after a panic.
struct Running(watch::Sender<bool>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.send_replace(false);
    }
}

impl SharedJob {
    /// Waits for the running job, or starts the one that `find` returns and waits for that. Returns false if there is neither.
    pub async fn run<J: FnOnce() + Send + 'static>(
        &self,
        find: impl FnOnce() -> Option<J>,
    ) -> bool {
        if !*self.0.borrow() {
            let Some(job) = find() else { return false };
            if self.0.send_if_modified(|is_running| !std::mem::replace(is_running, true)) {
                let running = Running(self.0.clone());
                tokio::task::spawn_blocking(move || {
                    let _running = running;
                    job();
                });
            }
        }

        // Waiting for `false` instead could starve a task while one job follows another.
        let mut state = self.0.subscribe();
        if *state.borrow_and_update() {
            // The sender lives as long as `self`.
            let _ = state.changed().await;
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt as _;
    use std::pin::pin;

    #[tokio::test]
    async fn tasks_wait_for_one_job_which_may_panic() {
        let shared = SharedJob::default();
        let (finish, finished) = std::sync::mpsc::channel::<()>();
        let mut first = pin!(shared.run(|| Some(move || finished.recv().unwrap())));
        let mut second = pin!(shared.run(|| -> Option<fn()> { panic!("a job is running") }));
        assert_eq!((first.as_mut().now_or_never(), second.as_mut().now_or_never()), (None, None));

        drop(finish);
        assert_eq!(tokio::join!(first, second), (true, true));
        assert!(!shared.run(|| None::<fn()>).await);
    }
}
