//! `cvlanctl context …`: lists, selects and deletes saved contexts.

use crate::Global;
use crate::api::client::Client;
use crate::api::context_store::Store;
use crate::api::environment::warn_if_tenant_overridden;
use crate::api::target::find_exact;
use crate::commands::tenant;
use crate::failure::Failure;
use crate::output::print::{Column, Names, Noun, print_message, text};
use clap::Subcommand;
use serde_json::json;

/// Context subcommands.
#[derive(Subcommand)]
pub enum Verb {
    /// List the contexts; * marks the current one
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

/// Table layout of contexts. Tokens are never shown.
const NOUN: Noun = Noun {
    name: "context",
    path: "contexts",
    key: "name",
    columns: &[
        Column {
            name: "current",
            wide: false,
            value: |i, _| text(i, "current").replace("true", "*").replace("false", ""),
        },
        Column { name: "name", wide: false, value: |i, _| text(i, "name") },
        Column { name: "url", wide: false, value: |i, _| text(i, "url") },
        Column { name: "user", wide: false, value: |i, _| text(i, "user") },
        Column { name: "tenant", wide: false, value: |i, _| text(i, "tenant") },
        Column { name: "session", wide: false, value: |i, _| text(i, "session") },
        Column { name: "others", wide: true, value: |i, _| text(i, "urls") },
        Column { name: "pin", wide: true, value: |i, _| text(i, "caPin") },
        Column { name: "checkpoint", wide: true, value: |i, _| text(i, "checkpoint") },
    ],
};

impl Verb {
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        let store = Store::from_env()?;
        match self {
            Self::List => {
                let contexts = store.read()?;
                let item = |(name, c): (&String, &crate::api::context_store::Context)| {
                    json!({
                        "current": *name == contexts.current, "name": name, "url": c.url, "user": c.user, "tenant": c.tenant,
                        "session": if c.refresh_token.is_empty() { "logged out" } else { "logged in" },
                        "urls": c.urls, "caPin": c.ca_pin, "checkpoint": c.checkpoint,
                    })
                };
                NOUN.list(global, contexts.contexts.iter().map(item).collect(), &Names::default())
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
    let mut client = Client::open_saved(global)?;
    let slug = match slug {
        Some(slug) => text(&find_exact(&mut client, &tenant::NOUN, "", &slug).await?, "slug"),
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
