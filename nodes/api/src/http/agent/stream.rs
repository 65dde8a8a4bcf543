//! An agent's sync stream: varint-delimited frames in both directions after the upgrade.
//! [`cvlan_core::sync::Session`] decides what to send and when; this module does the I/O.
//!
//! ```text
//!  read ─► handle ─► endpoints: a command of the node's own        wake (scope), deadline ─┐
//!                                                                                          ▼
//!  write ◄── frame ◄──────────────────────────────────────────────── poll until it has nothing to send
//! ```
//! The write provides back-pressure: nothing is generated for an agent that does not read. Only one
//! part of a map is in memory.

use crate::base::clock::now_ms;
use crate::base::counters::Sent;
use crate::base::problem::Problem;
use crate::cluster::agent_streams::StreamGuard;
use crate::http::agent::vrouter::{gateway_node, is_primary_stream, vrouter_of};
use crate::http::agent::{SUPERSEDED, about, check_log_reverted};
use crate::http::drained;
use crate::http::server::Client;
use crate::security::ca::{peer_read, vrouter_read};
use crate::service::App;
use crate::service::certificates::node::{certificate_holder, enrolled_key};
use crate::service::duplicate_identity::{self, Admission, Newcomer};
use axum::Extension;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::Response;
use bytes::{Buf, BytesMut};
use cvlan_core::fault::{DUPLICATE_IDENTITY, DUPLICATES};
use cvlan_core::id::{NodeId, VRouterId};
use cvlan_core::node::NodeCommand;
use cvlan_core::sync::network_map::{NodeView, Refusal};
use cvlan_core::sync::{
    AgentAction, ENDPOINTS_INTERVAL_MS, FRAME_MAX, HEARTBEAT_MS, HELLO_TIMEOUT_MS, Output, Session,
    SharedOutput, View,
};
use cvlan_core::{Actor, Command, Meta};
use cvlan_proto::Message;
use cvlan_proto::v1::{self, SyncFrame, sync_frame::Frame};
use http::{HeaderMap, HeaderValue, StatusCode, Uri, header};
use hyper_util::rt::TokioIo;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::Instant;

/// The protocol name in the Upgrade header.
pub const PROTOCOL: &str = "cvlan-sync/1";
/// Timeout for writing a frame. An agent that does not read for this long is disconnected.
pub const WRITE_TIMEOUT: Duration = Duration::from_secs(20);
/// Sent to a machine from another epoch. Restoring a backup that predates the machine must not
/// disable it permanently.
const NODE_UNKNOWN_DETAIL: &str = "this controller was restored or forced into a new cluster from a state that predates this \
     node; the machine retries periodically. To reconnect it immediately, remove /var/lib/cvlan \
     and enrol with a new token";
/// Initial size of a stream's read buffer. Agents send little.
const READ_BUFFER: usize = 512;
/// A drained agent reconnects after this many milliseconds, plus up to as much jitter.
const RECONNECT_AFTER_MS: u32 = 500;

/// Checks the certificate against the state and responds with 101. The stream then runs in its own
/// task.
pub async fn upgrade(
    State(app): State<Arc<App>>,
    Extension(client): Extension<Arc<Client>>,
    mut request: Request,
) -> Result<Response, Problem> {
    let view = authenticate_node(&app, &client, request.uri(), request.headers()).await?;
    require_upgrade(request.headers(), PROTOCOL)?;
    let upgrading = hyper::upgrade::on(&mut request);
    let (source, upgraded_at) = (client.address, Instant::now());
    tokio::spawn(async move {
        let Ok(upgraded) = upgrading.await else { return };
        let (node, key) = (view.node.id, enrolled_key(&view.node));
        let scope = (view.node.tenant, view.cvlan.record.id);
        let vrouter = vrouter_of(&client);
        let is_primary = is_primary_stream(&app.log.head().state, vrouter, node);
        // A contested stream supersedes no other stream before it is admitted.
        let is_contested = is_primary && duplicate_identity::is_contested(&app, node);
        let is_primary = is_primary && !is_contested;
        let open = app.streams.open_as(scope, node, is_primary);
        // This snapshot was only for the checks; the session reads the latest state.
        drop(view);
        let mut stream = Stream {
            app,
            open,
            vrouter,
            is_primary,
            node,
            key,
            source,
            io: TokioIo::new(upgraded),
            read: BytesMut::new(),
            frames: FrameWriter::default(),
        };
        let result = match is_contested {
            true => stream.run_contested(upgraded_at).await,
            false => stream.run(None).await,
        };
        if let Err(error) = result {
            tracing::debug!(%node, %error, "sync stream ended");
        }
        // The peer may already be gone.
        let _ = tokio::time::timeout(WRITE_TIMEOUT, stream.io.shutdown()).await;
    });
    Ok(switching_protocols(PROTOCOL))
}

/// Fails with 426 if the request does not ask for an upgrade to `protocol`.
pub fn require_upgrade(headers: &HeaderMap, protocol: &'static str) -> Result<(), Problem> {
    let requested = headers.get(header::UPGRADE).and_then(|v| v.to_str().ok()).unwrap_or_default();
    if requested.eq_ignore_ascii_case(protocol) {
        return Ok(());
    }
    let detail =
        format!("this path requires {protocol}: send Connection: Upgrade and Upgrade: {protocol}");
    let problem = Problem::new(StatusCode::UPGRADE_REQUIRED, "upgrade_required", detail);
    Err(problem.with_header(header::UPGRADE, protocol).with_header(header::CONNECTION, "upgrade"))
}

/// Returns the 101 response that switches the connection to `protocol`.
pub fn switching_protocols(protocol: &'static str) -> Response {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let headers = response.headers_mut();
    headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(header::UPGRADE, HeaderValue::from_static(protocol));
    response
}

/// Authenticates the node by its certificate. TLS has verified the chain, but not for a resumed
/// session, so the validity period is checked here too. A vrouter acts for the node that it names.
pub(super) async fn authenticate_node(
    app: &App,
    client: &Client,
    uri: &Uri,
    headers: &HeaderMap,
) -> Result<NodeView, Problem> {
    let der = client.certificate.as_ref().ok_or_else(|| {
        Problem::unauthorized(
            "certificate_missing",
            "sync requires the node's certificate; enrol with a token first",
        )
    })?;
    if vrouter_read(der).is_some() {
        return gateway_node(app, der, headers).await;
    }
    let agent_epoch =
        uri.query().and_then(|query| query.split('&').find_map(|pair| pair.strip_prefix("epoch=")));
    let problem = match certificate_holder(app, der, 0).await {
        Err(problem) if problem.code == Refusal::Deleted.code() => problem,
        other => return other,
    };
    let (head, node) = (app.log.head(), peer_read(der).map(|peer| peer.node));
    let is_other_epoch = agent_epoch.is_some_and(|epoch| *epoch != head.epoch.to_string());
    let is_unknown = is_other_epoch && !node.is_some_and(|node| head.state.node_deleted(node));
    Err(if is_unknown {
        Problem::unauthorized("node_unknown", NODE_UNKNOWN_DETAIL)
    } else {
        problem
    })
}

struct Stream<T> {
    app: Arc<App>,
    open: StreamGuard,
    vrouter: Option<VRouterId>,
    /// True for the node's own stream, false for that of a standby vrouter.
    is_primary: bool,
    node: NodeId,
    /// The key that authenticated the stream; `None` for a gateway.
    key: Option<[u8; 32]>,
    source: IpAddr,
    io: T,
    read: BytesMut,
    frames: FrameWriter,
}

/// Writes length-prefixed frames.
#[derive(Default)]
struct FrameWriter(Vec<u8>);

impl FrameWriter {
    /// Returns once the whole frame is written. The buffer is shrunk afterwards, because a stream
    /// is idle most of the time.
    async fn write(
        &mut self,
        io: &mut (impl AsyncWrite + Unpin),
        frame: SyncFrame,
    ) -> io::Result<()> {
        let Self(buffer) = self;
        frame.encode_length_delimited(buffer).map_err(|e| io::Error::other(e.to_string()))?;
        // A slow reader should only pin the encoded bytes.
        drop(frame);
        let written = write(io, buffer).await;
        buffer.clear();
        buffer.shrink_to(READ_BUFFER);
        written
    }
}

/// Writes and flushes all bytes, with a timeout.
async fn write(io: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    let written = async {
        io.write_all(bytes).await?;
        io.flush().await
    };
    let written = tokio::time::timeout(WRITE_TIMEOUT, written).await;
    written.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?
}

impl<T: AsyncRead + AsyncWrite + Unpin> Stream<T> {
    /// Runs the stream unless its agent is a clone. The agent sent its hello after `upgraded_at`.
    async fn run_contested(&mut self, upgraded_at: Instant) -> io::Result<()> {
        let first =
            tokio::time::timeout(Duration::from_millis(HELLO_TIMEOUT_MS), self.read_frame());
        let first = first.await??;
        let Some(Frame::Hello(hello)) = &first.frame else {
            return Err(malformed("the first frame must be hello".to_owned()));
        };
        let newcomer = Newcomer {
            node: self.node,
            vrouter: self.vrouter,
            source: self.source,
            age: upgraded_at.elapsed(),
            has_map: !hello.checkpoint.is_empty(),
        };
        // Boxed, or every stream's task would reserve space for a TLS connection to another member.
        match Box::pin(duplicate_identity::decide(&self.app, &newcomer)).await {
            Admission::Admit => self.run(Some(first)).await,
            Admission::Retry => Ok(()),
            Admission::Refuse => {
                // Released agents only take their tunnel down and keep their identity if they are
                // reported as disabled.
                let supports_duplicates =
                    hello.features.iter().any(|feature| feature == DUPLICATES);
                let code =
                    if supports_duplicates { DUPLICATE_IDENTITY } else { Refusal::Disabled.code() };
                let detail = duplicate_identity::refusal_detail(self.vrouter.is_some());
                let bye = v1::Bye { code: code.to_owned(), detail };
                self.send(SyncFrame { frame: Some(Frame::Bye(bye)) }).await
            }
        }
    }

    async fn read_frame(&mut self) -> io::Result<SyncFrame> {
        loop {
            if let Some(frame) = self.take_frame()? {
                return Ok(frame);
            }
            if self.io.read_buf(&mut self.read).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }

    /// `first` is a frame that has already been read.
    async fn run(&mut self, mut first: Option<SyncFrame>) -> io::Result<()> {
        let started = Instant::now();
        let now = || started.elapsed().as_millis() as u64;
        let mut session = Session::new(self.node, now());
        session.delay_endpoints(self.app.streams.endpoints_wait_ms(self.node, now_ms()));
        let mut draining = self.app.lifecycle.draining.subscribe();
        let mut cut_offs = self.app.lifecycle.redirects.subscribe();
        self.read.reserve(READ_BUFFER);
        let (mut ahead, mut endpoints, mut relay_loss) = (false, None, None);
        let mut is_probed = false;
        loop {
            if self.update_role() {
                // The previously registered stream may have received a wake-up.
                session.wake(now(), self.open.streams());
            }
            if self.open.is_displaced() {
                return Ok(());
            }
            while let Some(frame) =
                first.take().map_or_else(|| self.take_frame(), |f| Ok(Some(f)))?
            {
                about::handle_frame(&self.app, &self.open, self.source, &frame);
                let upward = session.handle(now(), frame).map_err(|e| malformed(e.to_string()))?;
                if let AgentAction::Acked(checkpoint) = upward {
                    self.open.liveness.record_ack(checkpoint, self.vrouter);
                }
            }
            // A member that was merely lagging has caught up by then.
            if !ahead
                && now() > HEARTBEAT_MS
                && let Some(have) = session.ahead(self.app.log.head().checkpoint())
            {
                ahead = true;
                check_log_reverted(&self.app, self.node, have);
            }
            endpoints = session.endpoints_due(now(), &self.app.log.head().state).or(endpoints);
            // A standby vrouter's endpoints take effect once it becomes active.
            if let Some(endpoints) = endpoints.take_if(|_| self.is_primary) {
                commit_endpoints(&self.app, (self.node, self.key), self.source, endpoints);
            }
            if session.uses_relays()
                && let Some(loss) = self.app.streams.relay_loss(self.node)
                && relay_loss.replace(loss) != Some(loss)
            {
                session.force_relay_reconnect(loss);
            }
            // Nothing limits how many streams receive a full map at once; each holds one part of
            // it. A limit would need a per-tenant share, or slow readers would delay all others.
            loop {
                if self.open.is_superseded() {
                    if self.update_role() {
                        // Another vrouter is active now, and this one continues as a standby.
                        session.wake(now(), self.open.streams());
                        continue;
                    }
                    let bye = v1::Bye { code: "superseded".into(), detail: SUPERSEDED.into() };
                    return self.send(SyncFrame { frame: Some(Frame::Bye(bye)) }).await;
                }
                let output = {
                    // Do not hold the state while writing to a slow agent.
                    let head = self.app.log.head();
                    let view = View { epoch: head.epoch, seq: head.seq, state: &head.state };
                    match bye_if_replaced(&head.state, self.node, self.key) {
                        Some(bye) => Some(SharedOutput::Other(bye)),
                        None => session.poll_shared(now(), view, &self.app.streams.peers),
                    }
                };
                match output {
                    Some(SharedOutput::Map(part)) => {
                        self.app.metrics.sent(Sent::Map);
                        write(&mut self.io, &part).await?;
                    }
                    Some(SharedOutput::Other(Output::Send(frame))) => self.send(frame).await?,
                    Some(SharedOutput::Other(Output::Close(frame))) => {
                        return self.send(frame).await;
                    }
                    None => break,
                }
            }
            if session.is_idle() && std::mem::take(&mut is_probed) {
                let heartbeat = {
                    let head = self.app.log.head();
                    session.keepalive(View { epoch: head.epoch, seq: head.seq, state: &head.state })
                };
                self.send(heartbeat).await?;
            }
            let deadline = started + Duration::from_millis(session.deadline());
            tokio::select! {
                read = self.io.read_buf(&mut self.read) => if read? == 0 { return Ok(()) },
                () = self.open.wake.notified() => session.wake(now(), self.open.streams()),
                () = self.open.liveness.probed.notified() => is_probed = true,
                () = tokio::time::sleep_until(deadline) => {}
                () = drained(&mut draining) => return self.send(redirect(&self.app)).await,
                Ok(()) = cut_offs.changed() => return self.send(redirect(&self.app)).await,
            }
        }
    }

    /// Updates whether this stream is the node's own, because a gateway's active vrouter may change
    /// at any time. Returns true if it changed.
    fn update_role(&mut self) -> bool {
        let is_primary = is_primary_stream(&self.app.log.head().state, self.vrouter, self.node);
        let changed = is_primary != std::mem::replace(&mut self.is_primary, is_primary);
        if changed {
            self.open = self.app.streams.reopen(&self.open, is_primary);
        }
        changed
    }

    /// Takes a complete frame from the read buffer, if there is one.
    fn take_frame(&mut self) -> io::Result<Option<SyncFrame>> {
        let mut peek = self.read.as_ref();
        let length = match prost::encoding::decode_varint(&mut peek) {
            Ok(length) => length as usize,
            Err(_) if self.read.len() < 10 => return Ok(None),
            Err(e) => return Err(malformed(e.to_string())),
        };
        if length > FRAME_MAX {
            return Err(malformed(format!(
                "frame of {length} bytes exceeds the limit of {FRAME_MAX}"
            )));
        }
        let start = self.read.len() - peek.len();
        if peek.len() < length {
            self.read.reserve(start + length - self.read.len());
            return Ok(None);
        }
        self.read.advance(start);
        let frame =
            SyncFrame::decode(self.read.split_to(length)).map_err(|e| malformed(e.to_string()))?;
        Ok(Some(frame))
    }

    async fn send(&mut self, mut frame: SyncFrame) -> io::Result<()> {
        if let Some(Frame::Relays(relays)) = &mut frame.frame {
            relays.offloads_off = self.app.site.offloads_off.clone();
        }
        match &frame.frame {
            Some(Frame::Delta(_)) => self.app.metrics.sent(Sent::Delta),
            Some(Frame::Heartbeat(_)) => self.app.metrics.sent(Sent::Heartbeat),
            Some(
                Frame::Map(_)
                | Frame::Redirect(_)
                | Frame::Bye(_)
                | Frame::Relays(_)
                | Frame::Hello(_)
                | Frame::Ack(_)
                | Frame::Endpoints(_),
            )
            | None => {}
        }
        self.frames.write(&mut self.io, frame).await
    }
}

/// Commits an agent's endpoints in a separate task, so that the stream is not blocked. The agent
/// reports them only once, so the write is retried without a leader, while the agent stays
/// connected and reports no newer ones. Each member rate-limits endpoint events separately, so a
/// machine that moves to another member may report sooner.
pub(super) fn commit_endpoints(
    app: &Arc<App>,
    (node, key): (NodeId, Option<[u8; 32]>),
    source: IpAddr,
    endpoints: Vec<String>,
) {
    let app = app.clone();
    // Do this before spawning, because tasks may start in any order.
    let report_id = app.streams.record_endpoint_report(node);
    tokio::spawn(async move {
        let mut recorded = false;
        loop {
            let head = app.log.head();
            let Some((tenant, view)) = head.state.node_find(node) else { return };
            // A retry must not overwrite the endpoints of a machine that has replaced this one.
            if *view.endpoints == *endpoints || enrolled_key(view) != key {
                return;
            }
            if !std::mem::replace(&mut recorded, true) {
                app.streams.record_endpoints_logged(node, now_ms());
            }
            let meta = Meta {
                actor: Actor::Node(node, view.name.to_string()),
                source: source.to_string(),
                ..Meta::default()
            };
            let command = NodeCommand::Endpoints {
                tenant: tenant.record.id,
                id: node,
                endpoints: endpoints.clone(),
            };
            let Err(problem) = app.command(meta, Command::Node(command)).await else { return };
            tracing::info!(%node, code = problem.code, detail = %problem.detail, "cannot commit endpoints");
            if problem.retry_after.is_none() {
                return;
            }
            drop(head);
            tokio::time::sleep(Duration::from_millis(ENDPOINTS_INTERVAL_MS)).await;
            if !app.streams.is_latest_endpoint_report(node, report_id) {
                return;
            }
        }
    });
}

/// Ends a session if its node is enrolled with another key than the one that authenticated it.
pub(super) fn bye_if_replaced(
    state: &cvlan_core::State,
    node: NodeId,
    key: Option<[u8; 32]>,
) -> Option<Output> {
    state.node_find(node).filter(|(_, node)| enrolled_key(node) != key)?;
    let (code, detail) = (Refusal::Replaced.code().into(), Refusal::Replaced.detail().into());
    Some(Output::Close(SyncFrame { frame: Some(Frame::Bye(v1::Bye { code, detail })) }))
}

fn malformed(what: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

/// Builds a redirect with a jittered delay, for when this member is stopping or is cut off from the
/// cluster.
pub(super) fn redirect(app: &App) -> SyncFrame {
    let [jitter] = crate::base::random::bytes::<1>();
    let urls = app.node_urls_elsewhere();
    let after_ms = RECONNECT_AFTER_MS + RECONNECT_AFTER_MS * u32::from(jitter) / 255;
    SyncFrame { frame: Some(Frame::Redirect(v1::Redirect { urls, after_ms })) }
}

#[cfg(test)]
mod tests {
    use crate::http::agent::stream::*;

    #[tokio::test]
    async fn buffer_shrinks_after_a_large_frame() {
        let (mut near, mut far) = tokio::io::duplex(1 << 20);
        let mut frames = FrameWriter::default();
        for peers in [1_000, 0] {
            let peers = vec![v1::Peer { name: "n".repeat(60), ..v1::Peer::default() }; peers];
            let map = v1::Map { peers, ..v1::Map::default() };
            let frame = SyncFrame { frame: Some(Frame::Map(map)) };
            let length = frame.encoded_len();
            frames.write(&mut near, frame.clone()).await.unwrap();
            assert!(frames.0.capacity() <= READ_BUFFER, "{} bytes", frames.0.capacity());
            let mut read = vec![0; length + prost::length_delimiter_len(length)];
            far.read_exact(&mut read).await.unwrap();
            assert_eq!(SyncFrame::decode_length_delimited(read.as_slice()).unwrap(), frame);
        }
    }
}
