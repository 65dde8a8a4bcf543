//! `cvlanctl tenant …`

use crate::Global;
use crate::api::client::{Client, LIST_MAX};
use crate::api::path::{Query, WithParameter, segment};
use crate::api::resource::{Resource, resource};
use crate::api::target::{DeleteArgs, Target};
use crate::commands::consequences::Consequences;
use crate::commands::dns::zone;
use crate::failure::Failure;
use crate::output::noun::{Noun, columns};
use crate::output::print::{is_interactive, print_message};
use clap::Subcommand;
use clap::builder::RangedU64ValueParser;
use cvlan_operations::{
    Operation, TenantConsequenceList, TenantCreate, TenantDelete, TenantList, TenantUpdate,
};
use cvlan_proto::v1::{Tenant, TenantCreateRequest, TenantUpdateRequest};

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
    /// Delete a tenant that has no CVLANs and no users; this erases its flow logs and login records
    Delete(DeleteArgs),
    /// Manage the public DNS zone in which a tenant's nodes obtain HTTPS certificates
    #[command(subcommand)]
    Zone(zone::Verb),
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
    /// Adds `q` and `sort` to a list.
    pub fn apply<O: Operation>(&self, list: O) -> WithParameter<WithParameter<O>> {
        list.query("q", self.q.as_deref()).query("sort", self.sort.as_deref())
    }
}

/// From 1 to [`LIST_MAX`].
pub fn limit_range() -> RangedU64ValueParser<usize> {
    RangedU64ValueParser::new().range(1..=LIST_MAX as u64)
}

/// Table columns of a tenant.
pub const NOUN: Noun<Tenant> = Noun {
    plural: "tenants",
    key: |tenant| tenant.slug.clone(),
    columns: columns! { |tenant|
        "slug": tenant.slug,
        "name": tenant.name,
        "cvlans": tenant.cvlan_count,
        "nodes": tenant.node_count,
        "created": tenant.created_at,
        "updated" wide: tenant.updated_at,
        "revision" wide: tenant.revision,
        "id" wide: tenant.id,
    },
};

resource!(Tenant, "tenant", TenantList, TenantGet);

// Defined here because `api/client` is independent of resource types.
impl Client {
    /// Returns the selected tenant, or the only tenant if none is selected.
    pub async fn select_tenant(&mut self, global: &Global) -> Result<String, Failure> {
        if self.tenant(global).is_empty() {
            let found =
                Tenant::find_only(self, None, "-t TENANT").await.map_err(
                    |failure| {
                        match failure.hint.as_str() {
                    "" if failure.code == "usage" => failure.hint(
                        "set a default with `cvlanctl context tenant TENANT`, or with CVLAN_TENANT",
                    ),
                    _ => failure,
                }
                    },
                )?;
            // Applies to this command only; the context is not changed.
            self.context.tenant = found.message.slug;
        }
        let tenant = self.tenant(global);
        segment(tenant).map(|_| tenant.to_owned())
    }

    /// Returns the tenant from -t, or else from the context; empty if there is none.
    pub fn tenant<'a>(&'a self, global: &'a Global) -> &'a str {
        global.tenant.as_deref().filter(|t| !t.is_empty()).unwrap_or(&self.context.tenant)
    }
}

impl Verb {
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        // Validate --columns before making any change.
        if !matches!(self, Self::Zone(_)) {
            NOUN.selected_columns(global)?;
        }
        let client = &mut Client::open(global)?;
        match self {
            Self::Zone(verb) => verb.run(client, global).await,
            Self::Create { slug, display_name } => {
                let request = TenantCreateRequest { slug, name: display_name.unwrap_or_default() };
                NOUN.row(global, &client.call(TenantCreate, &request).await?)
            }
            Self::List(filter) => {
                NOUN.list(global, client.list(filter.apply(TenantList), filter.limit).await?)
            }
            Self::Get(target) => Tenant::print_one(client, global, None, &target).await,
            Self::Rename { target, display_name } => {
                let t = &Tenant::find_exact(client, None, &target.target).await?.id;
                let request = TenantUpdateRequest { name: Some(display_name) };
                NOUN.row(global, &client.call(TenantUpdate { t }, &request).await?)
            }
            Self::Delete(args) => {
                let tenant = Tenant::find_for_delete(client, None, &args).await?;
                Consequences::of(client, TenantConsequenceList { t: &tenant.id }).await?.warn();
                if !args.yes && is_interactive() {
                    print_message(
                        "warning: the deletion erases the tenant's flow logs and login records",
                    );
                }
                let subject = format!("tenant {}", tenant.slug);
                tenant.delete::<TenantDelete>(client, None, &subject, args.yes).await
            }
        }
    }
}
