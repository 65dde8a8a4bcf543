//! Divides an app's relays into one DERP region for each location. No I/O.
//!
//! An app measures the first entries of each region, and makes the nearest region its home. Every
//! region ends with the relays of all other locations. An app thus fails over by itself, although
//! it changes its home only while it has a map stream.

use super::region::RegionNode;
use std::collections::BTreeMap;
use std::ops::Range;

/// The region of a cluster in one location.
const SINGLE_ID: u16 = 1;
/// The regions of locations. Tailscale and Headscale use lower ids, which a moved app may still report.
const LOCATION_IDS: Range<u16> = 1_000..10_000;
/// An app sends a STUN request and its retries to this many entries in turn.
const STUN_ATTEMPTS: usize = 3;

/// The URLs that the controllers of one location advertise.
pub struct LocatedUrls {
    pub name: String,
    /// A change renames the region's entries. Its apps then reconnect, which is their only failback.
    pub generation: u64,
    pub urls: Vec<String>,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Region {
    /// Empty for the only region, and for the controllers without a location.
    pub location: String,
    pub nodes: Vec<RegionNode>,
}

/// Returns at least one region. `home` is the region that the app has last reported.
pub fn regions(
    nodes: Vec<RegionNode>,
    locations: &[LocatedUrls],
    home: Option<u16>,
) -> BTreeMap<u16, Region> {
    let mut regions = BTreeMap::new();
    for location in locations {
        let free_id = candidate_ids(&location.name).find(|id| !regions.contains_key(id));
        if let Some((id, region)) = free_id.zip(region_of(location, locations, &nodes)) {
            regions.insert(id, region);
        }
    }
    if regions.len() < 2 {
        regions = BTreeMap::from([(SINGLE_ID, Region { location: String::new(), nodes })]);
    }

    // An app keeps a home that it has just used, even if the map lacks it, and then has no relay.
    if let Some(home) = home.filter(|id| *id == SINGLE_ID || LOCATION_IDS.contains(id))
        && !regions.contains_key(&home)
        && let Some((_, region)) = regions.pop_first()
    {
        regions.insert(home, region);
    }
    regions
}

/// An app remembers round trips by id, so an id follows from the name, at every controller.
fn candidate_ids(name: &str) -> impl Iterator<Item = u16> {
    let count = LOCATION_IDS.len();
    let hash = name.bytes().fold(0, |hash, byte| (hash * 31 + usize::from(byte)) % count);
    LOCATION_IDS.cycle().skip(hash).take(count)
}

/// Returns `None` if the location has no relay at a host of its own, as behind a shared load balancer.
fn region_of(location: &LocatedUrls, all: &[LocatedUrls], nodes: &[RegionNode]) -> Option<Region> {
    let is_local = |node: &&RegionNode| {
        let owners = all.iter().filter(|it| it.urls.iter().any(|url| node.is_at(url)));
        owners.map(|it| &it.name).eq([&location.name])
    };
    let (local, remote): (Vec<&RegionNode>, Vec<&RegionNode>) = nodes.iter().partition(is_local);
    if local.iter().all(|node| node.derp_port.is_none()) {
        return None;
    }

    // Without these, one lost request would make the app measure another location.
    let stun = local.iter().copied().filter(|node| node.stun_port.is_some());
    let stun = stun.cycle().take(STUN_ATTEMPTS);
    let mut nodes: Vec<_> =
        stun.map(|node| RegionNode { derp_port: None, ..node.clone() }).collect();
    nodes.extend(local.into_iter().chain(remote).cloned());

    for (index, node) in nodes.iter_mut().enumerate() {
        node.name = format!("{}.{index}.{:x}", location.name, location.generation);
    }
    Some(Region { location: location.name.clone(), nodes })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::derp::region;
    use cvlan_base::id::CvlanId;
    use std::collections::BTreeSet;

    const TWO: [(&str, &str); 2] = [("a", "192.0.2.1"), ("b", "192.0.2.2")];

    /// Takes the name and the host of each location. Also returns the undivided entries.
    fn divide(
        login_server: &str,
        hosts: &[(&str, &str)],
        home: Option<u16>,
    ) -> (BTreeMap<u16, Region>, Vec<RegionNode>) {
        let locations = hosts.iter().map(|&(name, host)| LocatedUrls {
            name: name.to_owned(),
            generation: 7,
            urls: vec![format!("https://{host}:8444")],
        });
        let locations: Vec<_> = locations.collect();
        let urls = locations.iter().flat_map(|it| it.urls.clone()).collect();
        let nodes = region(CvlanId::default(), login_server, urls, Vec::new());
        (regions(nodes.clone(), &locations, home), nodes)
    }

    #[test]
    fn one_location_or_one_load_balancer_is_one_region() {
        for (login_server, hosts) in [
            ("a.test:8444", &[("a", "a.test")][..]),
            ("lb.test:8444", &[("a", "lb.test"), ("b", "lb.test")]),
            ("lb.test", &[("a", "a.test"), ("b", "b.test")]),
        ] {
            let (found, nodes) = divide(login_server, hosts, None);
            assert_eq!(found, BTreeMap::from([(1, Region { location: String::new(), nodes })]));
        }
    }

    #[test]
    fn a_region_begins_with_its_location_and_has_all_relays() {
        for login_server in ["192.0.2.1:8444", "vpn.test"] {
            let (found, undivided) = divide(login_server, &TWO, None);
            assert_eq!(found.len(), 2);

            let mut names = BTreeSet::new();
            for (Region { location, nodes }, (name, host)) in found.values().zip(TWO) {
                let ip: Option<std::net::IpAddr> = host.parse().ok();
                assert_eq!(location, name);
                assert!(
                    nodes[..STUN_ATTEMPTS].iter().all(|it| it.ip == ip && it.stun_port.is_some())
                );
                assert_eq!(nodes.iter().find(|it| it.derp_port.is_some()).unwrap().ip, ip);
                assert_eq!(nodes.len(), STUN_ATTEMPTS + undivided.len());
                assert!(nodes.iter().all(|it| names.insert(it.name.clone())));
            }
        }
    }

    #[test]
    fn ids_are_stable_and_include_the_home() {
        for (hosts, home, expected) in [
            (&TWO[..], None, &[1097_u16, 1098][..]),
            (&TWO[..], Some(1098), &[1097, 1098][..]),
            (&TWO[..], Some(1), &[1, 1098][..]),
            (&TWO[..1], Some(1098), &[1098][..]),
            (&TWO[..1], Some(999), &[1][..]),
            // These names have the same hash.
            (&[("an", "a.test"), ("c0", "b.test")][..], None, &[4117, 4118][..]),
        ] {
            assert_eq!(Vec::from_iter(divide("", hosts, home).0.into_keys()), expected);
        }
    }
}
