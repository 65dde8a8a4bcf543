//! Renews an agent's certificate before it expires.
//!
//! ```text
//!  60 to 75 % of its life ─► request of the same key ─► one controller after the other ─► saved ─► shown from the next connection on
//! ```
//! The request uses no TLS client certificate. A machine that was offline may have an expired one,
//! which the controller still accepts for renewal for some days.
//!
//! A machine that learns of a new certificate authority renews with it immediately. That request
//! tells the controller that the machine trusts the new CA.

use crate::backoff::jittered;
use crate::controller::{ControllerClient, ControllerError, ControllerUrl};
use crate::enrol::{EnrolError, OTHER_KEY, csr_pem, identity_tls, is_of, key_of};
use crate::https::utc;
use crate::store::{Identity, Store, StoreError};
use crate::tls::{self, pin_text};
use cvlan_core::name::plural;
use cvlan_proto::v1::{CaPins, RenewRequest};
use serde::Deserialize;
use std::cell::RefCell;
use std::convert::Infallible;
use std::ops::Range;
use std::time::{Duration, SystemTime};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use uuid::Uuid;

/// Interval between checks whether renewal is due. One long timer would miss suspends and clock
/// changes.
const LOOK: Duration = Duration::from_secs(20);
/// Minimum time between renewals, unless the CA changes. Otherwise a clock that is far ahead would
/// renew in a loop.
const RENEWED_REST: Duration = Duration::from_secs(3600);
/// Bounds of the retry delay, which is 1/24 of the certificate's remaining lifetime.
const AGAIN: (Duration, Duration) = (Duration::from_secs(60), Duration::from_secs(3600));
/// Minimum retry delay, however often the CAs change.
const AGAIN_MIN: Duration = Duration::from_secs(1);

// Parsed leniently, because newer controllers may add fields.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Answer {
    certificate: String,
    ca_chain: Vec<String>,
    ca: Option<CaPins>,
}

/// Renewal endpoints for machines and vrouters.
const MACHINE: &str = "/client/renew";
const VROUTER: &str = "/vrouter/renew";

/// Renews the certificate in `store` whenever it is due, and installs it in `controller`. Returns
/// only if the store fails.
pub async fn renew(controller: &ControllerClient, store: &RefCell<Store>) -> StoreError {
    renew_at(MACHINE, controller, store).await
}

/// Like [`renew`], for a vrouter.
pub async fn renew_vrouter(controller: &ControllerClient, store: &RefCell<Store>) -> StoreError {
    renew_at(VROUTER, controller, store).await
}

async fn renew_at(path: &str, controller: &ControllerClient, store: &RefCell<Store>) -> StoreError {
    match run(path, controller, store).await {
        Ok(never) => match never {},
        Err(error) => error,
    }
}

async fn run(
    path: &str,
    controller: &ControllerClient,
    store: &RefCell<Store>,
) -> Result<Infallible, StoreError> {
    let mut pins = store.borrow().authorities()?;
    let mut authorities = store.borrow().watch_authorities();
    let mut rests_until = Instant::now();
    loop {
        let (identity, urls) = (store.borrow().identity()?, store.borrow().urls()?);
        let identity = identity.ok_or(StoreError::Damaged("no identity"))?;
        let known = store.borrow().authorities()?;
        if known != pins {
            pins = known;
            tls_set(controller, &identity, &pins);
        }
        let life = tls::life(&identity.certificate).ok_or(StoreError::Damaged("certificate"))?;
        let (now, untold) = (now_s(), store.borrow().authority_untold()?);
        let due_s = u64::try_from(due(identity.node_id, &life) - now).unwrap_or_default();
        let wait = Duration::from_secs(due_s).max(rests_until - Instant::now());
        if !wait.is_zero() && untold.is_none() {
            let _ = timeout(wait.min(LOOK), authorities.changed()).await;
            continue;
        }
        match next(path, &identity, (&pins, untold), &urls).await {
            Ok(answer) => {
                let (certificate, ca_chain) = (answer.certificate, answer.ca_chain.concat());
                {
                    let mut store = store.borrow_mut();
                    store.certificate_set(&certificate, &ca_chain)?;
                    if let Some(ca) = answer.ca {
                        store.authorities_learn(&ca)?;
                    }
                    if let Some(pin) = untold {
                        store.authority_told(&pin)?;
                    }
                    pins = store.authorities()?;
                }
                tls_set(controller, &Identity { certificate, ca_chain, ..identity }, &pins);
                tracing::info!("renewed the certificate");
                rests_until = Instant::now() + RENEWED_REST;
                let _ = timeout(LOOK, authorities.changed()).await;
            }
            Err(error) => {
                let left = Duration::from_secs(u64::try_from(life.end - now).unwrap_or_default());
                tracing::warn!(
                    "cannot renew the certificate, which is valid for another {}: {error}",
                    plural(left.as_secs() as usize / 3600, "hour")
                );
                let again = (left / 24).clamp(AGAIN.0, AGAIN.1);
                let pause = jittered(if untold.is_some() { AGAIN.0 } else { again });
                wait_to_retry(pause, &mut authorities).await;
            }
        }
    }
}

/// Waits for `pause` or for a change of the authorities, but at least for [`AGAIN_MIN`].
async fn wait_to_retry(pause: Duration, authorities: &mut watch::Receiver<()>) {
    let end = Instant::now() + pause;
    sleep(AGAIN_MIN).await;
    // A closed channel does not count as a change.
    if let Ok(Err(_)) = timeout_at(end, authorities.changed()).await {
        sleep_until(end).await;
    }
}

/// Uses this identity and trusts these CAs for all new connections.
fn tls_set(controller: &ControllerClient, identity: &Identity, pins: &[[u8; 32]]) {
    let tls = identity_tls(identity, pins.to_vec()).map_err(|error| error.to_string());
    let set = tls.and_then(|tls| controller.tls_set(&tls).map_err(|error| error.to_string()));
    if let Err(error) = set {
        tracing::error!("cannot use the new certificate: {error}");
    }
}

fn now_s() -> i64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_secs()).unwrap_or(i64::MAX)
}

/// Returns true if the PEM certificate is valid at `now`, in Unix seconds.
fn good_at(certificate: &str, now: i64) -> bool {
    tls::life(certificate).is_some_and(|life| life.contains(&now))
}

/// Describes why a new certificate is not valid at `now`, in Unix seconds.
fn clocks_differ(certificate: &str, now: i64) -> String {
    let time = |seconds: i64| utc(u64::try_from(seconds).unwrap_or_default());
    let life = tls::life(certificate).unwrap_or_default();
    format!(
        "the controller signed a certificate valid from {} to {}, but this machine's clock reads \
         {}: one of the two clocks is wrong; compare them with `date -u`",
        time(life.start),
        time(life.end),
        time(now)
    )
}

/// Returns the renewal time in Unix seconds, spread by node id so that machines enrolled together
/// do not renew together.
fn due(node: Uuid, life: &Range<i64>) -> i64 {
    let percent = 60 + i64::from(node.as_bytes()[15] % 16);
    life.start + (life.end - life.start) / 100 * percent
}

/// Requests a new certificate. `untold` is a newly trusted CA that has not been reported to the
/// controller yet.
async fn next(
    path: &str,
    identity: &Identity,
    (pins, untold): (&[[u8; 32]], Option<[u8; 32]>),
    urls: &[String],
) -> Result<Answer, EnrolError> {
    let crypto = |error: String| EnrolError::Crypto(error);
    let key = key_of(&identity.device_key)?;
    let request = RenewRequest {
        certificate: identity.certificate.clone(),
        csr: csr_pem(&identity.device_key)?,
        ca_fingerprint: untold.map(|pin| pin_text(&pin)),
    };
    let body = serde_json::to_vec(&request).map_err(|error| crypto(error.to_string()))?;
    let tls =
        tls::client_config_of(pins.to_vec(), None).map_err(|error| crypto(error.to_string()))?;
    let controller = ControllerClient::new(&tls).map_err(|error| crypto(error.to_string()))?;
    let mut failed = EnrolError::NoUrl;
    for url in urls.iter().filter_map(|url| url.parse::<ControllerUrl>().ok()) {
        match controller.post::<Answer>(&url, path, body.clone()).await {
            // This controller's clock is wrong. Try another, since the current certificate is still
            // valid.
            Ok(answer) if !good_at(&answer.certificate, now_s()) => {
                failed = crypto(clocks_differ(&answer.certificate, now_s()))
            }
            Ok(answer) if is_of(&answer.certificate, &key) => return Ok(answer),
            Ok(_) => failed = crypto(OTHER_KEY.to_owned()),
            Err(ControllerError::Problem { code, detail, .. }) => {
                failed = EnrolError::Refused { code, detail }
            }
            Err(error) => failed = crypto(error.to_string()),
        }
    }
    Err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_good_from_its_first_second_to_before_its_last() {
        let mut params = rcgen::CertificateParams::default();
        let at = |s: u64| rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(s);
        (params.not_before, params.not_after) = (at(1_000), at(2_000));
        let certificate = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap().pem();
        let good: Vec<_> = [999, 1_000, 1_999, 2_000].map(|now| good_at(&certificate, now)).into();
        assert_eq!(good, [false, true, true, false]);
        assert!(!good_at("nonsense", 1_000));
        let said = clocks_differ(&certificate, 0);
        for time in ["1970-01-01T00:16:40Z to 1970", "clock says 1970-01-01T00:00:00Z"] {
            assert!(said.contains(time), "{said}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_authority_shortens_the_pause_after_a_failure() {
        let (changes, mut authorities) = watch::channel(());
        let mut waited = async || {
            let start = Instant::now();
            wait_to_retry(AGAIN.0, &mut authorities).await;
            start.elapsed()
        };
        let change = async {
            sleep(5 * AGAIN_MIN).await;
            changes.send_replace(());
        };
        assert_eq!(tokio::join!(waited(), change).0, 5 * AGAIN_MIN, "a change during the pause");
        changes.send_replace(());
        assert_eq!(waited().await, AGAIN_MIN, "a change during the attempt");
        assert_eq!(waited().await, AGAIN.0, "no change");
        drop(changes);
        assert_eq!(waited().await, AGAIN.0, "a closed channel");
    }

    #[test]
    fn machines_of_one_day_renew_on_many() {
        let day = 24 * 3600;
        let life = 1_000 * day..1_365 * day;
        let days: std::collections::BTreeSet<_> =
            (0..=255).map(|n| due(Uuid::from_bytes([n; 16]), &life) / day - 1_000).collect();
        assert_eq!((days.first(), days.last(), days.len()), (Some(&219), Some(&273), 16));
    }
}
