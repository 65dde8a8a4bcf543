//! Lets a status request wait until the [`Forwarder`](super::Forwarder) has read its counters, so
//! that the response reflects packets dropped just before.

use super::Forwarding;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// Maximum wait of a status request. The forwarder may be applying its rules, and reads twice if
/// packets are missing.
const READING_TIMEOUT: Duration = Duration::from_secs(2);

/// The requesting side, used by the status handler.
#[derive(Clone)]
pub(crate) struct CounterRequests {
    requested: watch::Sender<u64>,
    finished: watch::Receiver<u64>,
    forwarding: watch::Receiver<Forwarding>,
}

impl CounterRequests {
    /// Returns once the forwarder has read its counters after this call, or at once if it forwards
    /// no subnets.
    pub async fn wait_for_reading(&self) {
        if self.forwarding.borrow().networks.is_empty() {
            return;
        }
        let mut request = 0;
        self.requested.send_modify(|requested| {
            *requested += 1;
            request = *requested;
        });
        let mut finished = self.finished.clone();
        let _ = timeout(READING_TIMEOUT, finished.wait_for(|finished| *finished >= request)).await;
    }
}

/// The forwarder's side. Requests are numbered, so one reading satisfies all earlier requests.
#[derive(Default)]
pub(super) struct CounterReadings {
    requested: watch::Sender<u64>,
    finished: watch::Sender<u64>,
}

impl CounterReadings {
    /// Creates the requesting side.
    pub fn requests(&self, forwarding: watch::Receiver<Forwarding>) -> CounterRequests {
        let (requested, finished) = (self.requested.clone(), self.finished.subscribe());
        CounterRequests { requested, finished, forwarding }
    }

    /// Returns when a reading is requested, or after `longest`.
    pub async fn wait_for_request(&self, longest: Duration) {
        let (mut requested, finished) = (self.requested.subscribe(), *self.finished.borrow());
        let _ = timeout(longest, requested.wait_for(|requested| *requested > finished)).await;
    }

    /// Returns the number of the latest request, if it is still pending.
    pub fn pending(&self) -> Option<u64> {
        let (requested, finished) = (*self.requested.borrow(), *self.finished.borrow());
        (requested > finished).then_some(requested)
    }

    /// Completes all requests up to this one.
    pub fn finish(&self, request: u64) {
        self.finished.send_replace(request);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cvland::config::Forwarded;

    #[tokio::test(start_paused = true)]
    async fn a_status_waits_for_a_reading_that_began_after_it() {
        let (forwarding, readings) =
            (watch::Sender::new(Forwarding::default()), CounterReadings::default());
        let requests = readings.requests(forwarding.subscribe());
        // There is nothing to read.
        requests.wait_for_reading().await;
        assert_eq!(readings.pending(), None);

        let network = "192.168.1.0/24".parse().unwrap();
        let networks = vec![Forwarded { network, masquerade: true, inbound: false }];
        forwarding.send_replace(Forwarding { networks, ..Forwarding::default() });
        let mut status = Box::pin(requests.wait_for_reading());
        let soon = Duration::from_millis(20);
        assert!(timeout(soon, &mut status).await.is_err());
        let request = readings.pending().unwrap();
        readings.wait_for_request(Duration::from_secs(60)).await;
        // Another request arrives after the reading began.
        let mut later = Box::pin(requests.wait_for_reading());
        assert!(timeout(soon, &mut later).await.is_err());
        readings.finish(request);
        status.await;
        assert!(timeout(soon, &mut later).await.is_err());
        readings.finish(readings.pending().unwrap());
        later.await;
        // The forwarder has exited.
        drop(readings);
        requests.wait_for_reading().await;
    }
}
