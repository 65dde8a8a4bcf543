//! Feeds a sink from its source. Observations are treated like events.
//!
//! ```text
//!  events: 1 … acked … sent … newest
//!                │       └ in flight on the open connection
//!                └ the sink has them; durable in DATA/sinks
//!
//!  a failure, or a restart of the controller ─► all after `acked` is sent again, after 1 s to 60 s
//! ```
//! Files and URLs acknowledge each batch; syslog collectors acknowledge a whole connection. Only
//! one batch is in flight: a file write is awaited however long its disk takes.

use super::event_source::EventSource;
use super::file::LineFile;
use super::http_client::{Http, TlsFiles};
use super::increment_source::IncrementSource;
use super::observation_source::ObservationSource;
use super::source::{Next, SinkBatch, SinkSource};
use super::syslog::Syslog;
use super::target::Target;
use super::{Sink, SinkCursor, webhook};
use crate::base::blocking::blocking;
use crate::base::task::spawn_blocking;
use crate::service::App;
use cvlan_core::id::{Checkpoint, Seq};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// Timeout for sending a batch. A slower disk is still awaited.
const SEND_TIMEOUT: Duration = Duration::from_secs(30);
/// Minimum and maximum backoff between attempts.
const BACKOFF: std::ops::RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_secs(60);

/// Feeds a sink for as long as the controller runs.
pub async fn feed(app: Arc<App>, sink: Arc<Sink>, data: PathBuf, tls: TlsFiles) {
    if let Some(settings) = sink.target.webhook() {
        match webhook::run(&app, &sink, settings).await {}
    }
    let content = sink.target.content();
    if content.is_events() {
        feed_from(EventSource { app, sink: sink.clone() }, sink, data, tls).await;
    } else {
        let source = ObservationSource { app, content, is_syslog: sink.target.is_syslog() };
        if content.ecs {
            feed_from(IncrementSource::new(source, &sink.target), sink, data, tls).await;
        } else {
            feed_from(source, sink, data, tls).await;
        }
    }
}

async fn feed_from(source: impl SinkSource, sink: Arc<Sink>, data: PathBuf, tls: TlsFiles) {
    let cursor = Arc::new(SinkCursor::new(&data, &sink.target));
    let reader = cursor.clone();
    let stored = blocking(move || Ok(reader.read())).await.ok().flatten();
    let acked = stored.filter(|at| source.can_resume(*at)).unwrap_or_default();
    let mut applied = source.subscribe();
    let backoff = *BACKOFF.start();
    let mut feed = Feed {
        source,
        sink,
        cursor,
        tls,
        out: None,
        acked,
        sent: acked,
        backoff,
        store_error: None,
    };
    loop {
        match feed.step(&mut applied).await {
            Ok(true) => {}
            Ok(false) => return,
            Err(why) => feed.back_off(&why).await,
        }
    }
}

struct Feed<S> {
    source: S,
    sink: Arc<Sink>,
    cursor: Arc<SinkCursor>,
    tls: TlsFiles,
    out: Option<SinkOutput>,
    /// The sink has acknowledged all events up to here.
    acked: Checkpoint,
    /// Events up to here were sent over `out`.
    sent: Checkpoint,
    /// Delay before the next attempt.
    backoff: Duration,
    /// The error from the last attempt to store the acknowledged position.
    store_error: Option<String>,
}

impl<S: SinkSource> Feed<S> {
    /// Runs one step: sends events, waits for new ones, or waits for an acknowledgement. Returns
    /// false when the controller shuts down.
    async fn step(&mut self, applied: &mut watch::Receiver<u64>) -> Result<bool, String> {
        applied.mark_unchanged();
        let head = self.source.head()?;
        if self.acked.epoch != head.epoch {
            self.acked = Checkpoint { epoch: head.epoch, seq: Seq(0) };
            (self.sent, self.out) = (self.acked, None);
        }
        self.sink.seq.store(self.acked.seq.0, Relaxed);
        let has_more = self.sent.seq < head.seq;
        match &mut self.out {
            Some(SinkOutput::Syslog(syslog)) if !has_more || syslog.is_expired() => {
                let is_over = syslog.is_expired();
                tokio::select! {
                    quiet = syslog.wait_idle() => quiet?,
                    more = applied.changed(), if !is_over => return Ok(more.is_ok()),
                }
                self.close().await?;
            }
            _ if has_more => self.send().await?,
            _ => {
                // The source may have recovered with nothing to send.
                self.sink.clear_failure();
                return Ok(applied.changed().await.is_ok());
            }
        }
        Ok(true)
    }

    /// Sends the next events.
    async fn send(&mut self) -> Result<(), String> {
        let (batches, next) = match self.source.read(self.sent, self.sent == self.acked).await? {
            Next::Batches(batches, next) => (batches, next),
            Next::Settle => {
                if let Some(SinkOutput::Syslog(syslog)) = &mut self.out {
                    syslog.wait_idle().await?;
                }
                return self.close().await;
            }
            Next::Trimmed(next) => {
                self.store_position(next).await;
                return Ok(());
            }
        };

        // Skipping records of other kinds is not worth a write of the position.
        let is_empty = batches.is_empty();
        for batch in batches {
            let out = match self.out.take() {
                Some(out) => out,
                None => SinkOutput::open(&self.sink, &self.tls).await?,
            };
            self.out = Some(out.send(&self.sink, batch).await?);
        }
        self.sent = next;
        if !is_empty && !self.sink.target.is_syslog() {
            self.acknowledge().await;
        }
        Ok(())
    }

    /// Closes a connection whose events are acknowledged only once the collector has read all of
    /// it.
    async fn close(&mut self) -> Result<(), String> {
        if let Some(SinkOutput::Syslog(syslog)) = self.out.take() {
            syslog.close().await?;
        }
        self.acknowledge().await;
        Ok(())
    }

    /// Marks all sent events as acknowledged.
    async fn acknowledge(&mut self) {
        self.store_position(self.sent).await;
        self.sink.record_ack(self.sent.seq);
        self.backoff = *BACKOFF.start();
    }

    /// Stores the position from which to resume after a restart.
    async fn store_position(&mut self, at: Checkpoint) {
        (self.acked, self.sent) = (at, at);
        let writer = self.cursor.clone();
        let released = self.source.acknowledge(at).await;
        let error = blocking(move || writer.write(at)).await.and(released).err();
        if error.is_some() && error != self.store_error {
            // Events that the sink already has will be resent after a restart.
            let (sink, number) = (self.sink.name(), self.sink.number());
            tracing::warn!(
                sink,
                number,
                error,
                "cannot store the sink's position, so the sink may receive duplicates after a \
                 restart; check the disk"
            );
        }
        self.store_error = error;
    }

    /// Rewinds to the acknowledged position and backs off.
    async fn back_off(&mut self, why: &str) {
        (self.out, self.sent) = (None, self.acked);
        self.sink.record_failure(why);
        sleep(self.backoff).await;
        self.backoff = (self.backoff * 2).min(*BACKOFF.end());
    }
}

enum SinkOutput {
    File(LineFile),
    Http(Http),
    Syslog(Syslog),
}

impl SinkOutput {
    async fn open(sink: &Sink, tls: &TlsFiles) -> Result<Self, String> {
        match sink.target.output() {
            Target::File { path, rotate, keep } => {
                let (path, rotate, keep) = (path.clone(), *rotate, *keep);
                run_file_job(sink, SEND_TIMEOUT, move || LineFile::open(path, rotate, keep))
                    .await
                    .map(Self::File)
            }
            Target::Webhook(_) | Target::Observations(..) => {
                Err("this sink receives no batches".to_owned())
            }
            Target::Http(url) => Http::open(url, tls).map(Self::Http),
            Target::Syslog { host, port, tls: is_encrypted } => {
                let config = if *is_encrypted { Some(tls.config()?) } else { None };
                let open = timeout(SEND_TIMEOUT, Syslog::open(host, *port, config)).await;
                open.map_err(|_| "connection timed out after 30 s")?.map(Self::Syslog)
            }
        }
    }

    /// Sends a batch. On success, returns the output, which is still open.
    async fn send(self, sink: &Sink, batch: SinkBatch) -> Result<Self, String> {
        let timed_out = |_| "the sink accepted no events for 30 s";
        match self {
            Self::File(lines) => {
                run_file_job(sink, SEND_TIMEOUT, move || lines.write(&batch.bytes))
                    .await
                    .map(Self::File)
            }
            Self::Http(http) => {
                timeout(SEND_TIMEOUT, http.send(batch)).await.map_err(timed_out)??;
                Ok(Self::Http(http))
            }
            Self::Syslog(mut syslog) => {
                timeout(SEND_TIMEOUT, syslog.send(&batch.bytes)).await.map_err(timed_out)??;
                Ok(Self::Syslog(syslog))
            }
        }
    }
}

/// Awaits a file job to completion, because the next job would otherwise write concurrently. A job
/// that exceeds `limit` is reported.
async fn run_file_job<T: Send + 'static>(
    sink: &Sink,
    limit: Duration,
    job: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, String> {
    let mut job = spawn_blocking(job);
    let done = match timeout(limit, &mut job).await {
        Ok(done) => done,
        Err(_) => {
            sink.record_failure(&format!(
                "the sink's disk has not responded for {} s; still waiting",
                limit.as_secs()
            ));
            job.await
        }
    };
    done.map_err(|e| e.to_string())?.map_err(|e| e.to_string())
}

#[cfg(test)]
mod tests {
    use crate::service::sinks::feed::*;
    use cvlan_testkit::{TEST_TIMEOUT, until_true};

    #[tokio::test]
    async fn slow_disk_is_awaited_and_reported() {
        let sink = Sink::new(1, Target::parse("file:/nowhere/x").unwrap());
        assert_eq!(run_file_job(&sink, TEST_TIMEOUT, || Ok(7)).await, Ok(7));
        assert_eq!(sink.last_error(), None);
        let (finish, finished) = std::sync::mpsc::channel();
        let wait_finished = move || finished.recv().map_err(io::Error::other);
        let reported = async {
            until_true("the delay is reported", || sink.last_error().is_some()).await;
            finish.send(7).unwrap();
        };
        let (result, ()) =
            tokio::join!(run_file_job(&sink, Duration::from_millis(1), wait_finished), reported);
        assert_eq!(result, Ok(7));
        assert!(sink.last_error().unwrap().contains("still waiting"));
        sink.record_ack(Seq(3));
        assert_eq!((sink.last_error(), sink.seq()), (None, 3));
        let fails = || Err::<(), _>(io::Error::other("full"));
        assert_eq!(run_file_job(&sink, TEST_TIMEOUT, fails).await, Err("full".to_owned()));
    }
}
