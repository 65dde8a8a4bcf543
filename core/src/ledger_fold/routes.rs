//! Records the routes that an administrator took from a node, so that `autoApprovers` does not bring them back.
//!
//! An entry of an owner or a token covers their other nodes too. Its values are the nodes that are exempt, because they had the
//! route at that time, or got it from an administrator later.

use super::Observer;
use crate::event::LEVEL_10;
use crate::id::{NodeId, RouteId};
use crate::state::ledger::{Entry, EntryKey, EntryKind};
use cvlan_proto::v1::route_event::Kind;
use ipnet::IpNet;

impl Observer<'_> {
    pub(super) fn observe_refused_route(&mut self, kind: &Kind) {
        // A machine withdraws its own offers, or with a token those of the machine that it replaces.
        let is_by_router =
            self.event.actor.as_ref().is_some_and(|it| it.kind == "node" || it.kind == "token");
        if self.level < LEVEL_10 || is_by_router {
            return;
        }

        let route =
            |id: &str| self.tenant.routes.get(&RouteId::of(id)).map(|it| (it.via, it.subnet()));
        let (taken, given) = match kind {
            Kind::Created(e) => {
                let subnet = e.local_prefix.as_ref().unwrap_or(&e.prefix).parse().ok();
                (None, subnet.filter(|_| !e.offered).map(|it| (NodeId::of(&e.node_id), it)))
            }
            Kind::Updated(e) => match (&e.node_id, route(&e.route_id)) {
                (Some(router), moved) => {
                    (moved, moved.map(|(_, subnet)| (NodeId::of(router), subnet)))
                }
                (None, updated) => (None, updated.filter(|_| e.approved())),
            },
            Kind::Deleted(e) => (route(&e.route_id), None),
        };
        if let Some((router, _)) = given {
            self.route_keys(given).iter().for_each(|key| self.exempt_router(key, router));
        }
        let Some((router, subnet)) = taken else { return };
        let approved =
            self.tenant.routes.values().filter(|it| !it.awaits_approval && it.subnet() == subnet);
        let others: Vec<NodeId> = approved.map(|it| it.via).filter(|via| *via != router).collect();
        for key in self.route_keys(taken) {
            let shares_key =
                |other: &&NodeId| self.route_keys(Some((**other, subnet))).contains(&key);
            let values = others.iter().filter(shares_key).map(NodeId::text).collect();
            self.insert(Entry { values, ..self.entry(key) });
        }
    }

    fn exempt_router(&mut self, key: &EntryKey, router: NodeId) {
        let id = router.text();
        if key.subject == id {
            self.lift(key);
        } else if let Some(entry) = self.ledger.get(key).filter(|it| !it.values.contains(&id)) {
            let mut entry = Entry::clone(entry);
            entry.values.retain(|it| self.tenant.nodes.contains_key(&NodeId::of(it)));
            entry.values.push(id);
            self.insert(entry);
        }
    }

    fn route_keys(&self, route: Option<(NodeId, IpNet)>) -> Vec<EntryKey> {
        let Some((router, subnet)) = route else { return Vec::new() };
        let subjects =
            self.tenant.nodes.get(&router).into_iter().flat_map(|it| it.route_subjects());
        subjects.map(|subject| EntryKind::RouteRefused.key(subject, subnet)).collect()
    }
}
