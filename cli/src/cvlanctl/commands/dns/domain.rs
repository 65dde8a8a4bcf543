//! `cvlanctl domain …`: manages split DNS.

use super::{Collection, ListFilter, Selector};
use crate::Global;
use crate::complete::cvlans;
use crate::failure::Failure;
use crate::output::print::{Column, Noun, text, time};
use clap::Subcommand;
use serde_json::json;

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
        /// The domain, such as corp.example or 1.10.in-addr.arpa; . covers every name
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
        /// Replaces all servers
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
pub const NOUN: Noun = Noun {
    name: "domain",
    path: "domains",
    key: "name",
    columns: &[
        Column { name: "domain", wide: false, value: |i, _| text(i, "name") },
        Column { name: "cvlan", wide: false, value: |i, _| text(i, "cvlan") },
        Column { name: "servers", wide: false, value: |i, _| text(i, "servers") },
        Column { name: "description", wide: false, value: |i, _| text(i, "description") },
        Column { name: "warnings", wide: false, value: |i, _| text(i, "warnings") },
        Column { name: "created", wide: true, value: |i, _| time(i, "createdAt") },
        Column { name: "updated", wide: true, value: |i, _| time(i, "updatedAt") },
        Column { name: "revision", wide: true, value: |i, _| text(i, "revision") },
        Column { name: "id", wide: true, value: |i, _| text(i, "id") },
    ],
};

impl Verb {
    pub async fn run(self, global: &Global) -> Result<(), Failure> {
        let mut domains = Collection::open(&NOUN, global).await?;
        match self {
            Self::Add { name, servers, cvlan, description } => {
                let description = description.unwrap_or_default();
                let body = json!({"name": name, "servers": servers, "description": description});
                domains.add(cvlan, body).await.map(drop)
            }
            Self::List(filter) => domains.list(filter).await,
            Self::Get(selector) => domains.get(selector).await,
            Self::Update { selector, servers, description } => {
                let body = json!({"servers": servers, "description": description});
                domains.update(selector, body).await
            }
            Self::Delete { selector, yes } => domains.delete(selector, yes).await,
        }
    }
}
