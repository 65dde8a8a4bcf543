//! `POST /machine/map`: an app's status report, and its map stream. [`MapSession`] decides what to send.
//!
//! An app keeps its peers after an HTTP error, and reopens an ended stream at once. So a node that loses its access
//! gets a map without peers, and its stream stays open.

use super::request::AppCaller;
use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::base::quota::Slot;
use crate::base::task::spawn;
use crate::cluster::fanout::COALESCE_DELAY;
use crate::http::streamed::{BodySender, finite};
use crate::service::agents::agent_connection::{AgentConnection, Signal, view_of};
use crate::service::agents::app_maps::controllers::{
    check_public_address, derp_map, dial_plan, mark_silent_voters, record_login_name,
};
use crate::service::agents::app_maps::host_report;
use crate::service::agents::app_maps::quota::AppQuota;
use crate::service::agents::app_maps::soft_state::Feed;
use axum::response::Response;
use cvlan_apps::frame;
use cvlan_apps::gateway_path::{GatewayPings, saves_battery};
use cvlan_apps::key::NodeKey;
use cvlan_apps::request::{MapRequest, PingResponse};
use cvlan_apps::response::{MapResponse, PingRequest};
use cvlan_apps::session::{MapSession, SIGNED_OUT, SentSection, Sources};
use cvlan_apps::status::AppStatus;
use cvlan_core::id::{CvlanId, MemberId};
use cvlan_core::state::{Node, State, Status, TenantState};
use cvlan_core::sync::agent_feature::{SSH, VOUCH};
use cvlan_core::sync::network_map::{GATEWAYS, POLICY, SUBNETS};
use cvlan_core::sync::{SharedPeers, View};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// The app gives up after 120 s of silence.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(50);
/// The request for a stream may be older than a report that arrived this much earlier.
const REORDER_WINDOW: Duration = Duration::from_secs(2);
/// Slows down two clones that take the stream from each other, and lets an app finish the rotation of its key.
const HANDOVER_DELAY: Duration = Duration::from_secs(1);
/// Interval for checking whether a revert has restored a deleted node.
const RESTORE_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Each stream of a CVLAN adds this to the time between two updates of an app, up to the maximum.
const SPACING_PER_STREAM: Duration = Duration::from_micros(250);
const SPACING_MAX: Duration = Duration::from_secs(1);

pub(super) async fn map(
    caller: &Arc<AppCaller>,
    login_server: &str,
    request: MapRequest,
) -> Result<Response, Problem> {
    let node = caller.find_node(request.node_key).await?;
    match &node {
        Some(node) => record_report(caller, node, &request),
        None if request.stream => {}
        None => return Err(Problem::unauthorized("node_unknown", SIGNED_OUT)),
    }
    if request.omit_peers && !request.stream {
        return Ok(Response::default());
    }

    let slot =
        node.as_ref().map(|node| AppQuota::Maps(node.id).acquire(&caller.app.app_maps.slots));
    let (sender, body) = finite(None);
    let stream = Box::new(MapStream {
        _slot: slot.transpose()?,
        caller: caller.clone(),
        key: request.node_key,
        login_server: login_server.to_owned(),
        is_compressed: request.compress == "zstd",
        sender,
        last_sent: Instant::now(),
        session: MapSession::default(),
        pings: GatewayPings::default(),
        reported_home: None,
        has_controllers: false,
        derp_map: SentSection::default(),
        dial_plan: SentSection::default(),
    });
    spawn(stream.run(node, request.stream));
    Ok(Response::new(body))
}

/// The request for a stream counts as a report too, because an app sends no other to a restarted controller.
fn record_report(caller: &AppCaller, node: &Node, request: &MapRequest) {
    let mut reported = caller.reported.lock();
    if !request.stream {
        *reported = Some(Instant::now());
    } else if reported.is_some_and(|at| at.elapsed() < REORDER_WINDOW) {
        return;
    }

    caller.app.app_maps.report(node, AppStatus::of(request));
    if let Some(hostinfo) = &request.hostinfo {
        host_report::record(&caller.app, node.id, hostinfo, caller.source);
    }
}

/// `query` is `MEMBER,NUMBER,TIME`, from [`MapStream::next_ping`].
pub(super) fn record_ping(caller: &AppCaller, query: &str, result: &PingResponse) {
    let mut numbers = query.split(',').map(|it| it.parse::<u64>().ok());
    let (Some(Some(member)), Some(Some(number))) = (numbers.next(), numbers.next()) else { return };
    let head = caller.app.log.head();
    let node = head.state.apps_of_machine(&caller.machine_key.0).find(|it| it.number() == number);
    if let Some(node) = node.filter(|_| result.err.is_empty()) {
        caller.app.app_maps.set_gateway_path(node, Some(MemberId(member)));
    }
}

struct MapStream {
    _slot: Option<Slot<AppQuota>>,
    caller: Arc<AppCaller>,
    key: NodeKey,
    login_server: String,
    is_compressed: bool,
    sender: BodySender,
    last_sent: Instant,
    session: MapSession,
    pings: GatewayPings,
    /// The DERP region that the app has chosen.
    reported_home: Option<u16>,
    /// The next two sections are current.
    has_controllers: bool,
    derp_map: SentSection,
    dial_plan: SentSection,
}

/// The next message of a stream, and the status of its node.
struct Update {
    message: Option<Vec<u8>>,
    status: Status,
}

impl MapStream {
    async fn run(mut self: Box<Self>, node: Option<Arc<Node>>, is_stream: bool) {
        let result = match node {
            Some(node) if is_stream => self.follow(&node).await,
            Some(node) => self.send_one_map(&node).await,
            None => self.sign_out().await,
        };

        match result {
            // The app may already be gone.
            Ok(()) => self.sender.end().await.unwrap_or_default(),
            Err(error) => tracing::debug!(source = %self.caller.source, %error, "map stream ended"),
        }
    }

    async fn send_one_map(&mut self, node: &Node) -> io::Result<()> {
        let app = self.caller.app.clone();
        let stream = app.streams.open_as((node.tenant, node.cvlan), node.id, false);
        let preparation = |peers: &SharedPeers| {
            self.session.preparation(node.id, view_of(&app.log.head()), peers)
        };
        let mut turn = stream.queue(Duration::ZERO);
        while !turn.wait(preparation).await {}
        drop(turn);
        drop(stream);

        let feed = self.caller.app.app_maps.feed(node.cvlan);
        let message = self.next_update(node, &feed)?.and_then(|update| update.message);
        self.send(message.unwrap_or_default()).await
    }

    /// Sends the map and its changes. An app acknowledges nothing, so no clone can be proven: the newest stream wins.
    async fn follow(&mut self, node: &Node) -> io::Result<()> {
        let app = self.caller.app.clone();
        let feed = app.app_maps.feed(node.cvlan);
        let mut statuses = feed.statuses.subscribe();
        let mut controllers = app.app_maps.controllers.subscribe();
        let mut connection = AgentConnection::open(&app, node, None, self.caller.source);
        if node.status == Status::Disabled {
            connection.set_primary(false);
        }
        app.streams.set_features(
            &connection.stream,
            &[GATEWAYS, POLICY, SUBNETS, SSH, VOUCH].map(str::to_owned),
        );

        let mut delay = Duration::ZERO;
        loop {
            self.wait_turn(&connection, delay).await?;
            if connection.stream.is_superseded() {
                break;
            }

            let polled = Instant::now();
            statuses.mark_unchanged();
            let Some(update) = self.next_update(node, &feed)? else {
                drop(connection);
                return self.sign_out_of(node).await;
            };
            app.streams.set_faults(&connection.stream, self.session.faults());
            let runs_ssh = feed.statuses.borrow().get(node.id).map(|status| status.runs_ssh);
            if let Some(runs_ssh) = runs_ssh {
                app.streams.set_runs_ssh(&connection.stream, runs_ssh);
            }

            if connection.set_primary(update.status != Status::Disabled) {
                connection.stream.wake.notify_one();
            }
            if let Some(message) = update.message {
                self.send(message).await?;
            }

            tokio::select! {
                signal = connection.next_signal() => if signal == Signal::Redirect { return Ok(()) },
                _ = statuses.changed() => {}
                _ = controllers.changed() => self.has_controllers = false,
                () = sleep_until(self.deadline()) => {}
                () = self.sender.disconnected() => return Ok(()),
            }

            let spacing =
                (SPACING_PER_STREAM * feed.statuses.receiver_count() as u32).min(SPACING_MAX);
            delay = spacing.saturating_sub(polled.elapsed()).max(COALESCE_DELAY);
        }

        sleep(HANDOVER_DELAY).await;
        Ok(())
    }

    /// Waits for the time of the next update, and sends the revocations meanwhile. The app's own revocation does not wait.
    async fn wait_turn(&mut self, connection: &AgentConnection, delay: Duration) -> io::Result<()> {
        let node = connection.node();
        let mut turn = connection.stream.queue(delay);
        loop {
            let revocations = {
                let head = self.caller.app.log.head();
                let own = self.caller.node(&head.state, self.key).filter(|(_, own)| own.id == node);
                let is_active = own.is_some_and(|(_, own)| own.status == Status::Active);
                if self.session.has_network() && !is_active {
                    return Ok(());
                }
                self.session.revocations(view_of(&head))
            };
            if let Some(response) = revocations {
                turn.keep_during(self.send(frame::encode(&response, self.is_compressed)?)).await?;
            }

            let preparation =
                |view: View<'_>, peers: &_| self.session.preparation(node, view, peers);
            if connection.wait_turn(&mut turn, preparation).await {
                return Ok(());
            }
        }
    }

    fn deadline(&self) -> Instant {
        let keepalive = self.last_sent + KEEPALIVE_INTERVAL;
        let due = self.pings.deadline().map_or(keepalive, |ping| keepalive.min(ping.into()));
        let Some(expires_ms) = self.session.expires_ms() else { return due };
        let remaining = Duration::from_millis(expires_ms.saturating_sub(now_ms()));
        due.min(Instant::now() + remaining.min(KEEPALIVE_INTERVAL))
    }

    /// Returns `None` once the keys no longer belong to the node with which the stream was `opened`.
    fn next_update(&mut self, opened: &Node, feed: &Feed) -> io::Result<Option<Update>> {
        let app = &self.caller.app.clone();
        let statuses = feed.statuses.borrow().clone();
        let head = app.log.head();
        let found =
            self.caller.node(&head.state, self.key).filter(|(_, node)| node.id == opened.id);
        let Some((tenant, node)) = found else { return Ok(None) };

        let sources = Sources {
            log: view_of(&head),
            statuses: &statuses,
            peers: &feed.peers,
            visibilities: &app.streams.peers,
            allow_lists: &app.app_maps.allow_lists,
            ssh_sources: &feed.ssh_sources,
            now_ms: now_ms(),
        };
        let home = statuses.get(node.id).and_then(|status| status.home_region);
        if node.status == Status::Active {
            record_login_name(app, &self.login_server);
        }
        let is_current = self.has_controllers && self.reported_home == home;
        self.has_controllers = true;
        self.reported_home = home;
        let relays =
            (!is_current).then(|| derp_map(app, &head.state, node.cvlan, &self.login_server, home));
        if let Some(relays) = &relays {
            self.session.set_home_region(relays, home);
        }

        let mut response = self.session.poll(&sources, tenant, node);
        if let Some(relays) = relays {
            check_public_address(app, &relays, &self.login_server, self.caller.source);
            response.derp_map = self.derp_map.if_changed(mark_silent_voters(app, relays));
            let plan = dial_plan(app, &self.login_server, node.number(), self.caller.is_proxied);
            response.control_dial_plan = self.dial_plan.if_changed(plan);
        }

        // The app ignores the map's fields in a keepalive.
        let is_empty = response == MapResponse::default();
        response.ping_request = self.next_ping(tenant, node, statuses.get(node.id));
        let is_due =
            response.ping_request.is_some() || self.last_sent.elapsed() >= KEEPALIVE_INTERVAL;
        response.keep_alive = is_empty && is_due;
        let message = (!is_empty || response.keep_alive)
            .then(|| frame::encode(&response, self.is_compressed));
        Ok(Some(Update { message: message.transpose()?, status: node.status }))
    }

    fn next_ping(
        &mut self,
        tenant: &TenantState,
        node: &Node,
        status: Option<&Arc<AppStatus>>,
    ) -> Option<PingRequest> {
        let (gateway, is_used) = self.session.gateway().unzip();
        let path = gateway.map(|gateway| {
            let session = tenant.presence.get(&gateway.id).map(|it| it.session);
            (&gateway.endpoints, session, status.map(|it| &it.endpoints))
        });
        let now = Instant::now().into_std();
        self.pings.set_path(path, is_used == Some(true) && !saves_battery(tenant, node), now);

        let (app, member) = (&self.caller.app, self.caller.app.member);
        let known = app.app_maps.gateway_path(node.id);
        let reply = (known.confirmed_by == Some(member)).then_some(known.version);
        let is_due = self.pings.take_due(now, reply);
        if reply.is_some() && self.pings.is_lost() {
            app.app_maps.set_gateway_path(node, None);
        }

        let ip = gateway.filter(|_| is_due)?.ipv4.into();
        let query = format!("{},{},{}", member.0, node.number(), now_ms());
        Some(PingRequest {
            url: format!("https://{}/machine/ping-result?{query}", self.login_server),
            url_is_noise: true,
            types: "ICMP",
            ip,
        })
    }

    /// The node was deleted, or has another key.
    async fn sign_out_of(&mut self, node: &Node) -> io::Result<()> {
        if self.caller.app.log.head().state.node_find(node.id).is_some() {
            sleep(HANDOVER_DELAY).await;
        }
        self.sign_out().await
    }

    /// Makes the app drop its peers and ask for a login.
    async fn sign_out(&mut self) -> io::Result<()> {
        let message = {
            let mut response = std::mem::take(&mut self.session).sign_out(self.key, now_ms());
            // After a map without a relay, the next login would not connect to one. This one names only the login server.
            response.derp_map = Some(derp_map(
                &self.caller.app,
                &State::default(),
                CvlanId::default(),
                &self.login_server,
                self.reported_home,
            ));
            frame::encode(&response, self.is_compressed)?
        };
        self.send(message).await?;

        let app = &self.caller.app;
        let is_over = || {
            self.last_sent.elapsed() >= KEEPALIVE_INTERVAL
                || *app.lifecycle.draining.borrow()
                || self.caller.node(&app.log.head().state, self.key).is_some()
        };
        while !is_over()
            && timeout(RESTORE_CHECK_INTERVAL, self.sender.disconnected()).await.is_err()
        {}
        Ok(())
    }

    /// Waits until the connection has taken the message, so nothing is generated for an app that does not read.
    async fn send(&mut self, message: Vec<u8>) -> io::Result<()> {
        self.sender.send(message.into()).await.map_err(io::Error::other)?;
        self.sender.consumed().await.map_err(io::Error::other)?;
        self.last_sent = Instant::now();
        Ok(())
    }
}
