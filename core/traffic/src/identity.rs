//! The owner, tags and groups that the ends of a conversation had at its time.
//!
//! A node *continues* a former identity if it has kept a tag, and has not exchanged one for another. Without tags, it must have kept
//! its owner, if it had one.
//! Such a node probably still needs its traffic, so that counts for both identities. Otherwise the node inherits nothing.

use crate::recording::{Exchange, Former, Host, Pair, Recording};
use cvlan_core::id::{GroupId, NodeId, UserId};
use cvlan_core::state::{Node, TenantState};
use cvlan_proto::v1::FlowSubject;
use std::collections::BTreeSet;

pub(crate) fn groups_of(tenant: &TenantState, node: &Node) -> BTreeSet<GroupId> {
    tenant.groups.values().filter(|group| group.contains(node)).map(|group| group.id).collect()
}

impl Recording {
    /// The host for a description of a node, which exists or is in `departed`. Version 0.4 recorded no groups, so today's apply.
    pub fn identify(&mut self, tenant: &TenantState, id: NodeId, then: &FlowSubject) -> Host {
        let Some(today) = self.node(tenant, id) else { return Host::Node(id) };
        // An erased owner matches `is:personal`, and no user.
        let owner = then.owner_id.parse().ok().or(then.erased.then(UserId::default));
        let node = Node { owner, tags: then.tags.as_slice().into(), ..today.clone() };
        let groups = then.groups.as_ref().map(|groups| {
            groups
                .ids
                .iter()
                .map(|id| GroupId::of(id))
                .filter(|id| tenant.groups.contains_key(id))
                .collect()
        });
        let groups = groups.unwrap_or_else(|| groups_of(tenant, &node));
        let groups_today = groups_of(tenant, today);
        if node.owner == today.owner && node.tags == today.tags && groups == groups_today {
            return Host::Node(id);
        }

        let kept_tags = node.tags.iter().filter(|tag| today.tags.contains(tag)).count();
        let is_retagged = kept_tags < node.tags.len().min(today.tags.len());
        let has_owner = node.owner.is_none() || node.owner == today.owner;
        let has_lost_role = !has_owner || kept_tags < node.tags.len();
        let key = (id, node.owner, node.tags.to_vec(), groups.clone());
        let former = Former {
            is_continued: if node.tags.is_empty() {
                has_owner
            } else {
                kept_tags > 0 && !is_retagged
            },
            has_lost_role,
            has_lost: has_lost_role || !groups.is_subset(&groups_today),
            node,
            groups,
        };
        *self.identities.entry(key).or_insert_with(|| {
            self.formers.push(former);
            Host::Former(self.formers.len() - 1)
        })
    }

    pub(crate) fn former(&self, host: Host) -> Option<&Former> {
        if let Host::Former(index) = host { self.formers.get(index) } else { None }
    }

    /// Replaces some former identities with their nodes of today.
    pub(crate) fn update(&self, pair: Pair, is_replaced: fn(&Former) -> bool) -> Pair {
        pair.map(|host| {
            self.former(host).filter(|it| is_replaced(it)).map_or(host, |it| Host::Node(it.node.id))
        })
    }

    /// The pair itself, and the nodes that continue it.
    pub(crate) fn with_continuation(&self, pair: Pair) -> impl Iterator<Item = Pair> {
        let continued = self.update(pair, |former| former.is_continued);
        [pair].into_iter().chain((continued != pair).then_some(continued))
    }

    /// All pairs for which the conversation is evidence.
    pub(crate) fn evidenced(&self, exchange: &Exchange) -> impl Iterator<Item = Pair> {
        exchange.pairs().flat_map(|pair| self.with_continuation(pair))
    }
}
