//! The data plane interface of one gateway.

use cvlan_link::network_map::SharedMap;
use cvlan_proto::v1::VRouterSite;
use cvlan_tunnel::{
    Config, DropReason, Filter, FilterReport, HubEndpoints, Patch, PeerStats, PrefixTable,
    PublicKey, TunnelError,
};
use ipnet::IpNet;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::future::Future;
use std::rc::Rc;
use std::sync::Arc;

/// Networks that a gateway reaches beyond its peers. Only VPP supports them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExternalNetworks {
    /// Reached over IPsec.
    pub sites: Vec<VRouterSite>,
    /// Networks reached through VPP's main table.
    pub networks: Vec<IpNet>,
}

/// The data plane of one gateway. It is given the desired state and converges to it.
pub trait GatewayPlane {
    /// Converges to this state, touching only peers that differ, and brings the gateway up if it is
    /// down. After an error the state may be partial; the next call continues from there.
    fn configure(&mut self, desired: &Config) -> impl Future<Output = Result<(), TunnelError>>;

    /// Changes the state of a running gateway.
    fn patch(&mut self, patch: &Patch) -> impl Future<Output = Result<(), TunnelError>>;

    /// The source of the gateway's DNS answers and exit nodes. The caller keeps it up to date.
    fn network_map(&self) -> &SharedMap;

    /// As [`cvlan_dns::Server::check_servers`].
    fn check_dns_servers(&self) -> Vec<String> {
        Vec::new()
    }

    /// Returns true if the data plane can send the packets of devices to exit nodes.
    fn supports_exit_nodes(&self) -> bool {
        false
    }

    /// Sets the filter for packets between peers; `None` allows all.
    fn set_filter(&mut self, filter: Option<Arc<Filter>>);

    /// Returns true if the last filter takes effect only with the next configuration or patch.
    fn has_pending_filter(&self) -> bool {
        false
    }

    /// Sets all prefixes of the CVLAN. A prefix without a router is a reject route.
    fn set_prefixes(&mut self, _prefixes: PrefixTable) {}

    /// Returns the filter's statistics.
    fn filter_report(&self) -> FilterReport {
        FilterReport::default()
    }

    /// Returns the packets dropped since the gateway came up, by reason. VPP keeps its own
    /// counters.
    fn drops(&self) -> Vec<(DropReason, u64)> {
        Vec::new()
    }

    /// Sets the networks to reach beyond the peers. They take effect at the next
    /// [`GatewayPlane::configure`].
    fn set_external_networks(&mut self, _networks: ExternalNetworks) {}

    /// Updates the gateway's location. Called every few seconds.
    fn set_location(&mut self, _location: HubEndpoints) {}

    /// The ids of the sites whose tunnels are up.
    fn sites_connected(&self) -> BTreeSet<String> {
        BTreeSet::new()
    }

    /// Initiates handshakes with these peers, so that stale sessions are replaced immediately.
    fn initiate_handshakes(&self, peers: &[PublicKey]) -> impl Future<Output = ()>;

    /// Initiates handshakes again on a running gateway, whose peers may have moved to another
    /// vrouter.
    fn reinitiate_handshakes(&self, peers: &[PublicKey]) -> impl Future<Output = ()> {
        self.initiate_handshakes(peers)
    }

    /// Returns peer statistics, ordered by key.
    fn stats(&mut self) -> impl Future<Output = Vec<PeerStats>>;

    /// Returns once the gateway has failed and must be taken down and reconfigured.
    fn failed(&mut self) -> impl Future<Output = ()>;

    /// Takes the gateway down, closing its socket and removing its peers.
    fn down(&mut self) -> impl Future<Output = ()>;
}

/// Wraps a gateway's data plane, and caches its latest [`PeerStats`] for local tools.
pub(crate) struct StatsCache<G> {
    pub plane: G,
    pub stats: Rc<RefCell<Vec<PeerStats>>>,
}

impl<G: GatewayPlane> GatewayPlane for StatsCache<G> {
    async fn configure(&mut self, desired: &Config) -> Result<(), TunnelError> {
        self.plane.configure(desired).await
    }

    async fn patch(&mut self, patch: &Patch) -> Result<(), TunnelError> {
        self.plane.patch(patch).await
    }

    fn network_map(&self) -> &SharedMap {
        self.plane.network_map()
    }

    fn check_dns_servers(&self) -> Vec<String> {
        self.plane.check_dns_servers()
    }

    fn supports_exit_nodes(&self) -> bool {
        self.plane.supports_exit_nodes()
    }

    fn set_filter(&mut self, filter: Option<Arc<Filter>>) {
        self.plane.set_filter(filter);
    }

    fn has_pending_filter(&self) -> bool {
        self.plane.has_pending_filter()
    }

    fn set_prefixes(&mut self, prefixes: PrefixTable) {
        self.plane.set_prefixes(prefixes);
    }

    fn filter_report(&self) -> FilterReport {
        self.plane.filter_report()
    }

    fn drops(&self) -> Vec<(DropReason, u64)> {
        self.plane.drops()
    }

    fn set_external_networks(&mut self, networks: ExternalNetworks) {
        self.plane.set_external_networks(networks);
    }

    fn set_location(&mut self, location: HubEndpoints) {
        self.plane.set_location(location);
    }

    fn sites_connected(&self) -> BTreeSet<String> {
        self.plane.sites_connected()
    }

    async fn initiate_handshakes(&self, peers: &[PublicKey]) {
        self.plane.initiate_handshakes(peers).await;
    }

    async fn reinitiate_handshakes(&self, peers: &[PublicKey]) {
        self.plane.reinitiate_handshakes(peers).await;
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
