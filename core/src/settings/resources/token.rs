//! The settings of registration tokens, which cannot be edited.

use crate::auth::access::Permission;
use crate::id::{Key, TokenId};
use crate::nouns::Command;
use crate::nouns::token::TokenCommand;
use crate::settings::fields::Fields;
use crate::settings::grants::no_grants;
use crate::settings::resource::not_writable;
use crate::settings::resource::{
    Field, Lookup, Record, Reference, Resource, TenantRevert, time_text,
};

pub(super) const RESOURCE: Resource = Resource {
    title: "token",
    noun: "token",
    fields: &[
        Field::value("cvlan").referring_to(Reference::Cvlan),
        Field::value("tags"),
        Field::value("maxUses"),
        Field::value("note"),
        Field::value("expires"),
        Field::value("ephemeral"),
        Field::value("node"),
        Field::value("address"),
    ],
    permission: Permission::NetworkWrite,
    is_read_only: false,
    has_secret: true,
    tenant_revert: TenantRevert::NoteUpdates(
        "reverting a whole tenant leaves tokens unchanged; to replace this token, use \
         `cvlanctl token create` and `cvlanctl token delete`",
    ),
    find: None,
    key: |tenant, id| Key::Token(tenant, TokenId::of(id)),
    candidates: |sides| sides.differing(|tenant| &tenant.tokens, |_, _| true),
    read,
    write: not_writable,
    delete: |tenant, step| {
        let id = TokenId::of(&step.item.id);
        Ok(Command::Token(TokenCommand::Delete { tenant: tenant.record.id, id }))
    },
    rename: None,
    grants: no_grants,
};

fn read(lookup: Lookup<'_>, id: &str) -> Option<Record> {
    let token = lookup.tenant.tokens.get(&TokenId::of(id))?;
    let fields = Fields::default()
        .with("cvlan", token.cvlan)
        .with_list("tags", &*token.tags)
        .with("maxUses", token.max_uses)
        .with("note", &token.note)
        .with("expires", time_text(token.expires_ms))
        .with_list("ephemeral", token.is_ephemeral().then_some(true))
        .with_list("node", token.node_name())
        .with_list("address", token.address());
    Some(Record::new(id.get(..8).unwrap_or(id), fields).in_cvlan(lookup, token.cvlan))
}
