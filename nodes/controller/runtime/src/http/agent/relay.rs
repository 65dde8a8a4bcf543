//! The relay's listener for agents: their handshake and their framing.
//!
//! ```text
//!  101 ─► Challenge, Proof against the log ─► Welcome ─► cvlan_relay::serve
//! ```
//! When an absent client connects, the agents that sent to it get an empty packet from it.
//!
//! A restarted NAT router loses its connection state, so packets to an idle client are lost without
//! the client noticing. A client that does not acknowledge them is therefore told to reconnect,
//! over its sync stream.

use crate::base::problem::Problem;
use crate::base::random;
use crate::base::task::spawn;
use crate::http::agent::stream::{require_upgrade, switching_protocols};
use crate::http::relay::authorize_node;
use crate::http::relay::older_agents::OlderAgent;
use crate::http::relay::socket::take_stream;
use crate::http::server::Client;
use crate::service::App;
use axum::Extension;
use axum::extract::{Request, State};
use axum::response::Response;
use bytes::{Bytes, BytesMut};
use cvlan_core::id::NodeId;
use cvlan_core::net::disco;
use cvlan_core::net::relay::{
    DISCO_QUERY, Frame, IDLE_TIMEOUT_MS, PROTOCOL, UDP_QUERY, verify_proof,
};
use cvlan_relay::{ClientMessage, Framing, Identity, Liveness, Relay, RelayMessage};
use hyper::upgrade::OnUpgrade;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use x25519_dalek::{PublicKey, StaticSecret};

/// Timeout for a client's machine to acknowledge sent data (`TCP_USER_TIMEOUT`).
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of clients authenticating concurrently.
const AUTH_CONCURRENCY: usize = 256;
/// Timeout for authentication.
const AUTH_TIMEOUT: Duration = Duration::from_secs(5);
/// When this controller stops, clients reconnect after this delay plus up to the same again as
/// jitter.
const RECONNECT_AFTER_MS: u32 = 500;

static AUTH_PERMITS: Semaphore = Semaphore::const_new(AUTH_CONCURRENCY);

/// What an agent's query announces.
#[derive(Clone, Copy)]
struct Features {
    /// Older agents would count disco messages as malformed packets.
    speaks_disco: bool,
    uses_udp_relays: bool,
}

struct AgentFraming {
    app: Arc<App>,
    node: NodeId,
    features: Features,
}

impl Framing for AgentFraming {
    fn decode(&self, buffer: &mut BytesMut) -> io::Result<Option<ClientMessage>> {
        match Frame::decode(buffer).map_err(io::Error::other)? {
            Some(Frame::Send { to, packet }) => Ok(Some(ClientMessage::Send { to, packet })),
            Some(Frame::KeepAlive) => Ok(Some(ClientMessage::Ignored)),
            Some(_) => Err(io::Error::other("unexpected frame from a client")),
            None => Ok(None),
        }
    }

    fn encode(&self, message: RelayMessage, out: &mut BytesMut) {
        let frame = match message {
            RelayMessage::Welcome => Frame::Welcome,
            RelayMessage::Packet { packet, .. }
                if !self.features.speaks_disco && packet.starts_with(disco::MAGIC) =>
            {
                return;
            }
            RelayMessage::Packet { from, packet } => Frame::Recv { from, packet: packet.clone() },
            RelayMessage::PeerPresent(from) => Frame::Recv { from, packet: Bytes::new() },
            RelayMessage::PeerGone(key) => Frame::PeerGone(key),
            RelayMessage::ShuttingDown => {
                let [jitter] = random::bytes::<1>();
                Frame::ShuttingDown(
                    RECONNECT_AFTER_MS + RECONNECT_AFTER_MS * u32::from(jitter) / 255,
                )
            }
            RelayMessage::KeepAlive => Frame::KeepAlive,
            RelayMessage::UdpRelays if self.features.uses_udp_relays => {
                let offers = self.app.relay.udp_offers(self.node);
                // A complete list has at least this controller. An empty one would end the machine's channels.
                if offers.is_empty() {
                    return;
                }
                offers.into_iter().for_each(|offer| Frame::UdpRelay(offer).encode(out));
                Frame::UdpRelaysEnd
            }
            RelayMessage::UdpRelays | RelayMessage::Pong(_) => return,
        };
        frame.encode(out);
    }

    fn liveness(&self) -> Liveness {
        Liveness::ClientSends { timeout: Duration::from_millis(IDLE_TIMEOUT_MS) }
    }
}

/// Responds with 101. The client then authenticates in a separate task.
pub async fn upgrade(
    State(app): State<Arc<App>>,
    Extension(client): Extension<Arc<Client>>,
    Extension(relay): Extension<Arc<Relay>>,
    mut request: Request,
) -> Result<Response, Problem> {
    app.quotas.rate.poll.check(client.address, &app.metrics)?;
    require_upgrade(request.headers(), PROTOCOL)?;

    let query = request.uri().query().unwrap_or_default();
    let has = |feature| query.split('&').any(|name| name == feature);
    let features = Features { speaks_disco: has(DISCO_QUERY), uses_udp_relays: has(UDP_QUERY) };
    let older = OlderAgent::detect(request.headers());
    let upgrading = hyper::upgrade::on(&mut request);
    spawn(async move {
        if let Err(error) = serve(&app, &relay, features, older, upgrading).await {
            tracing::debug!(address = %client.address, %error, "relay connection ended");
        }
    });
    Ok(switching_protocols(PROTOCOL))
}

async fn serve(
    app: &Arc<App>,
    relay: &Arc<Relay>,
    features: Features,
    older: Option<OlderAgent>,
    upgrading: OnUpgrade,
) -> io::Result<()> {
    let (mut io, mut buffer) = take_stream(upgrading, TCP_USER_TIMEOUT).await?;
    let identity = {
        // The semaphore is never closed.
        let _permit = AUTH_PERMITS.acquire().await.map_err(io::Error::other)?;
        timeout(AUTH_TIMEOUT, authenticate(app, &mut io, &mut buffer)).await??
    };

    let framing = AgentFraming { app: app.clone(), node: identity.node, features };
    let draining = app.lifecycle.draining.subscribe();
    let connection = cvlan_relay::serve(relay, identity, Box::new(framing), io, buffer, draining);
    let connection = std::pin::pin!(connection);
    match older {
        Some(agent) => agent.serve(app, relay, identity.node, connection).await,
        None => connection.await,
    }
}

/// Authenticates the client by a proof that it holds the WireGuard key of the node that it claims
/// to be.
async fn authenticate(
    app: &App,
    io: &mut (impl AsyncRead + AsyncWrite + Unpin),
    buffer: &mut BytesMut,
) -> io::Result<Identity> {
    let secret = StaticSecret::from(random::bytes::<32>());
    let challenge = PublicKey::from(&secret).to_bytes();
    let mut out = BytesMut::new();
    Frame::Challenge(challenge).encode(&mut out);
    io.write_all(&out).await?;
    io.flush().await?;
    let frame = loop {
        match Frame::decode(buffer).map_err(io::Error::other)? {
            Some(frame) => break frame,
            None if io.read_buf(buffer).await? == 0 => {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            None => {}
        }
    };
    let Frame::Proof { node, mac } = frame else {
        return Err(io::Error::other("the first frame is not a proof"));
    };

    let identity = authorize_node(&app.log.head().state, node)?;
    let shared = secret.diffie_hellman(&PublicKey::from(identity.key));
    if !shared.was_contributory() || !verify_proof(&mac, shared.as_bytes(), node, &challenge) {
        return Err(io::Error::other(format!("invalid proof for node {node}")));
    }
    Ok(identity)
}
