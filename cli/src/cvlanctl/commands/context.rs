//! `cvlanctl context …`: lists, selects and deletes saved contexts.

use crate::Global;
use crate::api::client::Client;
use crate::api::context_store::{Context, Store};
use crate::api::environment::warn_if_tenant_overridden;
use crate::api::parsed::Parsed;
use crate::api::resource::Resource;
use crate::failure::Failure;
use crate::output::noun::{Noun, columns};
use crate::output::print::print_message;
use clap::Subcommand;
use cvlan_proto::v1::Tenant;
use serde::Serialize;
use serde_json::json;

/// Context subcommands.
#[derive(Subcommand)]
pub enum Verb {
    /// List the contexts, which are your saved logins; * marks the current one
    List,
    /// Switch to a context
    Use {
        /// Name of the context
        name: String,
    },
    /// Delete a context, including its session and CA pin
    Delete {
        /// Name of the context
        name: String,
    },
    /// Set the default tenant for commands without -t
    Tenant {
        /// Name or id of the tenant; omit it to clear the default
        #[arg(add = crate::complete::tenants())]
        slug: Option<String>,
    },
}

/// A context as it is listed. Tokens are never shown.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Row {
    current: bool,
    name: String,
    url: String,
    user: String,
    tenant: String,
    session: &'static str,
    urls: Vec<String>,
    ca_pin: String,
    checkpoint: String,
}

const NOUN: Noun<Row> = Noun {
    plural: "contexts",
    key: |row| row.name.clone(),
    columns: columns! { |row|
        "current": if row.current { "*" } else { "" },
        "name": row.name,
        "url": row.url,
        "user": row.user,
        "tenant": row.tenant,
        "session": row.session,
        "others" wide: row.urls,
        "pin" wide: row.ca_pin,
        "checkpoint" wide: row.checkpoint,
    },
};

fn row(name: String, context: Context, current: &str) -> Parsed<Row> {
    let current = name == current;
    let Context { url, user, tenant, urls, ca_pin, checkpoint, refresh_token, .. } = context;
    let session = if refresh_token.is_empty() { "logged out" } else { "logged in" };
    let row = Row { current, name, url, user, tenant, session, urls, ca_pin, checkpoint };
    Parsed { json: json!(row), message: row }
}

impl Verb {
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        let store = Store::from_env()?;
        match self {
            Self::List => {
                let saved = store.read()?;
                let rows =
                    saved.contexts.into_iter().map(|(name, it)| row(name, it, &saved.current));
                NOUN.list(global, rows.collect())
            }
            Self::Use { name } => {
                store.change(|c| {
                    if !c.contexts.contains_key(&name) {
                        return Err(c.not_found(&name));
                    }
                    c.current.clone_from(&name);
                    Ok(())
                })?;
                print_message(&format!("current context is {name:?}"));
                Ok(())
            }
            Self::Delete { name } => {
                store.change(|c| {
                    if c.contexts.remove(&name).is_none() {
                        return Err(c.not_found(&name));
                    }
                    if c.current == name {
                        c.current.clear();
                    }
                    Ok(())
                })?;
                print_message(&format!("deleted context {name:?}"));
                Ok(())
            }
            Self::Tenant { slug } => set_default_tenant(global, slug).await,
        }
    }
}

async fn set_default_tenant(global: &Global, slug: Option<String>) -> Result<(), Failure> {
    let client = &mut Client::open_saved(global)?;
    let slug = match slug {
        Some(slug) => Tenant::find_exact(client, None, &slug).await?.message.slug,
        None => String::new(),
    };
    client.update_context(|c| c.tenant.clone_from(&slug))?;
    print_message(&match slug.as_str() {
        "" => "cleared the default tenant".to_owned(),
        slug => format!("the default tenant is now {slug}; -t overrides it"),
    });
    warn_if_tenant_overridden(&slug);
    Ok(())
}
