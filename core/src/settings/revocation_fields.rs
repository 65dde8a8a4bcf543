//! Changes of a node's or user's revocations that leave its status and role as they are.
//!
//! They appear as the sets `disabledBy` and `demotedBy`, whose members are events. No file has these fields, and only the
//! diff of a command shows them.

use crate::auth::access::permit;
use crate::event::Fact;
use crate::id::{TenantId, UserId};
use crate::nouns::device::fact as node_fact;
use crate::nouns::provider::account::user_fact;
use crate::rejection::Rejection;
use crate::settings::fields::{Action, ResourceKind, subtract};
use crate::settings::resource::Lookup;
use crate::settings::scratch::Scratch;
use crate::settings::step::Step;
use crate::state::ledger::EntryKind;
use crate::state::{Role, State, Status};
use cvlan_proto::v1::{self, FieldChange, ResourceChange, node_event, user_event};

pub(super) const DISABLED_BY: &str = "disabledBy";
pub(super) const DEMOTED_BY: &str = "demotedBy";
/// Stands in a plan for the event that the plan will write.
const NEW_EVENT: &str = "new";

pub(super) struct RevocationField {
    resource: ResourceKind,
    pub kind: EntryKind,
    pub name: &'static str,
    /// The field whose value these revocations decide.
    pub setting: &'static str,
}

const FIELDS: &[RevocationField] = &[
    RevocationField {
        resource: ResourceKind::Node,
        kind: EntryKind::Disabled,
        name: DISABLED_BY,
        setting: "status",
    },
    RevocationField {
        resource: ResourceKind::User,
        kind: EntryKind::UserDisabled,
        name: DISABLED_BY,
        setting: "disabled",
    },
    RevocationField {
        resource: ResourceKind::User,
        kind: EntryKind::Demoted,
        name: DEMOTED_BY,
        setting: "role",
    },
];

pub(crate) fn is_revocation_field(change: &FieldChange) -> bool {
    [DISABLED_BY, DEMOTED_BY].contains(&change.field.as_str())
}

impl RevocationField {
    pub fn all_of(kind: &str) -> impl Iterator<Item = &'static Self> + use<> {
        let resource = ResourceKind::parse(kind);
        FIELDS.iter().filter(move |it| Some(it.resource) == resource)
    }

    pub fn events(&self, state: &State, tenant: TenantId, id: &str) -> Vec<String> {
        state.revocations_of(tenant, id, self.kind).iter().map(|it| it.seq.to_string()).collect()
    }

    pub fn removal(&self, events: Vec<String>) -> FieldChange {
        FieldChange { field: self.name.to_owned(), before: events, after: Vec::new(), is_set: true }
    }

    /// The change of the setting that would follow if these were its only revocations. `None` if none of them is in force.
    fn undoing(&self, lookup: Lookup<'_>, id: &str, events: &[String]) -> Option<FieldChange> {
        let in_force = lookup.state.revocations_of(lookup.tenant.record.id, id, self.kind);
        let entry = in_force.iter().find(|it| events.contains(&it.seq.to_string()))?;
        let value = match self.kind {
            EntryKind::Disabled => Some(Status::Active.as_str()),
            EntryKind::Demoted => Some(entry.former_role()?.as_str()),
            _ => None,
        };
        self.setting_change(lookup, id, value)
    }

    /// Returns true if the change revokes, and the setting has that value already.
    fn is_done(&self, lookup: Lookup<'_>, id: &str, change: &FieldChange) -> bool {
        let rank = |values: &[String]| Some(Role::of(values.first()?)?.rank());
        change.field == self.setting
            && rank(&change.after) <= rank(&change.before)
            && self.setting_change(lookup, id, None).is_some_and(|it| it.before == change.after)
    }

    fn setting_change(
        &self,
        lookup: Lookup<'_>,
        id: &str,
        value: Option<&str>,
    ) -> Option<FieldChange> {
        Some(FieldChange {
            field: self.setting.to_owned(),
            before: self.resource.read(lookup, id)?.fields.list(self.setting).to_vec(),
            after: Vec::from_iter(value.map(str::to_owned)),
            is_set: false,
        })
    }

    fn lifting_fact(&self, tenant: TenantId, id: String, revocation: u64) -> Fact {
        if self.resource == ResourceKind::Node {
            let lifted = v1::NodeUpdated {
                node_id: id,
                lifted_revocation: Some(revocation),
                ..Default::default()
            };
            return node_fact(tenant, node_event::Kind::Updated(lifted));
        }
        let lifted = v1::UserRevocationLifted { user_id: id, revocation };
        user_fact(tenant, user_event::Kind::RevocationLifted(lifted))
    }

    fn repeating_fact(&self, state: &State, tenant: TenantId, id: String) -> Option<Fact> {
        if self.resource == ResourceKind::Node {
            let status = Some(Status::Disabled.as_str().to_owned());
            let disabled = v1::NodeUpdated { node_id: id, status, ..Default::default() };
            return Some(node_fact(tenant, node_event::Kind::Updated(disabled)));
        }
        let role = state.users.get(&UserId::of(&id))?.role.as_str().to_owned();
        let kind = match self.kind {
            EntryKind::Demoted => user_event::Kind::RoleChanged(v1::UserRoleChanged {
                user_id: id,
                role,
                cause: None,
            }),
            _ => user_event::Kind::Disabled(v1::UserDisabled { user_id: id, ..Default::default() }),
        };
        Some(user_fact(tenant, kind))
    }
}

/// Restates the inverse of a command for the revocations that are in force by now.
///
/// The removal of a revocation becomes the change of status or role, which the review reduces again if another one stays.
/// A revocation that returns disables an active node or user, and otherwise joins the others.
pub(super) fn restate_revocations(lookup: Lookup<'_>, item: &mut ResourceChange) {
    let tenant = lookup.tenant.record.id;
    if item.action != Action::Update.as_str() || !lookup.state.keeps_each_revocation(tenant) {
        return;
    }
    for field in RevocationField::all_of(&item.kind) {
        let is_revoked = || !field.events(lookup.state, tenant, &item.id).is_empty();
        let restate = |change: FieldChange| match change.field == field.name {
            true if change.after.is_empty() => field.undoing(lookup, &item.id, &change.before),
            // The command renewed a revocation. Undoing that is refused for as long as it is in force.
            true if !change.before.is_empty() => {
                field.undoing(lookup, &item.id, &change.before).map(|_| change)
            }
            true if field.kind == EntryKind::Disabled && !is_revoked() => {
                field.setting_change(lookup, &item.id, Some(Status::Disabled.as_str()))
            }
            true if field.kind == EntryKind::UserDisabled && !is_revoked() => {
                field.setting_change(lookup, &item.id, Some("true"))
            }
            false if field.is_done(lookup, &item.id, &change) && is_revoked() => {
                Some(FieldChange { after: vec![NEW_EVENT.to_owned()], ..field.removal(Vec::new()) })
            }
            true | false => Some(change),
        };
        item.fields = std::mem::take(&mut item.fields).into_iter().filter_map(restate).collect();
    }
}

/// Decides the step's changes of revocations. A revocation that returns is a new one, with the event of this command.
pub(super) fn revocation_facts(
    scratch: &Scratch,
    tenant: TenantId,
    step: &Step<'_>,
) -> Result<Vec<Fact>, Rejection> {
    let Scratch { state, meta, .. } = scratch;
    let id = &step.item.id;
    let mut facts = Vec::new();
    for field in RevocationField::all_of(&step.item.kind) {
        let Some(change) = step.change(field.name) else { continue };
        permit(state, &meta.actor, step.kind.resource().permission, tenant)?;
        // Only a change of the status or role adds the first revocation, or removes the last.
        let is_replacement = !change.before.is_empty() && !change.after.is_empty();
        if is_replacement || subtract(&field.events(state, tenant, id), &change.before).is_empty() {
            let detail = "another change has added or undone a revocation of this node or user \
                in the meantime; `cvlanctl history` shows that change";
            return Err(Rejection::conflict("change_conflict", detail));
        }
        if !change.after.is_empty() {
            facts.extend(field.repeating_fact(state, tenant, id.clone()));
        }
        let events = change.before.iter().filter_map(|it| it.parse().ok());
        facts.extend(events.map(|event| field.lifting_fact(tenant, id.clone(), event)));
    }
    Ok(facts)
}
