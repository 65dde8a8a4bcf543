//! The nodes and routes of a takeover. A node or a route that is refused is reported, and the others are imported.

use super::{ADDED, DELETED_HERE, KEPT, SKIPPED, Takeover, derive_id, invalid};
use crate::event::timestamp_ms;
use crate::id::{NodeId, RouteId};
use crate::nouns::Command;
use crate::nouns::device::DEVICES_MAX;
use crate::nouns::node::app::check_machine_key;
use crate::nouns::node::app_import::ImportedApp;
use crate::nouns::node::{MachineInfo, NodeCommand};
use crate::nouns::route::RouteCommand;
use crate::rejection::Rejection;
use crate::state::Node;
use crate::state::ledger::{Entry, EntryKind};
use cvlan_proto::v1;
use std::collections::BTreeSet;
use std::str::FromStr;

/// Maximum number of nodes that a takeover searches for and skips. It bounds the time of the command.
const REFUSED_NODES_MAX: usize = 50;

fn parse_key(field: &str, bytes: &[u8]) -> Result<[u8; 32], Rejection> {
    bytes
        .try_into()
        .map_err(|_| invalid(format!("its {field} has {} bytes instead of 32", bytes.len())))
}

fn parse_address<A: FromStr>(text: &str) -> Result<Option<A>, Rejection> {
    let parsed = (!text.is_empty()).then(|| text.parse()).transpose();
    parsed.map_err(|_| invalid(format!("{text:?} is not a valid address")))
}

impl Takeover<'_> {
    fn node_id(&self, node: &v1::TakeoverNode) -> NodeId {
        let source = [node.number.to_be_bytes().as_slice(), &node.machine_key].concat();
        NodeId(derive_id(self.tenant, "node", &source))
    }

    /// Returns true if an earlier takeover added the node, even if it has been deleted.
    pub(super) fn was_imported(&self, node: &v1::TakeoverNode) -> bool {
        let id = self.node_id(node);
        self.tenant_state().is_ok_and(|tenant| {
            tenant.nodes.contains_key(&id) || tenant.ledger.of_subject(id.text()).next().is_some()
        })
    }

    pub(super) fn add_nodes(&mut self) -> Result<(), Rejection> {
        let network = self.network;
        let listed: BTreeSet<NodeId> =
            network.nodes.iter().map(|node| self.node_id(node)).collect();
        let apps = self
            .tenant_state()?
            .nodes
            .values()
            .filter(|node| node.cvlan == self.cvlan && node.is_app());
        let unlisted: Vec<_> = apps.filter(|node| !listed.contains(&node.id)).cloned().collect();
        for node in unlisted {
            self.note(
                KEPT,
                "node",
                &node.name,
                "this node is not on the server that you import from; delete it here if it \
                 is no longer needed",
            );
        }

        // A node without an address must not get that of a later node.
        let mut nodes: Vec<_> = network.nodes.iter().collect();
        nodes.sort_by_key(|node| (node.ipv4.is_empty(), node.ipv6.is_empty()));
        let mut new = Vec::new();
        for node in nodes {
            if let Some(existing) = self.tenant_state()?.nodes.get(&self.node_id(node)).cloned() {
                self.note(KEPT, "node", &existing.name, &self.differences(&existing, node));
                continue;
            }
            match self.to_app(node) {
                Ok(app) => new.push((app, node)),
                Err(rejection) => self.note(SKIPPED, "node", &node.name, &rejection.detail),
            }
        }
        new.chunks(DEVICES_MAX).try_for_each(|batch| self.add_batch(batch))
    }

    fn differences(&self, existing: &Node, node: &v1::TakeoverNode) -> String {
        let expiry_ms = node.key_expires_at.as_ref().map(timestamp_ms);
        let fields = [
            ("key", node.node_key != existing.wg_key),
            ("owner", self.user_id(&node.owner).ok() != existing.owner),
            ("tags", BTreeSet::from_iter(&node.tags) != existing.tags.iter().collect()),
            ("expiry", expiry_ms != existing.details.authorization().key_expires_ms),
        ];
        let names: Vec<&str> =
            fields.iter().filter(|(_, differs)| *differs).map(|(name, _)| *name).collect();
        if names.is_empty() { String::new() } else { format!("not updated: {}", names.join(", ")) }
    }

    fn to_app(&self, node: &v1::TakeoverNode) -> Result<ImportedApp, Rejection> {
        if self.was_imported(node)
            || self.tenant_state()?.ledger.of_wg_key(&node.node_key).is_some()
        {
            return Err(invalid(DELETED_HERE));
        }
        // The ledger does not record the deletion of an ephemeral node.
        if self.is_repeat && node.ephemeral {
            return Err(invalid(
                "only the first takeover adds ephemeral nodes; register this node again with a \
                 token",
            ));
        }

        // The checks of the whole command would refuse every node for the sake of this one.
        let machine_key = parse_key("machine key", &node.machine_key)?;
        check_machine_key(&self.scratch.state, self.tenant_state()?, &machine_key, None)?;
        self.check_name_is_free(node)?;

        Ok(ImportedApp {
            id: self.node_id(node),
            number: node.number,
            name: node.name.clone(),
            machine_key,
            node_key: parse_key("node key", &node.node_key)?,
            ipv4: parse_address(&node.ipv4)?,
            ipv6: parse_address(&node.ipv6)?,
            tags: node.tags.clone(),
            owner: (!node.owner.is_empty()).then(|| self.user_id(&node.owner)).transpose()?,
            key_expires_ms: node.key_expires_at.as_ref().map(timestamp_ms),
            is_ephemeral: node.ephemeral,
            machine: MachineInfo {
                hostname: node.name.clone(),
                os: node.os.clone(),
                agent_version: node.version.clone(),
                endpoints: Vec::new(),
            },
        })
    }

    /// The machine chose its name at the other server. Only a rebuilt server with no new tag gets a deleted server's name.
    fn check_name_is_free(&self, node: &v1::TakeoverNode) -> Result<(), Rejection> {
        let tenant = self.tenant_state()?;
        let now_ms = self.scratch.context.present_ms();
        let is_rebuilt = |hold: &Entry| {
            hold.key.kind == EntryKind::NameHeld
                && node.owner.is_empty()
                && node.tags.iter().all(|tag| hold.values.contains(tag))
        };
        let hold = tenant.ledger.hold_on(self.cvlan, &node.name, now_ms);
        if hold.is_none_or(|it| is_rebuilt(it))
            && tenant.reserving_token(self.cvlan, &node.name, now_ms).is_none()
        {
            return Ok(());
        }
        Err(invalid(
            "its name is reserved for another node; rename it on the server that you import \
             from",
        ))
    }

    /// Each command reads the whole CVLAN, so a refused batch is bisected to find its refused nodes.
    fn add_batch(&mut self, batch: &[(ImportedApp, &v1::TakeoverNode)]) -> Result<(), Rejection> {
        let apps = batch.iter().map(|(app, _)| app.clone()).collect();
        let import = NodeCommand::ImportApps { tenant: self.tenant, cvlan: self.cvlan, apps };
        let refusal = self.scratch.run(Command::Node(import)).err();
        if refusal.is_some() && batch.len() > 1 {
            return batch.chunks(batch.len().div_ceil(2)).try_for_each(|half| self.add_batch(half));
        }

        for (app, node) in batch {
            let Some(added) =
                self.tenant_state()?.nodes.get(&app.id).filter(|_| refusal.is_none()).cloned()
            else {
                self.skip_refused(
                    node,
                    refusal.as_ref().map_or("another node has its keys", |it| &it.detail),
                )?;
                continue;
            };
            self.note(
                ADDED,
                "node",
                &added.name,
                &format!("{}, {}", added.ipv4, added.status.as_str()),
            );
            node.routes.iter().for_each(|prefix| self.add_route(&added, prefix));
        }
        Ok(())
    }

    fn skip_refused(&mut self, node: &v1::TakeoverNode, reason: &str) -> Result<(), Rejection> {
        self.refused_count += 1;
        if self.refused_count > REFUSED_NODES_MAX {
            return Err(invalid(format!(
                "more than {REFUSED_NODES_MAX} nodes cannot be imported, such as {reason}"
            )));
        }
        self.note(SKIPPED, "node", &node.name, reason);
        Ok(())
    }

    fn add_route(&mut self, router: &Node, prefix: &str) {
        let id =
            RouteId(derive_id(self.tenant, "route", format!("{} {prefix}", router.id).as_bytes()));
        let request = v1::RouteCreateRequest {
            prefix: prefix.to_owned(),
            via: router.id.text(),
            // At the other server the policy alone decides whether a subnet may initiate connections.
            inbound: (!prefix.ends_with("/0")).then_some(true),
            ..Default::default()
        };

        let name = format!("{prefix} via {}", router.name);
        match self.scratch.run(Command::Route(RouteCommand::Create {
            tenant: self.tenant,
            id,
            request,
        })) {
            Ok(()) => self.note(ADDED, "route", &name, ""),
            Err(rejection) => self.note(SKIPPED, "route", &name, &rejection.detail),
        }
    }
}
