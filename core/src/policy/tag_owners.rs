//! Tag owners: the users who may give a tag to their own machines. Roles that manage nodes may use every tag.

use crate::id::UserId;
use crate::name::name_check;
use crate::policy::invalid::{FieldError, invalid};
use crate::policy::names::Names;
use crate::policy::rule::Policy;
use crate::policy::selector::Term;
use crate::policy::tag_owner_map::TagOwners;
use crate::rejection::Rejection;
use crate::state::TenantState;
use cvlan_proto::v1;

/// Maximum number of tags with owners per tenant.
const OWNED_TAGS_MAX: usize = 1_000;
/// Maximum number of users and groups that own one tag.
const OWNERS_MAX: usize = 100;

impl Policy {
    /// Whether `tagOwners` grants this tag to a user of the tenant. The caller checks the user's role and tenant.
    pub fn may_use_tag(&self, tenant: &TenantState, user: UserId, tag: &str) -> bool {
        self.tag_owners.get(tag).into_iter().flatten().any(|owner| match owner {
            Term::Any => true,
            Term::User(id) => *id == user,
            Term::Group(id) => tenant.groups.get(id).is_some_and(|it| it.users.contains(&user)),
            _ => false,
        })
    }
}

/// Validates the section of a request, and resolves its names.
pub(super) fn parse_tag_owners(
    names: &Names<'_>,
    section: &v1::PolicyTagOwners,
) -> Result<TagOwners, Rejection> {
    let count = section.items.len();
    if count > OWNED_TAGS_MAX {
        return Err(invalid(format!("{count} tags have owners; the maximum is {OWNED_TAGS_MAX}")));
    }
    let mut all = TagOwners::new();
    for v1::PolicyTagOwner { name, owners } in &section.items {
        let error = |field, message: String| FieldError::new(field, message).named("tag", name);
        name_check("tag", name).map_err(|rejection| error("name", rejection.detail))?;
        if owners.len() > OWNERS_MAX {
            let message = format!("it has more than {OWNERS_MAX} owners; use a group");
            return Err(error("owners", message));
        }
        let owners = owners.iter().map(|text| parse_owner(names, text));
        let owners = owners.collect::<Result<_, _>>().map_err(|text| error("owners", text))?;
        if all.insert(name.clone(), owners).is_some() {
            return Err(error("name", "tagOwners lists it twice; merge the entries".to_owned()));
        }
    }
    all.retain(|_, owners| !owners.is_empty());
    Ok(all)
}

fn parse_owner(names: &Names<'_>, text: &str) -> Result<Term, String> {
    let unsupported = || format!("{text:?} cannot own a tag; use user:NAME, group:NAME or any");
    if text != "any" && !text.starts_with("user:") && !text.starts_with("group:") {
        return Err(unsupported());
    }
    let terms = <[Term; 1]>::try_from(names.selector(text)?.0);
    terms.map(|[term]| term).map_err(|_| unsupported())
}
