//! Resolves the names of the controllers and of the vrouters, for the apps that cannot do that outside their tunnels.
//!
//! A host often maps its own name to loopback in `/etc/hosts`, so each name is also sent to the name servers.

use crate::service::resources::zone::dns_client::Resolver;
use cvlan_core::State;
use cvlan_core::net::internet::is_on_internet;
use cvlan_core::net::scope::AddressScope;
use cvlan_runtime::base::urls::{host_of, is_local};
use cvlan_runtime::service::App;
use cvlan_runtime::service::agents::app_maps::controllers::login_names;
use domain::base::iana::Rtype;
use futures_util::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::lookup_host;
use tokio::time::{Instant, sleep, timeout};

/// Interval for checking the set of names.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const LOOKUP_INTERVAL: Duration = Duration::from_secs(15);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// Apps keep an address for this long after its last answer. Each change reconnects them, and some names rotate their addresses.
const ADDRESS_LIFETIME: Duration = Duration::from_secs(3_600);
/// An address that has returned moves to the front at most this often, for the same reason.
const REORDER_INTERVAL: Duration = Duration::from_secs(600);
/// Maximum number of addresses of one name.
const ADDRESSES_MAX: usize = 16;

/// The addresses that a name has had, with the time of the last answer. An app stops at the first address that accepts
/// a connection, even if another server has it now, so the order matters.
#[derive(Default)]
struct RecentAddresses {
    seen: Vec<(IpAddr, Instant)>,
    reordered_at: Option<Instant>,
}

impl RecentAddresses {
    /// An empty answer expires nothing.
    fn record(&mut self, answer: &[IpAddr], now: Instant) {
        for address in answer.iter().rev() {
            match self.seen.iter_mut().find(|(known, _)| known == address) {
                Some((_, seen_at)) => *seen_at = now,
                None => self.seen.insert(0, (*address, now)),
            }
        }
        let is_outdated = |(address, _): &(IpAddr, Instant)| !answer.contains(address);
        if !self.seen.is_sorted_by_key(is_outdated)
            && self.reordered_at.is_none_or(|at| now - at >= REORDER_INTERVAL)
        {
            self.seen.sort_by_key(is_outdated);
            self.reordered_at = Some(now);
        }
        self.seen.retain(|(_, seen_at)| answer.is_empty() || now - *seen_at < ADDRESS_LIFETIME);
        self.seen.truncate(ADDRESSES_MAX);
    }

    fn addresses(&self) -> Vec<IpAddr> {
        self.seen.iter().map(|(address, _)| *address).collect()
    }
}

/// Runs until dropped.
pub async fn watch(app: Arc<App>) {
    let mut recent = BTreeMap::<String, RecentAddresses>::new();
    loop {
        let names = Names::of(&app);
        let for_apps = &names.controllers | &names.logins;
        let lookups = for_apps.union(&names.vrouters);
        let lookups = lookups.map(async |name| (name.clone(), resolve(&app, name).await));
        let answers = BTreeMap::from_iter(join_all(lookups).await);
        let resolved_at = Instant::now();

        recent.retain(|name, _| for_apps.contains(name));
        for (name, answer) in answers.iter().filter(|(name, _)| for_apps.contains(*name)) {
            let mut answer = answer.clone();
            // An app must not learn what this host's resolver knows of its private network.
            answer.retain(|it| names.controllers.contains(name) || is_on_internet(*it));
            recent.entry(name.clone()).or_default().record(&answer, resolved_at);
        }
        let addresses = recent.iter().map(|(name, it)| (name.clone(), it.addresses())).collect();
        app.app_maps
            .controllers
            .send_if_modified(|known| std::mem::replace(known, addresses) != *known);
        app.streams.vrouters.set_addresses(answers);

        loop {
            sleep(CHECK_INTERVAL).await;
            if resolved_at.elapsed() >= LOOKUP_INTERVAL || Names::of(&app) != names {
                break;
            }
        }
    }
}

#[derive(PartialEq)]
struct Names {
    /// Empty while no CVLAN has apps.
    controllers: BTreeSet<String>,
    vrouters: BTreeSet<String>,
    /// The other names at which apps have logged in.
    logins: BTreeSet<String>,
}

impl Names {
    fn of(app: &App) -> Self {
        let state: &State = &app.log.head().state;
        let controllers = [state.node_urls(), state.api_urls()].concat();
        let vrouters = state.vrouters.values().map(|it| format!("https://{}", it.endpoint(0)));
        let mut controllers = names_in(controllers.into_iter());
        controllers.extend(app.site.public_addresses.iter().map(|it| it.name.clone()));
        controllers.retain(|_| state.has_apps());
        let vrouters = names_in(vrouters);
        let mut logins = names_in(login_names(app).iter().map(|name| format!("https://{name}")));
        logins.retain(|name| !controllers.contains(name));
        Self { controllers, vrouters, logins }
    }
}

fn names_in(urls: impl Iterator<Item = String>) -> BTreeSet<String> {
    let hosts = urls.filter(|url| !is_local(url)).filter_map(|url| host_of(&url));
    hosts.filter(|host| host.parse::<IpAddr>().is_err()).collect()
}

/// Public addresses from DNS come first, because a stated one may be outdated. Private ones come last.
async fn resolve(app: &App, name: &str) -> Vec<IpAddr> {
    let resolver = Resolver::of_host();
    let (ipv4, ipv6, system) = tokio::join!(
        resolver.query(name, Rtype::A),
        resolver.query(name, Rtype::AAAA),
        timeout(LOOKUP_TIMEOUT, lookup_host((name, 0)))
    );
    let mut found = BTreeSet::from_iter(system.into_iter().flatten().flatten().map(|it| it.ip()));
    found.extend([ipv4, ipv6].into_iter().flatten().flat_map(|response| response.addresses));

    let stated = app.site.public_addresses.iter().filter(|it| it.name == name);
    found.retain(|it| AddressScope::of(*it) > AddressScope::Link);
    let mut addresses = Vec::from_iter(found.iter().copied().filter(|it| is_on_internet(*it)));
    for address in stated.map(|it| it.address).chain(found) {
        if !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    addresses.truncate(ADDRESSES_MAX);
    addresses
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_current_address_comes_first_but_a_rotation_rarely_changes_the_order() {
        let [old, new] = [1, 2].map(|host| IpAddr::from([192, 0, 2, host]));
        let start = Instant::now();
        let mut recent = RecentAddresses::default();
        for (minute, answer, expected) in [
            (0, &[old][..], &[old][..]),
            (1, &[new], &[new, old]),
            (2, &[old], &[old, new]),
            (3, &[new], &[old, new]),
            (12, &[new], &[new, old]),
            (90, &[], &[new, old]),
            (91, &[new], &[new]),
        ] {
            recent.record(answer, start + Duration::from_secs(60 * minute));
            assert_eq!(recent.addresses(), expected, "minute {minute}");
        }
    }
}
