//! The registry of tables. Each noun's table is one file in `nouns/` and one line in the list
//! below, from which its key, message and API list are derived.

pub(crate) mod api_key;
pub(crate) mod cvlan;
pub(crate) mod group;
pub(crate) mod node;
pub(crate) mod route;
pub(crate) mod tenant;
pub(crate) mod token;
pub(crate) mod user;

use crate::error::Error;
use crate::table::{Dialect, Table, Tables};
use crate::{audit, meta};
use cvlan_core::State;
use cvlan_core::rules::Key;

/// Passes the list to another macro. `db.rs` generates a function for each line, and imports this
/// file.
macro_rules! for_each_noun {
    ($make:ident) => {
        $make! {
            /// A page of a tenant's CVLANs.
            cvlans: cvlan::Cvlan,
            /// A page of a tenant's nodes. The listener adds presence.
            nodes: node::Node,
            /// A page of a tenant's tokens, with expiry evaluated at [`Query::now_ms`].
            tokens: token::Token,
            /// A page of a tenant's users. The nil tenant selects global users.
            users: user::User,
            /// A page of a tenant's groups. The listener adds their sizes.
            groups: group::Group,
            /// A page of a tenant's routes. The listener adds names and states.
            routes: route::Route,
            /// A page of a tenant's API keys, with expiry evaluated at [`Query::now_ms`]. The nil
            /// tenant selects cluster keys.
            api_keys: api_key::ApiKey,
        }
    };
}
pub(crate) use for_each_noun;

/// Returns the statements that create the tables and their indexes.
pub(crate) fn create(dialect: Dialect) -> Vec<String> {
    let tables = || std::iter::once(&meta::TABLE).chain(TABLES.iter().copied());
    tables()
        .map(|table| table.create(dialect))
        .chain(tables().flat_map(|table| table.create_indexes()))
        .collect()
}

macro_rules! tables {
    ($($(#[$doc:meta])* $list:ident: $noun:ident::$Noun:ident,)*) => {
        /// Every table except `meta`.
        pub(crate) static TABLES: &[&Table] =
            &[&tenant::TABLE, $(&$noun::TABLE,)* &audit::TABLE];

        /// Writes or deletes the row of one key to match the state.
        pub(crate) fn write(tables: &mut impl Tables, state: &State, key: Key) -> Result<(), Error> {
            if let Key::Node(tenant, id) = key
                && node::row(state, tenant, id).is_none()
            {
                tables.sweep(&route::BY_MACHINE, id.0)?;
            }
            match key {
                Key::Tenant(id) => match tenant::row(state, id) {
                    Some(row) => tables.put(&tenant::TABLE, &tenant::cells(row)),
                    None => {
                        // Remove all of the tenant's rows. It may still have tokens when it is
                        // deleted.
                        $( tables.sweep(&$noun::TABLE, id.0)?; )*
                        tables.delete(&tenant::TABLE, id.0)
                    }
                },
                $( Key::$Noun(tenant, id) => match $noun::row(state, tenant, id) {
                    Some(row) => tables.put(&$noun::TABLE, &$noun::cells(row)),
                    None => tables.delete(&$noun::TABLE, id.0),
                }, )*
                // These are few and are read from the state, so they have no table.
                Key::Member(_)
                | Key::Provider(..)
                | Key::Vrouter(_)
                | Key::Relay(_)
                | Key::Gateway(..)
                | Key::Site(..)
                | Key::Rollout(..)
                | Key::Name(..)
                | Key::Webhook(..)
                | Key::Policy(_) => Ok(()),
            }
        }

        /// Writes every row of the state.
        pub(crate) fn all(tables: &mut impl Tables, state: &State) -> Result<(), Error> {
            tenant::rows(state).try_for_each(|row| tables.put(&tenant::TABLE, &tenant::cells(row)))?;
            $( $noun::rows(state)
                .try_for_each(|row| tables.put(&$noun::TABLE, &$noun::cells(row)))?; )*
            Ok(())
        }
    };
}

for_each_noun!(tables);
