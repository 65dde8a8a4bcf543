//! `cvlanctl domain …`: manages split DNS.

use super::{Collection, Entry, ListFilter, Selector};
use crate::Global;
use crate::api::resource::resource;
use crate::complete::cvlans;
use crate::failure::Failure;
use crate::output::noun::{Noun, columns};
use clap::Subcommand;
use cvlan_operations::{DomainCreate, DomainDelete, DomainUpdate};
use cvlan_proto::v1::{DnsDomain, DnsDomainCreateRequest, DnsDomainUpdateRequest};

/// Domain subcommands.
#[derive(Subcommand)]
#[command(after_help = "\
Send queries for corp.example and its subdomains to the office's DNS servers:
  cvlanctl route add 10.1.1.0/24 --via nas
  cvlanctl domain add corp.example --servers 10.1.1.53,10.1.1.54
Send all other queries to a Pi-hole in the CVLAN:
  cvlanctl domain add . --servers 10.64.0.9

Each machine queries the servers itself, so the access rules must allow udp/53 and tcp/53. Changes \
need the role tenantadmin.")]
pub enum Verb {
    /// Forward the queries for a domain to your own DNS servers
    Add {
        /// The domain, such as corp.example or 1.10.in-addr.arpa; a single dot forwards every name
        #[arg(value_name = "DOMAIN")]
        name: String,
        /// Up to 3 IP addresses, separated by commas, in the order in which they are queried
        #[arg(long, value_name = "ADDRESS", value_delimiter = ',', required = true)]
        servers: Vec<String>,
        /// The CVLAN whose nodes use it; optional if there is only one
        #[arg(long, value_name = "CVLAN", add = cvlans())]
        cvlan: Option<String>,
        /// Description of the domain
        #[arg(long, value_name = "TEXT")]
        description: Option<String>,
    },
    /// List the split DNS domains of a tenant
    List(ListFilter),
    /// Show all fields of one domain
    Get(Selector),
    /// Change a domain's servers or description
    #[command(group = clap::ArgGroup::new("change").required(true).multiple(true))]
    Update {
        #[command(flatten)]
        selector: Selector,
        /// New list of DNS servers, separated by commas; it replaces the current list
        #[arg(long, value_name = "ADDRESS", value_delimiter = ',', group = "change")]
        servers: Vec<String>,
        /// Description of the domain; "" removes it
        #[arg(long, value_name = "TEXT", group = "change")]
        description: Option<String>,
    },
    /// Delete a domain; machines then use their own DNS servers for it
    Delete {
        #[command(flatten)]
        selector: Selector,
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
}

/// Table layout of domains.
pub const NOUN: Noun<DnsDomain> = Noun {
    plural: "domains",
    key: |domain| domain.name.clone(),
    columns: columns! { |domain|
        "domain": domain.name,
        "cvlan": domain.cvlan,
        "servers": domain.servers,
        "description": domain.description,
        "warnings": domain.warnings,
        "created" wide: domain.created_at,
        "updated" wide: domain.updated_at,
        "revision" wide: domain.revision,
        "id" wide: domain.id,
    },
};

resource!(DnsDomain, "domain", DomainList, DomainGet);

impl Entry for DnsDomain {
    type Create = DomainCreate;
    type Update = DomainUpdate;
    type Delete = DomainDelete;

    fn cvlan(&self) -> &str {
        &self.cvlan
    }

    fn warnings(&self) -> &[String] {
        &self.warnings
    }
}

impl Verb {
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        let mut domains = Collection::<DnsDomain>::open(global).await?;
        match self {
            Self::Add { name, servers, cvlan, description } => {
                let description = description.unwrap_or_default();
                let request = |cvlan| DnsDomainCreateRequest { cvlan, name, servers, description };
                domains.add(cvlan, request).await.map(drop)
            }
            Self::List(filter) => domains.list(filter).await,
            Self::Get(selector) => domains.get(selector).await,
            Self::Update { selector, servers, description } => {
                domains.update(selector, &DnsDomainUpdateRequest { servers, description }).await
            }
            Self::Delete { selector, yes } => domains.delete(selector, yes).await,
        }
    }
}
