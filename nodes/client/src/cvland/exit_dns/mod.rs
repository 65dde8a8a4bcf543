//! DNS with an exit node. The local network receives only the queries for controllers, relays and the proxy.
//!
//! ```text
//!  query ─► this machine's Server ─┬─ a control name ─► the network's own server
//!    │                             └─ a foreign name ─► Endpoint ═ tunnel ═► Endpoint ─► Server ─► the exit node's servers
//!    └─ not captured ─► Guard rejects it
//! ```

mod control_names;
mod endpoint;
mod guard;

pub use guard::remove_dns_guard;

use super::Daemon;
use control_names::{normalize, with_search_domains};
use cvlan_dns::{Resolvers, Role, Server, Settings, Source};
use cvlan_link::controller::ControllerUrl;
use cvlan_link::local::Warning;
use cvlan_link::networks::is_internet;
use cvlan_link::proxy::process_proxy;
use cvlan_system::interfaces::{is_uplink_down, name_servers, search_domains};
use cvlan_system::routing::MARK;
use cvlan_tunnel::{EXIT_RESOLVER, Tunnel};
use endpoint::{Endpoint, IPV4_INTERNET};
use guard::{Guard, Guarded};
use ipnet::IpNet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio::sync::watch;

/// The daemon's side of DNS with an exit node.
pub(super) struct ExitDnsState {
    endpoint: Arc<Endpoint>,
    guarded: watch::Sender<Guarded>,
    guard_warning: watch::Receiver<Option<Warning>>,
}

impl<T: Tunnel> Daemon<T> {
    /// Call this after [`Self::start_dns`] and before the first tick. The task ends after the daemon is dropped.
    pub fn start_exit_dns(&mut self) -> impl Future<Output = ()> + Send + use<T> {
        let settings =
            Settings { role: Role::Exit, resolvers: Resolvers::default(), mark: Some(MARK) };
        let running = self.dns.running.as_ref();
        let endpoint = {
            let runtime = running.map_or_else(Handle::current, |running| running.runtime.clone());
            let _context = runtime.enter();
            Arc::new(Endpoint::new(Server::new(self.map.clone(), settings)))
        };
        self.tunnel.exit_dns_set(endpoint.clone());
        let (warning, guard_warning) = watch::channel(None);
        let guard = running.map(|_| Guard::new(&self.ifname, self.listen_port, warning));
        let (guarded, desired) = watch::channel(None);
        self.exit_dns = Some(ExitDnsState { endpoint, guarded, guard_warning });
        // Otherwise the guard would begin by removing the previous process's rules.
        self.update_exit_dns();
        async move {
            if let Some(guard) = guard {
                guard.run(desired).await;
            }
        }
    }

    /// An empty list keeps the previous names.
    pub(super) fn set_control_hosts(&mut self, hosts: &[String]) {
        let names = normalize(hosts);
        if !hosts.is_empty() && names != self.control_names {
            (self.control_names, self.needs_save) = (names, true);
        }
    }

    /// Applies the routes and the host's resolver configuration to both roles.
    pub(super) fn update_exit_dns(&self) {
        let Some(ExitDnsState { endpoint, guarded, .. }) = &self.exit_dns else { return };
        let exit = self.routes.exit.as_ref().filter(|exit| exit.answers_dns && !self.is_down());
        let peer = exit.and_then(|exit| self.config.as_ref()?.peers.get(&exit.router));
        let own = self.config.iter().flat_map(|config| &config.addresses);
        let source = own.map(IpNet::addr).find(IpAddr::is_ipv4);
        endpoint.set_path(source, peer.map(|peer| peer.public_key));
        let names = self.local_names();
        self.dns.server.set_local_names(names.clone());
        self.dns.server.set_exit(exit.map(|_| endpoint.remote()));
        // Without the capture, the guard would reject every query.
        let desired = (exit.is_some() && self.can_capture()).then_some(names);
        guarded.send_if_modified(|known| std::mem::replace(known, desired.clone()) != desired);

        endpoint.serve_with(self.exit_node_resolvers());
        let forwards = self.routes.forwarded.iter().any(|own| own.network == IPV4_INTERNET)
            && !is_uplink_down(&self.ifname);
        endpoint.set_faults(forwards.then(|| self.forwarding_warnings.clone()));
    }

    pub(super) fn exit_endpoint(&self) -> Option<Arc<Endpoint>> {
        self.exit_dns.as_ref().map(|it| it.endpoint.clone())
    }

    /// Lets queries reach the local network again. A restart does not call this.
    pub(super) fn release_exit_dns(&self) {
        if let Some(exit_dns) = &self.exit_dns {
            exit_dns.guarded.send_replace(None);
        }
    }

    pub(super) fn exit_dns_warning(&self) -> Option<Warning> {
        let exit = self.routes.exit.as_ref().filter(|_| !self.is_down());
        let (exit, exit_dns) = (exit?, self.exit_dns.as_ref()?);
        let cause = if self.lock().is_some() {
            "this machine is locked"
        } else if !exit.answers_dns {
            "the exit node does not answer DNS; upgrade its agent"
        } else if self.dns.running.is_some() && !self.can_capture() {
            "they are not redirected to cvland; run `cvlancli set --accept-dns`, and resolve any \
             other DNS warning in `cvlancli status`"
        } else {
            return exit_dns.guard_warning.borrow().clone();
        };
        let detail = format!(
            "DNS queries go to the name servers that the local network configures, because {cause}"
        );
        Some(Warning { code: "dns_exit_local".to_owned(), detail, ..Warning::default() })
    }

    /// Returns true while the capture works or is starting.
    fn can_capture(&self) -> bool {
        self.answers_dns()
            && (self.dns.is_capturing() || self.dns.report.borrow().warnings.is_empty())
    }

    /// The names that the network's own server resolves.
    fn local_names(&self) -> Vec<String> {
        let relays = self.relays.iter().flat_map(|relays| &relays.urls);
        let relays = relays.filter_map(|url| url.parse::<ControllerUrl>().ok());
        let proxy = process_proxy().map(|proxy| proxy.host().0.to_owned());
        let own: Vec<String> =
            proxy.into_iter().chain(relays.map(|url| url.host().0.to_owned())).collect();
        let mut names = normalize(&own);
        names.retain(|name| !self.control_names.contains(name));
        names.extend_from_slice(&self.control_names);
        // This machine answers for the CVLAN's zones itself.
        let (mut search, zones) = (search_domains(), self.map.read().zones());
        search.retain(|domain| !zones.contains(domain));
        with_search_domains(&names, &search)
    }

    /// The servers for the users of this exit node; `None` if it must not answer.
    fn exit_node_resolvers(&self) -> Option<Resolvers> {
        // In userspace mode a machine forwards nothing.
        self.dns.running.as_ref()?;
        self.routes.forwarded.iter().find(|own| is_internet(&own.network))?;
        let is_link_local =
            |ip: &IpAddr| matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
        let servers = name_servers().into_iter().filter(|server| !is_link_local(server));
        let servers = Vec::from_iter(servers.map(|ip| SocketAddr::new(ip, EXIT_RESOLVER.port())));
        match servers.is_empty() {
            false => Some(Resolvers::new(Source::List(servers))),
            // A resolver on this host may know the CVLAN's names. Only a complete map shows which to withhold.
            true => self.was_configured.then(Resolvers::default),
        }
    }
}
