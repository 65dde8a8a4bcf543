//! Sentences about tenants, credentials, groups and access rules.

use super::parts::{
    Parts, Rendered, clauses, count, described, join, list, named, parts, quote, renamed, resource,
    sentence, short_id, time,
};
use crate::policy::rule::DEFAULT_RULE;
use cvlan_proto::v1::{
    PolicyChanged, api_key_event, group_event, policy_event, tenant_event, token_event, user_event,
};
use std::collections::BTreeSet;

/// Maximum number of access rules or API keys that a sentence names. It counts longer lists.
const NAMED_MAX: usize = 5;

pub(super) fn tenant(kind: &tenant_event::Kind) -> Rendered {
    use tenant_event::Kind;
    let subject = |id: &str| parts!["tenant ", resource("tenant", id)];
    match kind {
        Kind::Created(e) => {
            sentence!(Add, "tenant ", named("tenant", &e.tenant_id, &e.slug), " created")
        }
        Kind::Updated(e) => {
            let name = e.name.as_deref().map(|name| parts!["has the display name ", quote(name)]);
            sentence!(Change, subject(&e.tenant_id), " ", clauses([name]))
        }
        Kind::Deleted(e) => sentence!(Remove, subject(&e.tenant_id), " deleted"),
    }
}

pub(super) fn user(kind: &user_event::Kind) -> Rendered {
    use user_event::Kind;
    let subject = |id: &str| parts!["user ", resource("user", id)];
    match kind {
        Kind::Created(e) => {
            let user = named("user", &e.user_id, &e.name);
            sentence!(Add, "user ", user, format!(" created with the role {}", e.role))
        }
        Kind::PasswordChanged(e) => sentence!(Change, subject(&e.user_id), " has a new password"),
        Kind::RoleChanged(e) => {
            sentence!(Change, subject(&e.user_id), format!(" was given the role {}", e.role))
        }
        Kind::SessionEnded(e) => sentence!(Quiet, subject(&e.user_id), " logged out"),
        Kind::Deleted(e) => sentence!(Remove, subject(&e.user_id), " deleted"),
    }
}

pub(super) fn api_key(kind: &api_key_event::Kind) -> Rendered {
    use api_key_event::Kind;
    match kind {
        Kind::Created(e) => {
            let terms = format!(" created with the role {}, until {}", e.role, time(e.expires_at));
            sentence!(Add, "API key ", named("api_key", &e.api_key_id, &e.name), terms)
        }
        Kind::Used(e) => match e.api_key_ids.as_slice() {
            [id] => sentence!(Quiet, "API key ", resource("api_key", id), " was used"),
            ids if ids.len() > NAMED_MAX => {
                sentence!(Quiet, count(ids.len(), "API key"), " were used")
            }
            ids => {
                let keys = join(ids.iter().map(|id| parts![resource("api_key", id)]), ", ");
                sentence!(Quiet, "API keys ", keys, " were used")
            }
        },
        Kind::Deleted(e) => {
            sentence!(Remove, "API key ", resource("api_key", &e.api_key_id), " deleted")
        }
    }
}

pub(super) fn token(kind: &token_event::Kind) -> Rendered {
    use token_event::Kind;
    let subject = |id: &str| parts!["token ", named("token", id, short_id(id))];
    match kind {
        Kind::Created(e) => sentence!(
            Add,
            subject(&e.token_id),
            if e.note.is_empty() { Parts::new() } else { parts![" ", quote(&e.note)] },
            format!(" created for {} in ", count(e.max_uses as usize, "machine")),
            resource("cvlan", &e.cvlan_id),
            ", until ",
            time(e.expires_at),
        ),
        Kind::Deleted(e) => sentence!(Remove, subject(&e.token_id), " revoked"),
    }
}

pub(super) fn group(kind: &group_event::Kind) -> Rendered {
    use group_event::Kind;
    let subject = |id: &str| parts!["group ", resource("group", id)];
    match kind {
        Kind::Created(e) => {
            let members = group_members(" with", &e.node_ids, &e.user_ids).unwrap_or_default();
            sentence!(Add, "group ", named("group", &e.group_id, &e.name), " created", members)
        }
        Kind::Updated(e) => {
            let changes = clauses([
                renamed(e.name.as_deref()),
                described(e.description.as_deref()),
                group_members("gained", &e.added_node_ids, &e.added_user_ids),
                group_members("lost", &e.removed_node_ids, &e.removed_user_ids),
            ]);
            sentence!(Change, subject(&e.group_id), " ", changes)
        }
        Kind::Deleted(e) => sentence!(Remove, subject(&e.group_id), " deleted"),
    }
}

/// `gained node web and user ada`, or `gained 7 nodes`.
fn group_members(verb: &str, nodes: &[String], users: &[String]) -> Option<Parts> {
    let kinds = [("node", nodes), ("user", users)].into_iter().filter(|(_, ids)| !ids.is_empty());
    let members = kinds.map(|(kind, ids)| match ids {
        [id] => parts![kind, " ", resource(kind, id)],
        ids => parts![count(ids.len(), kind)],
    });
    let members = join(members, " and ");
    (!members.is_empty()).then(|| parts![verb, " ", members])
}

pub(super) fn policy(kind: &policy_event::Kind) -> Rendered {
    let policy_event::Kind::Changed(e) = kind;
    let changes = policy_changes(e);
    if e.trial_end == "taken_back" {
        return sentence!(Change, list(&["access rules rolled back", &changes], ": "));
    }
    if changes.is_empty() && e.added.is_empty() {
        return sentence!(Change, "access rules confirmed");
    }
    let pending = if e.confirm_by.is_some() { ", awaiting confirmation" } else { "" };
    let separator = if changes.is_empty() { "" } else { ": " };
    sentence!(Change, format!("access rules changed{pending}{separator}{changes}"))
}

/// The event lists an edited rule as both ended and added. A tenant's first change also lists the
/// untouched default rule, as number 1; an edit would give it a new number.
fn policy_changes(e: &PolicyChanged) -> String {
    let added: BTreeSet<&str> = e
        .added
        .iter()
        .filter_map(|added| {
            let name = added.rule.as_ref()?.name.as_str();
            (added.number != 1 || name != DEFAULT_RULE).then_some(name)
        })
        .collect();
    let ended: BTreeSet<&str> = e.ended.iter().map(|ended| ended.name.as_str()).collect();
    let rules =
        [(&added - &ended, "added"), (&added & &ended, "edited"), (&ended - &added, "removed")];
    let rules = rules.into_iter().filter(|(names, _)| !names.is_empty());
    let rules = rules.map(|(names, verb)| match names.len() {
        ..=NAMED_MAX => format!("{} {verb}", Vec::from_iter(names).join(", ")),
        many => format!("{many} {verb}"),
    });
    let sections = [
        e.services.as_ref().map(|_| "services edited".to_owned()),
        e.subnets.as_ref().map(|_| "subnets edited".to_owned()),
        e.tests.as_ref().map(|_| "tests edited".to_owned()),
        e.routers.as_ref().map(|mode| format!("routers: {mode}")),
    ];
    rules.chain(sections.into_iter().flatten()).collect::<Vec<_>>().join("; ")
}
