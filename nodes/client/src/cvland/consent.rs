//! Applies the limits that the machine's root has set: the lock, and `--offered-routes-only`.
//!
//! The tunnel checks each packet. The routes are limited too, because they and their firewall rules also affect packets that
//! would never enter the tunnel.

use super::config::{Routes, SavedConsent};
use super::routes::prefix_table;
use super::{Daemon, listed_routes, networks};
use crate::lock::{LockFile, LockWatch};
use cvlan_link::network_map::MapDiff;
use cvlan_tunnel::{Consent, Lock, PublicKey, Tunnel};
use ipnet::IpNet;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;
use uuid::Uuid;

impl<T: Tunnel> Daemon<T> {
    /// Call this after the preferences are loaded, and before any task starts.
    pub fn load_lock(&mut self, path: &Path) {
        self.lock_watch = Some(LockWatch::new(path));
        let routes = self.limit_routes(self.routes.clone());
        self.tunnel.prefixes_set(prefix_table(&routes));
        self.needs_save |= routes != self.routes;
        self.routes = routes;
        self.share_consent();
    }

    pub(super) fn lock(&self) -> Option<&Arc<LockFile>> {
        self.lock_watch.as_ref()?.current()
    }

    /// A damaged file does not say which addresses are private, so it cannot release any from the tunnel.
    pub(super) fn intact_lock(&self) -> Option<&Arc<LockFile>> {
        self.lock().filter(|it| it.error.is_none())
    }

    /// Returns when [`Self::poll_lock`] is due.
    pub(super) fn wait_for_lock(&self) -> impl Future<Output = ()> + use<T> {
        let due = self.lock_watch.as_ref().map(LockWatch::wait);
        async move {
            match due {
                Some(due) => due.await,
                None => std::future::pending().await,
            }
        }
    }

    /// Returns true if the file has changed. A tick must follow then.
    pub(super) async fn poll_lock(&mut self, now: Instant) -> bool {
        if !self.lock_watch.as_mut().is_some_and(|watch| watch.poll(now)) {
            return false;
        }
        let peers = self.lock().map(|it| it.peers.len());
        let error = self.lock().and_then(|it| it.error.as_deref());
        tracing::info!(is_locked = peers.is_some(), peers, error, "the lock has changed");
        self.apply_consent(now).await;
        self.update_host_network();
        if self.lock().is_some() {
            self.release_names().await;
        }
        true
    }

    /// The saved state lacks the refused routes, so they return only with a network map.
    pub(super) async fn apply_consent(&mut self, now: Instant) {
        self.admission = None;
        self.share_consent();
        let Some(config) = &self.config else { return };
        let routes = match self.was_configured && !config.checkpoint.is_empty() {
            true => self.routes_of_map(&self.routes.selected_exits()),
            false => self.routes.clone(),
        };
        if let Err(error) = self.set_routes(routes, now).await {
            tracing::warn!("{error}");
        }
        self.update_stack(&MapDiff::default(), &self.routes);
    }

    /// A refused route counts as absent, so it does not displace the routes of other routers either.
    pub(super) fn routes_of_map(&self, exits: &[Uuid]) -> Routes {
        let exit = self.routes.exit_for(exits);
        let mut routes = self.limit_forwarding(networks::routes(&self.map.read(), exit));
        let SavedConsent { unlisted, unoffered, .. } = &routes.consent;
        let refused = Vec::from_iter(unlisted.keys().chain(unoffered.keys()).copied());
        if !refused.is_empty() {
            routes = Routes {
                consent: routes.consent,
                ..networks::routes_without(&self.map.read(), exit, &refused)
            };
        }
        if exits.len() > 1 {
            let map = self.map.read();
            routes.exit_list = exits.iter().map(|it| networks::exit_of(&map, *it)).collect();
        }
        networks::keep_exit_dns(&mut routes, &self.routes);
        self.limit_routes(routes)
    }

    /// Call this after a change of the lock, the network map or the host's addresses.
    pub(super) fn share_consent(&mut self) {
        let own = self.config.iter().flat_map(|it| &it.addresses).map(|it| IpNet::from(it.addr()));
        let subnets = self.routes.local_subnets().map(|it| it.network);
        let published = self.routes.translation.maps().map(|it| it.from);
        let is_limited = self.preferences.values.offered_routes_only;
        let served = Vec::from_iter(own.chain(subnets).chain(published));
        let offered = is_limited.then(|| Arc::new(local_table(served.iter().copied())));
        let lock = self.lock().map(|it| it.table.clone());
        let reassigned = self.lock().map(|it| it.reassigned_addresses(&self.map.read()));
        self.ssh.set_lock(lock.clone());
        self.tunnel.set_consent(Consent {
            lock,
            offered,
            closed: self.closed_table(&served).map(Arc::new),
            reassigned: Arc::new(reassigned.unwrap_or_default()),
        });
        self.stack.iter().for_each(|stack| stack.set_lock_file(self.lock().cloned()));
    }

    /// Removes the routes that root has not allowed.
    pub(super) fn limit_routes(&self, routes: Routes) -> Routes {
        let mut routes = self.limit_forwarding(routes);
        routes.consent.exit_subnets = match self.lock() {
            Some(_) => self.routes.consent.exit_subnets.clone(),
            None => Default::default(),
        };
        if let Some(lock) = self.intact_lock() {
            listed_routes::narrow(&mut routes, lock, |id| self.key_of(id));
        } else if self.lock().is_some() {
            listed_routes::narrow_as_before(&mut routes, &self.routes);
        }
        routes.behind.dedup_by_key(|it| it.network);
        routes
    }

    /// The state of an older version has the peers, but no map.
    fn key_of(&self, node: Uuid) -> Option<PublicKey> {
        let in_map = self.map.read().peer(&node).map(|it| it.public_key);
        in_map.or_else(|| Some(self.config.as_ref()?.peers.get(&node)?.public_key))
    }

    fn limit_forwarding(&self, mut routes: Routes) -> Routes {
        let values = &self.preferences.values;
        let offers = values.offered_routes_only.then(|| self.offers.clone());
        let offered = offers.as_ref().map(|it| local_table(it.iter().copied()));
        let is_listed = |prefix| self.lock().is_none_or(|it| it.allows_route(prefix));
        let mut consent = SavedConsent {
            offers,
            forward_trusted_only: values.forward_trusted_only,
            strict_routes: values.strict_routes,
            ..routes.consent
        };

        let mut allows = |published: IpNet, local: IpNet| {
            let refused = if !is_listed(published) || !is_listed(local) {
                &mut consent.unlisted
            } else if offered.as_ref().is_some_and(|it| !it.allows_route(local)) {
                &mut consent.unoffered
            } else {
                return true;
            };
            refused.insert(published, local);
            false
        };
        routes.forwarded.retain(|it| allows(it.network, it.network));
        routes.translation.subnets.retain(|it| allows(it.published, it.local.network));
        routes.consent = consent;
        routes
    }
}

pub(super) fn local_table(prefixes: impl Iterator<Item = IpNet>) -> Lock {
    let mut table = Lock::default();
    prefixes.for_each(|it| table.add_local(it));
    table
}
