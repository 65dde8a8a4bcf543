//! `cvlancli netcheck`: what the network around this machine lets through.
//!
//! ```text
//!  one UDP socket ─► STUN of each controller ─► the address that each one saw ─► kind of NAT
//!  TCP ─► each controller ─► latency of the relay
//! ```

use super::{Format, print, print_json, table};
use crate::ctrl::Question;
use crate::ctrl::controller_udp::{self, TRIES};
use crate::ctrl::status::DaemonLocation;
use cvlan_link::controller::ControllerUrl;
use cvlan_link::store::Store;
use serde::Serialize;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};
use tokio::net::{TcpStream, UdpSocket, lookup_host};
use tokio::time::timeout;

/// How long a controller may take for each answer.
const ANSWER_MAX: Duration = Duration::from_secs(2);

/// What was found.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Report {
    /// The kind of address translation, as far as it is known.
    nat: &'static str,
    /// The HTTP proxy that connections take; none = they go straight to the relays.
    proxy: String,
    relays: Vec<Relay>,
}

/// A controller.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Relay {
    url: String,
    /// This machine's packets go through it now.
    in_use: bool,
    /// Time to open a connection; None = it cannot be reached.
    tcp_ms: Option<u64>,
    /// Time of an answer by UDP; None = UDP is blocked, or the controller's port is closed.
    udp_ms: Option<u64>,
    /// This machine's address, as the controller sees it.
    seen: Option<SocketAddr>,
}

/// Asks all controllers that the machine knows, and prints the result.
pub async fn run(daemon: &DaemonLocation, format: Format) -> anyhow::Result<()> {
    let proxy = proxy_of(daemon).await?;
    let store = Store::open_to_read(&daemon.state_dir)?;
    let urls = store.as_ref().map(Store::urls).transpose()?.unwrap_or_default();
    anyhow::ensure!(!urls.is_empty(), "this machine knows no controller: it is not enrolled");
    let in_use = daemon.status().await?.relay;
    let socket = controller_udp::socket().await?;
    let mut relays = Vec::new();
    for url in urls {
        let mut relay = Relay { in_use: url == in_use, ..Relay::default() };
        if let Some(address) = look_up(&url).await {
            relay.ask(&socket, address).await;
        }
        relays.push(Relay { url, ..relay });
    }
    let seen: Vec<SocketAddr> = relays.iter().filter_map(|relay| relay.seen).collect();
    let report = Report { nat: nat(&seen, is_own), proxy, relays };
    match format {
        Format::Json => print_json(&report),
        Format::Table => {
            print(&report.text());
            Ok(())
        }
    }
}

async fn proxy_of(daemon: &DaemonLocation) -> anyhow::Result<String> {
    let settings = daemon.ask::<Vec<(String, String)>>(Question::Settings).await?;
    let proxy = settings.into_iter().flatten().find(|(name, _)| name == "proxy");
    Ok(proxy.map_or("none".to_owned(), |(_, proxy)| proxy))
}

async fn look_up(url: &str) -> Option<SocketAddr> {
    let url: ControllerUrl = url.parse().ok()?;
    timeout(ANSWER_MAX, lookup_host(url.host())).await.ok()?.ok()?.next()
}

/// True where this machine has the address itself: a socket can be bound to it.
fn is_own(address: IpAddr) -> bool {
    std::net::UdpSocket::bind((address, 0)).is_ok()
}

/// What the addresses say that different controllers saw of one socket.
fn nat(seen: &[SocketAddr], is_own: impl Fn(IpAddr) -> bool) -> &'static str {
    let [first, others @ ..] = seen else {
        return "unknown: no controller answers by UDP, so packets go through a relay";
    };
    if is_own(first.ip()) {
        return "none: others see this machine's own address";
    }
    // Of one family: IPv4 and IPv6 are seen as two addresses in any case.
    let mut alike = others.iter().filter(|other| other.is_ipv4() == first.is_ipv4()).peekable();
    if alike.peek().is_none() {
        return "yes; its kind shows only where two controllers answer";
    }
    if alike.all(|other| other == first) {
        "yes, with one port for all destinations: direct paths are likely"
    } else {
        "yes, with another port for each destination: direct paths only to machines without NAT"
    }
}

impl Relay {
    async fn ask(&mut self, socket: &UdpSocket, address: SocketAddr) {
        let began = Instant::now();
        let connected = timeout(ANSWER_MAX, TcpStream::connect(address)).await;
        self.tcp_ms = matches!(connected, Ok(Ok(_))).then(|| ms(began));
        let began = Instant::now();
        for _ in 0..TRIES {
            if let Some(seen) = controller_udp::ask(socket, address).await {
                (self.udp_ms, self.seen) = (Some(ms(began)), Some(seen));
                return;
            }
        }
    }
}

fn ms(since: Instant) -> u64 {
    u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX)
}

impl Report {
    fn text(&self) -> String {
        let head = ["RELAY", "TCP", "UDP", "SEES THIS MACHINE AS", "IN USE"];
        let mut rows = vec![head.map(str::to_owned).to_vec()];
        for relay in &self.relays {
            let ms = |ms: Option<u64>| ms.map_or("closed".to_owned(), |ms| format!("{ms} ms"));
            let seen = relay.seen.map_or("-".to_owned(), |seen| seen.to_string());
            let in_use = if relay.in_use { "yes" } else { "" };
            let url = relay.url.clone();
            rows.push(vec![url, ms(relay.tcp_ms), ms(relay.udp_ms), seen, in_use.to_owned()]);
        }
        let proxy = match self.proxy.as_str() {
            "none" => String::new(),
            proxy => format!("Proxy: {proxy}; the table shows the way without it\n"),
        };
        format!("NAT: {}\n{proxy}\n{}", self.nat, table(&rows))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kind_of_nat_shows_in_what_controllers_see() {
        for (seen, own, expected) in [
            ("", "", "unknown"),
            ("10.0.0.2:5", "10.0.0.2", "none"),
            ("192.0.2.1:5", "10.0.0.2", "yes; its kind"),
            ("192.0.2.1:5 [2001:db8::1]:9", "10.0.0.2", "yes; its kind"),
            ("192.0.2.1:5 192.0.2.1:5", "10.0.0.2", "yes, with one port"),
            ("192.0.2.1:5 192.0.2.1:6", "10.0.0.2", "yes, with another port"),
        ] {
            let list: Vec<_> = seen.split_whitespace().map(|at| at.parse().unwrap()).collect();
            let found = nat(&list, |ip| ip.to_string() == own);
            assert!(found.starts_with(expected), "{seen}: {found}");
        }
    }
}
