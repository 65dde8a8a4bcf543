//! Passes a controller's list of UDP relays on to the tunnel, and reports what the tunnel has found out about them.

use super::Dialler;
use cvlan_base::net::udp_relay::{ENDPOINTS_MAX, RELAYS_MAX, Refusal, RelayOffer};
use cvlan_base::relay_report::{FULL, REACHED, SILENT, WRONG_CLOCK, WRONG_KEY};
use cvlan_link::local::UdpRelayState;
use cvlan_tunnel::{ProbeResult, RelayInbox, UdpRelay, UdpRelayStatus};
use futures_util::future::join_all;
use std::convert::Infallible;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// A slow name holds back the other relays for at most this long.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);
/// Names are looked up again after this time, if one has no address or a relay is silent.
const LOOKUP_RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// Gathers the frames of a list.
pub(super) struct OfferList {
    partial: Vec<RelayOffer>,
    complete: watch::Sender<Vec<RelayOffer>>,
}

impl OfferList {
    pub fn new() -> (Self, watch::Receiver<Vec<RelayOffer>>) {
        let (complete, lists) = watch::channel(Vec::new());
        (Self { partial: Vec::new(), complete }, lists)
    }

    pub fn add(&mut self, offer: RelayOffer) {
        if self.partial.len() < RELAYS_MAX {
            self.partial.push(offer);
        }
    }

    pub fn finish(&mut self) {
        self.complete.send_replace(std::mem::take(&mut self.partial));
    }
}

/// Resolves each list beside the connection's reader, so that a slow lookup delays no packet.
pub(super) async fn follow_offers(
    mut lists: watch::Receiver<Vec<RelayOffer>>,
    inbox: &RelayInbox,
    dialler: &Dialler,
) -> Infallible {
    let mut is_resolved = true;
    loop {
        let has_standalone = lists.borrow().iter().any(|offer| offer.is_standalone);
        let wait =
            if is_resolved && !has_standalone { Duration::MAX } else { LOOKUP_RETRY_INTERVAL };
        match timeout(wait, lists.changed()).await {
            Ok(Err(_)) => return std::future::pending().await,
            Err(_) if is_resolved && !inbox.has_silent_udp_relay() => continue,
            Ok(Ok(())) | Err(_) => {}
        }
        let offers = lists.borrow_and_update().clone();
        let relays = join_all(offers.into_iter().map(|offer| resolve(offer, dialler))).await;
        is_resolved = relays.iter().all(|relay| !relay.addresses.is_empty());
        inbox.set_udp_relays(relays);
    }
}

async fn resolve(offer: RelayOffer, dialler: &Dialler) -> UdpRelay {
    let mut addresses = Vec::new();
    for url in offer.endpoints.iter().filter_map(|it| format!("https://{it}").parse().ok()) {
        let lookup = timeout(LOOKUP_TIMEOUT, dialler.client.addresses(&url));
        let mut found = lookup.await.unwrap_or_default();
        // Round-robin DNS must not move the relay at each lookup.
        found.sort_unstable();
        addresses.extend(super::one_of_each_family(&found, |_| true));
    }
    addresses.sort_unstable();
    addresses.dedup();
    addresses.truncate(2 * ENDPOINTS_MAX);
    UdpRelay { offer, addresses }
}

pub(in crate::cvland) fn udp_relay_state(status: UdpRelayStatus) -> UdpRelayState {
    let UdpRelayStatus { relay: UdpRelay { offer, addresses }, probe, is_throttled } = status;
    let state = match probe {
        None => "",
        Some(ProbeResult::Reached { .. }) => REACHED,
        Some(ProbeResult::Silent) => SILENT,
        Some(ProbeResult::Refused(Refusal::WrongKey)) => WRONG_KEY,
        Some(ProbeResult::Refused(Refusal::Expired)) => WRONG_CLOCK,
        Some(ProbeResult::Refused(Refusal::Full)) => FULL,
    };
    let (at, round_trip) = match probe {
        Some(ProbeResult::Reached { at, round_trip }) => (Some(at), round_trip),
        _ => (addresses.first().copied(), Duration::ZERO),
    };
    UdpRelayState {
        id: offer.id,
        name: offer.name,
        is_standalone: offer.is_standalone,
        state: state.to_owned(),
        endpoint: at.map(|at| at.to_string()).unwrap_or_default(),
        round_trip_us: u64::try_from(round_trip.as_micros()).unwrap_or(u64::MAX),
        is_throttled,
    }
}
