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

/// The end of one job.
pub struct JobEnd(watch::Receiver<bool>);

impl JobEnd {
    /// Cancel-safe. Waiting for `false` instead could starve a task while one job follows another.
    pub async fn wait(&mut self) {
        // Without a sender there is no job.
        let _ = self.0.changed().await;
    }
}

impl SharedJob {
    /// Returns the end of the running job, or of the one that `find` returns, which it starts. `None` if there is neither.
    pub fn join<J: FnOnce() + Send + 'static>(
        &self,
        find: impl FnOnce() -> Option<J>,
    ) -> Option<JobEnd> {
        if !*self.0.borrow() {
            let job = find()?;
            if self.0.send_if_modified(|is_running| !std::mem::replace(is_running, true)) {
                let running = Running(self.0.clone());
                tokio::task::spawn_blocking(move || {
                    let _running = running;
                    job();
                });
            }
        }
        let mut state = self.0.subscribe();
        if !*state.borrow_and_update() {
            state.mark_changed();
        }
        Some(JobEnd(state))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt as _;

    #[tokio::test]
    async fn tasks_wait_for_one_job_which_may_panic() {
        let shared = SharedJob::default();
        let (finish, finished) = std::sync::mpsc::channel::<()>();
        let mut first = shared.join(|| Some(move || finished.recv().unwrap())).unwrap();
        let mut second = shared.join(|| -> Option<fn()> { panic!("a job is running") }).unwrap();
        assert_eq!((first.wait().now_or_never(), second.wait().now_or_never()), (None, None));

        drop(finish);
        tokio::join!(first.wait(), second.wait());
        assert!(shared.join(|| None::<fn()>).is_none());
    }
}
