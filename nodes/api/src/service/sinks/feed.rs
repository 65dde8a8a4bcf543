//! Feeds a sink from the log.
//!
//! ```text
//!  events: 1 … taken … sent … newest
//!                │       └ on their way over the open connection
//!                └ the sink has them; durable in DATA/sinks
//!
//!  a failure, or a restart of the controller ─► all after `taken` is sent again, after 1 s to 60 s
//! ```
//! Files and URLs acknowledge each batch; syslog collectors acknowledge a whole connection. Only
//! one batch is in flight: a file write is awaited however long its disk takes.

use super::file::LineFile;
use super::syslog::Syslog;
use super::syslog_message;
use super::target::Target;
use super::wire::{Http, TlsFiles};
use super::{Place, Sink};
use crate::base::blocking::blocking;
use crate::service::App;
use cvlan_core::Rules;
use cvlan_core::id::{Checkpoint, Seq};
use cvlan_core::machine::Machine as _;
use cvlan_core::redact::show;
use cvlan_raft::HistoryError;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// Number of events per read.
const PAGE: usize = 512;
/// Maximum batch size in bytes; a single event may exceed it.
const BATCH: usize = 1 << 20;
/// Timeout for sending a batch. A slower disk is still awaited.
const SEND_TIME: Duration = Duration::from_secs(30);
/// Minimum and maximum backoff between attempts.
const AGAIN: std::ops::RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(60);

/// Feeds a sink for as long as the controller runs.
pub async fn feed(app: Arc<App>, sink: Arc<Sink>, data: PathBuf, tls: TlsFiles) {
    let place = Arc::new(Place::new(&data, &sink.target));
    let reads = place.clone();
    let taken = blocking(move || Ok(reads.read())).await.ok().flatten().unwrap_or_default();
    let mut applied = app.applied.subscribe();
    let rest = *AGAIN.start();
    let mut feed =
        Feed { app, sink, place, tls, out: None, taken, sent: taken, rest, unkept: None };
    loop {
        match feed.step(&mut applied).await {
            Ok(true) => {}
            Ok(false) => return,
            Err(why) => feed.again(&why).await,
        }
    }
}

struct Feed {
    app: Arc<App>,
    sink: Arc<Sink>,
    place: Arc<Place>,
    tls: TlsFiles,
    out: Option<Out>,
    /// The sink has acknowledged all events up to here.
    taken: Checkpoint,
    /// Events up to here were sent over `out`.
    sent: Checkpoint,
    /// Delay before the next attempt.
    rest: Duration,
    /// The error from the last attempt to store the acknowledged position.
    unkept: Option<String>,
}

impl Feed {
    /// Runs one step: sends events, waits for new ones, or waits for an acknowledgement. Returns
    /// false when the controller shuts down.
    async fn step(&mut self, applied: &mut watch::Receiver<u64>) -> Result<bool, String> {
        applied.mark_unchanged();
        let head = self.app.log.head().checkpoint();
        if self.taken.epoch != head.epoch {
            self.taken = Checkpoint { epoch: head.epoch, seq: Seq(0) };
            (self.sent, self.out) = (self.taken, None);
        }
        self.sink.seq.store(self.taken.seq.0, Relaxed);
        let has_more = self.sent.seq < head.seq;
        match &mut self.out {
            Some(Out::Syslog(syslog)) if !has_more || syslog.is_over() => {
                let is_over = syslog.is_over();
                tokio::select! {
                    quiet = syslog.quiet() => quiet?,
                    more = applied.changed(), if !is_over => return Ok(more.is_ok()),
                }
                self.close().await?;
            }
            _ if has_more => self.send().await?,
            _ => return Ok(applied.changed().await.is_ok()),
        }
        Ok(true)
    }

    /// Sends the next events.
    async fn send(&mut self) -> Result<(), String> {
        let (bytes, next) = match self.read().await? {
            Next::Events(bytes, next) => (bytes, next),
            Next::Gone(next) => {
                self.keep(next).await;
                return Ok(());
            }
        };
        let out = match self.out.take() {
            Some(out) => out,
            None => Out::open(&self.sink, &self.tls).await?,
        };
        let out = self.out.insert(out.send(&self.sink, self.sent, next.seq, bytes).await?);
        self.sent = next;
        if !matches!(out, Out::Syslog(_)) {
            self.took().await;
        }
        Ok(())
    }

    /// Closes a connection whose events are acknowledged only once the collector has read all of
    /// it.
    async fn close(&mut self) -> Result<(), String> {
        if let Some(Out::Syslog(syslog)) = self.out.take() {
            syslog.close().await?;
        }
        self.took().await;
        Ok(())
    }

    /// Marks all sent events as acknowledged.
    async fn took(&mut self) {
        self.keep(self.sent).await;
        self.sink.took(self.sent.seq);
        self.rest = *AGAIN.start();
    }

    /// Stores the position from which to resume after a restart.
    async fn keep(&mut self, at: Checkpoint) {
        (self.taken, self.sent) = (at, at);
        let writes = self.place.clone();
        let error = blocking(move || writes.write(at)).await.err();
        if error.is_some() && error != self.unkept {
            // Events that the sink already has will be resent after a restart.
            let (sink, number) = (self.sink.name(), self.sink.number());
            tracing::warn!(sink, number, error, "cannot store the sink's position");
        }
        self.unkept = error;
    }

    /// Rewinds to the acknowledged position and backs off.
    async fn again(&mut self, why: &str) {
        (self.out, self.sent) = (None, self.taken);
        self.sink.failed(why);
        sleep(self.rest).await;
        self.rest = (self.rest * 2).min(*AGAIN.end());
    }

    /// Reads and encodes the events that follow those already sent.
    async fn read(&self) -> Result<Next, String> {
        let at = self.sent;
        let page = match self.app.log.history(Seq(at.seq.0 + 1), PAGE).await {
            Ok(page) => page,
            // Retained history that a snapshot replaced is fetched from other cluster members;
            // expired history is not. A new sink starts with the local history.
            Err(HistoryError::Gone { first })
                if at.seq.0 > 0
                    && first > Rules::history_from(&self.app.log.head().machine)
                    && !self.app.log.history_sought() =>
            {
                let (from, to) = (at.seq.0 + 1, first.0 - 1);
                return Err(format!("events {from} to {to} are being fetched from other cluster members"));
            }
            // Unacknowledged events must be settled before any are skipped.
            Err(HistoryError::Gone { first }) if at != self.taken => {
                return Err(format!("events before {first} are no longer on this controller"));
            }
            Err(HistoryError::Gone { first }) => return Ok(Next::Gone(self.sink.gone(at, first))),
            Err(error) => return Err(error.to_string()),
        };
        let host = syslog_message::host();
        let (mut bytes, mut next) = (Vec::new(), at);
        for (seq, raw) in page {
            let mut event = Rules::decode(&raw).map_err(|e| e.to_string())?;
            show(&mut event);
            let json = serde_json::to_string(&event).map_err(|e| e.to_string())?;
            let piece = match &self.sink.target {
                Target::File { .. } | Target::Http(_) => json + "\n",
                Target::Syslog { .. } => {
                    syslog_message::frames(&event, &json, Checkpoint { seq, ..at }, &host)
                }
            };
            if !bytes.is_empty() && bytes.len() + piece.len() > BATCH {
                break;
            }
            bytes.extend_from_slice(piece.as_bytes());
            next.seq = seq;
        }
        if bytes.is_empty() {
            return Err(format!("event {} not found on this controller", at.seq.0 + 1));
        }
        Ok(Next::Events(bytes, next))
    }
}

/// What follows the events already sent.
enum Next {
    /// Encoded events, and the checkpoint of the last one.
    Events(Vec<u8>, Checkpoint),
    /// The events up to this checkpoint were trimmed.
    Gone(Checkpoint),
}

enum Out {
    File(LineFile),
    Http(Http),
    Syslog(Syslog),
}

impl Out {
    async fn open(sink: &Sink, tls: &TlsFiles) -> Result<Self, String> {
        match &sink.target {
            Target::File { path, rotate, keep } => {
                let (path, rotate, keep) = (path.clone(), *rotate, *keep);
                waited(sink, SEND_TIME, move || LineFile::open(path, rotate, keep))
                    .await
                    .map(Self::File)
            }
            Target::Http(url) => Http::open(url, tls).map(Self::Http),
            Target::Syslog { host, port, tls: is_encrypted } => {
                let config = if *is_encrypted { Some(tls.config()?) } else { None };
                let open = timeout(SEND_TIME, Syslog::open(host, *port, config)).await;
                open.map_err(|_| "connection timed out after 30 s")?.map(Self::Syslog)
            }
        }
    }

    /// Sends a batch. On success, returns the output, which is still open.
    async fn send(
        self,
        sink: &Sink,
        after: Checkpoint,
        to: Seq,
        bytes: Vec<u8>,
    ) -> Result<Self, String> {
        let slow = |_| "the sink accepted no events for 30 s";
        match self {
            Self::File(lines) => {
                waited(sink, SEND_TIME, move || lines.write(&bytes)).await.map(Self::File)
            }
            Self::Http(http) => {
                timeout(SEND_TIME, http.send(after, to, bytes)).await.map_err(slow)??;
                Ok(Self::Http(http))
            }
            Self::Syslog(mut syslog) => {
                timeout(SEND_TIME, syslog.send(&bytes)).await.map_err(slow)??;
                Ok(Self::Syslog(syslog))
            }
        }
    }
}

/// Awaits a file job to completion, because the next job would otherwise write concurrently. A job
/// that exceeds `limit` is reported.
async fn waited<T: Send + 'static>(
    sink: &Sink,
    limit: Duration,
    job: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, String> {
    let mut job = tokio::task::spawn_blocking(job);
    let done = match timeout(limit, &mut job).await {
        Ok(done) => done,
        Err(_) => {
            sink.failed(&format!(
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
    use cvlan_testkit::{PATIENCE, until_true};

    #[tokio::test]
    async fn a_slow_disk_is_waited_for_and_told_of() {
        let sink = Sink::new(1, Target::parse("file:/nowhere/x").unwrap());
        assert_eq!(waited(&sink, PATIENCE, || Ok(7)).await, Ok(7));
        assert_eq!(sink.why(), None);
        let (finish, finished) = std::sync::mpsc::channel();
        let slow = move || finished.recv().map_err(io::Error::other);
        let reported = async {
            until_true("the delay is reported", || sink.why().is_some()).await;
            finish.send(7).unwrap();
        };
        let (result, ()) = tokio::join!(waited(&sink, Duration::from_millis(1), slow), reported);
        assert_eq!(result, Ok(7));
        assert!(sink.why().unwrap().contains("waited for"));
        sink.took(Seq(3));
        assert_eq!((sink.why(), sink.seq()), (None, 3));
        let fails = || Err::<(), _>(io::Error::other("full"));
        assert_eq!(waited(&sink, PATIENCE, fails).await, Err("full".to_owned()));
    }
}
