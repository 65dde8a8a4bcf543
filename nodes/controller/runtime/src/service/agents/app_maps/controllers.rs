//! Describes the controllers to an app: as its relays, and as the addresses that it dials after a failure.

use crate::base::urls::{host_of, is_local};
use crate::service::App;
use cvlan_apps::response::{
    ControlDialPlan, ControlIpCandidate, DerpHomeParams, DerpMap, DerpNode, DerpRegion,
};
use cvlan_core::State;
use cvlan_core::id::{CvlanId, MemberId};
use cvlan_relay::derp::{LocatedUrls, Region, RegionNode, region, regions};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use url::Url;

/// Interval for checking the voters' URLs.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const RESOLVE_INTERVAL: Duration = Duration::from_secs(60);
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(5);
/// An app asks DNS once all candidates have failed or timed out.
const DIAL_TIMEOUT_S: u32 = 5;
/// Maximum number of addresses in a dial plan.
const CANDIDATES_MAX: usize = 16;
/// An app multiplies its round trips by this, and changes its home only for a gain of 10 ms. That
/// becomes 2.5 ms. The gain must also be a third, which prevents flapping.
const REGION_SCORE: u8 = 4;

/// `login_server` is the `HOST[:PORT]` by which the app knows the cluster.
/// `home` is the region that it has last reported.
pub fn derp_map(
    app: &App,
    state: &State,
    cvlan: CvlanId,
    login_server: &str,
    home: Option<u16>,
) -> DerpMap {
    let mut nodes = region(cvlan, login_server, state.node_urls(), state.api_urls());
    // An app takes the first relay that accepts TCP, so only its map can move it off a stalled one.
    let avoided = app.relay.avoided_members();
    nodes.sort_by_cached_key(|node| is_avoided(node, state, &avoided));
    let regions = regions(nodes, &located_urls(app, state), home);
    let region_score = regions.keys().map(|id| (*id, REGION_SCORE)).collect();
    DerpMap {
        home_params: (regions.len() > 1).then_some(DerpHomeParams { region_score }),
        regions: regions.into_iter().map(|(id, region)| (id, derp_region(id, region))).collect(),
        omit_default_regions: true,
    }
}

/// Returns true if the entry may lead to one of these cluster members.
fn is_avoided(node: &RegionNode, state: &State, avoided: &[u64]) -> bool {
    let members = avoided.iter().filter_map(|id| state.members.get(&MemberId(*id)));
    members.flat_map(|it| it.api_urls.iter().chain(it.node_urls.iter())).any(|url| node.is_at(url))
}

fn located_urls(app: &App, state: &State) -> Vec<LocatedUrls> {
    let located = app.relay.locations().into_iter().map(|(name, location)| {
        let members = location.members.iter().filter_map(|id| state.members.get(&MemberId(*id)));
        let urls = members.flat_map(|member| member.api_urls.iter().chain(member.node_urls.iter()));
        LocatedUrls { name, generation: location.generation, urls: urls.cloned().collect() }
    });
    located.collect()
}

fn derp_region(region_id: u16, Region { location, nodes }: Region) -> DerpRegion {
    let name_or =
        |default: &str| if location.is_empty() { default.to_owned() } else { location.clone() };
    DerpRegion {
        region_id,
        region_code: name_or("cvlan"),
        region_name: name_or("CVLAN controllers"),
        nodes: nodes.into_iter().map(|node| derp_node(region_id, node)).collect(),
    }
}

/// Renames the relays while voters are silent. An app reconnects when its region changes; by itself, it
/// would stay at a dead relay for 120 s.
pub fn mark_silent_voters(app: &App, mut map: DerpMap) -> DerpMap {
    let count = app.app_maps.silent_voters.lock().len();
    if count > 0 {
        for node in map.regions.values_mut().flat_map(|region| &mut region.nodes) {
            node.name = format!("{}-{count}", node.name);
        }
    }
    map
}

fn derp_node(region_id: u16, node: RegionNode) -> DerpNode {
    let address = |is_family: fn(&IpAddr) -> bool| {
        node.ip.map(|ip| if is_family(&ip) { ip.to_string() } else { "none".to_owned() })
    };

    DerpNode {
        region_id,
        ipv4: address(IpAddr::is_ipv4),
        ipv6: address(IpAddr::is_ipv6),
        derp_port: node.derp_port,
        stun_port: node.stun_port.map_or(-1, i32::from),
        stun_only: node.derp_port.is_none(),
        name: node.name,
        host_name: node.host,
    }
}

/// The URLs of the voters' listeners; none for a single voter, which DNS finds as well.
fn voter_urls(app: &App) -> Vec<String> {
    let head = app.log.head();
    let voters: BTreeSet<_> = head.members.voters.iter().flatten().collect();
    if voters.len() < 2 {
        return Vec::new();
    }

    let members = voters.into_iter().filter_map(|id| head.state.members.get(&MemberId(*id)));
    let urls = members.flat_map(|member| member.api_urls.iter().chain(member.node_urls.iter()));
    urls.filter(|url| !is_local(url)).cloned().collect()
}

fn port_of(url: &str) -> Option<u16> {
    Url::parse(url).ok()?.port_or_known_default()
}

/// A plan has no ports, so it lists the voters that advertise the login server's port. One address, chosen by the
/// node's `number`, starts a second before the others. That spreads the apps over the controllers.
pub fn dial_plan(app: &App, login_server: &str, number: u64) -> ControlDialPlan {
    let port = port_of(&format!("https://{login_server}"));
    let urls = voter_urls(app);
    let hosts = urls.iter().filter(|url| port_of(url) == port).filter_map(|url| host_of(url));

    let resolved = app.app_maps.controllers.borrow();
    let addresses: BTreeSet<IpAddr> =
        hosts.filter_map(|host| resolved.get(&host)).flatten().copied().collect();
    let first = (number as usize).checked_rem(addresses.len().min(CANDIDATES_MAX));

    let candidate = |(index, ip)| ControlIpCandidate {
        ip,
        dial_start_delay_sec: u32::from(Some(index) != first),
        dial_timeout_sec: DIAL_TIMEOUT_S,
    };
    ControlDialPlan {
        candidates: addresses.into_iter().take(CANDIDATES_MAX).enumerate().map(candidate).collect(),
    }
}

/// Keeps the addresses of the voters current. Runs until dropped.
pub(super) async fn resolve_names(app: &App) {
    loop {
        let urls = voter_urls(app);
        let hosts: BTreeSet<String> = urls.iter().filter_map(|url| host_of(url)).collect();

        let mut resolved = BTreeMap::new();
        for host in hosts {
            let last_known = app.app_maps.controllers.borrow().get(&host).cloned();
            let addresses = resolve(&host).await.or(last_known);
            resolved.insert(host, addresses.unwrap_or_default());
        }
        app.app_maps
            .controllers
            .send_if_modified(|known| std::mem::replace(known, resolved) != *known);

        let resolved_at = Instant::now();
        while resolved_at.elapsed() < RESOLVE_INTERVAL && voter_urls(app) == urls {
            sleep(CHECK_INTERVAL).await;
        }
    }
}

/// A host often resolves its own name to loopback, which is of no use to an app.
async fn resolve(host: &str) -> Option<Vec<IpAddr>> {
    let found = timeout(RESOLVE_TIMEOUT, tokio::net::lookup_host((host, 0))).await.ok()?.ok()?;
    let addresses: BTreeSet<_> = found.map(|it| it.ip()).filter(|ip| !ip.is_loopback()).collect();
    Some(addresses.into_iter().collect())
}
