//! The users and nodes on which the role `helpdesk` may act. The web UI asks the same checks before it shows a button.
//!
//! Taking access away needs only that the user, or the node's owner, has the role `basic`. Every other action also stops at servers.

use crate::change::ssh_guard::source_user::ssh_rule_of_user;
use crate::rejection::Rejection;
use crate::state::ledger::Entry;
use crate::state::{Node, Role, State, TenantState, User};
use std::sync::Arc;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeAction {
    Approve,
    Disable,
    Enable,
    Renew,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UserAction {
    Disable,
    Enable,
    Logout,
    ResetPassword,
    ResetTotp,
}

#[derive(Clone, Copy)]
pub struct Limits<'a> {
    pub state: &'a State,
    pub tenant: &'a TenantState,
    pub now_ms: u64,
}

impl Limits<'_> {
    pub fn check_node(self, action: NodeAction, node: &Node) -> Result<(), Rejection> {
        let name = &node.name;
        let Some(owner) = node.owner else {
            return refuse(format!(
                "change {name}, which counts as a server because it has no owner"
            ));
        };
        if self.state.users.get(&owner).is_none_or(|it| it.role != Role::Basic) {
            return refuse(format!("change {name}, whose owner does not have the role basic"));
        }
        if let Some(cause) = self.server_trait(node).filter(|_| action != NodeAction::Disable) {
            return refuse(format!(
                "approve, enable or renew {name}, which counts as a server because it {cause}"
            ));
        }

        let key = node.details.authorization();
        match action {
            NodeAction::Enable => check_own_revocations(name, &self.tenant.disablings_of(node)),
            // Only a scheduled expiry is announced. With `--key-expiry now`, an administrator demands a new login.
            NodeAction::Renew if key.is_expired && !key.is_expiry_announced => {
                let detail = format!(
                    "the key of {name} was expired by a command, or while the machine was cut \
                     off, so the help desk cannot renew it; the machine's owner can log in and \
                     renew the key"
                );
                Err(Rejection::forbidden("forbidden", detail))
            }
            NodeAction::Approve | NodeAction::Disable | NodeAction::Renew => Ok(()),
        }
    }

    pub fn check_user(self, action: UserAction, user: &User) -> Result<(), Rejection> {
        let name = &user.name;
        if user.role != Role::Basic {
            return refuse(format!("change user {name}, who does not have the role basic"));
        }
        // A server returns with its owner, who can also delete it.
        let server = self.tenant.nodes_owned_by(user.id).find(|it| self.server_trait(it).is_some());
        match (action, server) {
            (UserAction::Disable | UserAction::Logout, _) | (UserAction::ResetTotp, None) => Ok(()),
            (_, Some(server)) => {
                refuse(format!("enable or reset user {name}, who owns the server {}", server.name))
            }
            (UserAction::Enable, None) => {
                check_own_revocations(name, &self.state.disablings_of(user))
            }
            (UserAction::ResetPassword, None) => {
                let rule = ssh_rule_of_user(self.tenant, user.id, self.now_ms);
                let Some(rule) = rule else { return Ok(()) };
                refuse(format!("reset the password of {name}, whom SSH rule {rule} matches"))
                    .map_err(|it| Rejection::forbidden("ssh_admin_required", it.detail))
            }
        }
    }

    /// Completes "it …"; `None` for a personal machine. The node has an owner.
    fn server_trait(self, node: &Node) -> Option<&'static str> {
        if !node.tags.is_empty() {
            return Some("has tags");
        }
        self.tenant
            .routes_via(node.id)
            .any(|(route, _)| !route.awaits_approval)
            .then_some("has routes")
    }
}

/// A help desk works in shifts, so the revocations of all its users and keys count as its own.
fn check_own_revocations(name: &str, in_force: &[Arc<Entry>]) -> Result<(), Rejection> {
    match in_force.iter().find(|it| it.author_role() != Some(Role::Helpdesk)) {
        Some(other) => refuse(format!(
            "enable {name}, because the help desk may undo only its own revocations, not {}",
            other.origin(true)
        )),
        None => Ok(()),
    }
}

fn refuse(action: String) -> Result<(), Rejection> {
    Err(Rejection::forbidden(
        "forbidden",
        format!("the role helpdesk cannot {action}; ask a tenantadmin"),
    ))
}
