//! Reports what the lock admits, and what the machine forwards for whom.

use super::Daemon;
use crate::lock::{Admission, FILE, abbreviate};
use cvlan_base::fault::{LOCK_DAMAGED, LOCK_MISMATCH, ROUTE_REFUSED};
use cvlan_link::local::{Dropped, ForwardedRoute, LockStatus, Warning};
use cvlan_proto::v1;
use cvlan_system::interfaces::is_ipv6_off;
use cvlan_tunnel::{Tunnel, uptime_ms};
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};
use uuid::Uuid;

/// Maximum length of each list in a [`v1::LockReport`].
const REPORTED_NODES_MAX: usize = 64;
/// Maximum numbers of [`ForwardedRoute`] records, and of names in each.
const ROUTES_MAX: usize = 32;
const USERS_MAX: usize = 100;

impl<T: Tunnel> Daemon<T> {
    /// The saved map lacks keys, so there are no verdicts before the first configuration.
    pub(super) fn update_admission(&mut self) {
        let is_due = self.admission.is_none() && self.was_configured;
        let Some(lock) = self.lock().filter(|_| is_due).cloned() else { return };
        let map = self.map.read();
        let mut own = Vec::from_iter(map.own_addresses().iter().map(IpNet::addr));
        own.retain(|it| it.is_ipv4() || !is_ipv6_off(&self.ifname));
        let mut admission = Admission::new(&lock, &map, &own);

        let accepted = self.accepted_routes();
        let displaced = self.routes.consent.unlisted_routers.iter();
        let displaced = displaced.filter(|(subnet, _)| !accepted.parts(**subnet).is_empty());
        let mut unlisted =
            Vec::from_iter(displaced.filter_map(|(it, id)| Some((it, map.peer(id)?))));
        if let Some(exit) = self.routes.exit.as_ref().and_then(|it| map.peer(&it.router)) {
            let routes =
                exit.default_routes.iter().filter(|it| !lock.lists(&exit.public_key, **it));
            unlisted.extend(routes.map(|it| (it, exit)));
        }
        unlisted.retain(|(prefix, _)| own.iter().any(|it| it.is_ipv4() == prefix.addr().is_ipv4()));
        for (prefix, router) in unlisted {
            admission.add_mismatch(&router.name, format!("its line lacks the route {prefix}"));
        }
        self.admission = Some(admission);
    }

    pub(super) fn lock_report(&self) -> v1::LockReport {
        let unknown = Admission::default();
        let Admission { admitted, ipv4_only, refused, ipv4_exits, ipv6_exits, .. } =
            self.admission.as_ref().unwrap_or(&unknown);
        let ids = |all: &[Uuid]| all.iter().take(REPORTED_NODES_MAX).map(Uuid::to_string).collect();
        let routed = self.routes.behind.iter().filter(|_| self.lock().is_some());
        let limits = v1::AddressLimits {
            ipv4_only: ids(ipv4_only),
            ipv4_exits: ids(ipv4_exits),
            ipv6_exits: ids(ipv6_exits),
            routed_count: routed.clone().count() as u32,
            routed: texts(routed.map(|it| it.network).take(REPORTED_NODES_MAX)),
            routes: Some(self.route_limits()),
            closed_networks: texts(self.closed_networks().take(REPORTED_NODES_MAX)),
        };
        v1::LockReport {
            locked: self.lock().is_some(),
            admitted: ids(admitted),
            refused: ids(refused),
            admitted_count: admitted.len() as u32,
            refused_count: refused.len() as u32,
            limits: Some(limits),
        }
    }

    pub(super) fn lock_status(&self, has_peers: bool) -> Option<LockStatus> {
        let lock = self.lock()?;
        let mut status = LockStatus {
            peers: lock.peers.len() as u64,
            sha256: lock.sha256.clone(),
            error: lock.error.clone(),
            is_compared: self.admission.is_some(),
            ..LockStatus::default()
        };
        if has_peers {
            status.refused_routes = texts(self.routes.consent.unlisted.keys().copied());
            status.ignored_routes = texts(self.routes.consent.ignored.iter().copied());
            status
                .refused
                .extend(self.admission.iter().flat_map(|it| &it.refused).map(Uuid::to_string));
            status.dropped.extend(self.tunnel.lock_drops().into_iter().map(|it| Dropped {
                from: it.from.to_string(),
                to: it.to.to_string(),
                port: it.port,
                rule: None,
                packets: it.packets,
                seconds: uptime_ms().saturating_sub(it.last_ms) / 1_000,
            }));
        }
        Some(status)
    }

    pub(super) fn forwarded_routes(&self) -> Vec<ForwardedRoute> {
        let plain = self.routes.forwarded.iter().map(|it| it.network);
        let routes = Vec::from_iter(plain.chain(self.routes.translation.maps().map(|it| it.from)));
        // In userspace mode a machine forwards nothing.
        if routes.is_empty() || self.stack.is_some() || !self.was_configured {
            return Vec::new();
        }
        let map = self.map.read();
        let peers = map.peers().filter(|it| self.lock().is_none_or(|lock| lock.admits(&map, it)));
        let names =
            BTreeMap::from_iter(peers.filter_map(|it| Some((*it.addresses.first()?, &it.name))));
        let describe = |route: IpNet| {
            let mut users = Vec::from_iter(names.keys().copied());
            self.tunnel.retain_users(route, &mut users);
            let nodes =
                users.iter().take(USERS_MAX).filter_map(|it| names.get(it).copied()).cloned();
            let own_networks = texts(self.own_networks_in(route).take(ROUTES_MAX));
            ForwardedRoute {
                opens_own_networks: self.exit_opens_own_networks() && !own_networks.is_empty(),
                own_networks,
                prefix: route.to_string(),
                nodes: nodes.collect(),
                node_count: users.len() as u64,
            }
        };
        routes.into_iter().take(ROUTES_MAX).map(describe).collect()
    }

    pub(super) fn consent_warnings(&self) -> Vec<Warning> {
        let warning =
            |code: &str, detail| Warning { code: code.to_owned(), detail, ..Warning::default() };
        if let Some(error) = self.lock().and_then(|it| it.error.as_ref()) {
            let remedy = "Correct it, or run `cvlancli lock off`";
            return vec![warning(
                LOCK_DAMAGED,
                format!("{FILE} admits no peer: {error}. {remedy}"),
            )];
        }
        let mut warnings = Vec::new();
        let mismatches = self.admission.as_ref().and_then(Admission::describe_mismatches);
        warnings.extend(mismatches.map(|detail| warning(LOCK_MISMATCH, detail)));

        let list = |all: BTreeSet<&IpNet>| Vec::from_iter(all.iter().map(ToString::to_string));
        let consent = &self.routes.consent;
        let offers = list(self.offers.iter().chain(consent.unoffered.values()).collect()).join(",");
        for (refused, remedy) in [
            (&consent.unlisted, format!("root can add each prefix to the line `self` of {FILE}")),
            (
                &consent.unoffered,
                format!("the machine's owner can run `sudo cvlancli set --offer-routes {offers}`"),
            ),
        ] {
            let networks = list(refused.keys().chain(refused.values()).collect());
            if !networks.is_empty() {
                let routes = abbreviate(&networks, networks.len());
                let detail =
                    format!("the machine's own settings do not let it forward {routes}; {remedy}");
                warnings.push(Warning { networks, ..warning(ROUTE_REFUSED, detail) });
            }
        }
        warnings
    }
}

fn texts(prefixes: impl Iterator<Item = IpNet>) -> Vec<String> {
    prefixes.map(|it| it.to_string()).collect()
}
