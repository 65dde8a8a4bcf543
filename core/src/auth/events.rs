//! Authorizes the events of a decided command, whichever route or change set led to them.
//!
//! A command checks its own permission first. This module has the effects that need more. Its matches are exhaustive, so a
//! new noun, or a new event of a node or group, does not compile without a decision. Replay never passes here.

use crate::auth::access::{Permission, permit, permit_event};
use crate::event::tenant_of;
use crate::id::{CvlanId, GroupId, NodeId};
use crate::meta::Actor;
use crate::nouns::kind_of;
use crate::rejection::Rejection;
use crate::state::{State, TenantState};
use cvlan_proto::v1::{Event, event::Body, group_event, node_event};

pub(crate) struct Authorizer<'a> {
    /// The state before the command.
    pub state: &'a State,
    pub actor: &'a Actor,
    pub now_ms: u64,
}

impl Authorizer<'_> {
    pub(crate) fn authorize(&self, event: &Event) -> Result<(), Rejection> {
        if matches!(self.actor, Actor::ApiKey(..)) {
            let (noun, verb) = kind_of(event);
            permit_event(self.actor, &format!("{noun}.{verb}"))?;
        }

        let Some(body) = &event.body else { return Ok(()) };
        let Some(tenant) = self.state.tenants.get(&tenant_of(event)) else { return Ok(()) };
        match body {
            Body::Node(e) => e.kind.iter().try_for_each(|kind| self.authorize_node(tenant, kind)),
            Body::Group(e) => e.kind.iter().try_for_each(|kind| self.authorize_group(tenant, kind)),
            Body::System(_)
            | Body::Tenant(_)
            | Body::Cvlan(_)
            | Body::Token(_)
            | Body::User(_)
            | Body::Member(_)
            | Body::Presence(_)
            | Body::Vrouter(_)
            | Body::Gateway(_)
            | Body::Route(_)
            | Body::Site(_)
            | Body::ApiKey(_)
            | Body::Policy(_)
            | Body::Rollout(_)
            | Body::Change(_)
            | Body::Provider(_)
            | Body::Totp(_)
            | Body::Name(_) => Ok(()),
        }
    }

    fn authorize_node(
        &self,
        tenant: &TenantState,
        kind: &node_event::Kind,
    ) -> Result<(), Rejection> {
        use node_event::Kind;
        let find = |id: &str| tenant.nodes.get(&NodeId::of(id));
        match kind {
            Kind::Created(created) => {
                let has_owner =
                    created.authorization.as_ref().is_some_and(|it| !it.owner_id.is_empty());
                if has_owner && created.restored.is_none() {
                    self.check_not_reserved(tenant, CvlanId::of(&created.cvlan_id), &created.name)?;
                }
            }
            Kind::Updated(updated) => {
                if let Some(name) = &updated.name
                    && let Actor::User(user, _) = self.actor
                    && let Some(node) = find(&updated.node_id).filter(|it| it.owner == Some(*user))
                {
                    self.check_not_reserved(tenant, node.cvlan, name)?;
                }
            }
            // Another owner, or none, would give the node its tunnel back.
            Kind::OwnerChanged(changed) => {
                let authorization = find(&changed.node_id).map(|it| it.details.authorization());
                if authorization.is_some_and(|it| it.is_owner_disabled || it.is_expired) {
                    self.require_users_write(tenant)?;
                }
            }
            Kind::Deleted(_)
            | Kind::EndpointsChanged(_)
            | Kind::TagsChanged(_)
            | Kind::ConfigIssued(_)
            | Kind::Approved(_)
            | Kind::KeyRenewed(_)
            | Kind::KeyExpired(_)
            | Kind::Replaced(_)
            | Kind::AddressChanged(_) => {}
        }
        Ok(())
    }

    fn authorize_group(
        &self,
        tenant: &TenantState,
        kind: &group_event::Kind,
    ) -> Result<(), Rejection> {
        use group_event::Kind;
        let has_source =
            |id: &str| tenant.groups.get(&GroupId::of(id)).is_some_and(|it| it.source.is_some());
        match kind {
            Kind::Deleted(deleted) if has_source(&deleted.group_id) => {
                self.require_users_write(tenant)
            }
            Kind::Created(_) | Kind::Updated(_) | Kind::Deleted(_) => Ok(()),
        }
    }

    fn require_users_write(&self, tenant: &TenantState) -> Result<(), Rejection> {
        permit(self.state, self.actor, Permission::UsersWrite, tenant.record.id)
    }

    /// The message does not name the token, which the owner may not see.
    fn check_not_reserved(
        &self,
        tenant: &TenantState,
        cvlan: CvlanId,
        name: &str,
    ) -> Result<(), Rejection> {
        if tenant.reserving_token(cvlan, name, self.now_ms).is_none() {
            return Ok(());
        }
        let detail = format!("the name {name:?} is reserved for another node; choose another name");
        Err(Rejection::conflict("node_exists", detail))
    }
}

#[cfg(test)]
mod tests {
    use crate::group::GroupCommand;
    use crate::node::NodeCommand;
    use crate::node::own::OwnAction;
    use crate::testing::fleet::{GROUP, group_of, machine_with_token, token_with};
    use crate::testing::own::{
        ANN, DAY_MS, LAPTOP, add_gateway, add_phone, join, office, run_as, set_node, set_user,
    };
    use crate::testing::provider::create_in;
    use crate::testing::{node, tenant, user, user_create};
    use crate::{Actor, Command};
    use serde_json::{from_value, json};

    #[test]
    fn a_member_cannot_change_what_follows_from_users() {
        let expire = NodeCommand::Expire { tenant: tenant(1), ids: vec![node(LAPTOP)] };
        let request = from_value(json!({"source": "p1:it"})).unwrap();
        let set_source = GroupCommand::Update { tenant: tenant(1), id: GROUP, request };
        let delete_group = Command::Group(GroupCommand::Delete { tenant: tenant(1), id: GROUP });
        let set_owner = |name: &str| set_node(LAPTOP, json!({"owner": name}));
        for (before, command, member_may) in [
            (None, set_owner(""), true),
            (None, set_owner("bob"), false),
            (Some(set_user(ANN, false)), set_owner(""), false),
            (Some(Command::Node(expire)), set_owner(""), false),
            (None, delete_group.clone(), true),
            (Some(Command::Group(set_source)), delete_group, false),
        ] {
            for (role, may) in [("member", member_may), ("tenantadmin", true)] {
                let mut w = office("off");
                join(&mut w, ANN, LAPTOP);
                w.now_ms += DAY_MS;
                let setup = [
                    create_in(tenant(1), 1, json!({})),
                    group_of(&[]),
                    user_create(Some(1), 9, role, role),
                ];
                setup.into_iter().chain(before.clone()).for_each(|it| drop(w.ok(it)));

                let result = w.when(Actor::User(user(9), role.into()), command.clone());
                assert_eq!(
                    result.err().map(|it| it.code),
                    (!may).then_some("forbidden"),
                    "{role} {command:?}"
                );
            }
        }
    }

    #[test]
    fn an_owner_cannot_take_the_name_that_a_token_reserves() {
        let mut w = office("off");
        add_gateway(&mut w);
        w.ok(token_with(5, json!({"node": "laptop"})));
        w.restart();

        join(&mut w, ANN, LAPTOP);
        assert!(w.stored_node(LAPTOP).name.starts_with("laptop-"));
        assert_eq!(add_phone(&mut w, 20, "laptop"), Err("node_exists"));
        let request = from_value(json!({"name": "laptop"})).unwrap();
        assert_eq!(
            run_as(&mut w, ANN, OwnAction::Update { id: node(LAPTOP), request }),
            Err("node_exists")
        );

        w.register(machine_with_token(5)).unwrap();
        assert_eq!(&*w.stored_node(5).name, "laptop");
    }
}
