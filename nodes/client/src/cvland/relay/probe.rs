//! Measures the round trip to a relay, and asks for its status.
//!
//! A probe is a STUN request. Without UDP, or behind a proxy, it is an `OPTIONS` request on a
//! connection of its own. Neither counts against a controller's rate limits, and neither
//! authenticates, which would replace the machine's relay connection.

use super::has_route;
use super::ranking::{PROBES_PER_ROUND, Survey};
use crate::controller_udp::{self, ATTEMPTS};
use cvlan_base::net::relay::{PATH, STATUS_HEADER, STATUS_ROUTING, STATUS_STALLED};
use cvlan_link::controller::{ControllerClient, ControllerUrl};
use cvlan_link::https::{HttpsClient, HttpsOptions};
use cvlan_link::proxy::process_proxy;
use cvlan_link::tls;
use reqwest::Method;
use reqwest::header::HeaderMap;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// Timeout for a request, including the connection that it may have to open.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Lists the URLs of the controllers to which a relay has no link. Only a relay before 0.5 omits it.
pub(super) const UNLINKED_HEADER: &str = "cvlan-unlinked";

const OPTIONS: HttpsOptions = HttpsOptions {
    user_agent: concat!("cvlan/", env!("CARGO_PKG_VERSION")),
    connect_timeout: REQUEST_TIMEOUT,
    idle_connections_max: 1,
};

/// What a relay reports about itself.
#[derive(PartialEq)]
pub(super) enum Report {
    Routing,
    Stalled,
    /// It promises no path to these relays; see `older_relays.rs`.
    Unlinked(Vec<ControllerUrl>),
}

/// The probes of one survey. Dropping it closes their connections.
#[derive(Clone)]
pub(super) struct Prober {
    resolver: ControllerClient,
    https: HttpsClient,
}

impl Prober {
    pub fn new(resolver: &ControllerClient, ca_pin: [u8; 32]) -> anyhow::Result<Self> {
        let tls = tls::client_config(ca_pin, None)?;
        let https = HttpsClient::new(&tls, OPTIONS, process_proxy().cloned())?;
        Ok(Self { resolver: resolver.clone(), https })
    }

    /// Probes all relays at once, so that a busy uplink delays them alike.
    pub async fn round(&self, urls: Vec<ControllerUrl>) -> Survey {
        let mut probes = JoinSet::new();
        for url in urls {
            let prober = self.clone();
            probes.spawn(async move { prober.round_trip(&url).await.map(|time| (url, time)) });
        }
        Survey(probes.join_all().await.into_iter().flatten().collect())
    }

    /// Returns `None` if the relay is silent.
    pub async fn report(&self, url: &ControllerUrl, all: &[ControllerUrl]) -> Option<Report> {
        let headers = self.options(url).await?;
        Some(match headers.get(STATUS_HEADER).and_then(|it| it.to_str().ok()) {
            Some(STATUS_ROUTING) => Report::Routing,
            Some(STATUS_STALLED) => Report::Stalled,
            _ => Report::Unlinked(parse_unlinked(&headers, all)),
        })
    }

    async fn round_trip(&self, url: &ControllerUrl) -> Option<Duration> {
        // UDP would bypass the proxy, and measure another path than the relay connection takes.
        if process_proxy().is_none()
            && let Some(at) =
                self.resolver.addresses(url).await.into_iter().find(|at| has_route(*at))
            && let Some(time) = stun_round_trip(at).await
        {
            return Some(time);
        }
        self.https_round_trip(url).await
    }

    /// The first request of a survey includes the handshakes, so it is never the minimum.
    async fn https_round_trip(&self, url: &ControllerUrl) -> Option<Duration> {
        let mut times = Vec::new();
        for _ in 0..PROBES_PER_ROUND {
            let started = Instant::now();
            self.options(url).await?;
            times.push(started.elapsed());
        }
        times.into_iter().min()
    }

    /// Returns `None` unless a relay responds. A controller with `--relay off` responds with 404.
    pub async fn options(&self, url: &ControllerUrl) -> Option<HeaderMap> {
        let request = self.https.request(Method::OPTIONS, format!("{url}{PATH}"));
        let response = self.https.send(request, REQUEST_TIMEOUT).await.ok()?;
        response.status().is_success().then(|| response.headers().clone())
    }
}

/// A relay that does not report its links counts as having none.
fn parse_unlinked(headers: &HeaderMap, all: &[ControllerUrl]) -> Vec<ControllerUrl> {
    let Some(listed) = headers.get(UNLINKED_HEADER).and_then(|it| it.to_str().ok()) else {
        return all.to_vec();
    };
    let urls = listed.split_whitespace().filter_map(|it| it.parse::<ControllerUrl>().ok());
    urls.filter(|it| all.contains(it)).collect()
}

async fn stun_round_trip(at: SocketAddr) -> Option<Duration> {
    let socket = controller_udp::socket().await.ok()?;
    let mut times = Vec::new();
    for sent in 1..=PROBES_PER_ROUND {
        let started = Instant::now();
        if controller_udp::binding_request(&socket, at).await.is_some() {
            times.push(started.elapsed());
        } else if times.is_empty() && sent >= ATTEMPTS {
            break;
        }
    }
    times.into_iter().min()
}

#[cfg(test)]
mod tests {
    use super::*;
    use reqwest::header::HeaderValue;

    const ALL: &str = "https://a.example https://b.example";

    fn urls(text: &str) -> Vec<ControllerUrl> {
        text.split_whitespace().map(|url| url.parse().unwrap()).collect()
    }

    #[test]
    fn a_relay_without_a_report_has_no_links() {
        for (report, expected) in [
            (None, ALL),
            (Some(""), ""),
            (Some("https://b.example https://unknown.example"), "https://b.example"),
        ] {
            let mut headers = HeaderMap::new();
            if let Some(report) = report {
                headers.insert(UNLINKED_HEADER, HeaderValue::from_static(report));
            }
            assert_eq!(parse_unlinked(&headers, &urls(ALL)), urls(expected), "{report:?}");
        }
    }
}
