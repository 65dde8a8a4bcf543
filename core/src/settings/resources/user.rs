//! The settings of users. A change set writes the role, and enables or disables a user.

use crate::auth::access::Permission;
use crate::id::{Key, UserId};
use crate::nouns::Command;
use crate::nouns::user::UserCommand;
use crate::rejection::Rejection;
use crate::settings::fields::{Action, Fields, ResourceKind};
use crate::settings::grants::{Grants, Outlook};
use crate::settings::resource::{Field, Lookup, Record, Resource, TenantRevert};
use crate::settings::revocation_fields::{DEMOTED_BY, DISABLED_BY, is_revocation_field};
use crate::settings::step::{Step, not_restorable};
use crate::settings::write::Writer;
use crate::state::{Role, TenantState};
use cvlan_proto::v1::ResourceChange;

pub(super) const RESOURCE: Resource = Resource {
    title: "user",
    noun: "user",
    fields: &[
        Field::unique("name", ResourceKind::User),
        Field::value("role"),
        Field::value("provider"),
        Field::value("disabled"),
        Field::set(DISABLED_BY),
        Field::set(DEMOTED_BY),
        Field::read_only("totp"),
    ],
    permission: Permission::UsersWrite,
    is_read_only: false,
    has_secret: true,
    tenant_revert: TenantRevert::NoteUpdates(
        "reverting a whole tenant leaves users unchanged; to revert this user, use `cvlanctl \
         revert user NAME --to MOMENT`",
    ),
    find: Some(|lookup, name| {
        Ok(lookup.state.user_named(lookup.tenant.record.id, name)?.map(|it| it.id.text()))
    }),
    key: |tenant, id| Key::User(tenant, UserId::of(id)),
    candidates: |sides| {
        sides.listed(
            |a, b| a.users.ptr_eq(&b.users),
            |state, tenant| state.users_of(tenant).map(|it| it.id.text()).collect(),
        )
    },
    read,
    write,
    delete,
    rename: None,
    grants,
};

fn read(lookup: Lookup<'_>, id: &str) -> Option<Record> {
    let user = lookup
        .state
        .users
        .get(&UserId::of(id))
        .filter(|it| it.tenant == lookup.tenant.record.id)?;
    let provider = user.provider().and_then(|id| lookup.state.providers.get(&id));
    let fields = Fields::default()
        .with("name", &user.name)
        .with("role", user.role.as_str())
        .with_list("provider", provider.map(|it| &it.name))
        .with_list("disabled", user.disabled.then_some(true))
        .with_list("totp", user.totp.is_some().then_some(true));
    Some(Record::new(&user.name, fields))
}

fn write(writer: &mut Writer, step: &Step<'_>) -> Result<(), Rejection> {
    if step.action != Action::Update {
        return Err(not_restorable(step.kind));
    }
    let tenant = writer.tenant;
    let id = UserId::of(&step.item.id);
    for change in step.changes.iter().filter(|it| !is_revocation_field(it)) {
        let command = match (change.field.as_str(), change.after.first()) {
            ("role", Some(role)) => UserCommand::Role { tenant, id, role: role.clone() },
            ("disabled", None) => UserCommand::Enable { tenant, id },
            ("disabled", Some(_)) => UserCommand::Disable { tenant, id, tokens: Vec::new() },
            _ => {
                let detail = "a revert only restores a user's role, or enables or disables the \
                    user; make other changes with the commands that `cvlanctl user --help` lists";
                return Err(Rejection::conflict("not_restorable", detail));
            }
        };
        writer.scratch.run(Command::User(command))?;
    }
    Ok(())
}

fn delete(tenant: &TenantState, step: &Step<'_>) -> Result<Command, Rejection> {
    // The next login would create the user again, even one that is disabled now.
    if !step.current.text("provider").is_empty() {
        let detail = "a revert never deletes a user of an identity provider; to block the user, use \
             `cvlanctl user disable`";
        return Err(Rejection::conflict("not_restorable", detail));
    }
    Ok(Command::User(UserCommand::Delete {
        tenant: tenant.record.id,
        id: UserId::of(&step.item.id),
    }))
}

fn grants(_: &Outlook<'_>, change: &ResourceChange) -> Grants {
    let role = |values: &[String]| Role::of(values.first()?);
    Grants::fields(change, |it| match it.field.as_str() {
        _ if change.action != Action::Update.as_str() => false,
        "role" => {
            role(&it.after).is_some_and(|new| role(&it.before).is_none_or(|old| new.exceeds(old)))
        }
        "disabled" | "totp" => it.after.is_empty(),
        field => field != "name",
    })
}
