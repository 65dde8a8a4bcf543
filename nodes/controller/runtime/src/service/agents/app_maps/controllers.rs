//! Describes the controllers to an app: as its relays, and as the addresses that it dials after a failure.

use crate::base::urls::{host_of, is_local};
use crate::service::App;
use cvlan_apps::response::{
    ControlDialPlan, ControlIpCandidate, DerpHomeParams, DerpMap, DerpNode, DerpRegion,
};
use cvlan_core::State;
use cvlan_core::id::{CvlanId, MemberId};
use cvlan_core::net::internet::is_on_internet;
use cvlan_relay::derp::{LocatedUrls, Region, RegionNode, add_addresses, region, regions};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::{Duration, Instant};
use url::Url;

/// An app asks DNS once all candidates have failed or timed out.
const DIAL_TIMEOUT_S: u32 = 5;
/// Maximum number of addresses in a dial plan.
const CANDIDATES_MAX: usize = 16;
/// An app multiplies its round trips by this, and changes its home only for a gain of 10 ms. That
/// becomes 2.5 ms.
const REGION_SCORE: u8 = 4;
/// The gain must also be a third. But the app compares its home's last round trip with the others' best ones, so with equal
/// scores, jitter would move it back and forth. With this one, another region has to halve the round trip.
const HOME_SCORE: u8 = 3;
/// Maximum number of login names. An app may send any name.
const LOGIN_NAMES_MAX: usize = 64;
/// A login name is resolved for this long after an app has last used it.
const LOGIN_NAME_LIFETIME: Duration = Duration::from_secs(3_600);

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
    let mut regions = regions(nodes, &located_urls(app, state), home);
    for region in regions.values_mut() {
        add_addresses(&mut region.nodes, &app.app_maps.controllers.borrow());
    }
    let score = |id| if home == Some(id) { HOME_SCORE } else { REGION_SCORE };
    let region_score = regions.keys().map(|id| (*id, score(*id))).collect();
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

/// The addresses of a URL's host.
fn addresses_of(app: &App, url: &str) -> Vec<IpAddr> {
    let host = host_of(url).unwrap_or_default();
    let resolved = || app.app_maps.controllers.borrow().get(&host).cloned().unwrap_or_default();
    host.parse().map_or_else(|_| resolved(), |address| vec![address])
}

/// A plan has no ports, so it lists the voters that advertise the login server's port. One address, chosen by the
/// node's `number`, starts a second before the others. That spreads the apps over the controllers.
///
/// Without such voters, DNS has that lead over the login server's addresses, which may be outdated.
pub fn dial_plan(app: &App, login_server: &str, number: u64, is_proxied: bool) -> ControlDialPlan {
    let login_url = format!("https://{login_server}");
    let mut urls = voter_urls(app);
    // With the voters' addresses, the app would bypass the proxy and its health checks.
    urls.retain(|url| !is_proxied && port_of(url) == port_of(&login_url));
    let voters = BTreeSet::from_iter(urls.iter().flat_map(|url| addresses_of(app, url)));
    let mut addresses = Vec::from_iter(voters.iter().copied().take(CANDIDATES_MAX).map(Some));
    let first = (number as usize).checked_rem(addresses.len()).unwrap_or_default();

    let is_name = host_of(&login_url).is_some_and(|host| host.parse::<IpAddr>().is_err());
    let mut own = addresses_of(app, &login_url);
    own.retain(|address| is_name && !voters.contains(address));
    if addresses.is_empty() && !own.is_empty() {
        addresses.push(None);
    }
    addresses.extend(own.into_iter().map(Some));

    let candidate = |(index, ip)| ControlIpCandidate {
        ip,
        dial_start_delay_sec: u32::from(index != first),
        dial_timeout_sec: DIAL_TIMEOUT_S,
    };
    ControlDialPlan { candidates: addresses.into_iter().enumerate().map(candidate).collect() }
}

/// Records the name by which a connected app knows the cluster. That may be a reverse proxy that no setting names.
pub fn record_login_name(app: &App, login_server: &str) {
    let name = host_of(&format!("https://{login_server}"));
    let Some(name) = name.filter(|it| it.parse::<IpAddr>().is_err()) else { return };
    let mut names = app.app_maps.login_names.lock();
    if names.len() < LOGIN_NAMES_MAX || names.contains_key(&name) {
        names.insert(name, Instant::now());
    }
}

/// The login names that apps have used recently.
pub fn login_names(app: &App) -> Vec<String> {
    let mut names = app.app_maps.login_names.lock();
    names.retain(|_, used_at| used_at.elapsed() < LOGIN_NAME_LIFETIME);
    names.keys().cloned().collect()
}

/// Remembers the login server of an app on the internet, if its map has no relay with a public address.
pub fn check_public_address(app: &App, map: &DerpMap, login_server: &str, source: IpAddr) {
    let nodes = map.regions.values().flat_map(|region| &region.nodes).filter(|it| !it.stun_only);
    let addresses = nodes.flat_map(|node| node.ipv4.iter().chain(&node.ipv6));
    let has_public = addresses.filter_map(|it| it.parse().ok()).any(is_on_internet);
    let name = host_of(&format!("https://{login_server}"));
    let name = name.filter(|name| app.app_maps.controllers.borrow().contains_key(name));
    if !has_public && is_on_internet(source.to_canonical()) {
        app.app_maps.unresolved_names.lock().extend(name);
    }
}

/// A warning for each remembered name that still has no public address.
pub fn address_warnings(app: &App) -> Vec<String> {
    let resolved = app.app_maps.controllers.borrow().clone();
    let mut names = app.app_maps.unresolved_names.lock();
    names.retain(|name| {
        resolved.get(name).is_some_and(|all| !all.iter().any(|it| is_on_internet(*it)))
    });
    let warning = |name| {
        format!(
            "apps on the internet connect to {name}, but this controller finds no public address for \
             that name, so an app with an exit node or split DNS may lose its connection when it \
             changes networks; start each controller with --public-address {name}=ADDRESS"
        )
    };
    names.iter().map(warning).collect()
}
