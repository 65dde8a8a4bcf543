//! What carries the packets of one gateway.

use cvlan_link::network_map::SharedMap;
use cvlan_proto::v1::VRouterSite;
use cvlan_tunnel::{
    Config, DropReason, Filter, FilterReport, HubPlace, Patch, PeerStats, PrefixTable, PublicKey,
    TunnelError,
};
use ipnet::IpNet;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::future::Future;
use std::rc::Rc;
use std::sync::Arc;

/// What a gateway reaches beyond its peers. Only VPP does.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExternalNetworks {
    /// By IPsec.
    pub sites: Vec<VRouterSite>,
    /// Networks that VPP's main table leads to.
    pub networks: Vec<IpNet>,
}

/// The data plane of one gateway: it is told what there is to be, and does what that takes.
pub trait GatewayPlane {
    /// Brings the gateway to this state, touching only peers that differ; brings it up where it is
    /// down. After an error it may be partly there: the next call goes on from where it is.
    fn configure(&mut self, desired: &Config) -> impl Future<Output = Result<(), TunnelError>>;

    /// Changes the state of a running gateway.
    fn patch(&mut self, patch: &Patch) -> impl Future<Output = Result<(), TunnelError>>;

    /// The source of the gateway's DNS answers and exit nodes. The caller keeps it up to date.
    fn network_map(&self) -> &SharedMap;

    /// Returns true if the data plane can send the packets of devices to exit nodes.
    fn supports_exit_nodes(&self) -> bool {
        false
    }

    /// By what packets between peers are judged; `None`: all pass. False if the data plane cannot judge them.
    fn filter_set(&mut self, filter: Option<Arc<Filter>>) -> bool {
        filter.is_none_or(|filter| !filter.has_rules())
    }

    /// Sets all prefixes of the CVLAN. A prefix without a router is a reject route.
    fn prefixes_set(&mut self, _prefixes: PrefixTable) {}

    /// What the filter has done so far.
    fn filter_report(&self) -> FilterReport {
        FilterReport::default()
    }

    /// The packets discarded since the gateway came up, by reason. VPP keeps its own counters.
    fn drops(&self) -> Vec<(DropReason, u64)> {
        Vec::new()
    }

    /// What the gateway is to reach beyond its peers, from the next [`GatewayPlane::configure`] on.
    fn external_networks_set(&mut self, _networks: ExternalNetworks) {}

    /// Where the gateway is, every few seconds.
    fn place_set(&mut self, _place: HubPlace) {}

    /// The ids of the sites whose tunnels are up.
    fn sites_connected(&self) -> BTreeSet<String> {
        BTreeSet::new()
    }

    /// Calls these peers, so that those who know an older session begin a new one at once.
    fn call(&self, peers: &[PublicKey]) -> impl Future<Output = ()>;

    /// The same for a gateway that has been up for some time: peers may have gone to another vrouter.
    fn call_again(&self, peers: &[PublicKey]) -> impl Future<Output = ()> {
        self.call(peers)
    }

    /// How the peers are doing, ordered by key.
    fn stats(&mut self) -> impl Future<Output = Vec<PeerStats>>;

    /// Returns once the gateway has failed, and has to be taken down and configured again.
    fn failed(&mut self) -> impl Future<Output = ()>;

    /// Takes the gateway down: no socket, no peer.
    fn down(&mut self) -> impl Future<Output = ()>;
}

/// A gateway's data plane that keeps its newest [`PeerStats`] for tools.
pub(crate) struct Watched<G> {
    pub plane: G,
    pub stats: Rc<RefCell<Vec<PeerStats>>>,
}

impl<G: GatewayPlane> GatewayPlane for Watched<G> {
    async fn configure(&mut self, desired: &Config) -> Result<(), TunnelError> {
        self.plane.configure(desired).await
    }

    async fn patch(&mut self, patch: &Patch) -> Result<(), TunnelError> {
        self.plane.patch(patch).await
    }

    fn network_map(&self) -> &SharedMap {
        self.plane.network_map()
    }

    fn supports_exit_nodes(&self) -> bool {
        self.plane.supports_exit_nodes()
    }

    fn filter_set(&mut self, filter: Option<Arc<Filter>>) -> bool {
        self.plane.filter_set(filter)
    }

    fn prefixes_set(&mut self, prefixes: PrefixTable) {
        self.plane.prefixes_set(prefixes);
    }

    fn filter_report(&self) -> FilterReport {
        self.plane.filter_report()
    }

    fn drops(&self) -> Vec<(DropReason, u64)> {
        self.plane.drops()
    }

    fn external_networks_set(&mut self, networks: ExternalNetworks) {
        self.plane.external_networks_set(networks);
    }

    fn place_set(&mut self, place: HubPlace) {
        self.plane.place_set(place);
    }

    fn sites_connected(&self) -> BTreeSet<String> {
        self.plane.sites_connected()
    }

    async fn call(&self, peers: &[PublicKey]) {
        self.plane.call(peers).await;
    }

    async fn call_again(&self, peers: &[PublicKey]) {
        self.plane.call_again(peers).await;
    }

    async fn stats(&mut self) -> Vec<PeerStats> {
        let stats = self.plane.stats().await;
        self.stats.replace(stats.clone());
        stats
    }

    async fn failed(&mut self) {
        self.plane.failed().await;
    }

    async fn down(&mut self) {
        self.plane.down().await;
    }
}
