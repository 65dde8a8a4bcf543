//! Decides when to measure the relays, and when to move to another one.
//!
//! ```text
//!  survey due ─► one round ─► same order? ─ no ─► more rounds ─► older? ─► Ranking ─► relays to dial
//!                                  └─ yes ───────────────────────────────────┘
//! ```
//! A broken connection starts no survey, so a restarting controller gets no burst of probes.
//!
//! Relays route, so a machine takes the nearest relay that is not stalled. If all are stalled, the
//! machines of a CVLAN meet at the first relay in the hashed order.

use super::probe::{Prober, Report};
use super::ranking::{ROUND_INTERVAL, ROUNDS, Ranking};
use super::{Dialler, jitter};
use cvlan_link::controller::ControllerUrl;
use cvlan_link::local::RelayRoundTrip;
use std::net::IpAddr;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

/// Delay of a survey that is due, before jitter. The first handshakes with peers go first.
const SURVEY_DELAY: Duration = Duration::from_secs(4);
/// Delay of the reaction to a change of status, before jitter.
const STATUS_DELAY: Duration = Duration::from_secs(1);
/// Interval between attempts to fail back to a preferred relay.
const FAILBACK_INTERVAL: Duration = Duration::from_secs(30);

/// The choice of a relay, which outlasts connections and relay lists.
pub(super) struct Selector {
    ranking: Ranking,
    /// Applies unless the ranking has a survey due.
    next_survey: Instant,
    /// This machine's address on its last relay connection.
    own_address: Option<IpAddr>,
    round_trips: watch::Sender<Vec<RelayRoundTrip>>,
}

impl Selector {
    pub fn new(round_trips: watch::Sender<Vec<RelayRoundTrip>>) -> Self {
        let next_survey = Instant::now();
        Self { ranking: Ranking::default(), next_survey, own_address: None, round_trips }
    }

    /// Takes the controller's list, and returns the order in which to dial it.
    pub fn dial_order(&mut self, urls: &[ControllerUrl]) -> Vec<ControllerUrl> {
        self.ranking.set_urls(urls);
        self.publish();
        self.ranking.dial_order()
    }

    /// Records a connection after a break. Another address means that the machine may have travelled.
    pub fn record_reconnection(&mut self, own_address: Option<IpAddr>) {
        if std::mem::replace(&mut self.own_address, own_address) != own_address {
            self.ranking.restart_surveys();
        }
    }

    /// Returns once some relays are preferred to the one in use, the best first.
    pub async fn wait_for_better(
        &mut self,
        dialler: &Dialler,
        in_use: &ControllerUrl,
    ) -> Vec<ControllerUrl> {
        if self.ranking.urls().len() < 2 {
            return std::future::pending().await;
        }
        if self.ranking.survey_interval().is_none() {
            self.next_survey = Instant::now() + jitter(SURVEY_DELAY);
        }
        let mut report = None;
        let mut has_changed = false;
        loop {
            let check = async {
                if std::mem::take(&mut has_changed) {
                    report = None;
                    sleep(jitter(STATUS_DELAY)).await;
                } else {
                    self.wait_and_survey(dialler, in_use).await;
                }
                self.find_better(dialler, in_use, &mut report).await
            };
            let better = tokio::select! {
                better = check => better,
                () = dialler.status_changed.notified() => {
                    has_changed = true;
                    continue;
                }
            };
            if let Some(better) = better.filter(|urls| !urls.is_empty()) {
                return better;
            }
        }
    }

    async fn wait_and_survey(&mut self, dialler: &Dialler, in_use: &ControllerUrl) {
        sleep_until(self.next_survey.min(Instant::now() + jitter(FAILBACK_INTERVAL))).await;
        if let Err(error) = self.survey_if_needed(dialler, in_use).await {
            tracing::error!(
                "relay: cannot measure round trips: {error:#}; cvland retries, and may use a \
                 slower relay until then"
            );
            sleep(FAILBACK_INTERVAL).await;
        }
    }

    /// `cached` is the report of the relay in use, so a machine at its nearest relay sends no requests.
    async fn find_better(
        &self,
        dialler: &Dialler,
        in_use: &ControllerUrl,
        cached: &mut Option<Report>,
    ) -> Option<Vec<ControllerUrl>> {
        let all = &dialler.urls;
        let nearer = self.ranking.responding_above(in_use);
        if nearer.is_empty() && *cached == Some(Report::Routing) {
            return None;
        }
        let prober = Prober::new(&dialler.client, dialler.ca_pin).ok()?;
        if matches!(cached, None | Some(Report::Stalled)) {
            *cached = prober.report(in_use, all).await;
        }
        let is_stalled = *cached == Some(Report::Stalled);

        let mut split = Vec::new();
        for url in if is_stalled { self.ranking.dial_order() } else { nearer } {
            match prober.report(&url, all).await {
                None | Some(Report::Stalled) => {}
                Some(report) if prober.is_split(&report).await => split.push(url),
                Some(_) => return Some(vec![url]),
            }
        }

        let hashed: Vec<_> = all.iter().take_while(|url| *url != in_use).cloned().collect();
        if is_stalled {
            return Some(if split.is_empty() { hashed } else { split });
        }
        if hashed.is_empty() || !prober.is_split(cached.as_ref()?).await {
            return None;
        }
        *cached = None;
        prober.find_shared(in_use, all, hashed).await
    }

    /// A preferred relay that was silent is measured before the machine moves there.
    async fn survey_if_needed(
        &mut self,
        dialler: &Dialler,
        in_use: &ControllerUrl,
    ) -> anyhow::Result<()> {
        let is_due = self.next_survey <= Instant::now();
        let silent = self.ranking.silent_above(in_use);
        if !is_due && silent.is_empty() {
            return Ok(());
        }
        let prober = Prober::new(&dialler.client, dialler.ca_pin)?;
        if is_due || !prober.round(silent).await.0.is_empty() {
            self.survey(&prober).await;
        }
        Ok(())
    }

    async fn survey(&mut self, prober: &Prober) {
        let mut survey = prober.round(self.ranking.urls()).await;
        for _ in 1..ROUNDS {
            if !self.ranking.is_reordered_by(&survey) {
                break;
            }
            sleep(ROUND_INTERVAL).await;
            survey.add_round(&prober.round(survey.urls()).await);
        }
        let has_older =
            self.ranking.is_reordered_by(&survey) && prober.any_is_older(&survey.urls()).await;

        self.ranking.record(&survey);
        if has_older {
            tracing::info!("relay: keeping the common order until all controllers are upgraded");
            self.ranking.forget_round_trips();
        }
        let interval = self.ranking.survey_interval().unwrap_or(SURVEY_DELAY);
        self.next_survey = Instant::now() + jitter(interval);
        self.publish();
    }

    fn publish(&self) {
        let round_trips = self.ranking.round_trips().map(|(url, time)| RelayRoundTrip {
            url: url.to_string(),
            round_trip_us: u64::try_from(time.as_micros()).unwrap_or(u64::MAX),
        });
        self.round_trips.send_replace(round_trips.collect());
    }
}
