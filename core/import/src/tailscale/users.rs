//! Finds the tenant's user for each login name of a Tailscale policy.

use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};

/// Limits a selector to the machines that Tailscale counts as a user's: a tagged device loses its user's identity.
pub const PERSONAL: &str = "is:personal";

/// The fields of a user that the import reads. A newer controller may send others.
#[derive(Deserialize)]
pub struct TenantUser {
    pub name: String,
    #[serde(default)]
    pub identity: Identity,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Identity {
    pub external_name: String,
}

/// The users of the tenant that the policy is imported into.
pub struct Users<'u> {
    /// By login name, in lower case.
    by_login: BTreeMap<String, Vec<&'u TenantUser>>,
    /// The login name that each user was found for, in lower case.
    logins: BTreeMap<&'u str, String>,
    /// Set if two login names led to one user, who would then get the access of both.
    pub conflict: Option<String>,
    /// The addresses that matched only by their local part. Their user may be another person.
    pub guessed: BTreeSet<String>,
}

fn login_name(user: &TenantUser) -> &str {
    if user.identity.external_name.is_empty() { &user.name } else { &user.identity.external_name }
}

impl<'u> Users<'u> {
    pub fn new(all: &'u [TenantUser]) -> Self {
        let mut by_login = BTreeMap::<_, Vec<_>>::new();
        for user in all {
            by_login.entry(login_name(user).to_lowercase()).or_default().push(user);
        }
        Self { by_login, logins: BTreeMap::new(), conflict: None, guessed: BTreeSet::new() }
    }

    /// Each login name that belongs to one user, with that user's name.
    pub(super) fn logins(&self) -> impl Iterator<Item = (&str, &str)> {
        let unique = self.by_login.values().filter(|users| users.len() == 1).flatten();
        unique.map(|user| (login_name(user), user.name.as_str()))
    }

    /// Returns the user's name, if there is such a user, and a line for the report unless the external name matched.
    pub fn find(&mut self, login: &str) -> (Option<&'u str>, Option<String>) {
        // Headscale writes the user ann as `ann@`.
        let login = login.strip_suffix('@').unwrap_or(login).to_lowercase();
        let local_part = login.split('@').next().unwrap_or_default();
        let named = |name: &str| self.by_login.get(name).map(Vec::as_slice).unwrap_or_default();
        let namesake =
            named(local_part).iter().copied().find(|user| user.identity.external_name.is_empty());
        let (user, note) = match (named(&login), namesake) {
            ([user], _) => (*user, None),
            ([], Some(user)) => {
                let name = &user.name;
                self.guessed.insert(login.clone());
                (
                    user,
                    Some(format!(
                        "{login} becomes user {name}, by name alone; check that both are the same person"
                    )),
                )
            }
            ([], None) => {
                let remedy = "add the user with `cvlanctl user sync` for single sign-on, or else with `user create`, and repeat the import";
                return (
                    None,
                    Some(format!("{login} is skipped: no user has this name; {remedy}")),
                );
            }
            _ => {
                return (
                    None,
                    Some(format!(
                        "{login} is skipped: it matches several users of this tenant; add the intended \
                 user to the policy after the import"
                    )),
                );
            }
        };
        let first = self.logins.entry(&user.name).or_insert_with(|| login.clone());
        if *first != login {
            self.conflict = Some(format!(
                "{first} and {login} both match user {}; give that user an external name with `cvlanctl user link`",
                user.name
            ));
        }
        (Some(user.name.as_str()), note)
    }
}
