//! Answers `who` and the graph by user, including the users who have no machine yet.

use crate::service::policy::View;
use crate::service::policy::ssh_query::Requested;
use cvlan_core::Rejection;
use cvlan_core::id::UserId;
use cvlan_core::node::Node;
use cvlan_core::policy::analysis::future_nodes::{cvlans_of_users, is_future, with_future_nodes};
use cvlan_core::policy::analysis::reach::{Direction, Endpoint, reach};
use cvlan_core::policy::port::Ports;
use cvlan_core::state::{CvlanState, Status, User};
use cvlan_proto::v1;
use std::collections::BTreeMap;
use std::sync::Arc;

impl View {
    pub(super) fn check_shows_users(&self) -> Result<(), Rejection> {
        let detail = "a query by user needs the permission to list users; ask by node instead";
        if self.shows_users { Ok(()) } else { Err(Rejection::forbidden("forbidden", detail)) }
    }

    /// `None` also if the caller may not read users.
    pub(super) fn owner_of(&self, node: &Node) -> Option<&User> {
        self.head.state.users.get(&node.owner?).filter(|_| self.shows_users).map(|it| &**it)
    }

    fn enabled_users(&self) -> impl Iterator<Item = UserId> {
        let users = self.head.state.users_of(self.tenant.record.id);
        users.filter(|user| !user.disabled).map(|user| user.id)
    }

    fn with_future_nodes(
        &self,
        users: &[UserId],
        cvlans: &[&CvlanState],
    ) -> Result<Self, Rejection> {
        let tenant = Arc::new(with_future_nodes(&self.tenant, users, cvlans, self.now_ms)?);
        Ok(Self { tenant, head: self.head.clone(), policy: self.policy.clone(), ..*self })
    }

    /// A view in which every enabled user has an active machine.
    pub(super) fn with_all_users(&self) -> Result<Self, Rejection> {
        let has_none = |user: &UserId| {
            self.tenant.nodes_owned_by(*user).all(|node| node.status != Status::Active)
        };
        let users = Vec::from_iter(self.enabled_users().filter(has_none));
        self.with_future_nodes(&users, &cvlans_of_users(&self.tenant))
    }

    /// The first machine of the enabled user whom `text` names, in a view that has it. `None` if its CVLAN is in doubt.
    pub(super) fn with_first_machine(&self, text: &str) -> Option<(Self, Arc<Node>)> {
        let name = text.strip_prefix("user:").unwrap_or(text);
        let user = self.head.state.user_named(self.tenant.record.id, name).ok()??;
        let cvlans = cvlans_of_users(&self.tenant);
        let has_node = self.tenant.nodes_owned_by(user.id).next().is_some();
        if !self.shows_users || user.disabled || has_node || cvlans.len() != 1 {
            return None;
        }

        let view = self.with_future_nodes(&[user.id], &cvlans).ok()?;
        let node = view.tenant.nodes.values().find(|node| is_future(node))?.clone();
        Some((view, node))
    }
}

/// The users at the other end of the subject's allowed connections. A login needs both an SSH rule and its port.
pub(super) fn reaching_users(
    view: &View,
    subject: Endpoint<'_>,
    direction: Direction,
    requested: &Requested,
) -> Result<Vec<v1::PolicyUserReach>, Rejection> {
    let mut cvlans = cvlans_of_users(&view.tenant);
    cvlans.retain(|it| subject.node().is_none_or(|node| node.cvlan == it.record.id));
    let view = &view.with_future_nodes(&Vec::from_iter(view.enabled_users()), &cvlans)?;
    let is_peer = |other: &Node| {
        let Some(node) = subject.node() else { return true };
        let ends = if direction == Direction::From { [node, other] } else { [other, node] };
        node.cvlan == other.cvlan
            && (requested.account.is_none() || !requested.ssh_rules(view, ends).is_empty())
    };

    let mut by_name: BTreeMap<(&str, UserId), (v1::PolicyUserReach, Ports)> = BTreeMap::new();
    for (node, open) in reach(&view.tenant, &view.policy, subject, direction, view.now_ms).machines
    {
        let is_open = node.status == Status::Active && open.some.overlaps(&requested.ports);
        let Some(user) = view.owner_of(node).filter(|_| is_open && is_peer(node)) else { continue };
        let (row, ports) = by_name.entry((&*user.name, user.id)).or_insert_with(|| {
            let row = v1::PolicyUserReach {
                id: user.id.text(),
                name: user.name.to_string(),
                display_name: user.profile.display_name.clone(),
                ..Default::default()
            };
            (row, Ports::default())
        });
        ports.add(&open.some);
        if is_future(node) {
            row.new_machine = true;
        } else {
            row.machines.push(node.name.to_string());
        }
    }
    let rows = by_name.into_values();
    Ok(rows.map(|(row, ports)| v1::PolicyUserReach { open: ports.to_string(), ..row }).collect())
}
