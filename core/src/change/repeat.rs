//! Recognises a revocation that leaves the status or role as it is. Below feature level 11 it replaces the earlier one.

use crate::event::Fact;
use crate::id::{NodeId, UserId};
use crate::state::{State, Status};
use cvlan_proto::v1::{self, event::Body, node_event, user_event};

pub(super) fn is_repeat(state: &State, fact: &Fact) -> bool {
    let user = |id: &str| state.users.get(&UserId::of(id)).filter(|it| !it.tenant.is_nil());
    match &fact.body {
        Body::Node(v1::NodeEvent { kind: Some(node_event::Kind::Updated(e)) }) => {
            let node = state.node_find(NodeId::of(&e.node_id));
            e.status() == Status::Disabled.as_str()
                && node.is_some_and(|(_, node)| node.status == Status::Disabled)
        }
        Body::User(v1::UserEvent { kind: Some(user_event::Kind::Disabled(e)) }) => {
            user(&e.user_id).is_some_and(|it| it.disabled)
        }
        Body::User(v1::UserEvent { kind: Some(user_event::Kind::RoleChanged(e)) }) => {
            user(&e.user_id).is_some_and(|it| it.role.as_str() == e.role)
        }
        _ => false,
    }
}
