//! Checks the state that a command leaves: no revoked key or identity is active in it, unless the command names the revocation.
//!
//! Every command and change set passes here. The nouns and the plans avoid such results, so that a bulk request does the rest
//! of its work. This check does not rely on them.

use super::rollback::is_named_by_timer;
use crate::event::tenant_of;
use crate::fold;
use crate::id::{Key, NodeId, UserId};
use crate::nouns::change::ChangeCommand;
use crate::nouns::node::NodeCommand;
use crate::nouns::node::app::check_machine_key;
use crate::nouns::node::revocation::revokes_key;
use crate::nouns::policy::PolicyCommand;
use crate::nouns::provider::revocation::revocation_of_identity;
use crate::nouns::user::UserCommand;
use crate::nouns::{self, Command};
use crate::rejection::Rejection;
use crate::state::ledger::{Entry, EntryKind};
use crate::state::{Node, State, Status, TenantState, User};
use cvlan_proto::v1::{self, Event, change_event, event::Body};
use std::collections::BTreeSet;

/// The revocations that a command names.
enum Named {
    Nothing,
    /// `node enable`.
    Nodes(BTreeSet<NodeId>),
    /// `user enable`, `user link` and `user role`.
    User(UserId),
    /// A change set lists their events.
    Events(BTreeSet<u64>),
    /// The rollback of these pending changes.
    Timers(Vec<u64>),
}

impl Named {
    fn by(command: &Command, events: &[Event]) -> Self {
        let timers: Vec<u64> = events.iter().filter_map(rolled_back_change).collect();
        match command {
            _ if !timers.is_empty() => Self::Timers(timers),
            Command::Change(ChangeCommand::Pending { command, .. })
            | Command::Policy(PolicyCommand::Tested { command, .. }) => Self::by(command, events),
            Command::Change(ChangeCommand::Apply { set, .. }) => {
                Self::Events(set.basis.iter().flat_map(|it| &it.undone).copied().collect())
            }
            Command::Node(NodeCommand::Update { id, .. } | NodeCommand::Change { id, .. }) => {
                Self::Nodes([*id].into())
            }
            Command::Node(NodeCommand::BulkChange { ids, .. }) => {
                Self::Nodes(ids.iter().copied().collect())
            }
            Command::User(
                UserCommand::Enable { id, .. }
                | UserCommand::Link { id, .. }
                | UserCommand::Role { id, .. },
            ) => Self::User(*id),
            _ => Self::Nothing,
        }
    }

    fn is_change_set(&self) -> bool {
        matches!(self, Self::Events(_) | Self::Timers(_))
    }

    fn includes(&self, entry: &Entry) -> bool {
        match self {
            Self::Nothing | Self::User(_) => false,
            Self::Nodes(ids) => ids.contains(&NodeId::of(&entry.key.subject)),
            // The planner may know the real event of an entry that precedes the ledger.
            Self::Events(events) => events.contains(&entry.seq.0) || entry.author.is_empty(),
            Self::Timers(ids) => ids.iter().any(|id| is_named_by_timer(*id, entry)),
        }
    }
}

fn rolled_back_change(event: &Event) -> Option<u64> {
    match &event.body {
        Some(Body::Change(v1::ChangeEvent { kind: Some(change_event::Kind::RolledBack(e)) })) => {
            Some(e.change_id)
        }
        _ => None,
    }
}

/// `events` are the result of the command in the state `before`.
pub(crate) fn check_revocations(
    before: &State,
    command: &Command,
    events: &[Event],
) -> Result<(), Rejection> {
    let has_revocations = |event: &&Event| {
        before.tenants.get(&tenant_of(event)).is_some_and(|it| it.ledger.pinned_count() > 0)
    };
    let mut touched: BTreeSet<Key> =
        events.iter().filter(has_revocations).flat_map(nouns::touched).collect();
    touched.retain(|key| matches!(key, Key::Node(..) | Key::User(..)));
    if touched.is_empty() {
        return Ok(());
    }

    let mut after = before.clone();
    events.iter().for_each(|event| fold::apply(&mut after, event));
    let outcome = Outcome { before, after: &after, named: Named::by(command, events) };
    touched.iter().try_for_each(|key| outcome.check(key).unwrap_or(Ok(())))
}

struct Outcome<'a> {
    before: &'a State,
    after: &'a State,
    named: Named,
}

impl Outcome<'_> {
    /// `None` if the node or user no longer exists.
    fn check(&self, key: &Key) -> Option<Result<(), Rejection>> {
        Some(match key {
            Key::Node(tenant, id) => {
                let (_, node) = self.after.node_find(*id)?;
                let tenant = self.before.tenants.get(tenant)?;
                self.check_installation(tenant, node).and_then(|()| self.check_key(tenant, node))
            }
            Key::User(tenant, id) => {
                self.check_user(self.before.tenants.get(tenant)?, self.after.users.get(id)?)
            }
            _ => return None,
        })
    }

    fn check_key(&self, tenant: &TenantState, node: &Node) -> Result<(), Rejection> {
        let is_new = !tenant.nodes.contains_key(&node.id);
        let is_harmless = |entry: &Entry| match entry.key.kind {
            _ if self.named.is_change_set() => !entry.is_revocation(),
            EntryKind::Lost => false,
            // `node enable` has to name it.
            _ if is_new && node.status == Status::Disabled => true,
            // The token of a machine would enrol any new key too.
            EntryKind::Disabled | EntryKind::Owned
                if node.runs_agent() && entry.key.subject != node.id.text() =>
            {
                true
            }
            _ => !revokes_key(self.before, entry),
        };

        let undone = tenant.undone_by_node(self.before, node.into());
        let Some(entry) = undone.iter().find(|it| !self.named.includes(it) && !is_harmless(it))
        else {
            return Ok(());
        };
        if self.named.is_change_set() {
            return Err(not_in_plan("node", &node.name, entry));
        }
        let cause = match entry.key.kind {
            EntryKind::Lost => "belongs to a node that was reported lost or stolen",
            EntryKind::KeyReplaced => "was replaced",
            EntryKind::Owned => "belongs to a node of a user who is disabled or deleted",
            _ => "belongs to a node that was disabled",
        };
        let event = tenant.ledger.of_wg_key(&node.wg_key).unwrap_or(entry).seq;
        let detail = format!(
            "this WireGuard key {cause}; use a new key, or have an administrator run `cvlanctl revert {event}`"
        );
        Err(Rejection::conflict("wg_key_revoked", detail))
    }

    /// An app has a new WireGuard key after each login, so its revocation follows its machine key.
    fn check_installation(&self, tenant: &TenantState, node: &Node) -> Result<(), Rejection> {
        let had_session = |old: &Node| old.wg_key == node.wg_key && !old.is_logged_out();
        let is_login =
            !node.is_logged_out() && !tenant.nodes.get(&node.id).is_some_and(|it| had_session(it));
        let Some(app) = node.app().filter(|_| is_login) else { return Ok(()) };
        if !self.named.is_change_set() {
            return check_machine_key(self.before, tenant, &app.machine_key, None);
        }

        // A change set may lift the revocations of this node and of the installation's others. `check_key` covers those.
        let check = |state: &State| match state.tenants.get(&node.tenant) {
            Some(tenant) if node.status != Status::Disabled => {
                check_machine_key(state, tenant, &app.machine_key, Some(node.id))
            }
            _ => Ok(()),
        };
        check(self.before).or_else(|_| check(self.after))
    }

    fn check_user(&self, tenant: &TenantState, user: &User) -> Result<(), Rejection> {
        if matches!(self.named, Named::User(id) if id == user.id) {
            return Ok(());
        }
        let old = self.before.users.get(&user.id);
        let old_identity = old.and_then(|it| it.identity.as_ref());
        let new_identity = user.identity.as_ref().filter(|new| {
            !user.disabled && old_identity.is_none_or(|old| old.subject != new.subject)
        });
        if new_identity.is_some_and(|it| revocation_of_identity(self.before, tenant, it).is_some())
        {
            let detail = "this account belonged to a deleted user who was disabled or is still \
                restricted by a rule. To admit the account, an administrator can create the user \
                again, and run `cvlanctl user link`";
            return Err(Rejection::unproven("user_disabled", detail));
        }

        // Logins and directories lift their own revocations.
        let Some(old) = old else { return Ok(()) };
        let mut disablings = self.before.disablings_of(old);
        disablings.retain(|it| match it.is_from_provider() {
            true => self.named.is_change_set() && !user.disabled,
            false => !user.is_deactivated(),
        });
        let is_raised = user.role.exceeds(old.role);
        let demotions =
            tenant.ledger.firm_demotions_undone(user.id, user.role).filter(|_| is_raised);
        let mut undone = disablings.iter().chain(demotions);
        let Some(entry) = undone.find(|it| !self.named.includes(it)) else { return Ok(()) };
        if self.named.is_change_set() {
            return Err(not_in_plan("user", &user.name, entry));
        }
        let detail = format!(
            "an administrator disabled or demoted user {} in event {}; only `cvlanctl user enable` or `user role` undoes that",
            user.name, entry.seq
        );
        Err(Rejection::conflict("change_conflict", detail))
    }
}

fn not_in_plan(noun: &str, name: &str, entry: &Entry) -> Rejection {
    let detail = format!(
        "{noun} {name}: this would undo a revocation that the plan did not show (event {}); nothing was applied, so plan again",
        entry.seq
    );
    Rejection::conflict("change_conflict", detail)
}
