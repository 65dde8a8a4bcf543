//! Handles the queries of `vrouterctl`.

use crate::common::Common;
use crate::gateways::RunningGateways;
use crate::show::{GatewayView, List, PeerView, RouteView};
use crate::status::{Query, Show, Status};
use crate::vpp::Vpp;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cvlan_link::local::{Reply, Request};
use cvlan_link::networks;
use cvlan_link::store::StoreError;
use cvlan_proto::v1;
use cvlan_tunnel::PublicKey;
use cvlan_vpp_plan::{FIRST_NUMBER, Number, Step};
use serde::Serialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::rc::Rc;

/// The state that tools can query.
pub(crate) struct Tools {
    pub common: Rc<Common>,
    pub running: RunningGateways,
    pub vpp: Option<Vpp>,
}

/// Display names.
#[derive(Default)]
struct Names {
    /// TENANT/CVLAN by UDP port.
    cvlans: BTreeMap<u16, String>,
    peers: BTreeMap<PublicKey, String>,
}

impl Tools {
    /// Handles a request from `vrouterctl`.
    pub async fn reply(&self, request: Request) -> Reply {
        let Request::Query(query) = request else { return Reply::unknown() };
        let Ok(query) = serde_json::from_str(&query) else { return Reply::unknown() };
        match self.handle_query(query).await {
            Ok(json) => Reply::Response(json),
            Err(detail) => Reply::error("failed", detail),
        }
    }

    /// Returns the result as JSON, or an error message.
    async fn handle_query(&self, query: Query) -> Result<String, String> {
        match query {
            Query::Status => json(&self.status()),
            Query::Show(Show::Sync) => json(&self.sync()),
            Query::Show(Show::Tunnels) => json(&self.tunnels()),
            Query::Show(what) => {
                let names = self.names().map_err(|error| error.to_string())?;
                let gateways = match &self.vpp {
                    Some(vpp) => vpp.read_gateways().await?,
                    None => self.software_gateways().map_err(|error| error.to_string())?,
                };
                json(&names.list(what, &gateways))
            }
            Query::Diff => json(&self.diff().await?),
            Query::Resync => json(&self.resync().await?),
        }
    }

    fn status(&self) -> Status {
        let mut status = self.common.status();
        status.data_plane = "software".to_owned();
        let Some(vpp) = &self.vpp else { return status };
        let vpp_status = vpp.status();
        status.data_plane = format!("VPP {}", vpp_status.version).trim_end().to_owned();
        for gateway in &mut status.gateways {
            let [rx, tx] = vpp_status.bytes.get(&gateway.port).copied().unwrap_or_default();
            (gateway.rx_bytes, gateway.tx_bytes) = (rx, tx);
            if let Some(rejection) = vpp_status.rejected.get(&gateway.port) {
                gateway.error.clone_from(rejection);
            }
        }
        status.data_plane_error = vpp_status.error;
        status
    }

    /// Lists each gateway's checkpoint, and whether its data plane is in sync.
    fn sync(&self) -> List {
        let mut list = List::new(&["cvlan", "checkpoint", "controller", "dataPlane"]);
        let status = self.status();
        for gateway in &status.gateways {
            let errors = [&status.data_plane_error, &gateway.error];
            let error = errors.into_iter().find(|error| !error.is_empty());
            list.push([
                json!(format!("{}/{}", gateway.tenant, gateway.cvlan)),
                json!(gateway.checkpoint),
                json!(if gateway.connected { "connected" } else { "not responding" }),
                json!(error.map_or("as it should be", String::as_str)),
            ]);
        }
        let compared = self.vpp.as_ref().and_then(|vpp| vpp.status().last_reconciled);
        if let Some((at, calls)) = compared {
            let ago = at.elapsed().as_secs();
            list.note = format!(
                "vrouterd last reconciled VPP with the desired state {ago} s ago, with {calls} \
                 API calls."
            );
        }
        list
    }

    /// Tunnels to sites.
    fn tunnels(&self) -> List {
        let mut list = List::new(&["cvlan", "site", "router", "network", "connected", "error"]);
        let no_tunnel = self.vpp.as_ref().map(|vpp| vpp.status().no_tunnel).unwrap_or_default();
        for listed in self.running.borrow().values() {
            let Some(gateway) = listed.gateway.upgrade() else { continue };
            for (site, is_connected) in gateway.sites() {
                list.push([
                    json!(gateway.name()),
                    json!(site.name),
                    json!(site.remote),
                    json!(site.network),
                    json!(is_connected),
                    json!(no_tunnel.get(&site.site_id)),
                ]);
            }
        }
        if list.rows.is_empty() {
            list.note = "No tunnels; create one with `cvlanctl site add`.".to_owned();
        }
        list
    }

    async fn diff(&self) -> Result<List, String> {
        let mut list = List::new(&["cvlan", "change", "what"]);
        let Some(vpp) = &self.vpp else {
            list.note =
                "The software data plane runs inside vrouterd, so it has no separate state to \
                 compare."
                    .to_owned();
            return Ok(list);
        };
        let steps = vpp.compare().await?;
        let names = self.names().map_err(|error| error.to_string())?;
        let first_port = self.common.endpoint.port;
        for step in &steps {
            let (number, change, what) = names.step(step);
            let port = u16::try_from(number).ok().and_then(|n| first_port.checked_add(n));
            let cvlan = port.map_or_else(|| format!("number {number}"), |port| names.cvlan(port));
            list.push([json!(cvlan), json!(change), json!(what)]);
        }
        list.note = match steps.len() {
            0 => "VPP matches the desired state.".to_owned(),
            _ => "VPP differs from the desired state; `vrouterctl resync` applies these changes."
                .to_owned(),
        };
        Ok(list)
    }

    /// Reapplies the full configuration to the data planes of all gateways.
    async fn resync(&self) -> Result<List, String> {
        let mut list = List::new(&["gateways", "changes"]);
        let gateways = self.running.borrow().len();
        for listed in self.running.borrow().values() {
            if let Some(gateway) = listed.gateway.upgrade() {
                gateway.reconfigure();
            }
        }
        let changes = match &self.vpp {
            Some(vpp) => json!(vpp.resync().await?),
            None => Value::Null,
        };
        list.push([json!(gateways), changes]);
        Ok(list)
    }

    fn names(&self) -> Result<Names, StoreError> {
        let mut names = Names::default();
        for gateway in self.common.gateways.borrow().values() {
            names.cvlans.insert(gateway.port, format!("{}/{}", gateway.tenant, gateway.cvlan));
        }
        for listed in self.running.borrow().values() {
            let Some(gateway) = listed.gateway.upgrade() else { continue };
            let peers = gateway.store.borrow().peers()?;
            names.peers.extend(peers.into_iter().map(|peer| (key_of(&peer), peer.name)));
        }
        Ok(names)
    }

    /// The gateways of the software data plane.
    fn software_gateways(&self) -> Result<Vec<GatewayView>, StoreError> {
        let mut views = Vec::new();
        for (cvlan, listed) in self.running.borrow().iter() {
            let Some(gateway) = listed.gateway.upgrade() else { continue };
            let Some(status) = self.common.gateways.borrow().get(cvlan).cloned() else { continue };
            let store = gateway.store.borrow();
            let own = store.position()?.own.map(|own| own.addresses).unwrap_or_default();
            let stats = listed.stats.borrow();
            let (mut peers, mut routes) = (Vec::new(), Vec::new());
            for peer in store.peers()? {
                let public_key = key_of(&peer);
                let networks: Vec<String> =
                    networks::routed_subnets(&peer).iter().map(ToString::to_string).collect();
                let found = stats.iter().find(|stat| stat.public_key == public_key);
                let addresses: Vec<String> = [peer.ipv4, peer.ipv6]
                    .into_iter()
                    .filter(|address| !address.is_empty())
                    .map(|address| {
                        format!("{address}/{}", if address.contains(':') { 128 } else { 32 })
                    })
                    .collect();
                routes.extend(addresses.iter().chain(&networks).map(|prefix| RouteView {
                    prefix: prefix.clone(),
                    public_key: Some(public_key),
                }));
                peers.push(PeerView {
                    public_key,
                    addresses,
                    endpoint: found.and_then(|found| found.endpoint),
                    session: found.and_then(|found| found.last_handshake),
                });
            }
            views.push(GatewayView {
                port: status.port,
                interface: String::new(),
                is_up: status.error.is_empty() && !own.is_empty(),
                addresses: own,
                peers,
                routes,
                rx_bytes: status.rx_bytes,
                tx_bytes: status.tx_bytes,
            });
        }
        Ok(views)
    }
}

impl Names {
    fn cvlan(&self, port: u16) -> String {
        self.cvlans.get(&port).cloned().unwrap_or_else(|| format!("port {port}"))
    }

    fn peer(&self, key: &PublicKey) -> String {
        let name = self.peers.get(key).filter(|name| !name.is_empty());
        name.cloned().unwrap_or_else(|| BASE64.encode(key))
    }

    fn list(&self, what: Show, gateways: &[GatewayView]) -> List {
        let mut list = List::new(match what {
            Show::Interfaces => &["cvlan", "port", "interface", "up", "addresses", "peers"],
            Show::Peers => &["cvlan", "peer", "addresses", "endpoint", "sessionSeconds"],
            Show::Routes => &["cvlan", "prefix", "peer"],
            Show::Stats | Show::Sync | Show::Tunnels => {
                &["cvlan", "rxBytes", "txBytes", "peers", "peersConnected"]
            }
        });
        for gateway in gateways {
            let cvlan = json!(self.cvlan(gateway.port));
            match what {
                Show::Interfaces => {
                    let name = Some(&gateway.interface).filter(|name| !name.is_empty());
                    let (port, peers) = (gateway.port, gateway.peers.len());
                    let addresses = json!(gateway.addresses);
                    let is_up = json!(gateway.is_up);
                    list.push([cvlan, json!(port), json!(name), is_up, addresses, json!(peers)]);
                }
                Show::Peers => list.rows.extend(gateway.peers.iter().map(|peer| {
                    let (name, session) = (self.peer(&peer.public_key), peer.session);
                    let session = json!(session.map(|age| age.as_secs()));
                    let endpoint = json!(peer.endpoint);
                    vec![cvlan.clone(), json!(name), json!(peer.addresses), endpoint, session]
                })),
                Show::Routes => list.rows.extend(gateway.routes.iter().map(|route| {
                    let peer = route.public_key.map(|key| self.peer(&key));
                    vec![cvlan.clone(), json!(route.prefix), json!(peer)]
                })),
                Show::Stats | Show::Sync | Show::Tunnels => {
                    let connected = gateway.peers.iter().filter(|peer| peer.session.is_some());
                    let (rx, tx) = (json!(gateway.rx_bytes), json!(gateway.tx_bytes));
                    let (all, connected) = (json!(gateway.peers.len()), json!(connected.count()));
                    list.push([cvlan, rx, tx, all, connected]);
                }
            }
        }
        if list.rows.is_empty() {
            list.note = "No entries.".to_owned();
        }
        list
    }

    /// Returns the gateway number, the change and its object.
    fn step(&self, step: &Step) -> (Number, &'static str, String) {
        let family = |is_ip6: &bool| if *is_ip6 { "IPv6" } else { "IPv4" }.to_owned();
        let interface = |number: &Number| format!("wg{}", FIRST_NUMBER + number);
        match step {
            Step::RemoveRoute { number, prefix, .. } => {
                (*number, "remove route", prefix.to_string())
            }
            Step::AddRoute { number, prefix, .. } => (*number, "add route", prefix.to_string()),
            Step::RemovePeer { number, public_key } => {
                (*number, "remove peer", self.peer(public_key))
            }
            Step::AddPeer { number, public_key, .. } => {
                (*number, "add peer", self.peer(public_key))
            }
            Step::RemoveRange { number, prefix } => {
                (*number, "remove return route to", prefix.to_string())
            }
            Step::AddRange { number, prefix, .. } => {
                (*number, "add return route to", prefix.to_string())
            }
            Step::RemoveSite { number, remote } => (*number, "remove site", remote.to_string()),
            Step::AddSite { number, remote, .. } => (*number, "add site", remote.to_string()),
            Step::RemoveAddress { number, prefix } => {
                (*number, "remove address", prefix.to_string())
            }
            Step::AddAddress { number, prefix } => (*number, "add address", prefix.to_string()),
            Step::DeleteInterface { number } => (*number, "delete interface", interface(number)),
            Step::CreateInterface { number, .. } => {
                (*number, "create interface", interface(number))
            }
            Step::DeleteTable { number, is_ip6, .. } => (*number, "delete table", family(is_ip6)),
            Step::CreateTable { number, is_ip6, .. } => (*number, "create table", family(is_ip6)),
            Step::SetTable { number, is_ip6 } => (*number, "set table", family(is_ip6)),
            Step::CreateLoopback { number, loopback, .. } => {
                (*number, "create interface", format!("loop{}", loopback.instance(*number)))
            }
            Step::DeleteLoopback { number, loopback } => {
                (*number, "delete interface", format!("loop{}", loopback.instance(*number)))
            }
            Step::SetAcls { number, attachment, acls, .. } => {
                (*number, "set ACL", format!("{attachment}, {} entries", acls.entry_count()))
            }
            Step::RemoveAcls { number, attachment } => {
                (*number, "remove ACL", attachment.to_string())
            }
            Step::SetMtu { number, mtu } => (*number, "set MTU", mtu.to_string()),
            Step::SetMss { number, mss } => (*number, "set TCP segment size", mss.to_string()),
            Step::SetUp { number, is_up, .. } => {
                (*number, if *is_up { "switch on" } else { "switch off" }, interface(number))
            }
        }
    }
}

fn key_of(peer: &v1::Peer) -> PublicKey {
    peer.wg_public_key.as_slice().try_into().unwrap_or_default()
}

fn json(value: &impl Serialize) -> Result<String, String> {
    serde_json::to_string(value).map_err(|error| error.to_string())
}
