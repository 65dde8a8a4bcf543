//! The list of tables. A noun's table is one file in `nouns/` and one line in the list below; its
//! key, its message and its list in the API follow from that line.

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

/// Passes the list to another macro. `db.rs` makes a function of each line, and imports this file.
macro_rules! for_each_noun {
    ($make:ident) => {
        $make! {
            /// A page of a tenant's CVLANs.
            cvlans: cvlan::Cvlan,
            /// A page of a tenant's nodes; presence is the door's to add.
            nodes: node::Node,
            /// A page of a tenant's tokens, judged at [`Query::now_ms`].
            tokens: token::Token,
            /// A page of a tenant's users; nil = the global ones.
            users: user::User,
            /// A page of a tenant's groups; their sizes are the door's to add.
            groups: group::Group,
            /// A page of a tenant's routes; names and states are the door's to add.
            routes: route::Route,
            /// A page of a tenant's API keys, judged at [`Query::now_ms`]; nil = those of the cluster.
            api_keys: api_key::ApiKey,
        }
    };
}
pub(crate) use for_each_noun;

/// All statements that make the tables and their indexes.
pub(crate) fn create(dialect: Dialect) -> Vec<String> {
    let tables = || std::iter::once(&meta::TABLE).chain(TABLES.iter().copied());
    tables()
        .map(|table| table.create(dialect))
        .chain(tables().flat_map(|table| table.create_indexes()))
        .collect()
}

macro_rules! tables {
    ($($(#[$doc:meta])* $list:ident: $noun:ident::$Noun:ident,)*) => {
        /// Every table, but for `meta`.
        pub(crate) static TABLES: &[&Table] =
            &[&tenant::TABLE, $(&$noun::TABLE,)* &audit::TABLE];

        /// Writes or deletes the row of one key, as the state has it.
        pub(crate) fn write(tables: &mut impl Tables, state: &State, key: Key) -> Result<(), Error> {
            if let Key::Node(tenant, id) = key
                && node::row(state, tenant, id).is_none()
            {
                tables.sweep(&route::OF_MACHINE, id.0)?;
            }
            match key {
                Key::Tenant(id) => match tenant::row(state, id) {
                    Some(row) => tables.put(&tenant::TABLE, &tenant::cells(row)),
                    None => {
                        // Nothing of a tenant outlives it: its tokens may be left when it goes.
                        $( tables.sweep(&$noun::TABLE, id.0)?; )*
                        tables.take(&tenant::TABLE, id.0)
                    }
                },
                $( Key::$Noun(tenant, id) => match $noun::row(state, tenant, id) {
                    Some(row) => tables.put(&$noun::TABLE, &$noun::cells(row)),
                    None => tables.take(&$noun::TABLE, id.0),
                }, )*
                // These are few and read from the state: they have no table.
                Key::Member(_)
                | Key::Vrouter(_)
                | Key::Gateway(..)
                | Key::Site(..)
                | Key::Rollout(..)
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
