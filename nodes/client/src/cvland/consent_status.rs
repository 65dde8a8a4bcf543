//! Reports what the lock admits, and what the machine forwards for whom.

use super::Daemon;
use crate::lock::{FILE, abbreviate};
use cvlan_base::fault::{LOCK_DAMAGED, LOCK_MISMATCH, ROUTE_REFUSED};
use cvlan_link::local::{Dropped, ForwardedRoute, LockStatus, Warning};
use cvlan_proto::v1;
use cvlan_tunnel::{Tunnel, uptime_ms};
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};
use uuid::Uuid;

/// Maximum length of each list in a [`v1::LockReport`].
const REPORTED_NODES_MAX: usize = 64;
/// Maximum numbers of [`ForwardedRoute`] records, and of names in each.
const ROUTES_MAX: usize = 32;
const USERS_MAX: usize = 100;

/// The lock's verdicts on the peers of the network map.
#[derive(Default)]
pub(super) struct Admission {
    admitted: Vec<Uuid>,
    refused: Vec<Uuid>,
    /// The refused nodes whose names are in the file.
    mismatched: Vec<String>,
}

impl<T: Tunnel> Daemon<T> {
    /// The saved map lacks keys, so there are no verdicts before the first configuration.
    pub(super) fn update_admission(&mut self) {
        let is_due = self.admission.is_none() && self.was_configured;
        let Some(lock) = self.lock().filter(|_| is_due).cloned() else { return };
        let map = self.map.read();
        let is_listed = map.own_addresses().first().is_none_or(|it| lock.table.is_local(it.addr()));
        let mut admission = Admission::default();
        admission
            .mismatched
            .extend((!is_listed).then(|| "this machine (the line `self`)".to_owned()));
        for peer in map.peers() {
            let is_admitted = lock.admits(&map, peer);
            match is_admitted && is_listed {
                true => admission.admitted.push(peer.id),
                false => admission.refused.push(peer.id),
            }
            if !is_admitted && lock.peers.contains_key(&peer.name) {
                admission.mismatched.push(peer.name.clone());
            }
        }
        self.admission = Some(admission);
    }

    pub(super) fn lock_report(&self) -> v1::LockReport {
        let unknown = Admission::default();
        let Admission { admitted, refused, .. } = self.admission.as_ref().unwrap_or(&unknown);
        let ids = |all: &[Uuid]| all.iter().take(REPORTED_NODES_MAX).map(Uuid::to_string).collect();
        v1::LockReport {
            locked: self.lock().is_some(),
            admitted: ids(admitted),
            refused: ids(refused),
            admitted_count: admitted.len() as u32,
            refused_count: refused.len() as u32,
            limits: None,
        }
    }

    pub(super) fn lock_status(&self, has_peers: bool) -> Option<LockStatus> {
        let lock = self.lock()?;
        let mut status = LockStatus {
            peers: lock.peers.len() as u64,
            sha256: lock.sha256.clone(),
            error: lock.error.clone(),
            ..LockStatus::default()
        };
        if has_peers {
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
            ForwardedRoute {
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
        if let Some(names) =
            self.admission.as_ref().map(|it| &it.mismatched).filter(|it| !it.is_empty())
        {
            let detail = format!(
                "{FILE} and the controller disagree on the key or address of {}; run `cvlancli \
                 lock line` on each such peer, and compare its output with the file",
                abbreviate(names, names.len())
            );
            warnings.push(warning(LOCK_MISMATCH, detail));
        }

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
