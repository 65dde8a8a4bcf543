//! The gateway of one CVLAN: it follows a controller as an ordinary machine does.
//!
//! ```text
//!  key ─► offered to a controller ─► node id ─► sync ─► state.db ─► Feeder ─► data plane
//!                                                ▲                              │
//!                                                └─────── Ack ◄── running ◄─────┘
//! ```
//! A standby vrouter does the same without a data plane.

mod devices;
mod sites;

use crate::common::{Common, reachable};
use crate::on_active;
use crate::shared_key;
use crate::status::GatewayStatus;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cvlan_core::fault::rules_unenforced;
use cvlan_core::fault::{PORT_TAKEN, TUNNEL_DOWN, new_fault};
use cvlan_core::id::{Checkpoint, CvlanId, VRouterId};
use cvlan_core::state::WgKey;
use cvlan_core::vrouter::key_proof_make;
use cvlan_link::backoff::Backoff;
use cvlan_link::controller::{ControllerError, ControllerUrl};
use cvlan_link::enrol::discover;
use cvlan_link::feed::{DataPlane, Queue, feed};
use cvlan_link::store::{Store, StoreError};
use cvlan_link::sync::{Effect, End, Follow, Host, Live, Sink, follow};
use cvlan_proto::v1::{self, Fault, GatewayKeyRequest, Health, VRouterGateway};
use cvlan_tunnel::{HubPlace, TunnelError};
use devices::Devices;
use serde::Deserialize;
use sites::Tunnels;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv6Addr, SocketAddr, UdpSocket};
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};
use uuid::Uuid;
use x25519_dalek::{PublicKey, StaticSecret};

/// How soon the controller is told how many peers have a session, and of their traffic.
const HEALTH: Duration = Duration::from_secs(20);

/// How soon the controller is told that the gateway does not work, or works again.
const FAULTS: Duration = Duration::from_secs(1);
/// The longest sentence in a `Fault`, bytes.
const DETAIL_MAX: usize = 300;

/// How soon a gateway whose local state failed is tried again.
const AGAIN: Duration = Duration::from_secs(10);

/// One gateway.
pub(crate) struct Gateway {
    pub cvlan: Uuid,
    port: u16,
    key: StaticSecret,
    /// Base64.
    public_key: String,
    /// As a controller lists it.
    pub listed: RefCell<VRouterGateway>,
    relisted: Notify,
    /// Whether this vrouter plays the gateway; `None` until that is known.
    is_active: Cell<Option<bool>>,
    role_changed: Notify,
    /// Why the data plane does not run.
    fault: RefCell<Option<GatewayFault>>,
    on_active_error: RefCell<String>,
    /// Packets pass that access rules should hold back.
    pub ignores_rules: Cell<bool>,
    tunnels: Tunnels,
    devices: Devices,
    /// Peers whose new endpoints the other vrouter does not know yet.
    pub moved: RefCell<BTreeMap<WgKey, SocketAddr>>,
    pub common: Rc<Common>,
    live: watch::Sender<Live>,
    pub store: RefCell<Store>,
    queue: Queue,
    /// Peers may have gone back to the other vrouter.
    pub call_again: Notify,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct KeyAnswer {
    node_id: Uuid,
}

/// What keeps this vrouter from playing a gateway.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GatewayFault {
    /// Stable, as in `Fault`.
    pub code: &'static str,
    /// What is wrong, and what to do.
    pub detail: String,
}

impl From<GatewayFault> for Fault {
    fn from(GatewayFault { code, mut detail }: GatewayFault) -> Self {
        detail.truncate(detail.floor_char_boundary(DETAIL_MAX));
        new_fault(code, detail)
    }
}

impl Gateway {
    pub fn new(
        cvlan: Uuid,
        listed: VRouterGateway,
        port: u16,
        key: StaticSecret,
        store: Store,
        common: Rc<Common>,
    ) -> Self {
        Self {
            cvlan,
            port,
            public_key: BASE64.encode(PublicKey::from(&key)),
            key,
            listed: RefCell::new(listed),
            relisted: Notify::new(),
            is_active: Cell::default(),
            role_changed: Notify::new(),
            fault: RefCell::default(),
            on_active_error: RefCell::default(),
            ignores_rules: Cell::default(),
            tunnels: Tunnels::default(),
            devices: Devices::default(),
            moved: RefCell::default(),
            common,
            live: watch::Sender::default(),
            store: RefCell::new(store),
            queue: Queue::default(),
            call_again: Notify::new(),
        }
    }

    /// Is this the gateway that a controller lists? Names may be others, another vrouter may play it, and the
    /// list may be the first to say which node the gateway is since it has a key.
    pub fn is_listed_as(&self, listed: &VRouterGateway) -> bool {
        let own = self.listed.borrow();
        let is_node = own.node_id.is_empty() || own.node_id == listed.node_id;
        is_node && (own.number, &own.sealed_key) == (listed.number, &listed.sealed_key)
    }

    /// A controller lists it, perhaps with other names, or for another vrouter to play. Which node it is
    /// counts from the moment in which a controller has taken its key.
    pub fn relist(&self, listed: VRouterGateway) -> Result<(), StoreError> {
        let before = self.listed.borrow().clone();
        let (is_active, is_shared) = (listed.active, listed.shared);
        let has_other_sites = before.sites != listed.sites;
        self.listed_set(VRouterGateway { node_id: before.node_id, ..listed })?;
        if (before.active, before.shared) != (is_active, is_shared) {
            let role = if is_active { "plays the gateway" } else { "stands by" };
            tracing::info!(cvlan = %self.name(), "this vrouter {role}");
            self.moved_all()?;
            self.feed_all();
        } else if has_other_sites {
            self.feed_all();
        }
        self.relisted.notify_one();
        Ok(())
    }

    /// Does this vrouter forward the packets?
    pub fn plays(&self) -> bool {
        let listed = self.listed.borrow();
        listed.active && (!listed.shared || self.common.may_play_shared.get())
    }

    /// Peers were found at these endpoints.
    pub fn moved_add(&self, moved: &[(WgKey, SocketAddr)]) {
        let listed = self.listed.borrow();
        if listed.active && listed.shared {
            self.moved.borrow_mut().extend(moved.iter().copied());
        }
    }

    /// The other vrouter needs all endpoints.
    pub fn moved_all(&self) -> Result<(), StoreError> {
        self.moved.borrow_mut().clear();
        let known = self.store.borrow().endpoints()?;
        self.moved_add(&known.into_iter().collect::<Vec<_>>());
        Ok(())
    }

    /// The data plane is told everything again.
    pub fn feed_all(&self) {
        self.queue.all_again();
    }

    fn listed_set(&self, listed: VRouterGateway) -> Result<(), StoreError> {
        if *self.listed.borrow() != listed {
            self.store.borrow_mut().gateway_set(&listed)?;
            self.listed.replace(listed);
        }
        Ok(())
    }

    /// TENANT/CVLAN, for logs.
    pub fn name(&self) -> String {
        let listed = self.listed.borrow();
        format!("{}/{}", listed.tenant, listed.cvlan)
    }

    /// Says how it is doing.
    pub fn publish_status(&self, status: GatewayStatus) {
        let listed = GatewayStatus::of(&self.listed.borrow());
        let checkpoint = self.store.borrow().position().ok().and_then(|at| at.checkpoint);
        let active = self.plays();
        // The data plane of a gateway that stands by is down, and knows of no trouble.
        let fault = if active { self.key_fault() } else { self.fault() };
        let fault = fault.filter(|_| status.error.is_empty());
        let error = fault.map_or_else(|| status.error.clone(), |fault| fault.detail);
        let status = GatewayStatus {
            cvlan: listed.cvlan,
            cvlan_id: listed.cvlan_id,
            tenant: listed.tenant,
            node_id: listed.node_id,
            port: self.port,
            connected: self.live.borrow().connected,
            active,
            error,
            on_active_error: self.on_active_error.borrow().clone(),
            checkpoint: checkpoint.map(|at| at.to_string()).unwrap_or_default(),
            ..status
        };
        self.common.gateways.borrow_mut().insert(self.cvlan, status);
    }

    /// Brings `plane` to what a controller says, whenever that changes. While the local state fails, on a full disk
    /// for example, packets go on as before.
    pub async fn run(&self, plane: &mut impl DataPlane) -> Infallible {
        loop {
            let (running_tx, running) = watch::channel(None);
            let error = tokio::select! {
                error = feed(&self.store, &self.queue, plane, &running_tx) => error,
                error = self.follow(running) => error,
                never = self.key_share() => match never {},
                never = self.commands_run() => match never {},
                never = self.report_sites() => match never {},
                never = self.report_devices() => match never {},
            };
            tracing::error!(cvlan = %self.name(), "the gateway cannot change: {error}");
            self.publish_status(GatewayStatus {
                error: error.to_string(),
                ..GatewayStatus::default()
            });
            self.queue.all_again();
            sleep(AGAIN).await;
        }
    }

    /// Follows a controller, for as long as the local state works.
    async fn follow(&self, running: watch::Receiver<Option<Checkpoint>>) -> StoreError {
        let node = match self.node().await {
            Ok(node) => node,
            Err(error) => return error,
        };
        let urls = match self.common.urls() {
            Ok(urls) => urls,
            Err(error) => return error,
        };
        let mut addresses = self.common.addresses.subscribe();
        let endpoints = watch::Sender::new(self.endpoints(&addresses.borrow_and_update()));
        let health = watch::Sender::new(Health::default());
        let follow_with = Follow {
            controller: self.common.controller.for_gateway(node),
            urls,
            tenant: self.listed.borrow().tenant.clone(),
            endpoints: endpoints.subscribe(),
            running,
            about: Host::default(),
            health: health.subscribe(),
            live: self.live.clone(),
        };
        let endpoints_keep = async {
            while addresses.changed().await.is_ok() {
                endpoints.send_replace(self.endpoints(&addresses.borrow_and_update()));
            }
            std::future::pending::<Infallible>().await
        };
        let end = tokio::select! {
            end = follow(follow_with, self) => end,
            never = endpoints_keep => match never {},
            never = self.update_health(&health) => match never {},
        };
        match end {
            End::Store(error) => error,
            End::Deleted(detail) => {
                // The next list of gateways leaves this gateway out, or has it as another node.
                tracing::warn!(cvlan = %self.name(), "{detail}");
                std::future::pending().await
            }
        }
    }

    /// Where peers reach it.
    fn endpoints(&self, addresses: &[IpAddr]) -> Vec<String> {
        reachable(addresses).map(|ip| SocketAddr::new(*ip, self.port).to_string()).collect()
    }

    /// Where it is now.
    pub fn place(&self) -> HubPlace {
        let listed = self.listed.borrow();
        let addresses = self.common.addresses.borrow().clone();
        HubPlace { addresses, is_doubtful: listed.shared && self.common.is_cut_off() }
    }

    /// The data plane does not run because of this, or runs.
    pub fn fault_set(&self, error: Option<&TunnelError>) {
        self.fault.replace(error.map(|error| {
            let is_port = matches!(error, TunnelError::Port { .. });
            let code = if is_port { PORT_TAKEN } else { TUNNEL_DOWN };
            GatewayFault { code, detail: error.to_string() }
        }));
    }

    /// Set if the controllers list another public key, as after a restore. No machine completes a handshake then.
    fn key_fault(&self) -> Option<GatewayFault> {
        let listed = self.listed.borrow();
        let is_other = !listed.wg_public_key.is_empty() && listed.wg_public_key != self.public_key;
        is_other.then(|| GatewayFault {
            code: "gateway_other_key",
            detail: format!(
                "the vrouter lacks the gateway's WireGuard key; run `cvlanctl gateway unset --cvlan {}`, set the \
                 gateway again, and give each device new settings",
                listed.cvlan
            ),
        })
    }

    /// Why this vrouter cannot play the gateway, or could not take over; `None` if it can.
    pub fn fault(&self) -> Option<GatewayFault> {
        if let Some(fault) = &*self.fault.borrow() {
            return Some(fault.clone());
        }
        if let Some(fault) = self.key_fault() {
            return Some(fault);
        }
        if let Some(vpp) = &self.common.vpp {
            return vpp.fault(self.port).map(|detail| GatewayFault { code: TUNNEL_DOWN, detail });
        }
        if self.is_active.get() != Some(false) {
            return None;
        }
        // Another program may hold the port of a gateway that stands by.
        let any = SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), self.port);
        let source = UdpSocket::bind(any).err().filter(|e| e.kind() == ErrorKind::AddrInUse)?;
        let detail = format!(
            "cannot listen on UDP port {}: {source}; end the program that holds it, which `ss -ulpn` shows",
            self.port
        );
        Some(GatewayFault { code: PORT_TAKEN, detail })
    }

    /// This vrouter begins to forward the packets, or does not.
    pub fn active_set(&self, is_active: bool) {
        // After a start a controller has to confirm that it is the active one.
        if !is_active && self.listed.borrow().active {
            return;
        }
        if self.is_active.replace(Some(is_active)) != Some(is_active) {
            self.role_changed.notify_one();
        }
    }

    /// Runs the command of `--on-active` each time that this vrouter becomes the active one, and that of
    /// `--on-standby` when it stands by.
    async fn commands_run(&self) -> Infallible {
        loop {
            self.role_changed.notified().await;
            let is_active = self.is_active.get() == Some(true);
            let (flag, command) = match is_active {
                true => ("--on-active", &self.common.on_active),
                false => ("--on-standby", &self.common.on_standby),
            };
            let Some(command) = command else { continue };
            let listed = self.listed.borrow().clone();
            let done = on_active::run(flag, command, &listed, self.port).await;
            let error = done.err().unwrap_or_default();
            if !error.is_empty() {
                tracing::error!(cvlan = %self.name(), "{error}");
            } else if is_active {
                // Devices answer to the address that has moved only now.
                self.call_again.notify_one();
            }
            self.on_active_error.replace(error);
        }
    }

    /// Passes the private key on whenever the other vrouter needs it.
    async fn key_share(&self) -> Infallible {
        loop {
            let to = self.listed.borrow().seal_to.clone();
            if !to.is_empty()
                && let Err(error) = self.key_seal(&to).await
            {
                tracing::warn!(cvlan = %self.name(), "the key for the other vrouter: {error}");
                sleep(AGAIN).await;
                continue;
            }
            self.relisted.notified().await;
        }
    }

    async fn key_seal(&self, to: &str) -> Result<(), String> {
        let request = shared_key::seal(&self.common.box_key, self.cvlan, &self.key, to)?;
        let body = serde_json::to_vec(&request).map_err(|error| error.to_string())?;
        let path = format!("/vrouter/gateways/{}/sealed-key", self.cvlan);
        let mut failed = "no controller URL".to_owned();
        for url in self.common.urls().map_err(|error| error.to_string())? {
            match self.common.controller.post::<KeyAnswer>(&url, &path, body.clone()).await {
                Ok(_) => return Ok(()),
                Err(error) => failed = error.to_string(),
            }
        }
        Err(failed)
    }

    async fn update_health(&self, health: &watch::Sender<Health>) -> Infallible {
        // A removed peer takes its bytes out of the sums, and totals never fall.
        let (mut before, mut total) = ([0; 2], [0; 2]);
        let (mut now, mut counted) = (Health::default(), None::<Instant>);
        loop {
            let unruled =
                || rules_unenforced("VPP carries its packets; start vrouterd without --vpp");
            let unruled = self.ignores_rules.get().then(unruled);
            now.faults = self.fault().map(Fault::from).into_iter().chain(unruled).collect();
            let status = self.common.gateways.borrow().get(&self.cvlan).cloned();
            if counted.is_none_or(|at| at.elapsed() >= HEALTH)
                && let Some(status) = status
            {
                let bytes = [status.rx_bytes, status.tx_bytes];
                for ((total, before), now) in total.iter_mut().zip(&mut before).zip(bytes) {
                    *total += now.saturating_sub(std::mem::replace(before, now));
                }
                [now.rx_bytes, now.tx_bytes] = total;
                now.direct = u32::try_from(status.peers_connected).unwrap_or(u32::MAX);
                counted = Some(Instant::now());
            }
            health.send_if_modified(|known| std::mem::replace(known, now.clone()) != now);
            sleep(FAULTS).await;
        }
    }

    /// The node that this gateway is. The first time, it offers its key to a controller, until one
    /// takes it.
    async fn node(&self) -> Result<Uuid, StoreError> {
        if let Ok(node) = self.listed.borrow().node_id.parse() {
            return Ok(node);
        }
        let urls = self.common.urls()?;
        let mut backoff = Backoff::new(urls.len());
        for url in urls.iter().cycle() {
            match self.offer_key(url).await {
                Ok(node) => {
                    let node_id = node.to_string();
                    let listed = VRouterGateway { node_id, ..self.listed.borrow().clone() };
                    self.listed_set(listed)?;
                    return Ok(node);
                }
                Err(error) => {
                    tracing::warn!(%url, cvlan = %self.name(), "the gateway's key: {error}");
                    let wait = if error.is_final() { Backoff::wait_long() } else { backoff.wait() };
                    sleep(wait).await;
                }
            }
        }
        Err(StoreError::Damaged("no controller URL"))
    }

    async fn offer_key(&self, url: &ControllerUrl) -> Result<Uuid, ControllerError> {
        let malformed = |what: &str| ControllerError::Answer(what.to_owned());
        let (controller, tenant) = (&self.common.controller, self.listed.borrow().tenant.clone());
        let discovered = discover(controller, url, &tenant).await?;
        let challenge = discovered.challenge_key();
        let challenge = challenge.ok_or_else(|| malformed("discovery without a challenge key"))?;
        let shared = self.key.diffie_hellman(&PublicKey::from(challenge)).to_bytes();
        let public = PublicKey::from(&self.key).to_bytes();
        let (vrouter, cvlan) = (VRouterId(self.common.id), CvlanId(self.cvlan));
        let request = GatewayKeyRequest {
            wg_public_key: BASE64.encode(public),
            proof: BASE64.encode(key_proof_make(&shared, vrouter, cvlan, &public)),
        };
        let body = serde_json::to_vec(&request).map_err(|error| malformed(&error.to_string()))?;
        let path = format!("/vrouter/gateways/{}/key", self.cvlan);
        Ok(controller.post::<KeyAnswer>(url, &path, body).await?.node_id)
    }
}

impl Sink for Gateway {
    fn checkpoint(&self) -> Result<Option<Checkpoint>, StoreError> {
        Ok(self.store.borrow().position()?.checkpoint)
    }

    fn own(&self) -> Result<Option<v1::Self_>, StoreError> {
        Ok(self.store.borrow().position()?.own)
    }

    fn learns(&self) -> bool {
        self.store.borrow().learns()
    }

    fn peer(&self, id: &Uuid) -> Result<Option<v1::Peer>, StoreError> {
        self.store.borrow().peer(id)
    }

    fn apply_effect(&self, effect: Effect) -> Result<(), StoreError> {
        self.store.borrow_mut().apply_effect(&effect)?;
        self.queue.add(effect);
        Ok(())
    }

    fn controllers(&self, urls: &[String]) -> Result<(), StoreError> {
        self.common.controllers_learn(urls)
    }

    fn authorities(&self, pins: &v1::CaPins) -> Result<(), StoreError> {
        self.common.store.borrow_mut().authorities_learn(pins)
    }

    /// A gateway is reachable, and needs no relay.
    fn relays(&self, _: v1::Relays) {}

    fn wipe(&self) -> Result<(), StoreError> {
        self.store.borrow_mut().wipe()?;
        self.queue.all_again();
        Ok(())
    }
}
