//! `cvlancli netcheck`: tests TCP and UDP connectivity to the relays, and detects the NAT type.
//!
//! ```text
//!  one UDP socket ─► STUN of each controller ─► the address that each one saw ─► kind of NAT
//!  TCP ─► each controller ─► latency of the relay
//!  cvland ─► the round trips by which it chose its relay, and its probes of stand-alone relays
//! ```

use super::{Format, print, print_json, table};
use crate::controller_udp::{self, ATTEMPTS};
use crate::ctrl::CtrlRequest;
use crate::ctrl::status::{DaemonLocation, PeerStatus};
use cvlan_base::relay_report::{SILENT, WRONG_CLOCK, WRONG_KEY};
use cvlan_link::controller::ControllerUrl;
use cvlan_link::local::{OVER_TCP, OVER_UDP, UdpRelayState};
use cvlan_link::store::Store;
use serde::Serialize;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};
use tokio::net::{TcpStream, UdpSocket, lookup_host};
use tokio::time::timeout;

/// Timeout for each lookup and connection attempt.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The result of the checks.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Report {
    /// The NAT type, as far as it is known.
    nat: &'static str,
    /// The HTTP proxy for relay connections; `none` if they are direct.
    proxy: String,
    relays: Vec<Relay>,
    udp_relays: Vec<UdpRelay>,
    /// Number of peers whose packets take the TCP relay.
    peers_over_tcp: usize,
}

/// A relay for which `cvland` has a ticket.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct UdpRelay {
    name: String,
    standalone: bool,
    endpoint: String,
    /// The result of the last probe of a stand-alone relay.
    state: String,
    round_trip_ms: Option<f64>,
    /// This machine has run into its rate limit in the last minute.
    throttled: bool,
    /// Number of peers whose packets take it.
    peers: usize,
}

/// The results for one controller's relay.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Relay {
    url: String,
    /// This machine currently uses this relay.
    in_use: bool,
    /// The round trip that `cvland` measured last, through its proxy if it has one.
    round_trip_ms: Option<f64>,
    /// TCP connect time; `None` if it is unreachable.
    tcp_ms: Option<u64>,
    /// UDP round-trip time; `None` if UDP is blocked or the controller's port is closed.
    udp_ms: Option<u64>,
    /// This machine's address as seen by the controller.
    seen: Option<SocketAddr>,
}

/// Probes all known controllers, and prints the result.
pub async fn run(daemon: &DaemonLocation, format: Format) -> anyhow::Result<()> {
    let proxy = proxy_of(daemon).await?;
    let store = Store::open_read_only(&daemon.state_dir)?;
    let urls = store.as_ref().map(Store::urls).transpose()?.unwrap_or_default();
    anyhow::ensure!(
        !urls.is_empty(),
        "no controller is known: this machine is not enrolled; see `cvlancli status`"
    );
    let status = daemon.status().await?;
    let socket = controller_udp::socket().await?;
    let mut relays = Vec::new();
    for url in urls {
        // The daemon's URLs always have a port.
        let full_url = url.parse::<ControllerUrl>().map_or(url.clone(), |url| url.to_string());
        let measured = status.relay_round_trips.iter().find(|relay| relay.url == full_url);
        let round_trip_ms = measured.map(|relay| relay.round_trip_us as f64 / 1_000.0);
        let in_use = full_url == status.relay;
        let mut relay = Relay { in_use, round_trip_ms, ..Relay::default() };
        if let Some(address) = resolve(&url).await {
            relay.probe(&socket, address).await;
        }
        relays.push(Relay { url, ..relay });
    }
    let seen: Vec<SocketAddr> = relays.iter().filter_map(|relay| relay.seen).collect();
    let report = Report {
        nat: classify_nat(&seen, is_own),
        proxy,
        relays,
        udp_relays: status.udp_relays.iter().map(|it| UdpRelay::new(it, &status.peers)).collect(),
        peers_over_tcp: status.peers.iter().filter(|peer| peer.relay_transport == OVER_TCP).count(),
    };
    match format {
        Format::Json => print_json(&report),
        Format::Table => {
            print(&report.text());
            Ok(())
        }
    }
}

async fn proxy_of(daemon: &DaemonLocation) -> anyhow::Result<String> {
    let settings = daemon.request::<Vec<(String, String)>>(CtrlRequest::Settings).await?;
    let proxy = settings.into_iter().flatten().find(|(name, _)| name == "proxy");
    Ok(proxy.map_or("none".to_owned(), |(_, proxy)| proxy))
}

async fn resolve(url: &str) -> Option<SocketAddr> {
    let url: ControllerUrl = url.parse().ok()?;
    timeout(PROBE_TIMEOUT, lookup_host(url.host())).await.ok()?.ok()?.next()
}

/// Returns true if the address is local, that is, a socket can bind to it.
fn is_own(address: IpAddr) -> bool {
    std::net::UdpSocket::bind((address, 0)).is_ok()
}

/// Classifies the NAT from the addresses that different controllers observed for one socket.
fn classify_nat(seen: &[SocketAddr], is_own: impl Fn(IpAddr) -> bool) -> &'static str {
    let [first, others @ ..] = seen else {
        return "unknown: no controller responds over UDP, so packets go through a relay";
    };
    if is_own(first.ip()) {
        return "none: peers see this machine's own address";
    }
    // Compare within one family: IPv4 and IPv6 addresses always differ.
    let mut same_family =
        others.iter().filter(|other| other.is_ipv4() == first.is_ipv4()).peekable();
    if same_family.peek().is_none() {
        return "yes; detecting its type requires two responding controllers";
    }
    if same_family.all(|other| other == first) {
        "yes, with the same port for all destinations: direct paths are likely"
    } else {
        "yes, with a different port for each destination: direct paths only to machines without \
         NAT"
    }
}

impl Relay {
    async fn probe(&mut self, socket: &UdpSocket, address: SocketAddr) {
        let started = Instant::now();
        let connected = timeout(PROBE_TIMEOUT, TcpStream::connect(address)).await;
        self.tcp_ms = matches!(connected, Ok(Ok(_))).then(|| ms(started));
        let started = Instant::now();
        for _ in 0..ATTEMPTS {
            if let Some(seen) = controller_udp::binding_request(socket, address).await {
                (self.udp_ms, self.seen) = (Some(ms(started)), Some(seen));
                return;
            }
        }
    }
}

impl UdpRelay {
    fn new(relay: &UdpRelayState, peers: &[PeerStatus]) -> Self {
        let is_user =
            |peer: &&PeerStatus| peer.relay_transport == OVER_UDP && peer.relay == relay.name;
        Self {
            name: relay.name.clone(),
            standalone: relay.is_standalone,
            endpoint: relay.endpoint.clone(),
            state: relay.state.clone(),
            round_trip_ms: (relay.round_trip_us > 0).then(|| relay.round_trip_us as f64 / 1_000.0),
            throttled: relay.is_throttled,
            peers: peers.iter().filter(is_user).count(),
        }
    }

    /// The line of a stand-alone relay. The table has the controllers.
    fn probe_text(&self) -> String {
        let result = match (self.state.as_str(), self.round_trip_ms) {
            (_, Some(ms)) => format!("reached over UDP in {ms:.1} ms"),
            _ if self.endpoint.is_empty() => "its name does not resolve".to_owned(),
            (SILENT, _) => "no reply; it is down, or a firewall blocks UDP".to_owned(),
            (WRONG_KEY, _) => "it runs with another key".to_owned(),
            (WRONG_CLOCK, _) => "its clock is more than a day ahead".to_owned(),
            ("", _) => "not probed yet".to_owned(),
            (other, _) => other.to_owned(),
        };
        let at = if self.endpoint.is_empty() { "" } else { " at " };
        format!("Stand-alone relay {}{at}{}: {result}\n", self.name, self.endpoint)
    }
}

fn ms(since: Instant) -> u64 {
    u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX)
}

impl Report {
    fn text(&self) -> String {
        let head = ["RELAY", "TCP", "UDP", "SEES THIS MACHINE AS", "IN USE", "ROUND TRIP"];
        let mut rows = vec![head.map(str::to_owned).to_vec()];
        for relay in &self.relays {
            let ms = |ms: Option<u64>| ms.map_or("closed".to_owned(), |ms| format!("{ms} ms"));
            let seen = relay.seen.map_or("-".to_owned(), |seen| seen.to_string());
            let in_use = if relay.in_use { "yes" } else { "" };
            let url = relay.url.clone();
            let round_trip = relay.round_trip_ms.map_or("-".to_owned(), |ms| format!("{ms:.1} ms"));
            rows.push(vec![
                url,
                ms(relay.tcp_ms),
                ms(relay.udp_ms),
                seen,
                in_use.to_owned(),
                round_trip,
            ]);
        }
        let proxy = match self.proxy.as_str() {
            "none" => String::new(),
            proxy => {
                format!("Proxy: {proxy}; TCP and UDP are direct connections, without the proxy\n")
            }
        };
        let standalone = self.udp_relays.iter().filter(|relay| relay.standalone);
        let probes: String = standalone.map(UdpRelay::probe_text).collect();
        format!("NAT: {}\n{proxy}{probes}{}\n{}", self.nat, self.peers_text(), table(&rows))
    }

    /// Empty if no peer is relayed.
    fn peers_text(&self) -> String {
        let used = self.udp_relays.iter().filter(|relay| relay.peers > 0);
        let over_udp = used.map(|UdpRelay { name, peers, throttled, .. }| {
            let limit = if *throttled { " (at its rate limit)" } else { "" };
            format!("{peers} over UDP through {name}{limit}")
        });
        let over_tcp =
            (self.peers_over_tcp > 0).then(|| format!("{} over TCP", self.peers_over_tcp));
        let counts: Vec<String> = over_udp.chain(over_tcp).collect();
        if counts.is_empty() {
            String::new()
        } else {
            format!("Relayed peers: {}\n", counts.join(", "))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_columns_follow_those_that_scripts_read() {
        let relay = Relay {
            url: "https://a:1".into(),
            in_use: true,
            round_trip_ms: Some(2.5),
            tcp_ms: Some(3),
            udp_ms: None,
            seen: None,
        };
        let report =
            Report { nat: "none", proxy: "none".into(), relays: vec![relay], ..Report::default() };
        let expected = "\
NAT: none

RELAY        TCP   UDP     SEES THIS MACHINE AS  IN USE  ROUND TRIP
https://a:1  3 ms  closed  -                     yes     2.5 ms
";
        assert_eq!(report.text(), expected);
    }

    #[test]
    fn standalone_relays_and_transports_precede_the_table() {
        let relay = |name: &str, state: &str, round_trip_ms, peers| UdpRelay {
            name: name.into(),
            standalone: true,
            endpoint: "192.0.2.1:8444".into(),
            state: state.into(),
            round_trip_ms,
            throttled: false,
            peers,
        };
        let udp_relays =
            vec![relay("sgp", "reached", Some(2.5), 3), relay("fra", "wrong_key", None, 0)];
        let report = Report {
            nat: "none",
            proxy: "none".into(),
            udp_relays,
            peers_over_tcp: 1,
            relays: Vec::new(),
        };
        let expected = "\
NAT: none
Stand-alone relay sgp at 192.0.2.1:8444: reached over UDP in 2.5 ms
Stand-alone relay fra at 192.0.2.1:8444: it runs with another key
Relayed peers: 3 over UDP through sgp, 1 over TCP

RELAY ";
        assert!(report.text().starts_with(expected), "{}", report.text());
    }

    #[test]
    fn nat_type_is_derived_from_observed_addresses() {
        for (seen, own, expected) in [
            ("", "", "unknown"),
            ("10.0.0.2:5", "10.0.0.2", "none"),
            ("192.0.2.1:5", "10.0.0.2", "yes; detecting its type"),
            ("192.0.2.1:5 [2001:db8::1]:9", "10.0.0.2", "yes; detecting its type"),
            ("192.0.2.1:5 192.0.2.1:5", "10.0.0.2", "yes, with the same port"),
            ("192.0.2.1:5 192.0.2.1:6", "10.0.0.2", "yes, with a different port"),
        ] {
            let list: Vec<_> = seen.split_whitespace().map(|at| at.parse().unwrap()).collect();
            let found = classify_nat(&list, |ip| ip.to_string() == own);
            assert!(found.starts_with(expected), "{seen}: {found}");
        }
    }
}
