//! Finds a node, or a new token, that has gained SSH access.

use super::author::Author;
use super::clause::{Clause, NodeInTenant, Side};
use super::port::PortRules;
use super::transition::{TenantTransition, changed};
use crate::event::Stamp;
use crate::id::NodeId;
use crate::nouns::node::index::node_of;
use crate::state::{Node, Status, Token};
use cvlan_proto::v1;
use imbl::ordset::DiffItem;
use std::collections::BTreeSet;
use std::net::IpAddr;

pub(super) struct NodeGains<'a> {
    pub transition: &'a TenantTransition<'a>,
    pub port: &'a PortRules<'a>,
    pub author: Author,
}

impl NodeGains<'_> {
    pub fn find(&self) -> Option<String> {
        let TenantTransition { before, after, .. } = self.transition;
        let of_node = |id: &NodeId| {
            let node = after.tenant.nodes.get(id)?;
            let gain = self.gain(before.tenant.nodes.get(id).map(|it| &**it), node)?;
            Some(format!("node {} would {gain}", node.name))
        };
        // Each registration is checked too. This spares the caller a token that cannot be used.
        let of_token = |(old, token): (Option<&Token>, &Token)| {
            let gain = self.gain(None, &old.is_none().then(|| self.machine_of(token))?)?;
            Some(format!("a machine with this token would {gain}"))
        };
        let found = self.candidates().iter().find_map(of_node);
        found.or_else(|| changed(&before.tenant.tokens, &after.tenant.tokens).find_map(of_token))
    }

    /// `users.rs` covers the nodes whose owner has other groups.
    fn candidates(&self) -> BTreeSet<NodeId> {
        let TenantTransition { before, after, .. } = self.transition;
        let nodes = changed(&before.tenant.nodes, &after.tenant.nodes).filter(|(old, new)| {
            old.is_none_or(|old| !has_same_labels(old, new) || !has_same_holder(old, new))
        });
        let mut ids = BTreeSet::from_iter(nodes.map(|(_, node)| node.id));
        for (old, new) in changed(&before.tenant.groups, &after.tenant.groups) {
            let members = old.map(|it| it.nodes.clone()).unwrap_or_default();
            ids.extend(members.diff(&new.nodes).map(|item| match item {
                DiffItem::Add(id) | DiffItem::Remove(id) => *id,
            }));
        }
        ids
    }

    /// Completes "the node would …". A node that is cut off counts too, because its owner may renew it.
    fn gain(&self, old: Option<&Node>, node: &Node) -> Option<String> {
        let TenantTransition { before, after, .. } = self.transition;
        // A deleted user leaves the groups of exceptions. Only a change of owner revives such a node.
        if node.owner.is_some_and(|id| !after.state.users.contains_key(&id)) {
            return None;
        }
        let baseline = self.baseline(old, node);
        let old = baseline.as_ref().map(|node| NodeInTenant { tenant: before.tenant, node });
        let new = NodeInTenant { tenant: after.tenant, node };

        [(Side::Source, "source"), (Side::Server, "server")].into_iter().find_map(|(side, noun)| {
            let held = self.transition.ssh_clause_of(side, new)?.name;
            let Some(old) = old else {
                return Some(format!("be admitted as a {noun} of SSH rule {held}"));
            };
            if let Some(rule) = self.transition.ssh_clauses().find(|it| it.opens(side, old, new)) {
                return Some(format!("become a {noun} of SSH rule {}", rule.name));
            }
            let port = self.port.find(|it| it.opens(side, old, new))?;
            Some(match self.author {
                // An owner may not see other nodes.
                Author::Owner(_) => format!("gain tcp/22 as a {noun} of SSH rule {held}"),
                Author::Token | Author::Other => format!("open {port}"),
            })
        })
    }

    /// The node whose access `new` may have; `None` if it may have none.
    fn baseline(&self, old: Option<&Node>, new: &Node) -> Option<Node> {
        let Some(user) = new.owner.filter(|id| self.author == Author::Owner(*id)) else {
            return old
                .map(|old| self.before_undoable_disabling(old))
                .filter(|old| has_same_holder(old, new));
        };
        let before = &self.transition.before;
        let is_granted = |tag: &&String| before.policy.may_use_tag(before.tenant, user, tag);
        let kept = old.iter().flat_map(|it| it.tags.iter()).filter(|tag| !is_granted(tag));
        let tags = kept.chain(new.tags.iter().filter(is_granted)).cloned().collect();
        Some(Node { tags, ..old.unwrap_or(new).clone() })
    }

    /// A node may be enabled again if no administrator has disabled it, and SSH rules connect it only with its owner's nodes.
    fn before_undoable_disabling(&self, node: &Node) -> Node {
        let tenant = self.transition.before.tenant;
        let connects_others = |clause: Clause<'_>| {
            let matches = |side| clause.matches(side, NodeInTenant { tenant, node });
            !clause.is_within_one_user() && (matches(Side::Source) || matches(Side::Server))
        };
        let is_undoable = node.status == Status::Disabled
            && tenant.disablings_of(node).iter().all(|it| it.author_role().is_some())
            && !self.transition.ssh_clauses().any(connects_others);
        let status =
            if is_undoable { node.details.authorization().status(false) } else { node.status };
        Node { status, ..node.clone() }
    }

    /// The node that the token would create or replace. It has no address unless the token does.
    fn machine_of(&self, token: &Token) -> Node {
        let nodes = &self.transition.after.tenant.nodes;
        if let Some(node) = token.replaced_machine().and_then(|(id, _)| nodes.get(&id)) {
            return Node::clone(node);
        }
        let stamp = Stamp { seq: token.revision, time_ms: token.created_ms };
        let node = Node {
            cvlan: token.cvlan,
            tags: token.tags.clone(),
            owner: token.owner.as_ref().and_then(|it| it.user_id.parse().ok()),
            ..node_of(stamp, token.tenant, &v1::NodeCreated::default())
        };
        match token.address() {
            Some(IpAddr::V4(ipv4)) => Node { ipv4, ..node },
            Some(IpAddr::V6(ipv6)) => Node { ipv6: Some(ipv6), ..node },
            None => node,
        }
    }
}

fn has_same_labels(old: &Node, new: &Node) -> bool {
    (&old.tags, old.owner, old.ipv4, old.ipv6) == (&new.tags, new.owner, new.ipv4, new.ipv6)
}

/// Returns false if another party could use the node, or could use it for longer. A new owner can replace a device's key.
fn has_same_holder(old: &Node, new: &Node) -> bool {
    let keys = |it: &Node| (it.cvlan, it.wg_key, it.enrolment.as_ref().map(|it| it.csr_key_hash));
    let expiry_ms = |it: &Node| it.details.authorization().key_expires_ms.unwrap_or(u64::MAX);
    let cut_offs = |node: &Node| {
        let it = node.details.authorization();
        [
            node.status == Status::Disabled,
            it.awaits_approval,
            it.is_expired,
            it.is_logged_out,
            it.is_owner_disabled,
            it.are_apps_off,
        ]
    };
    keys(old) == keys(new)
        && (new.owner.is_none() || new.owner == old.owner)
        && (expiry_ms(new) <= expiry_ms(old) || new.details.authorization().is_expired)
        && cut_offs(old).into_iter().zip(cut_offs(new)).all(|(was, is)| is || !was)
}
