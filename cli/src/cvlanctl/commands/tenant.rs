//! `cvlanctl tenant …`

use crate::Global;
use crate::api::client::{Client, LIST_MAX, segment};
use crate::api::target::{DeleteArgs, Target, find, find_exact, find_for_delete, find_only};
use crate::commands::consequences::Consequences;
use crate::failure::Failure;
use crate::output::print::{Column, Names, Noun, number, print_message, text, time};
use crate::output::prompt::confirm;
use clap::Subcommand;
use clap::builder::RangedU64ValueParser;
use serde_json::json;

#[derive(Subcommand)]
pub enum Verb {
    /// Create a tenant: cvlanctl tenant create acme --display-name "ACME Inc."
    Create {
        /// Short name of the tenant, which never changes: a-z, 0-9 and -
        slug: String,
        /// Display name of the tenant, for example "ACME Inc."
        #[arg(long, value_name = "TEXT")]
        display_name: Option<String>,
    },
    /// List the tenants visible to you
    List(Filter),
    /// Show the details of a tenant
    Get(Target),
    /// Change the display name of a tenant
    Rename {
        #[command(flatten)]
        target: Target,
        /// New display name of the tenant
        display_name: String,
    },
    /// Delete a tenant that has no CVLANs and no users
    Delete(DeleteArgs),
}

/// Flags common to all list commands.
#[derive(clap::Args, Default)]
pub struct Filter {
    /// Show only items with this text in their name, address or id
    #[arg(short, long, value_name = "TEXT")]
    pub q: Option<String>,
    /// Sort by this field: name, created, updated, status, ipv4, ipv6, seen, expires; prefix it
    /// with - for descending order
    #[arg(long, value_name = "FIELD", allow_hyphen_values = true)]
    pub sort: Option<String>,
    /// Maximum number of items to show
    #[arg(long, value_name = "N", default_value_t = LIST_MAX, hide_default_value = true, value_parser = limit_range())]
    pub limit: usize,
}

impl Filter {
    /// Builds the query string, including the resource-specific parameters in `more`.
    pub fn query(&self, more: &[(&str, Option<&str>)]) -> String {
        let own = [("q", self.q.as_deref()), ("sort", self.sort.as_deref())];
        let set = own.iter().chain(more).filter_map(|(name, value)| Some((name, (*value)?)));
        let pairs: Vec<_> = set
            .map(|(name, value)| format!("{name}={}", crate::api::client::encoded(value)))
            .collect();
        if pairs.is_empty() { String::new() } else { format!("?{}", pairs.join("&")) }
    }
}

/// From 1 to [`LIST_MAX`].
pub fn limit_range() -> RangedU64ValueParser<usize> {
    RangedU64ValueParser::new().range(1..=LIST_MAX as u64)
}

/// Table columns of a tenant.
pub const NOUN: Noun = Noun {
    name: "tenant",
    path: "tenants",
    key: "slug",
    columns: &[
        Column { name: "slug", wide: false, value: |i, _| text(i, "slug") },
        Column { name: "name", wide: false, value: |i, _| text(i, "name") },
        Column { name: "cvlans", wide: false, value: |i, _| number(i, "cvlanCount").to_string() },
        Column { name: "nodes", wide: false, value: |i, _| number(i, "nodeCount").to_string() },
        Column { name: "created", wide: false, value: |i, _| time(i, "createdAt") },
        Column { name: "updated", wide: true, value: |i, _| time(i, "updatedAt") },
        Column { name: "revision", wide: true, value: |i, _| text(i, "revision") },
        Column { name: "id", wide: true, value: |i, _| text(i, "id") },
    ],
};

// Defined here because `api/client.rs` is independent of resource types.
impl Client {
    /// Returns the API path of the selected tenant, or of the only tenant if none is selected.
    pub async fn tenant_path(&mut self, global: &Global) -> Result<String, Failure> {
        if self.tenant(global).is_empty() {
            let found = find_only(self, &NOUN, "", "-t TENANT").await.map_err(|failure| {
                match failure.hint.as_str() {
                    "" if failure.code == "usage" => failure.hint(
                        "set a default with `cvlanctl context tenant TENANT`, or with CVLAN_TENANT",
                    ),
                    _ => failure,
                }
            })?;
            // Applies to this command only; the context is not changed.
            self.context.tenant = text(&found, "slug");
        }
        Ok(format!("/tenants/{}", segment(self.tenant(global))?))
    }

    /// Returns the tenant from -t, or else from the context; empty if there is none.
    pub fn tenant<'a>(&'a self, global: &'a Global) -> &'a str {
        global.tenant.as_deref().filter(|t| !t.is_empty()).unwrap_or(&self.context.tenant)
    }
}

impl Verb {
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        // Validate --columns before making any change.
        NOUN.selected_columns(global)?;
        let (mut client, none) = (Client::open(global)?, Names::default());
        match self {
            Self::Create { slug, display_name } => {
                let name = display_name.unwrap_or_default();
                let item =
                    client.post("/tenants", Some(json!({"slug": slug, "name": name}))).await?;
                NOUN.row(global, &item, &none)
            }
            Self::List(filter) => {
                let items =
                    client.list(&format!("/tenants{}", filter.query(&[])), filter.limit).await?;
                NOUN.list(global, items, &none)
            }
            Self::Get(Target { target }) => {
                NOUN.print_details(global, &find(&mut client, &NOUN, "", &target).await?, &none)
            }
            Self::Rename { target, display_name } => {
                let id = text(&find_exact(&mut client, &NOUN, "", &target.target).await?, "id");
                let item = client
                    .patch(&format!("/tenants/{}", segment(&id)?), json!({"name": display_name}))
                    .await?;
                NOUN.row(global, &item, &none)
            }
            Self::Delete(DeleteArgs { target, yes }) => {
                let item = find_for_delete(&mut client, &NOUN, "", &target, yes).await?;
                let slug = NOUN.name_of(&item);
                let path = format!("/tenants/{}", segment(&text(&item, "id"))?);
                Consequences::of(&mut client, &path).await?.warn();
                confirm(&format!("delete tenant {slug}"), yes)?;
                client.delete(&path).await?;
                print_message(&format!("deleted tenant {slug}"));
                Ok(())
            }
        }
    }
}
