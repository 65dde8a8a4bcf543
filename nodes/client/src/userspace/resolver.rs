//! Resolves the host names that the proxy's clients ask for, in the order of a machine with a TUN
//! device: the hosts file, the search domains, and then the name itself.

use super::stack::Stack;
use cvlan_base::name::DOMAIN;
use cvlan_dns::{Lookup, Server};
use cvlan_link::network_map::NetworkMap;
use cvlan_system::interfaces::search_domains;
use cvlan_system::name_table::entries;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::lookup_host;
use tokio::time::{Instant, timeout_at};

/// Maximum time that a lookup waits for `cvlan-ctrl`, which may start later.
const READY_TIMEOUT: Duration = Duration::from_secs(10);

/// The resolver of the operating system.
pub(super) trait SystemResolver {
    /// Returns true if a line of the hosts file, outside any CVLAN's block, has the name.
    async fn is_in_hosts_file(&self, name: &str) -> bool;

    fn search_domains(&self) -> Vec<String>;

    async fn lookup(&self, name: &str) -> io::Result<Vec<IpAddr>>;
}

pub(super) struct Libc;

impl SystemResolver for Libc {
    async fn is_in_hosts_file(&self, name: &str) -> bool {
        let text = tokio::fs::read("/etc/hosts").await.unwrap_or_default();
        entries(&text).any(|entry| !entry.in_block && entry.name == name)
    }

    fn search_domains(&self) -> Vec<String> {
        search_domains()
    }

    async fn lookup(&self, name: &str) -> io::Result<Vec<IpAddr>> {
        Ok(lookup_host((name, 0)).await?.map(|at| at.ip().to_canonical()).collect())
    }
}

/// Combines the daemon's DNS server with the system's resolver.
pub(super) struct Resolver {
    pub server: Server,
    stack: Arc<Stack>,
    started: Instant,
}

impl Resolver {
    /// Makes `server` reach the DNS servers behind the tunnel through `stack`.
    pub fn new(server: Server, stack: Arc<Stack>) -> Self {
        let routes = stack.clone();
        server.set_tunnel_routes(move |address| routes.is_tunneled(address));
        server.set_tunnel_transport(Arc::new(stack.dns_client.clone()));
        Self { server, stack, started: Instant::now() }
    }

    pub async fn resolve(
        &self,
        host: &str,
        system: &impl SystemResolver,
    ) -> io::Result<Vec<IpAddr>> {
        let name = host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase();
        if let Some(lock) = self.stack.lock_file() {
            return match lock.resolve(&name, |address| self.stack.is_tunneled(address)) {
                Some(addresses) => Ok(addresses),
                None => system.lookup(host).await,
            };
        }
        let is_internal = name.rsplit_once('.').is_some_and(|(_, last)| last == DOMAIN);
        // The proxy has no block in the hosts file, so a line there cannot displace a node's name.
        if is_internal {
            self.wait_until_ready(Instant::now()).await;
            if let Lookup::Addresses(addresses) = self.server.lookup(&name) {
                return Ok(addresses);
            }
        }
        if name == "localhost" || system.is_in_hosts_file(&name).await {
            return system.lookup(&name).await;
        }
        if !is_internal {
            // On a saved configuration, the internet must stay usable without cvlan-ctrl.
            let since = if self.stack.has_joined() { self.started } else { Instant::now() };
            self.wait_until_ready(since).await;
        }
        if !host.contains('.')
            && let Some(addresses) = self.search(&name, system).await
        {
            return Ok(addresses);
        }
        self.resolve_exact(host, system).await
    }

    /// Tries a short name in each search domain.
    async fn search(&self, label: &str, system: &impl SystemResolver) -> Option<Vec<IpAddr>> {
        for domain in system.search_domains() {
            if let Ok(addresses) = self.resolve_exact(&format!("{label}.{domain}."), system).await {
                return Some(addresses);
            }
        }
        None
    }

    async fn resolve_exact(
        &self,
        host: &str,
        system: &impl SystemResolver,
    ) -> io::Result<Vec<IpAddr>> {
        match self.server.resolve_host(host).await.map_err(io::Error::other)? {
            Some(addresses) => Ok(addresses),
            None => system.lookup(host).await,
        }
    }

    /// Waits until the map has names, or until [`READY_TIMEOUT`] after `since`.
    async fn wait_until_ready(&self, since: Instant) {
        let mut map = self.server.network_map().subscribe();
        let has_names = |map: &NetworkMap| map.own().is_some_and(|own| !own.name.is_empty());
        let _ = timeout_at(since + READY_TIMEOUT, map.wait_for(has_names)).await;
    }
}

#[cfg(test)]
pub(super) mod tests;
