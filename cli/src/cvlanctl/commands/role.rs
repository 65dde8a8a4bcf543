//! A role as the value of an option. Its help text follows from its permissions.

use crate::commands::revocation::Scope;
use clap::ValueEnum;
use clap::builder::PossibleValue;
use cvlan_core::auth::access::{self, Permission};
use cvlan_core::auth::role_description::describe_role;
use std::sync::LazyLock;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Role(access::Role);

impl Role {
    /// The role's name in the API.
    pub fn name(self) -> &'static str {
        self.0.as_str()
    }

    /// Returns the credentials that a user with this role may not create.
    pub fn revoked_scope(self) -> Option<Scope> {
        let has = |permission| self.0.grants(permission, self.is_always_global());
        let scope = if has(Permission::NetworkWrite) { Scope::Accounts } else { Scope::All };
        (!has(Permission::UsersWrite)).then_some(scope)
    }

    fn is_always_global(self) -> bool {
        !self.0.exists(false)
    }
}

impl ValueEnum for Role {
    fn value_variants<'a>() -> &'a [Self] {
        static ALL: LazyLock<Vec<Role>> = LazyLock::new(|| access::Role::ALL.map(Role).to_vec());
        &ALL
    }

    fn to_possible_value(&self) -> Option<PossibleValue> {
        let note = match self.0 {
            _ if self.is_always_global() => " Always global.",
            role if role.exists(true) => " Can be global.",
            access::Role::Basic => " Not for API keys.",
            _ => "",
        };
        Some(
            PossibleValue::new(self.name())
                .help(describe_role(self.0, self.is_always_global()) + note),
        )
    }
}
