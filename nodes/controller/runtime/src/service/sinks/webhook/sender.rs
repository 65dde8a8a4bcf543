//! Runs one webhook: sends while this cluster member is the leader, and otherwise follows the leader's position.

use super::composer::Composer;
use super::last_delivery;
use super::message::Message;
use super::position::PositionFile;
use super::receiver::{REQUEST_TIMEOUT, Receiver, check_files};
use super::replication;
use super::settings::WebhookSettings;
use crate::base::blocking::blocking;
use crate::base::clock::now_ms;
use crate::service::App;
use crate::service::sinks::Sink;
use cvlan_core::id::{Key, Seq};
use cvlan_core::machine::{StateMachine as _, present_ms};
use cvlan_core::{Rules, State};
use cvlan_proto::v1::WebhookDelivery;
use cvlan_raft::liveness::is_effective_leader;
use cvlan_raft::{Head, PastError};
use std::convert::Infallible;
use std::ops::RangeInclusive;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// Interval for checking leadership and timers.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A longer gap between two checks means that the process was suspended or the clock has jumped.
const SUSPENSION_MS: u64 = 10_000;
/// Interval at which other members read the position. The leader does not send it to learners.
const FOLLOW_INTERVAL: Duration = Duration::from_secs(30);
/// Interval for saving a position that has only passed events without a message.
const IDLE_SAVE_INTERVAL_MS: u64 = 5_000;
/// The same for the webhooks of tenants, which are many.
const TENANT_IDLE_SAVE_INTERVAL_MS: u64 = 60_000;
/// Interval for recording a successful delivery while more messages wait.
const RECORD_INTERVAL: Duration = Duration::from_secs(1);
const BACKOFF: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(60);
/// Delay after a failure of the cluster, as opposed to the receiver.
pub(super) const RESTART_DELAY: Duration = Duration::from_secs(2);
/// Number of events per read.
const PAGE: usize = 256;
/// The webhooks' share of the queue for past states. No tenant has this id.
const REPLAY_READER: u128 = u128::MAX;

/// Runs a webhook of the setting `sink` until dropped.
pub async fn run(app: &App, sink: &Sink, settings: &WebhookSettings) -> Infallible {
    run_with(app, sink, settings, &PositionFile::new(&app.site.data, &sink.target)).await
}

pub(super) async fn run_with(
    app: &App,
    sink: &Sink,
    settings: &WebhookSettings,
    file: &PositionFile,
) -> Infallible {
    loop {
        let term = leading_term(app);
        let work = async {
            let Some(term) = term else { return follow(app, sink, settings, file).await };
            loop {
                let Err(why) = lead(app, sink, settings, file, term).await;
                sink.record_failure(&why);
                sleep(RESTART_DELAY).await;
            }
        };
        tokio::select! {
            // After a suspension, no timer may expire before the outage is recorded.
            biased;
            () = wait_for_interruption(app, term) => {}
            never = work => match never {},
        }
    }
}

pub(super) fn leading_term(app: &App) -> Option<u64> {
    let status = app.log.status();
    is_effective_leader(&status, &app.log.head().members).then_some(status.term)
}

/// Returns once leadership has changed, or the process was suspended.
async fn wait_for_interruption(app: &App, term: Option<u64>) {
    let mut checked_ms = now_ms();
    while leading_term(app) == term && now_ms().abs_diff(checked_ms) < SUSPENSION_MS {
        checked_ms = now_ms();
        sleep(POLL_INTERVAL).await;
    }
}

/// Also checks the files, so that a missing secret is noticed before a failover.
async fn follow(
    app: &App,
    sink: &Sink,
    settings: &WebhookSettings,
    file: &PositionFile,
) -> Infallible {
    loop {
        let owned = settings.clone();
        match blocking(move || Ok(check_files(&owned))).await.flatten() {
            Ok(()) => sink.clear_failure(),
            Err(why) => sink.record_failure(&why),
        }
        let loaded = replication::load(app, settings, file).await;
        loaded.iter().for_each(|position| sink.set_seq(position.delivered));
        sleep(if loaded.is_ok() { FOLLOW_INTERVAL } else { RESTART_DELAY }).await;
    }
}

/// Sends messages until the log or the position is unavailable.
async fn lead(
    app: &App,
    sink: &Sink,
    settings: &WebhookSettings,
    file: &PositionFile,
    term: u64,
) -> Result<Infallible, String> {
    let mut position = replication::load(app, settings, file).await?;

    position.watch.add_outage(position.saved_ms..log_now_ms(app));
    position.version.0 = term;

    let sender = Sender {
        app,
        sink,
        settings,
        file,
        composer: Composer::new(settings, position),
        has_state: false,
        receiver: Receiver::new(settings),
        recorded_at: Instant::now(),
    };
    sender.run().await
}

/// The present, in the time of the log's events.
fn log_now_ms(app: &App) -> u64 {
    present_ms(app.log.head().time_ms, now_ms())
}

struct Sender<'a> {
    app: &'a App,
    sink: &'a Sink,
    file: &'a PositionFile,
    settings: &'a WebhookSettings,
    composer: Composer<'a>,
    /// False while the receiver is down, because an old state can take as much memory as the current one.
    has_state: bool,
    receiver: Receiver<'a>,
    recorded_at: Instant,
}

impl Sender<'_> {
    async fn run(mut self) -> Result<Infallible, String> {
        let mut applied = self.app.applied.subscribe();
        let is_of_tenant = self.settings.resource.is_some();
        let idle_save_ms =
            if is_of_tenant { TENANT_IDLE_SAVE_INTERVAL_MS } else { IDLE_SAVE_INTERVAL_MS };

        self.wait_while_gone().await;
        self.save().await?;
        loop {
            let has_sent = !self.composer.position.outbox.is_empty();
            while let Some(message) = self.composer.position.outbox.front().cloned() {
                self.deliver(&message).await?;
                self.composer.position.outbox.pop_front();
            }
            self.composer.position.delivered = self.composer.position.read.seq;
            applied.mark_unchanged();
            let is_at_end = self.compose().await?;
            let position = &self.composer.position;
            let is_stale = position.read.seq.0 != self.sink.seq()
                && position.saved_ms.abs_diff(log_now_ms(self.app)) >= idle_save_ms;
            if has_sent || is_stale || !position.outbox.is_empty() {
                self.save().await?;
            } else if is_at_end {
                self.sink.clear_failure();
                if is_of_tenant {
                    // Otherwise every write would wake the webhooks of all tenants.
                    sleep(POLL_INTERVAL).await;
                } else {
                    // A timeout checks the timers.
                    let _ = timeout(POLL_INTERVAL, applied.changed()).await;
                }
            }
        }
    }

    /// Moves the position to `head` if only other tenants have had events.
    fn skip_foreign_events(&mut self, head: &Head<State>) {
        let tenant = self.settings.record().and_then(|it| head.state.tenants.get(&it.tenant));
        if tenant.is_some_and(|it| it.events == self.composer.position.tenant_events) {
            self.composer.position.read.seq = head.seq;
        }
    }

    /// Gives the composer the state at its position.
    async fn load_state(&mut self) -> Result<(), String> {
        self.skip_foreign_events(&self.app.log.head());
        let position = &mut self.composer.position;
        let state = loop {
            match self.app.log.state_at(REPLAY_READER, position.read.seq).await {
                Ok(head) => break head.state.clone(),
                Err(PastError::Trimmed { first }) if first > position.read.seq => {
                    position.read = self.sink.skip_trimmed(position.read, Seq(first.0 + 1));
                }
                Err(PastError::Busy) => sleep(POLL_INTERVAL).await,
                Err(error) => return Err(format!("cannot read the log: {error}")),
            }
        };

        self.composer.resume(state);
        self.has_state = true;
        Ok(())
    }

    /// Fills the outbox from one page of events or, at the end of the log, from the timers. Returns true at the end.
    async fn compose(&mut self) -> Result<bool, String> {
        if !self.has_state {
            self.load_state().await?;
        }

        let (log, now_ms) = (&self.app.log, log_now_ms(self.app));
        let has_due_timer = self.composer.has_due_timer(now_ms);
        if has_due_timer {
            // A deposed leader would miss that a machine has reconnected.
            log.linearize().await.map_err(|error| error.to_string())?;
        }

        let head = log.head();
        self.skip_foreign_events(&head);
        let read = self.composer.position.read.seq;
        if read == head.seq {
            // Sharing the head's memory frees the replayed copy.
            self.composer.state = head.state.clone();
            self.composer.advance_to(now_ms);
            return Ok(true);
        }
        let page = log.history(Seq(read.0 + 1), PAGE).await.map_err(|error| error.to_string())?;
        if page.is_empty() {
            return Err(format!("event {} not found on this controller", read.0 + 1));
        }
        for (_, bytes) in page {
            let event = Rules::decode(&bytes).map_err(|error| error.to_string())?;
            if !self.composer.read_event(&event) {
                break;
            }
        }
        Ok(false)
    }

    /// Returns once the receiver has accepted the message, or has refused it for good.
    async fn deliver(&mut self, message: &Message) -> Result<(), String> {
        let mut backoff = *BACKOFF.start();
        let mut refused_since = None;
        loop {
            self.halt_if_outdated().await;
            let attempt = self.receiver.send(message, REQUEST_TIMEOUT).await;
            let Err(failure) = &attempt.result else {
                self.sink.record_delivery();
                let is_last = self.composer.position.outbox.len() == 1;
                if is_last || self.recorded_at.elapsed() >= RECORD_INTERVAL {
                    self.record(attempt.to_proto(message, false)).await;
                }
                return Ok(());
            };

            let delivery = attempt.to_proto(message, true);
            if self.settings.resource.is_some() && last_delivery::is_gone(&delivery) {
                self.record(delivery).await;
                self.save().await?;
                // The delay also paces the attempts if the delivery could not be recorded.
                sleep(*BACKOFF.start()).await;
                self.wait_while_gone().await;
                refused_since = None;
                continue;
            }

            refused_since =
                failure.is_refusal().then(|| refused_since.unwrap_or_else(Instant::now));
            let is_final =
                failure.is_final(refused_since.map(|since| since.elapsed()).unwrap_or_default());
            self.record(attempt.to_proto(message, !is_final)).await;
            if is_final {
                self.sink.record_refusal(&message.id, &failure.why);
                return Ok(());
            }

            self.sink.record_failure(&failure.why);
            // The next leader then repeats no earlier message, and knows that this one was alive.
            self.save().await?;
            if backoff == *BACKOFF.end() {
                self.composer.state = State::default();
                self.has_state = false;
            }
            sleep(backoff.max(failure.retry_after)).await;
            backoff = (backoff * 2).min(*BACKOFF.end());
        }
    }

    /// Pauses a tenant's webhook until a test replaces a last delivery of 410. A new URL replaces this task.
    async fn wait_while_gone(&mut self) {
        let Some(webhook) = self.settings.record() else { return };
        let mut delay = *BACKOFF.start();
        loop {
            let found = last_delivery::read(self.app, &[webhook]).await;
            let is_gone = found.is_some_and(|all| all.values().any(last_delivery::is_gone));
            self.sink.is_gone.store(is_gone, Relaxed);
            if !is_gone {
                return;
            }

            self.composer.state = State::default();
            self.has_state = false;
            sleep(delay).await;
            delay = (delay * 2).min(*BACKOFF.end());
        }
    }

    async fn record(&mut self, delivery: WebhookDelivery) {
        if let Some(webhook) = self.settings.record() {
            last_delivery::record(self.app, webhook, delivery).await;
        }
        self.recorded_at = Instant::now();
    }

    /// Waits while a tenant's webhook is paused, and for ever once it was changed or deleted. No later event may reach
    /// the former receiver, or pass the former filter, before this task is aborted.
    async fn halt_if_outdated(&self) {
        // A short pause can end before the task is aborted.
        while self.is_outdated() {
            sleep(POLL_INTERVAL).await;
        }
    }

    fn is_outdated(&self) -> bool {
        let Some(record) = self.settings.record() else { return false };
        let head = self.app.log.head();
        let revision = head.state.revision(&Key::Webhook(record.tenant, record.id));
        revision != Some(record.revision) || record.lost_author(&head.state).is_some()
    }

    async fn save(&mut self) -> Result<(), String> {
        self.halt_if_outdated().await;
        let position = &mut self.composer.position;
        if position.outbox.is_empty() {
            position.delivered = position.read.seq;
        }
        position.version.1 += 1;
        position.saved_ms = log_now_ms(self.app);
        replication::save(self.app, self.file, position).await?;
        self.sink.set_seq(position.delivered);
        Ok(())
    }
}
