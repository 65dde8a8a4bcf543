//! Asks the root helper to follow a CA rotation, while the controllers still prove it with the former CA.

use crate::update::authorities::{AuthorityFile, Pin};
use cvlan_link::store::{Store, StoreError};
use cvlan_system::helper::{self, HelperRequest};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// The delay between two requests doubles while the lists differ.
const RETRY_DELAY_MIN: Duration = Duration::from_secs(2);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(900);

#[derive(Default)]
pub(super) struct AuthorityRefresh {
    pins: BTreeSet<Pin>,
    due: Option<Instant>,
    delay: Duration,
}

impl AuthorityRefresh {
    /// Sends a request in the background if the updater's CAs differ from the daemon's.
    pub fn poll(&mut self, store: &Store) -> Result<(), StoreError> {
        if !helper::is_configured() || !AuthorityFile::of_service().exists() {
            return Ok(());
        }
        let pins = BTreeSet::from_iter(store.authorities()?);
        if pins != self.pins {
            *self = Self { pins, due: None, delay: RETRY_DELAY_MIN };
        }
        if self.due.is_some_and(|due| Instant::now() < due) {
            return Ok(());
        }
        self.due = Some(Instant::now() + self.delay);
        self.delay = RETRY_DELAY_MAX.min(self.delay * 2);

        if BTreeSet::from_iter(AuthorityFile::of_service().read()) != self.pins
            && let Some(enrolment) = store.enrolment()?
        {
            let request = HelperRequest::RefreshAuthorities {
                urls: store.urls()?,
                tenant: enrolment.tenant_slug,
            };
            tokio::spawn(async {
                if let Err(error) = request.send().await {
                    tracing::warn!(
                        "cannot refresh the CAs that agent updates trust, so the next update may \
                         fail: {error}; cvlan-ctrl retries"
                    );
                }
            });
        }
        Ok(())
    }
}
