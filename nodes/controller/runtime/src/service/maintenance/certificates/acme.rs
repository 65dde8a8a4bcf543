//! Decides when the web UI's certificate is renewed, and which voter orders it.
//!
//! ```text
//!  due ─► another voter has a newer certificate? ─► adopt it
//!           └ no ─► another voter orders, or is next? ─► wait
//!                     └ no ─► order ─► `keys/page`     a failure: again after 1 minute to 6 hours, or after Retry-After
//! ```
//! A voter that cannot reach any other voter orders on its own. `http::challenge` responds to the
//! challenges.

use crate::base::clock::{now_ms, rfc3339};
use crate::base::random::bytes;
use crate::security::acme::{AcmeAccount, OrderState, SharedCertificate, WebCertificate};
use crate::service::App;
use crate::service::maintenance::certificates::acme_client::{ARI_INTERVAL, AcmeClient};
use cvlan_proto::v1::WebCertificateRequest;
use cvlan_proto::v1::voter_question::Kind;
use instant_acme::CertificateIdentifier;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Maximum delay between attempts.
const BACKOFF_MAX: Duration = Duration::from_secs(6 * 3600);
/// Backoff multiplier after a failure. Let's Encrypt allows five failures an hour.
const BACKOFF_FACTOR: u32 = 4;
/// Interval for rechecking the certificate's age, because clocks get adjusted and hosts suspend.
const AGE_CHECK_INTERVAL: Duration = Duration::from_secs(3600);
/// Interval at which a non-voting controller checks whether it has become a voter.
const VOTER_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Initial and maximum interval for polling the other voters while a renewal is due.
const PEER_POLL_MIN: Duration = Duration::from_secs(1);
const PEER_POLL_MAX: Duration = Duration::from_secs(300);
/// How long a voter defers a due renewal to a voter with a lower id, whose renewal may not be due
/// yet.
const DEFER_MAX: Duration = Duration::from_secs(600);
/// The longest time between two requests for renewal information.
const ARI_INTERVAL_MAX: Duration = Duration::from_secs(24 * 3600);

/// Renews the certificate until the task is dropped.
pub async fn run_renewal(app: Arc<App>, web_cert: Arc<WebCertificate>) {
    let mut renewal = Renewal {
        app: &app,
        web_cert: &web_cert,
        advice: None,
        due_since: None,
        next_order: Instant::now(),
        backoff: web_cert.settings.initial_retry_delay,
    };
    loop {
        let wait = match select_account(&app) {
            Some(account) => renewal.step(&account).await,
            None => VOTER_CHECK_INTERVAL,
        };
        sleep(wait).await;
    }
}

/// A learner that awaits its promotion has no account, and serves the cluster's own certificate.
fn select_account(app: &App) -> Option<AcmeAccount> {
    if let Ok(secrets) = app.security.cluster_keys.require_voter(&app.log) {
        return AcmeAccount::derive(&secrets.cluster);
    }
    app.log.head().state.members.get(&app.member).filter(|own| own.is_permanent_learner)?;
    AcmeAccount::derive_own(&app.security.keys)
}

struct Renewal<'a> {
    app: &'a App,
    web_cert: &'a WebCertificate,
    advice: Option<RenewalAdvice>,
    due_since: Option<Instant>,
    /// Earliest time at which this voter may place an order.
    next_order: Instant,
    /// Also grows after a success, until a certificate is obtained that is not immediately due for
    /// renewal.
    backoff: Duration,
}

/// The server's renewal information for one certificate.
struct RenewalAdvice {
    certificate: CertificateIdentifier<'static>,
    window: Option<Range<u64>>,
    /// A random time in the window.
    renew_at_ms: Option<u64>,
    next_poll: Instant,
}

impl Renewal<'_> {
    /// Performs any due work and returns the delay until the next step.
    async fn step(&mut self, account: &AcmeAccount) -> Duration {
        self.poll_advice(account).await;
        let suggested_ms = self.advice.as_ref().and_then(|advice| advice.renew_at_ms);
        let due_in = Duration::from_millis(self.web_cert.due_in_ms(now_ms(), suggested_ms));
        if !due_in.is_zero() {
            (self.due_since, self.backoff) = (None, self.web_cert.settings.initial_retry_delay);
            self.clear_failure();
            let poll_in = self.advice.as_ref().map(|advice| advice.next_poll - Instant::now());
            return due_in.min(poll_in.unwrap_or(due_in)).min(AGE_CHECK_INTERVAL);
        }
        let due_for = self.due_since.get_or_insert_with(Instant::now).elapsed();
        let peers = self.query_voters().await;
        let keys = &self.app.security.keys;
        if let Some(peer) = peers.iter().find(|peer| self.web_cert.adopt(keys, peer, now_ms())) {
            let names = self.web_cert.settings.names.join(", ");
            tracing::info!(
                check_forwarded = peer.member,
                "serving a new web UI certificate for {names}"
            );
            return Duration::ZERO;
        }
        let poll_interval = (due_for / 4).clamp(PEER_POLL_MIN, PEER_POLL_MAX);
        if peers.iter().any(|peer| should_defer_to(peer, self.app.member.0, due_for, now_ms())) {
            return poll_interval;
        }
        let order_in = self.next_order - Instant::now();
        if order_in.is_zero() {
            self.order(account).await;
        }
        order_in.min(poll_interval)
    }

    /// The ARI identifier of the certificate in use; `None` if there is none, or it has expired.
    fn certificate(&self) -> Option<CertificateIdentifier<'static>> {
        self.web_cert.validity_ms().filter(|validity| now_ms() < validity.end)?;
        let current = self.web_cert.live.now();
        CertificateIdentifier::try_from(current.cert.first()?)
            .ok()
            .map(CertificateIdentifier::into_owned)
    }

    async fn poll_advice(&mut self, account: &AcmeAccount) {
        let before = self.advice.take();
        let Some(certificate) = self.certificate() else { return };
        let advice = self.advice.insert(
            before.filter(|advice| advice.certificate == certificate).unwrap_or(RenewalAdvice {
                certificate,
                window: None,
                renew_at_ms: None,
                next_poll: Instant::now(),
            }),
        );
        if Instant::now() < advice.next_poll {
            return;
        }
        let client = AcmeClient::new(&self.web_cert.settings, account);
        match client.renewal_window(&advice.certificate).await {
            Ok(window) if advice.window.as_ref() == Some(&window) => {}
            Ok(window) => {
                let offset_ms = u64::from_le_bytes(bytes()) % (window.end - window.start);
                (advice.renew_at_ms, advice.window) =
                    (Some(window.start + offset_ms), Some(window));
            }
            Err(cause) => tracing::debug!("no renewal information: {cause}"),
        }
        let interval = match client.retry_at_ms() {
            0 => ARI_INTERVAL,
            at_ms => Duration::from_millis(at_ms.saturating_sub(now_ms())),
        };
        advice.next_poll = Instant::now()
            + interval.min(ARI_INTERVAL_MAX).max(self.web_cert.settings.initial_retry_delay);
    }

    /// The responses of voters with the same ACME settings. Voters of earlier versions reject the
    /// request.
    async fn query_voters(&self) -> Vec<SharedCertificate> {
        if !self.app.is_keyed_voter() {
            return Vec::new();
        }
        let (directory, names) =
            (self.web_cert.settings.directory.clone(), self.web_cert.settings.names.clone());
        let request = Kind::WebCertificate(WebCertificateRequest { directory, names });
        let responses = self.app.peers.voters.request_all(request).await;
        responses
            .iter()
            .filter_map(|response| serde_json::from_slice(&response.body).ok())
            .collect()
    }

    async fn order(&mut self, account: &AcmeAccount) {
        let (web_cert, client) = (self.web_cert, AcmeClient::new(&self.web_cert.settings, account));
        let (names, directory) = (web_cert.settings.names.join(", "), &web_cert.settings.directory);
        web_cert.set_order(OrderState { is_running: true, ..OrderState::default() });
        let issued = client.order(self.certificate()).await;
        let mut wait = self.backoff;
        match issued.and_then(|(key, pem)| web_cert.install(&self.app.security.keys, &key, &pem)) {
            Ok(()) => {
                self.clear_failure();
                tracing::info!(directory, "serving a new web UI certificate for {names}");
            }
            Err(cause) => {
                let retry_at_ms = client.retry_at_ms();
                wait = wait.max(Duration::from_millis(retry_at_ms.saturating_sub(now_ms())));
                let next = rfc3339(now_ms() + wait.as_millis() as u64);
                let fault = format!(
                    "cannot obtain a certificate for {names} from {directory}: {cause}; the next \
                     attempt is at {next}"
                );
                tracing::error!("{fault}");
                web_cert.update_faults(|faults| faults.order = Some(fault));
                web_cert.set_order(OrderState { is_running: false, has_failed: true, retry_at_ms });
            }
        }
        self.next_order = Instant::now() + wait;
        self.backoff = (self.backoff * BACKOFF_FACTOR).min(BACKOFF_MAX);
    }

    fn clear_failure(&self) {
        self.web_cert.update_faults(|faults| faults.order = None);
        self.web_cert.set_order(OrderState::default());
    }
}

/// Returns true if voter `own`, whose renewal has been due for `due_for`, must defer to `peer`.
fn should_defer_to(peer: &SharedCertificate, own: u64, due_for: Duration, now_ms: u64) -> bool {
    let is_next = peer.member < own && !peer.order.has_failed && due_for < DEFER_MAX;
    peer.order.is_running || now_ms < peer.order.retry_at_ms || is_next
}

#[cfg(test)]
mod tests {
    use crate::service::maintenance::certificates::acme::*;

    #[test]
    fn one_voter_orders_at_a_time() {
        let idle = OrderState::default();
        let failed = |retry_at_ms| OrderState { has_failed: true, retry_at_ms, ..idle };
        for (what, member, order, due_for, waits) in [
            ("a lower id", 1, idle, Duration::ZERO, true),
            ("a higher id", 3, idle, Duration::ZERO, false),
            ("a lower id that does not order", 1, idle, DEFER_MAX, false),
            ("a lower id that fails", 1, failed(0), Duration::ZERO, false),
            ("an order in progress", 3, OrderState { is_running: true, ..idle }, DEFER_MAX, true),
            ("a rate limit", 3, failed(1_001), DEFER_MAX, true),
            ("a rate limit that has ended", 3, failed(1_000), Duration::ZERO, false),
        ] {
            let peer = SharedCertificate::new(member, order);
            assert_eq!(should_defer_to(&peer, 2, due_for, 1_000), waits, "{what}");
        }
    }
}
