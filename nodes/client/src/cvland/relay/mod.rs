//! The data daemon's connection to a relay.
//!
//! ```text
//!  ranked relays ─► first that replies ─► prove the WireGuard key ─► packets both ways
//!                          ▲                                          │ broken, shutting down, network change
//!                          └────────── wait ◄─────────────────────────┘
//! ```
//! `selector.rs` ranks the relays by their round trips. While a better relay than the one in use
//! exists, this machine periodically dials it, and leaves the old one only after it is admitted.
//! The controllers forward packets between machines at different relays. The connection also brings
//! the tickets for UDP relays, which the tunnel prefers to it.

mod older_relays;
mod probe;
mod ranking;
mod selector;
mod udp_relays;

use bytes::{Bytes, BytesMut};
use cvlan_base::id::{Epoch, NodeId};
use cvlan_base::net::relay::{
    DISCO_QUERY, Frame, KEEPALIVE_INTERVAL_MS, PACKET_MAX, PATH, PROTOCOL, UDP_QUERY, compute_proof,
};
use cvlan_link::controller::{
    ConnectionAddrs, ControllerClient, ControllerError, ControllerUrl, Stream,
};
use cvlan_link::local::RelayRoundTrip;
use cvlan_link::store::LeftEpochs;
use cvlan_link::tls;
use cvlan_system::interfaces::Interfaces;
use cvlan_system::network_watch::{NetworkWatch, Watch};
use cvlan_system::tick;
use cvlan_tunnel::{PublicKey as WgKey, RelayInbox, RelayPort};
use selector::Selector;
use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::pin::pin;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{Instant, sleep, timeout};
pub(super) use udp_relays::udp_relay_state;
use udp_relays::{OfferList, follow_offers};
use uuid::Uuid;
use x25519_dalek::{PublicKey, StaticSecret};

/// Timeout for the relay's side of the handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for writing a batch.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// Initial reconnect delay, before jitter. It stays short at first, because a restarting relay is
/// back within seconds and peers are waiting. After [`RESTART_GRACE`] without a relay, the delay
/// doubles with each attempt.
const BACKOFF_INITIAL: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(5);
const RESTART_GRACE: Duration = Duration::from_secs(10);
/// During a move, the time for which the old connection still delivers packets, and for which the
/// new one may lag behind the end of the old one.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(1);
/// Size of a write batch and of the read buffer, in bytes.
const BATCH_BYTES: usize = 32 << 10;
/// A relay that sends nothing for this long after a keepalive counts as hung.
const ECHO_TIMEOUT: Duration = Duration::from_secs(15);

/// The relays that carry packets while a peer has no direct path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Relays {
    /// This machine's node id.
    pub node_id: Uuid,
    /// SHA-256 of the key of the CA that issued the relays' certificates.
    pub ca_pin: [u8; 32],
    /// URLs of agent listeners, in the hashed order that all machines of the CVLAN share.
    pub urls: Vec<String>,
    /// A relay in an epoch that this one replaces has no link to the relays of the peers.
    pub epoch: Option<Epoch>,
}

/// Maintains the relay connection.
pub struct Connector {
    /// The tunnel's side of the relay: its inbox and outgoing packets.
    pub port: RelayPort,
    /// The WireGuard key.
    pub key: StaticSecret,
    /// The current relay list from the control daemon.
    pub relays: watch::Receiver<Option<Relays>>,
    /// Publishes the URL of the connected relay; empty if there is none.
    pub connected: watch::Sender<String>,
    /// Publishes the last measured round trips.
    pub round_trips: watch::Sender<Vec<RelayRoundTrip>>,
}

struct Connection {
    url: ControllerUrl,
    stream: Stream,
    ends: ConnectionAddrs,
    buffer: BytesMut,
}

/// Why no connection was made.
enum NoRelay {
    /// Each controller has responded that it runs with `--relay off`.
    TurnedOff,
    Failed(String),
}

/// Why a connection ended.
enum Disconnect {
    /// The connection broke, or the relay asked to reconnect after a delay.
    Broken { why: String, after: Duration },
    /// A better relay has admitted this machine.
    Moved(Connection),
    /// The relay list changed.
    RelaysChanged,
}

impl Connector {
    /// Keeps a connection open for as long as any relay is configured.
    pub async fn run(mut self) -> Infallible {
        let (mut wait, mut disconnected_at) = (BACKOFF_INITIAL, Instant::now());
        let mut selector = Selector::new(self.round_trips.clone());
        loop {
            let current = self.relays.borrow_and_update().clone();
            let Some(relays) = current else {
                self.port.split().0.set_udp_relays(Vec::new());
                if self.relays.changed().await.is_err() {
                    return std::future::pending().await;
                }
                continue;
            };
            let Some(dialler) = Dialler::new(&relays, self.key.clone()) else {
                // No URL in the list is valid; wait for the next list.
                let _ = self.relays.changed().await;
                continue;
            };
            let dialled = dialler.connect_first(&selector.dial_order(&dialler.urls)).await;
            if matches!(dialled, Err(NoRelay::TurnedOff)) {
                // No further list will arrive, not even to withdraw a removed relay.
                self.port.split().0.set_udp_relays(Vec::new());
            }
            let mut next = dialled.ok();
            if let Some(connection) = &next {
                selector.record_reconnection(connection.ends.own);
            }
            while let Some(connection) = next.take() {
                let disconnect = self.forward(connection, &dialler, &mut selector).await;
                (wait, disconnected_at) = (BACKOFF_INITIAL, Instant::now());
                match disconnect {
                    Disconnect::Moved(connection) => next = Some(connection),
                    Disconnect::RelaysChanged => {}
                    Disconnect::Broken { why, after } => {
                        tracing::info!("relay: {why}");
                        sleep(after).await;
                    }
                }
            }
            tokio::select! {
                () = sleep(jitter(wait)) => wait = next_backoff(wait, disconnected_at.elapsed()),
                _ = self.relays.changed() => {}
            }
        }
    }

    /// Forwards packets until the connection ends.
    async fn forward(
        &mut self,
        connection: Connection,
        dialler: &Dialler,
        selector: &mut Selector,
    ) -> Disconnect {
        let Connection { url, stream, ends, mut buffer } = connection;
        tracing::info!(%url, "relay: connected");
        self.connected.send_replace(url.to_string());
        self.port.connected_set(true);
        let (mut reader, writer) = tokio::io::split(stream);
        let (inbox, outgoing) = self.port.split();
        inbox.servers_set(ends.controller.as_slice());

        let relays = &mut self.relays;
        let (offers, lists) = OfferList::new();
        let own_key = PublicKey::from(&dialler.key).to_bytes();
        let keepalives = Keepalives::default();
        let traffic = async {
            tokio::select! {
                disconnect = read(&mut reader, &mut buffer, inbox, offers, &dialler.status_changed, &keepalives) => disconnect,
                never = follow_offers(lists, inbox, dialler) => match never {},
                why = write(writer, outgoing, own_key, &keepalives) => {
                    Disconnect::Broken { why, after: Duration::ZERO }
                }
                why = keepalives.run() => Disconnect::Broken { why, after: Duration::ZERO },
                () = address_lost(ends.own) => {
                    let why = "this machine moved to another network".to_owned();
                    Disconnect::Broken { why, after: Duration::ZERO }
                }
                never = update_stun_servers(inbox, dialler, ends.controller) => match never {},
                _ = relays.changed() => Disconnect::RelaysChanged,
            }
        };
        let disconnect = forward_until_moved(traffic, &url, dialler, selector).await;

        if matches!(disconnect, Disconnect::Moved(_)) {
            tokio::spawn(timeout(HANDOVER_TIMEOUT, drain(reader, buffer, inbox.clone())));
        } else {
            self.port.connected_set(false);
            self.connected.send_replace(String::new());
        }
        disconnect
    }
}

/// Runs `traffic` until it ends, or until a better relay has admitted this machine.
async fn forward_until_moved(
    traffic: impl Future<Output = Disconnect>,
    in_use: &ControllerUrl,
    dialler: &Dialler,
    selector: &mut Selector,
) -> Disconnect {
    let mut traffic = pin!(traffic);
    loop {
        let better = tokio::select! {
            disconnect = &mut traffic => return disconnect,
            better = selector.wait_for_better(dialler, in_use) => better,
        };
        let mut dialling = pin!(dialler.connect_first(&better));
        let disconnect = tokio::select! {
            disconnect = &mut traffic => disconnect,
            connection = &mut dialling => match connection {
                Ok(connection) => return Disconnect::Moved(connection),
                Err(_) => continue,
            },
        };
        // The old relay closes its connection when it learns of the new one, which can be before
        // the new relay's welcome arrives.
        if matches!(disconnect, Disconnect::Broken { .. })
            && let Ok(Ok(connection)) = timeout(HANDOVER_TIMEOUT, dialling).await
        {
            return Disconnect::Moved(connection);
        }
        return disconnect;
    }
}

/// Connects to the relays of one list.
struct Dialler {
    client: ControllerClient,
    ca_pin: [u8; 32],
    urls: Vec<ControllerUrl>,
    node: NodeId,
    key: StaticSecret,
    /// The relay in use has sent a keepalive, which means that its status has changed.
    status_changed: Notify,
}

impl Dialler {
    /// Returns `None` if the list has no valid URL.
    fn new(relays: &Relays, key: StaticSecret) -> Option<Self> {
        let urls: Vec<ControllerUrl> =
            relays.urls.iter().filter_map(|url| url.parse().ok()).collect();
        let tls = tls::client_config(relays.ca_pin, None).inspect_err(|error| {
            tracing::error!(
                "cannot set up TLS for the relay, so peers without a direct path are \
                 unreachable: {error}; restart cvland"
            )
        });
        let client = ControllerClient::quiet(&*tls.ok().filter(|_| !urls.is_empty())?).inspect_err(
            |error| {
                tracing::error!(
                    "cannot create the relay client, so peers \
                 without a direct path are unreachable: {error}; restart cvland"
                )
            },
        );
        let node = NodeId(relays.node_id);
        Some(Self {
            client: client.ok()?.refusing(LeftEpochs::before(relays.epoch)),
            ca_pin: relays.ca_pin,
            urls,
            node,
            key,
            status_changed: Notify::new(),
        })
    }

    /// Connects to the first of these relays that admits this machine.
    async fn connect_first(&self, urls: &[ControllerUrl]) -> Result<Connection, NoRelay> {
        let mut failure = NoRelay::TurnedOff;
        for url in urls {
            match self.connect(url).await {
                Ok(connection) => return Ok(connection),
                Err(NoRelay::TurnedOff) => tracing::debug!(%url, "relay: it is turned off"),
                Err(NoRelay::Failed(why)) => {
                    tracing::debug!(%url, "relay: {why}");
                    failure = NoRelay::Failed(why);
                }
            }
        }
        Err(failure)
    }

    async fn connect(&self, url: &ControllerUrl) -> Result<Connection, NoRelay> {
        let path = format!("{PATH}?{DISCO_QUERY}&{UDP_QUERY}");
        let upgraded = self.client.upgrade_at(url, &path, PROTOCOL).await;
        let (stream, ends) = upgraded.map_err(|error| match error {
            ControllerError::Problem { status: 404, .. } => NoRelay::TurnedOff,
            error => NoRelay::Failed(error.to_string()),
        })?;
        let mut connection = Connection { url: url.clone(), stream, ends, buffer: BytesMut::new() };
        let welcomed = timeout(HANDSHAKE_TIMEOUT, self.prove(&mut connection)).await;
        let timed_out = |_| Err("the handshake timed out".to_owned());
        welcomed.unwrap_or_else(timed_out).map_err(NoRelay::Failed)?;
        Ok(connection)
    }

    async fn prove(&self, connection: &mut Connection) -> Result<(), String> {
        let Frame::Challenge(challenge) = read_frame(connection).await? else {
            return Err("the relay did not start with a challenge".to_owned());
        };
        let shared = self.key.diffie_hellman(&PublicKey::from(challenge));
        if !shared.was_contributory() {
            return Err("the relay's challenge is not a valid X25519 key".to_owned());
        }
        let mac = compute_proof(shared.as_bytes(), self.node, &challenge);
        let mut proof = BytesMut::new();
        Frame::Proof { node: self.node, mac }.encode(&mut proof);
        let written = async {
            connection.stream.write_all(&proof).await?;
            connection.stream.flush().await
        };
        written.await.map_err(|error| error.to_string())?;
        match read_frame(connection).await {
            Ok(Frame::Welcome) => Ok(()),
            Ok(_) => Err("unexpected response to this machine's proof of its key".to_owned()),
            // The relay gives no reason to an unauthenticated machine.
            Err(_) => {
                Err("the relay rejected this machine, perhaps because its controller has not \
                 replicated this node yet; cvland retries"
                    .to_owned())
            }
        }
    }
}

async fn read_frame(connection: &mut Connection) -> Result<Frame, String> {
    loop {
        if let Some(frame) = Frame::decode(&mut connection.buffer).map_err(|e| e.to_string())? {
            return Ok(frame);
        }
        match connection.stream.read_buf(&mut connection.buffer).await {
            Ok(0) => return Err("it closed the connection".to_owned()),
            Ok(_) => {}
            Err(error) => return Err(error.to_string()),
        }
    }
}

async fn read(
    reader: &mut ReadHalf<Stream>,
    buffer: &mut BytesMut,
    inbox: &RelayInbox,
    mut offers: OfferList,
    status_changed: &Notify,
    keepalives: &Keepalives,
) -> Disconnect {
    let broken = |why: String| Disconnect::Broken { why, after: Duration::ZERO };
    loop {
        loop {
            match Frame::decode(buffer) {
                // An empty packet means that a previously absent peer has connected to the relay.
                Ok(Some(Frame::Recv { from, packet })) if packet.is_empty() => {
                    inbox.mark_present(&from)
                }
                Ok(Some(Frame::Recv { from, packet })) => inbox.receive_packet(from, packet),
                Ok(Some(Frame::PeerGone(key))) => inbox.mark_absent(&key),
                Ok(Some(Frame::ShuttingDown(after_ms))) => {
                    let after = Duration::from_millis(after_ms.into()).min(BACKOFF_MAX);
                    return Disconnect::Broken {
                        why: "the relay is shutting down".to_owned(),
                        after,
                    };
                }
                Ok(Some(Frame::KeepAlive)) => status_changed.notify_one(),
                Ok(Some(Frame::UdpRelay(offer))) => offers.add(offer),
                Ok(Some(Frame::UdpRelaysEnd)) => offers.finish(),
                Ok(Some(_)) => return broken("received an unexpected frame".to_owned()),
                Ok(None) => break,
                Err(error) => return broken(error.to_string()),
            }
        }
        buffer.reserve(BATCH_BYTES);
        match reader.read_buf(buffer).await {
            Ok(0) => return broken("it closed the connection".to_owned()),
            Ok(_) => keepalives.received.notify_waiters(),
            Err(error) => return broken(error.to_string()),
        }
    }
}

/// Delivers the packets that were in flight from the old relay. Its other frames are outdated.
async fn drain(mut reader: ReadHalf<Stream>, mut buffer: BytesMut, inbox: RelayInbox) {
    buffer.reserve(BATCH_BYTES);
    while let Ok(frame) = Frame::decode(&mut buffer) {
        match frame {
            Some(Frame::Recv { from, packet }) if !packet.is_empty() => {
                inbox.receive_packet(from, packet);
            }
            Some(_) => {}
            None if reader.read_buf(&mut buffer).await.unwrap_or(0) == 0 => return,
            None => {}
        }
    }
}

/// Idle pairs depend on the relay, and the kernel of a hung controller still acknowledges data. So a keepalive is an
/// empty packet to this machine itself, which relays of every version return.
#[derive(Default)]
struct Keepalives {
    due: Notify,
    received: Notify,
}

impl Keepalives {
    /// Returns once the relay has hung.
    async fn run(&self) -> String {
        loop {
            tick::sleep(Duration::from_millis(KEEPALIVE_INTERVAL_MS)).await;
            self.due.notify_one();
            if timeout(ECHO_TIMEOUT, self.received.notified()).await.is_err() {
                return "it does not respond".to_owned();
            }
        }
    }
}

/// Writes outgoing packets and keepalives. Returns the reason it stopped.
async fn write(
    mut writer: WriteHalf<Stream>,
    outgoing: &mut mpsc::Receiver<(WgKey, Bytes)>,
    own_key: WgKey,
    keepalives: &Keepalives,
) -> String {
    let mut out = BytesMut::with_capacity(BATCH_BYTES);
    loop {
        let mut next = tokio::select! {
            Some(packet) = outgoing.recv() => Some(packet),
            () = keepalives.due.notified() => Some((own_key, Bytes::new())),
        };
        while let Some((to, packet)) = next.take() {
            Frame::Send { to, packet }.encode(&mut out);
            if out.len() + PACKET_MAX < BATCH_BYTES {
                next = outgoing.try_recv().ok();
            }
        }
        let written = async {
            writer.write_all(&out).await?;
            writer.flush().await
        };
        match timeout(WRITE_TIMEOUT, written).await {
            Ok(Ok(())) => out.clear(),
            Ok(Err(error)) => return error.to_string(),
            Err(_) => return "write timed out".to_owned(),
        }
    }
}

/// Returns once this machine loses the connection's source address, after which the connection
/// would silently drop everything. Other networks, such as those of containers, may come and go.
async fn address_lost(own: Option<IpAddr>) {
    let has = |ip: IpAddr| Interfaces::read().is_ok_and(|interfaces| interfaces.has_address(ip));
    // A local controller is reached over loopback, which no network change removes.
    let Some(own) = own.filter(|own| has(*own)) else { return std::future::pending().await };
    let mut watch = Watch::new();
    loop {
        watch.changed().await;
        if !has(own) {
            return;
        }
    }
}

/// Tells the tunnel which controllers to use as STUN servers, on the same port over UDP. It selects
/// one per address family, because a peer may lack the family that the relay connection uses.
async fn update_stun_servers(
    inbox: &RelayInbox,
    dialler: &Dialler,
    connected: Option<SocketAddr>,
) -> Infallible {
    let mut candidates: Vec<SocketAddr> = connected.into_iter().collect();
    for url in &dialler.urls {
        candidates.extend(dialler.client.addresses(url).await);
    }
    let (mut current, mut watch) = (Vec::from_iter(connected), Watch::with_routes());
    loop {
        let servers = one_of_each_family(&candidates, has_route);
        if servers != current {
            inbox.servers_set(&servers);
            current = servers;
        }
        watch.changed().await;
    }
}

/// Returns the first address of each family to which this machine has a route.
fn one_of_each_family(
    candidates: &[SocketAddr],
    has_route: impl Fn(SocketAddr) -> bool,
) -> Vec<SocketAddr> {
    let mut servers: Vec<SocketAddr> = Vec::new();
    for address in candidates {
        if !servers.iter().any(|server| server.is_ipv4() == address.is_ipv4())
            && has_route(*address)
        {
            servers.push(*address);
        }
    }
    servers
}

/// Returns true if the kernel has a route to this address. No packet is sent.
fn has_route(to: SocketAddr) -> bool {
    let any: IpAddr =
        if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    UdpSocket::bind((any, 0)).and_then(|socket| socket.connect(to)).is_ok()
}

/// Returns the next reconnect delay, given how long no relay has been connected.
fn next_backoff(wait: Duration, downtime: Duration) -> Duration {
    if downtime < RESTART_GRACE { BACKOFF_INITIAL } else { (wait * 2).min(BACKOFF_MAX) }
}

/// Returns a random 50 to 100% of the delay, so that machines do not all reconnect at once.
fn jitter(wait: Duration) -> Duration {
    let random = f64::from(getrandom::u32().unwrap_or_default()) / f64::from(u32::MAX);
    wait.mul_f64(0.5 + random / 2.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_routable_stun_server_per_family_is_selected() {
        let list = |text: &str| -> Vec<SocketAddr> {
            text.split_whitespace().map(|address_text| address_text.parse().unwrap()).collect()
        };
        for (candidates, routable, expected) in [
            ("", "", ""),
            ("192.0.2.1:1 192.0.2.2:1", "192.0.2.1:1 192.0.2.2:1", "192.0.2.1:1"),
            (
                "[2001:db8::1]:1 [2001:db8::2]:1 192.0.2.1:1",
                "[2001:db8::2]:1 192.0.2.1:1",
                "[2001:db8::2]:1 192.0.2.1:1",
            ),
            ("192.0.2.1:1 [2001:db8::1]:1", "192.0.2.1:1", "192.0.2.1:1"),
        ] {
            let routable = list(routable);
            let servers = one_of_each_family(&list(candidates), |server_address| {
                routable.contains(&server_address)
            });
            assert_eq!(servers, list(expected), "{candidates}");
        }
        assert!(has_route("127.0.0.1:9".parse().unwrap()));
    }

    #[test]
    fn reconnect_is_fast_after_a_restart_and_backs_off_for_a_dead_relay() {
        let (mut wait, mut downtime, mut tries) = (BACKOFF_INITIAL, Duration::ZERO, 0);
        while downtime < Duration::from_secs(3600) {
            let half_a_second = Duration::from_millis(500);
            assert!(
                downtime >= RESTART_GRACE || jitter(wait) <= half_a_second,
                "{wait:?} at {downtime:?}"
            );
            (downtime, tries) = (downtime + wait, tries + 1);
            wait = next_backoff(wait, downtime);
        }
        assert_eq!(wait, BACKOFF_MAX);
        assert!(tries < 750, "{tries}");
    }
}
